// Package mirror implements the rules that keep the files of several FTP servers identical: all servers execute each write in
// the same order, and the client receives its reply only when each server has given the same reply or is stale.
//
// The package is pure: it has no goroutine, socket or clock. A Write emits one Step at a time, and continues with the
// StepResult of that step. A Download decides what a client receives after a failover.
//
// # Writes
//
// Each SITE command that is not known to be harmless is a write. Other unknown commands are refused, because a server may close
// the session at such a command, and the gateway could not tell that from a crash in a write. A write takes these steps:
//
//  1. Wait for the end of a freeze, and record that writes are in flight ("The writes of FTP" in proxy/servers).
//  2. Lock the path. Two servers could mix two uploads of one file in different ways.
//  3. Prepare all servers. A server gets attempts for `lag.limit`, so a quick restart or a transient 425 does not force a copy.
//     Then the write takes its other locks, which locks.go lists.
//  4. Take the order lock, and send CWD, any REST or RNFR, and the command. Before APPE or REST, compare SIZE. Only the first
//     digits of the replies are compared, and the primary's reply wins. The backup gets an upload's command only after the
//     primary's first reply, and is prepared again if that took over a second. So the backup cannot time out while the primary
//     waits.
//  5. Transfer. An upload releases its order lock at its 150. From then on, a server that stores the whole file wins.
//  6. Compare the files if the write may have overlapped with another write.
//  7. Confirm when each server that has left the write is stale, and that mark is stored. If no server has accepted the command,
//     no server becomes stale.
//
// If the client breaks an upload off, the gateway delivers what it has read to both servers, waits for their acknowledgements,
// resets the data connections, and compares SIZE. A FIN would make the servers mistake the partial upload for a complete file.
//
// # Writes that overlap
//
// If writes of one base name excluded each other, one account could stall all others. So a write waits for the lock of an upload,
// name or tree for only a second, and then continues without it. Likewise an upload's order lock lasts only a second, because
// vsftpd sends no 150 while somebody downloads the file. Each upload also holds a shared lock `transfer`, which only shows other
// writes that it is in flight.
//
// A write that has overlapped in one of these ways changes a shared stamp of the name when it ends. That write, and each write
// that sees the stamp change, reads its files of that name back from all servers, and compares the contents. That includes the
// last of the overlapping writes, which is the only write that sees the final files. A copy that has overlapped compares its
// destination. A rename that meets an upload changes a second stamp, and the upload then asks with SIZE whether its file is still
// there.
//
// A difference makes the backup stale. If the gateway cannot compare, the service is only unverified: the user may not read the
// file, the uploaded file has been moved, or the destination of a copy is a folder.
//
// # Uploads whose client is silent
//
// A client whose link has dropped connects again, and repeats or resumes its upload. Its first upload stays open for 290 s,
// because it looks the same as an upload that pauses. So the gateway ends neither, but an upload releases its path after 3 s
// without data. The second upload then overlaps with the first, and compares the file. If the first client continues, its upload
// takes the path again, or continues without the path after a second. It cannot wait any longer, because vsftpd lets the second
// upload wait for the first.
//
// When the first upload ends, it waits for the path before it compares the file, because a file that is growing has a different
// length at each server. That is why a write passes the freeze before it locks a path: the freeze waits for the first upload. If
// the client was silent to the end, a missing file is no reason for doubt, because the second upload has compared the file before
// it was renamed.
package mirror
