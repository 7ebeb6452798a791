package login

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"
)

// maxGreeting limits the total size in bytes of a peer's lines up to its version, plus its first packet.
const maxGreeting = 64 << 10

// keyExchangeInit is the beginning of SSH_MSG_KEXINIT (RFC 4253, 7.1). The SSH library does not expose a peer's message.
type keyExchangeInit struct {
	Cookie                           [16]byte `sshtype:"20"`
	KeyExchanges, HostKeys           []string
	CiphersToServer, CiphersToClient []string
	MACsToServer, MACsToClient       []string
	Rest                             []byte `ssh:"rest"`
}

// request reads a server's message from a new connection.
func (k *keyExchangeInit) request(socket net.Conn) error {
	if _, err := io.WriteString(socket, versionLine); err != nil {
		return err
	}
	return k.parse(socket)
}

// parse reads the message from the first bytes of a peer, which are not encrypted yet (RFC 4253, 4.2 and 6).
func (k *keyExchangeInit) parse(stream io.Reader) (err error) {
	greeting := bufio.NewReader(io.LimitReader(stream, maxGreeting))
	for line := ""; !strings.HasPrefix(line, "SSH-"); {
		if line, err = greeting.ReadString('\n'); err != nil {
			return fmt.Errorf("read the version: %w", err)
		}
	}
	var header struct {
		Length  uint32 // of the rest of the packet
		Padding uint8
	}
	if err := binary.Read(greeting, binary.BigEndian, &header); err != nil {
		return fmt.Errorf("read the first packet: %w", err)
	}
	if header.Length == 0 || header.Length > maxGreeting {
		return errors.New("the first packet has an invalid length")
	}
	payload := make([]byte, header.Length-1) // the padding ends up in k.Rest
	if _, err := io.ReadFull(greeting, payload); err != nil {
		return fmt.Errorf("read the first packet: %w", err)
	}
	return ssh.Unmarshal(payload, k)
}

// names returns the offered algorithms, without the names that only announce an extension (RFC 8308, 2.1; OpenSSH's PROTOCOL,
// 1.10).
func (k *keyExchangeInit) names() []string {
	all := union(k.KeyExchanges, k.HostKeys, k.CiphersToServer, k.CiphersToClient, k.MACsToServer, k.MACsToClient)
	return slices.DeleteFunc(all, func(name string) bool {
		return strings.HasPrefix(name, "ext-info-") || strings.HasPrefix(name, "kex-strict-")
	})
}
