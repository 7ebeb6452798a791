package datapath

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/conn"
)

const dataPort = port + 1

// ftpReplies are the two servers' replies to "PASV". Their lengths differ.
var ftpReplies = [2]string{"227 one\n", "227 the other one\n"}

const transferBegins, transferEnds = "150 begins\n", "226 ends\n"

// serveFTP starts two servers that return each line, except for the commands PASV and RETR. Each server also
// has an echo service at its own data port.
func (l *lab) serveFTP(t *testing.T) {
	t.Helper()
	for i, h := range l.server {
		answer := func(line string) string {
			switch line {
			case "PASV\n":
				return ftpReplies[i]
			case "RETR\n":
				return transferBegins + transferEnds
			}
			return line
		}
		for at, f := range map[uint16]func(string) string{port: answer, dataPortOf(i): func(line string) string { return line }} {
			ln := h.listen(t, netip.AddrPortFrom(netip.IPv6Unspecified(), at), nil)
			go func() {
				for {
					c, err := ln.Accept()
					if err != nil {
						return
					}
					go answerLines(c, f)
				}
			}()
		}
	}
}

func dataPortOf(server int) uint16 { return uint16(9000 + server) }

func answerLines(c net.Conn, answer func(string) string) {
	defer c.Close()
	for r := bufio.NewReader(c); ; {
		line, err := r.ReadString('\n')
		if err != nil {
			return
		}
		for text := range strings.Lines(answer(line)) { // one packet for each line
			if _, err := io.WriteString(c, text); err != nil {
				return
			}
		}
	}
}

// packets is a Handler that stores the packets from the data plane.
type packets struct {
	*recorder
	all chan conn.Packet
}

func (p packets) Packet(x conn.Packet) { p.all <- x.Clone() }

// openFTP opens the data plane with FTP servers. It also returns a channel with the packets that the test must rewrite.
func (l *lab) openFTP(t *testing.T) (*Datapath, <-chan conn.Packet) {
	t.Helper()
	d := l.open(t, func(s *Service) { s.FTPPort, s.DataPorts = port, configs.PortRange{First: dataPort, Last: dataPort} })
	l.serveFTP(t)
	h := packets{newRecorder(), make(chan conn.Packet, 100)}
	l.handle(t, d, h)
	return d, h.all
}

func TestFTP(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d, all := l.openFTP(t)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		c := l.client.dial(t, vip)
		echo(t, c, "hello")
		if _, err := io.WriteString(c, "PASV\n"); err != nil {
			t.Fatal(err)
		}
		data := conn.DataConnection{Client: vip.Addr(), Destination: vip.Addr(), Port: dataPort}
		text := "227 what the client gets instead\n"
		for range 2 {
			p := <-all
			if string(p.Payload) != ftpReplies[p.From] || p.Destination != vip || p.Legs != [2]bool{true, true} {
				t.Errorf("packet from leg %d: %q %+v", p.From, p.Payload, p)
			}
			data.Client = p.Client.Addr()
			if err := errors.Join(d.ExpectData(data, conn.DataPorts{Control: p.ID, Ports: [2]uint16{dataPortOf(0), dataPortOf(1)}}), d.ForwardRewritten(p, []byte(text))); err != nil {
				t.Fatal(err)
			}
		}
		got := make([]byte, len(text))
		if _, err := io.ReadFull(c, got); err != nil || string(got) != text {
			t.Fatalf("client got %q, %v", got, err)
		}
		echo(t, l.client.dial(t, data.Address()), "data")
		if _, err := l.client.connect(data.Address()); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("a second data connection: %v, want refused", err)
		}
		for i := range 3 {
			echo(t, c, fmt.Sprint("both servers go on ", i))
		}
		l.server[0].unplug(t)
		defer l.server[0].replug(t)
		if err := d.SetServer(0, conn.ServerDown); err != nil {
			t.Fatal(err)
		}
		echo(t, c, "the second one alone")
		if err := d.SetServer(0, conn.ServerUp); err != nil {
			t.Fatal(err)
		}
	})
}

// The backup sends two replies to one command, and the test lengthens the second one. After the primary is
// lost, the client must get both replies from the backup.
func TestReplyBeforeLongerOne(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d, all := l.openFTP(t)
	c := l.client.dial(t, netip.AddrPortFrom(vip4, port))
	echo(t, c, "hello")
	l.server[0].unplug(t)
	if _, err := io.WriteString(c, "RETR\n"); err != nil {
		t.Fatal(err)
	}
	const longer = "226 the transfer has ended, and this took a while\n"
	go func() {
		for p := range all { // a packet can contain one reply or both
			text := strings.Replace(string(p.Payload), transferEnds, longer, 1)
			if err := d.ForwardRewritten(p, []byte(text)); err != nil {
				t.Error(err)
			}
		}
	}()
	if err := d.SetServer(0, conn.ServerDown); err != nil {
		t.Fatal(err)
	}
	expectLine(t, c, strings.TrimSpace(transferBegins))
	expectLine(t, c, strings.TrimSpace(longer))
	echo(t, c, "the second one alone")
}

// TestReplied checks that a reply counts although it arrived in the same millisecond as the client's command.
func TestReplied(t *testing.T) {
	var e planeEntry
	e.Conn.Client.RequestAt, e.Conn.Client.Turn = 1000, 50
	e.Conn.Leg[0].DataAt, e.Conn.Leg[0].DataEnd = 1000, 120
	e.Conn.Leg[1].DataAt, e.Conn.Leg[1].DataEnd = 1000, 50
	var p conn.Packet
	e.describe(&p)
	if p.Replied != [2]bool{true, false} {
		t.Errorf("replied: %v", p.Replied)
	}
}
