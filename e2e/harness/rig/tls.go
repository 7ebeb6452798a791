package rig

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"os"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig/cert"
)

// Site is the certificate of a lab's web site, with its files.
type Site struct {
	cert.Cert
	path string // without .pem and .key
}

// NewSite writes a new certificate for the name "web". It replaces the files of a former site with the same label.
func NewSite(l *lab.Lab, label string) (Site, error) {
	s := Site{cert.New("web"), l.Dir + "/" + label}
	_ = os.Symlink(s.path+".key", s.path+".pem.key") // where HAProxy looks; a former site has made the same link
	return s, s.Write(s.path)
}

// Termination returns the key `tls` for Service.Extra, with servers that get plaintext.
func (s Site) Termination() string { return fmt.Sprintf("tls: {cert: %s.pem, key: %[1]s.key}", s.path) }

// TerminationTo returns the key `tls` for Service.Extra, with servers that must have the certificate of a site.
func (s Site) TerminationTo(servers Site) string {
	return fmt.Sprintf("tls: {cert: %s.pem, key: %[1]s.key, servers: {ca: %s.pem, name: web}}", s.path, servers.path)
}

// Nginx returns the directives for StartNginx that add TLS on port 443.
func (s Site) Nginx() string {
	return fmt.Sprintf("listen 443 ssl backlog=1024; listen [::]:443 ssl backlog=1024; ssl_protocols TLSv1.2 TLSv1.3; "+
		"ssl_certificate %s.pem; ssl_certificate_key %[1]s.key;", s.path)
}

// HAProxy returns a section for StartHAProxyWith that terminates TLS on port 443, and sends the plaintext to a server's port 80.
func (s Site) HAProxy(server *lab.Host) string {
	return fmt.Sprintf("listen https\n  %s\n  server %s %v:80\n", s.HAProxyBind(443), server.Name, server.Addr4())
}

// HAProxyBind returns the line of a section of HAProxy that terminates TLS on a port.
func (s Site) HAProxyBind(port int) string {
	return fmt.Sprintf("bind :%d ssl crt %s.pem", port, s.path)
}

// Encrypt does the handshake with a site. Afterwards the connection reads and writes within TLS.
func (c *Conn) Encrypt(s Site) error {
	c.tls = tls.Client(c.TCPConn, s.Client())
	c.Reader = bufio.NewReaderSize(c.tls, c.Reader.Size())
	return c.tls.Handshake()
}

type stream interface {
	io.ReadWriter
	CloseWrite() error
}

func (c *Conn) stream() stream {
	if c.tls != nil {
		return c.tls
	}
	return c.TCPConn
}

// These methods override those of the embedded socket, which would bypass TLS.

func (c *Conn) Read(p []byte) (int, error)          { return c.stream().Read(p) }
func (c *Conn) Write(p []byte) (int, error)         { return c.stream().Write(p) }
func (c *Conn) ReadFrom(r io.Reader) (int64, error) { return io.Copy(c.stream(), r) }
func (c *Conn) WriteTo(w io.Writer) (int64, error)  { return io.Copy(w, c.stream()) }
func (c *Conn) CloseWrite() error                   { return c.stream().CloseWrite() }
