// Package login authenticates SSH clients by relaying their login attempts to the servers, which make the decision.
//
// The gateway opens an SSH connection (a leg) to each of the client's servers, and sends every login attempt to all legs. The
// client receives the primary's reply, and a backup that disagrees is dropped. Passwords and keyboard-interactive responses are
// forwarded. A signature is valid only for the client's own connection, so for public keys the gateway asks the servers whether
// they accept the client's key, verifies the signature itself, and logs in with a certificate that names this key.
//
// A backup disagrees if it gives a different result or asks different questions. Dropping it ensures that it never gets a secret
// that was meant for another prompt.
//
// A login waits `lag.limit` for a silent server. It stops waiting as soon as that server is down while another server is up,
// because a new login would skip the server too. A stateful service always waits, because a server that misses a command becomes
// stale.
//
// # Public keys
//
// A login with a public key K works like this:
//
//	client                       worker                          each server
//	  |-- would you accept K? ---->|-- would you accept K? --------->|  authorized_keys, RevokedKeys, ...
//	  |<-- yes --------------------|<-- yes -------------------------|
//	  |-- signature of K --------->|  checks it
//	  |                            |-- certificate that names K ---->|  the options of K's line apply
//	  |<-- success ----------------|<-- success ---------------------|
//
// For each login, the worker creates a new key pair, and signs a certificate for it with the gateway's login key. The certificate
// names the client's key as its principal, and restricts nothing. The configuration that `sttcp sshd-config` prints makes sshd
// accept such certificates. It rewrites each line of `authorized_keys` as sshd reads it: the login key becomes the
// `cert-authority`, the line's own key goes into `principals=`, and the line's options stay.
//
// TestSameRightsAsDirectly_Options tries each login directly and through the gateway, and compares what the client may then do.
package login
