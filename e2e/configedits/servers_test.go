package configedits

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pires/go-proxyproto"
	"golang.org/x/crypto/ssh"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/cert"
)

// sharedFiles are the certificates, keys and secrets that the rows name. All labs have the same ones.
type sharedFiles struct {
	dir   string
	certs map[string]cert.Cert // by name
	ssh   *rig.SSHKeys         // those of the servers
}

// writeFiles writes these files:
//
//	NAME.pem, NAME.key, NAME.both   for the names a, b and c: a certificate, its key, and both in one file
//	sites.pem, all.pem              the certificates of a and b; all
//	a/ssh-*, b/ssh-*                two sets of rig.SSHKeys, of which the servers have the first
//	one-cert.pub, two-cert.pub      certificates of a/ssh-host
//	known_hosts                     the host keys of both sets
//	secret, token, secrets          two secrets, and a file with both
func writeFiles(t *testing.T) *sharedFiles {
	t.Helper()
	shared := &sharedFiles{dir: t.TempDir(), certs: map[string]cert.Cert{}}
	path := func(name string) string { return filepath.Join(shared.dir, name) }
	write := func(name string, content []byte) { labtest.Must(t, os.WriteFile(path(name), content, 0o600)) }
	concatenate := func(name string, parts ...string) {
		var all []byte
		for _, part := range parts {
			content, err := os.ReadFile(path(part))
			labtest.Must(t, err)
			all = append(all, content...)
		}
		write(name, all)
	}
	for _, name := range []string{"a", "b", "c"} {
		shared.certs[name] = cert.New(name)
		labtest.Must(t, shared.certs[name].Write(path(name)))
		concatenate(name+".both", name+".pem", name+".key")
	}
	concatenate("sites.pem", "a.pem", "b.pem")
	concatenate("all.pem", "sites.pem", "c.pem")

	newKeys := func(dir string) *rig.SSHKeys {
		labtest.Must(t, os.Mkdir(path(dir), 0o755))
		keys, err := rig.NewSSHKeys(path(dir))
		labtest.Must(t, err)
		return keys
	}
	shared.ssh = newKeys("a")
	authority := newKeys("b").Host
	concatenate("known_hosts", "a/ssh-host.known", "b/ssh-host.known")
	for _, name := range []string{"one", "two"} {
		signed := &ssh.Certificate{
			Key: shared.ssh.Host.PublicKey(), CertType: ssh.HostCert, ValidPrincipals: []string{name}, ValidBefore: ssh.CertTimeInfinity,
		}
		labtest.Must(t, signed.SignCert(rand.Reader, authority))
		write(name+"-cert.pub", ssh.MarshalAuthorizedKey(signed))
	}

	write("secret", []byte("5d1c0e7b9a3f48e2b6c47f0a91d83e25\n"))
	write("token", []byte("c83a61f4d09b27e5a1f6304c7be9d852\n"))
	concatenate("secrets", "secret", "token")
	return shared
}

var (
	serverHosts = []string{"s1", "s2", "s3"}
	servedPorts = []int{7, 8, 9, 1001, 1002}
)

// startServers makes the servers listen. They run in this process, because there are hundreds of labs.
func (w *world) startServers() {
	for _, name := range serverHosts {
		host := w.Lab.Host(name)
		w.Must(host.IP("route add %v via %v", w.Lab.Host("client").Addr4(), lab.VIP4)) // for source: client
		for _, port := range servedPorts {
			var listener net.Listener
			w.Must(host.Do(func() (err error) {
				listener, err = net.Listen("tcp", fmt.Sprint(":", port))
				return err
			}))
			closeWith(w.Ctx, listener)
			go w.accept(listener)
		}
	}
	w.startSSHD()
}

// startSSHD starts OpenSSH on the servers when the current file first needs it.
func (w *world) startSSHD() {
	for _, s := range w.config(w.file, "g1").Services() {
		if w.hasSSHD || !s.HasPort(sshPort) {
			continue
		}
		w.hasSSHD = true
		for _, name := range serverHosts[:2] {
			_, err := rig.StartSSHD(w.Ctx, w.Lab.Host(name), w.shared.ssh, "")
			w.Must(err)
		}
	}
}

func (w *world) accept(listener net.Listener) {
	for {
		c, err := listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			defer closeWith(w.Ctx, c)()
			w.serve(c)
		}()
	}
}

// tlsHandshake is the first byte that a client of TLS sends.
const tlsHandshake = 0x16

// serve understands whatever an edit makes the gateway send: a PROXY header, TLS, and then lines or HTTP.
func (w *world) serve(c net.Conn) {
	in := bufio.NewReader(c)
	_, _ = proxyproto.Read(in) // it reads nothing if there is no header
	if first, _ := in.Peek(1); bytes.Equal(first, []byte{tlsHandshake}) {
		both := []tls.Certificate{w.shared.certs["a"].Certificate, w.shared.certs["b"].Certificate}
		c = tls.Server(bufferedConn{c, in}, &tls.Config{Certificates: both, NextProtos: []string{"one", "two"}})
		in = bufio.NewReader(c)
	}
	for {
		request, err := readRequest(in)
		if err != nil {
			return
		}
		if _, err := io.WriteString(c, responseTo(request)); err != nil {
			return
		}
	}
}

// bufferedConn is a connection of which a reader has taken the first bytes.
type bufferedConn struct {
	net.Conn
	in *bufio.Reader
}

func (c bufferedConn) Read(p []byte) (int, error) { return c.in.Read(p) }

func isHTTP(request string) bool { return strings.Contains(request, " HTTP/1.") }

// readRequest reads a line, or the head of an HTTP request.
func readRequest(in *bufio.Reader) (request string, err error) {
	for {
		line, err := in.ReadString('\n')
		request += line
		if err != nil || !isHTTP(request) || line == "\r\n" {
			return request, err
		}
	}
}

// responseTo returns the response of every server, which repeats the request.
func responseTo(request string) string {
	if !isHTTP(request) {
		return request
	}
	return fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(request), request)
}
