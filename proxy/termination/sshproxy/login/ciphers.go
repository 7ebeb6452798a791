package login

import (
	"bytes"
	"io"
	"slices"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/cpu"
)

// This file steers OpenSSH to the cipher that costs the worker least. SSH uses the first cipher in the client's list that the server
// offers too. OpenSSH lists ChaCha20 and AES-CTR first, which take two to three times as long in Go as AES-GCM.

// offerTimeout limits the wait for a client's algorithms. Most clients send them as soon as they have the gateway's version. A client
// that is distant, or waits for the gateway's list, is offered all ciphers.
const offerTimeout = 50 * time.Millisecond

// hasQuickGCM is true if the processor has instructions for AES-GCM.
var hasQuickGCM = cpu.X86.HasAES && cpu.X86.HasPCLMULQDQ || cpu.ARM64.HasAES && cpu.ARM64.HasPMULL

// peekAlgorithms returns the client's algorithms if they arrive in time, and if the client is OpenSSH. Another client may not accept
// each cipher that it lists: PuTTY also lists those that it uses only after a warning, and in batch mode it then refuses to log in.
// The SSH library later reads the same bytes, and reports what is wrong with them.
func (c *preAuthConn) peekAlgorithms(timeout time.Duration) (client keyExchangeInit) {
	_ = c.SetReadDeadline(time.Now().Add(timeout))
	defer func() { _ = c.SetReadDeadline(time.Time{}) }()
	_, err := io.WriteString(c, versionLine)
	c.hasSentVersion = true
	if err != nil || client.parse(io.TeeReader(c.Conn, &c.early)) != nil {
		return keyExchangeInit{}
	}
	if isOpenSSH := bytes.HasPrefix(c.early.Bytes(), []byte("SSH-2.0-OpenSSH")); !isOpenSSH {
		return keyExchangeInit{}
	}
	return client
}

// ciphersFor returns only the AES-GCM ciphers if a client can use one of them in each direction, and otherwise all ciphers.
func ciphersFor(client keyExchangeInit, all []string) []string {
	gcm := []string{ssh.CipherAES128GCM, ssh.CipherAES256GCM}
	isGCM := func(name string) bool { return slices.Contains(gcm, name) }
	if slices.ContainsFunc(client.CiphersToServer, isGCM) && slices.ContainsFunc(client.CiphersToClient, isGCM) {
		return gcm
	}
	return all
}
