// Package ftpproxy is the Handler for FTP (RFC 959) and FTPS (RFC 4217). It acts as an FTP server to the client, and as a
// passive-mode client of each real server. It follows three rules:
//
//   - One server executes a read. If that server fails, another server repeats the read, and must send the same bytes as the
//     client has received so far. Listings, times and reply texts may differ between the servers.
//   - All servers execute a write, in the same order. The write is confirmed once each server has confirmed it or is stale.
//   - The session's login and settings are sent to a server when it is first needed, and again after it returns.
//
// Package mirror makes the decisions, package wire parses, and this package does the I/O.
// proxy/termination/locks has the locks that the workers before and after a reload share.
//
// # Sessions and reads
//
// A session keeps its login, its settings and its absolute directory. It opens a leg when it first needs a server, and replays
// these commands there. So a returning server needs no join, and a client without a login never reaches the backup.
//
// The directory comes from the reply to PWD, but servers escape quotes and the byte 0xFF in different ways. If the path has such
// bytes, the gateway tries each spelling with CWD, until PWD gives the same path again.
//
// Only the primary executes a read. If the primary is lost, the next server repeats the read from its start, and must match a
// keyed hash of the bytes that the client has. A listing contains each server's own times, so the first 256 KiB of a listing wait
// for the server's 226, and another server can replace them as a whole. The client's data connection gets its FIN only after that
// 226, because a server that crashes sends a FIN too.
//
// A silent server is tested by a new connection (hang.go).
//
// A data connection resumes the server's TLS session only if the client's data connection has resumed the gateway's session.
// Only the owner of the control connection can do that (tickets.go). Without
// `tls.servers`, the worker itself refuses a data connection that has not resumed. crypto/tls resumes only by tickets. So with
// `tls.legacy_algorithms`, each data connection of a client that accepts no tickets counts as resumed. An upload's connection is
// judged before any server has the command (admission.go).
//
// A gateway without a certificate passes a client's `AUTH TLS` on to the primary, and drops that leg if the server agrees. FEAT
// would not do, because Pure-FTPd lists the command even without a certificate. The refusal of the login is a 530: after a 421,
// lftp retries silently.
//
// # Names in replies
//
// Servers copy the names of files into their replies without escaping them. So a name can look like the last line of a reply, and
// other names like the replies to later commands. A forged reply to PASV would lead an upload to another program on the server,
// and a forged refusal of a write would make a server stale.
//
//   - Pure-FTPd lets any name begin a line in the reply to `STAT -1`, and a link's target with LF in the reply to STAT.
//   - vsftpd lets a name with LF begin a line in the reply to STAT.
//   - ProFTPD lets a name with LF begin a line in any reply that has a path, as to STAT, MLST, PWD and MKD.
//
// The gateway passes on no LF, but a user can create such a name by another protocol. If a reply may have ended early, the
// gateway sends a fence: commands whose replies no user can foresee. All text before these replies belongs to the first reply.
// The client receives that text, with the misleading lines indented.
//
// The fence begins with MDTM for a random name. If the next reply repeats that name, as ProFTPD's does, the fence is complete
// after one round trip. Otherwise 65 more commands follow, one after the other, in a random sequence of NOOP and SYST, and the
// codes of their replies mark the end. That happens at vsftpd and Pure-FTPd, and at any server after a forged reply.
//
// After the login, a final reply needs a fence in three cases:
//
//   - More bytes have arrived with it.
//   - It has over 400 bytes, so TCP may have split the server's line just after a forged end. The exception is a successful
//     change of directory.
//   - It answers STAT and has several lines, between which a server may pause.
//
// Short replies to MLST, and replies to CWD with a folder's message, are too common for a fence. A server can ban the gateway for
// the additional commands, and a distant backup falls behind. The price is a race at ProFTPD: if a name with LF ends such a reply
// early, and the true last line arrives in a later segment, the gateway takes that line for the next reply.
//
// The replies to NOOP, FEAT, HELP and QUIT contain no names and need no fence. Closing the leg instead would cost a login for
// each STAT, by which some clients list folders, and within a write it would make the server stale.
package ftpproxy
