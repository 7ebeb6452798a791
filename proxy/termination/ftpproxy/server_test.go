package ftpproxy

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"strconv"
	"sync"
	"sync/atomic"

	"sttcp/e2e/harness/rig/cert"
	"sttcp/proxy/termination/ftpproxy/wire"
)

var certificate = cert.New("files")

// server is a small FTP server that can fail at an exact moment. The tests in e2e have the real servers.
type server struct {
	listener *net.TCPListener
	tls      *tls.Config
	files    sync.Map // name -> string
	// faults has, for a verb or "" for the greeting, what the server does instead: a reply, a function of the
	// argument that returns the reply, a splitReply, "hang", "close", or "die". A func() only delays the command.
	faults sync.Map
	seen   sync.Map // each command line -> whether it was encrypted

	admitsStrangers atomic.Bool // a data connection need not resume the TLS session

	latest atomic.Pointer[visit] // the visit that has received the latest command
}

func listen() *net.TCPListener {
	l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		panic(err)
	}
	return l
}

func (s *server) file(name string) string {
	content, _ := s.files.Load(name)
	text, _ := content.(string)
	return text
}

func (s *server) hasSeen(line string) bool {
	_, has := s.seen.Load(line)
	return has
}

func (s *server) run() {
	for c, err := s.listener.Accept(); err == nil; c, err = s.listener.Accept() {
		go (&visit{server: s, Conn: c, in: wire.NewReader(c), passive: listen()}).run()
	}
}

// visit is one control connection to a server.
type visit struct {
	*server
	net.Conn
	in        *wire.Reader
	passive   *net.TCPListener
	offset    int
	isPrivate bool
	late      string // see splitReply
}

// splitReply is a fault: a reply whose second part is so slow that it arrives after the gateway has sent its next command.
type splitReply struct{ early, late string }

func (v *visit) run() {
	defer func() { v.Close(); v.passive.Close() }()
	for c, err := (wire.Command{}), error(nil); err == nil; c, err = v.in.Command() {
		_, isEncrypted := v.Conn.(*tls.Conn)
		v.seen.Store(c.String(), isEncrypted)
		v.latest.Store(v)
		if late := v.late; late != "" {
			v.late = ""
			v.send(late)
		}
		fault, _ := v.faults.Load(c.Verb)
		if parts, isSplit := fault.(splitReply); isSplit {
			fault, v.late = parts.early, parts.late
		}
		if reply, isFunction := fault.(func(string) string); isFunction {
			fault = reply(c.Argument)
		}
		if delay, isDelay := fault.(func()); isDelay {
			delay()
			fault = nil
		}
		switch fault {
		case "close":
			return
		case nil:
			v.send(v.execute(c))
		case "hang":
			io.Copy(io.Discard, v.Conn)
		case "die":
			v.listener.Close()
			v.execute(c)
			return
		default:
			v.send(fault)
		}
		if c.Verb == "AUTH" && fault == nil {
			v.Conn = tls.Server(v.Conn, v.tls)
			v.in = wire.NewReader(v.Conn)
		}
	}
}

func (v *visit) send(reply any) { fmt.Fprint(v.Conn, reply, "\r\n") }

func (v *visit) execute(c wire.Command) any {
	switch c.Verb {
	case "PASV":
		v.passive.Close()
		v.passive = listen()
		return wire.PassiveReply(c, v.passive.Addr().(*net.TCPAddr).AddrPort())
	case "REST":
		v.offset, _ = strconv.Atoi(c.Argument)
	case "PROT":
		v.isPrivate = c.Argument == "P"
	case "SYST":
		return "215 UNIX"
	case "SIZE":
		return fmt.Sprint("213 ", len(v.file(c.Argument)))
	case "RETR", "STOR", "STOU", "LIST":
		return v.transfer(c)
	}
	if reply, has := map[string]string{"": "220", "USER": "331", "PASS": "230", "AUTH": "234", "REST": "350", "PWD": `257 "/d"`}[c.Verb]; has {
		return reply
	}
	return "200 OK"
}

func (v *visit) transfer(c wire.Command) string {
	data, err := v.passive.Accept()
	if err != nil {
		return "425"
	}
	v.send("150 FILE: unique")
	if v.isPrivate {
		encrypted := tls.Server(data, v.tls)
		if data = encrypted; encrypted.Handshake() != nil || !encrypted.ConnectionState().DidResume && !v.admitsStrangers.Load() {
			data.Close()
			v.send("522")
			v.Close() // like vsftpd
			return ""
		}
	}
	defer data.Close()
	before, after := v.file(c.Argument)[:v.offset], v.file(c.Argument)[v.offset:]
	v.offset = 0
	if c.Verb == "RETR" || c.Verb == "LIST" {
		io.WriteString(data, after)
		return "226"
	}
	for buffer := make([]byte, 99); err == nil; {
		var n int
		if n, err = data.Read(buffer); n > 0 {
			before += string(buffer[:n])
			v.files.Store(c.Argument, before)
		}
	}
	return "226" // also after a reset, like some real servers
}
