// Package tee implements the rules for one SSH channel that runs on two servers. Both servers receive the client's input, and
// the client receives the primary's output. The tee queues no output: it reads the backup's output only up to the primary's
// position, and compares keyed checksums. A leg is the channel on one server.
//
// The tee never sends an EOF that the client has not sent, because a program would treat its truncated input as complete. The
// client therefore waits for a slow program, and the tee drops only a server that has stopped answering.
//
// The package is pure: it has no goroutine, socket or clock. The caller reports events, calls Advance, and then asks what to do.
//
// # The rules
//
// An SSH channel is more than a byte stream: it has requests, stdout, stderr and an exit status, which the data plane cannot
// carry. So the worker has its own SSH connection to each server, and a tee runs each channel on both servers. Package relay does
// the I/O.
//
//  1. The client's input goes into a queue of 1 MiB for each server, and the client waits while either queue is full. A backup
//     with more output than the primary can block on that output, and stop reading. After `lag.limit`, the tee breaks this
//     deadlock: it treats the outputs as different, and discards the backup's output.
//  2. The primary's output goes to the client at once, and the backup's output is compared by keyed checksums. Checksums can be
//     compared only at equal lengths. So the tee also keeps the last 4 KiB of output, which tell a backup with a shorter prompt
//     from a backup that is only slow.
//  3. The tee delays each input for the backup until the backup has sent the output that the client had seen before that input.
//     Otherwise a slow backup could get a password before its prompt. Any channel may be a dialogue, in which the input refers to
//     earlier output. So the backup gets data only if its checksum at that position is equal. Without a terminal, the data also
//     waits while the backup has output that the primary lacks. After a difference, or after 16 times `lag.limit` without progress
//     (`lag.limit` at a terminal), the tee starves the backup when the next data is due; see below. So a command that gets no more
//     data still runs to its end on both servers. Only a file transfer, or a channel with `boundary: turn`, gets data after a
//     difference. Their delay ends after `lag.limit`; the client's EOF waits longer. With `boundary: turn`, a terminal whose output
//     differs gets the input after 50 ms of silence, if that output is long enough or ends with the same two bytes as the
//     client's. So `app9$ ` passes for `app10$ `, but not for `Password: `.
//  4. The backup can replace the primary only when its output has reached the client's position, with equal checksums and equal
//     responses to requests. With `boundary: turn`, a terminal's comparison restarts at each input, and the backup takes over
//     even if the outputs differ.
//  5. A session's EOF follows its exit status. Many clients close the channel at the EOF, and x/crypto/ssh confirms a close at
//     once, so no status could follow. paramiko never closes a channel by itself, so its EOF is held only as briefly as a
//     tunnel's. The tee holds the status until the backup has finished, or has made no progress for 16 times `lag.limit`; at a
//     terminal where somebody types, only for `lag.limit`. A tunnel has no status, and its EOF could mean a crash. So the tee
//     holds that EOF until the backup's output ends too, or `lag.limit` has passed. A lost connection counts as a crash, and so
//     does a signal that the client has not caused.
//  6. Apart from rule 3, a channel gives up a server only if that server is silent or out of service, and the other server can
//     continue. The worker does not close the channel on the abandoned server, because the program there would mistake its
//     truncated input for complete input. Instead, it closes the whole SSH connection, once no channel needs it and the programs
//     that read a stream have ended. A program with truncated input is ended by a signal, which sshd refuses for a forced
//     command. A terminal's channel is simply closed, because its program then gets a hangup.
//  7. The client gets only complete SFTP responses. Their comparison ignores times, owners, permissions, free space and the order
//     of names.
//  8. When the client has disconnected, each server still gets the queued input. A server that has then stored fewer uploads than
//     the other server becomes stale: it stays out of service until its files are restored.
//  9. If the gateway, and not the client, has closed the channel, the backup gets no EOF, because the client may have had more
//     input. The backup has an hour to finish a command that the primary has finished, or 16 times `lag.limit` if it may be
//     waiting for input.
//
// # A starved backup
//
// A starved backup gets no more input, not even the EOF, and never takes over. The tee discards its output.
//
// A terminal stays open until `lag.limit` after the client's session has ended, because a hangup would stop a job halfway.
//
// Any other program may be storing its input, as in `hostname; cat >file`, and nothing on the wire distinguishes that from a shell.
// Unless the program exits within a quarter of `lag.limit`, and like the primary's, the tee drops it by rule 6, and its server
// becomes stale. The client's exit status waits for that decision. A tunnel is dropped in the same way, but makes no server stale.
package tee
