package keys

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"
	"golang.org/x/sys/unix"

	"sttcp/configs"
)

const sshPort = 22

// knownServers looks up each server of a service in a known_hosts file, by the address or host name in the configuration.
func knownServers(file *File, service *configs.Service) (all []KnownServer, err error) {
	hosts, err := file.knownHosts()
	if err != nil {
		return nil, err
	}
	for _, server := range service.Servers {
		address := service.ServerAddr(server)
		found := hosts.keysAt(server.Host, address.Port())
		if found == nil { // as ssh does
			found = hosts.keysAt(server.Host, sshPort)
		}
		switch {
		case found != nil:
			all = append(all, KnownServer{server.HostName(), server.Address, server.Port, found})
		case hosts.firstSkipped > 0:
			return nil, file.errorf("has no host key for the address of server %s, and line %d cannot be parsed; correct the line, "+
				"which needs a host, a key type and a key", server.Name, hosts.firstSkipped)
		default:
			return nil, file.errorf("has no host key for the address of server %s; add it, and compare it with the server's own: "+
				"ssh-keyscan -p %d %s >>%s", server.Name, address.Port(), server.Host, file.Path)
		}
	}
	return all, nil
}

// knownHosts is a parsed known_hosts file.
type knownHosts struct {
	verify       ssh.HostKeyCallback
	firstSkipped int // the first line that cannot be parsed, or 0
}

// knownHosts parses the file. Like ssh, it skips a line that it cannot parse, which may be for another host and of an unknown key type.
// It fails if such a line may revoke a key.
func (f *File) knownHosts() (hosts knownHosts, err error) {
	var usable strings.Builder
	for i, line := range strings.Split(string(f.Data), "\n") {
		words := strings.Fields(line)
		// The gateway accepts no certificates of servers, and package knownhosts would mistake a CA's key for a host key.
		if len(words) == 0 || strings.HasPrefix(words[0], "#") || words[0] == "@cert-authority" {
			continue
		}
		marker := ""
		if words[0] == "@revoked" {
			marker, words = "@revoked ", words[1:]
		}
		switch {
		case isHostKey(words):
			usable.WriteString(marker + strings.Join(words[:3], " ") + "\n")
		case strings.Contains(strings.ToLower(line), "@revoke"):
			return hosts, f.errorf("revokes a key on line %d, which cannot be parsed; write @revoked, a host, a key type and a key", i+1)
		case hosts.firstSkipped == 0:
			hosts.firstSkipped = i + 1
		}
	}
	if hosts.verify, err = newVerifier(usable.String()); err != nil {
		return hosts, f.errorf("cannot be parsed: %w", err)
	}
	return hosts, nil
}

// isHostKey reports whether words are a pattern of hosts, a key type, a key of that type, and any comment.
func isHostKey(words []string) bool {
	if len(words) < 3 || strings.HasPrefix(words[0], "@") {
		return false
	}
	key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(words[1] + " " + words[2]))
	return err == nil && key.Type() == words[1]
}

// newVerifier passes a text to package knownhosts, which reads only files.
func newVerifier(text string) (ssh.HostKeyCallback, error) {
	fd, err := unix.MemfdCreate("known_hosts", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(fd), "known_hosts")
	defer file.Close()
	if _, err := file.WriteString(text); err != nil {
		return nil, err
	}
	return knownhosts.New(fmt.Sprint("/proc/self/fd/", fd))
}

// keysAt returns the host keys that the file accepts for a host.
func (k knownHosts) keysAt(host string, port uint16) (encoded [][]byte) {
	address := net.JoinHostPort(host, fmt.Sprint(port))
	try := func(key ssh.PublicKey) error { return k.verify(address, &net.TCPAddr{}, key) }
	stranger, _ := ssh.NewPublicKey(make(ed25519.PublicKey, ed25519.PublicKeySize)) // the type and size are valid
	mismatch, ok := errors.AsType[*knownhosts.KeyError](try(stranger))              // the error lists the lines for the address
	if !ok {
		return nil
	}
	for _, known := range mismatch.Want {
		if isRevoked := try(known.Key) != nil; !isRevoked {
			encoded = append(encoded, known.Key.Marshal())
		}
	}
	return encoded
}
