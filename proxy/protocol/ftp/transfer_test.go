package ftp

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"sttcp/proxy/conn"
)

// session is a control connection on which both servers have named a port. Leg l has server l, and leg 1 is the primary.
type session struct {
	*Rewriter
	k        *fakeKernel
	data     conn.Conn
	stale    []uint16
	isLost   bool // the control connection has lost leg 1
	hasEnded bool // the server of leg 1 has closed the control connection
}

func newSession() *session {
	s := &session{}
	s.Rewriter, s.k = newRewriter()
	s.missed = func(_, server uint16) { s.stale = append(s.stale, server) }
	s.Packet(packet(0, 50, reply0))
	s.Packet(packet(1, 50, reply1))
	c := s.k.expected[0].DataConnection
	s.data = conn.Conn{Client: netip.AddrPortFrom(c.Client, 4001), Destination: c.Address(), Legs: []conn.Leg{{Server: 0}, {Server: 1}}, Primary: 1}
	s.k.returned = nil
	return s
}

// play carries out steps. "0:226" is a reply of leg 0, and "0:226:known" one whose length is already known.
func (s *session) play(steps string) {
	for step := range strings.FieldsSeq(steps) {
		switch step {
		case "upload":
			s.data.HasAsked = true
			s.NoteData(s.data)
		case "download":
			s.NoteData(s.data)
		case "differs":
			s.data.Differs = true
			s.NoteData(s.data)
		case "data-lost":
			s.data.Legs[0].Lost = conn.LostLags
			s.NoteData(s.data)
		case "control-lost":
			s.isLost = true
		case "control-ended":
			s.hasEnded = true
		case "wait":
			for _, x := range s.exchanges {
				x.waited = errorTimeout
			}
			s.flush()
		default:
			p := packet(int(step[0]-'0'), 60, step[2:5]+" Text.\r\n")
			p.Replied = [2]bool{true, true} // with 150
			p.Ended[1] = s.hasEnded
			if s.isLost {
				p.Legs[1], p.Primary = false, 0
			}
			if strings.HasSuffix(step, ":known") {
				p.Length = usualLength
			}
			s.Packet(p)
		}
	}
}

func TestOnlyItsSourceConfirmsADownload(t *testing.T) {
	kill, drop := []conn.Command{{Kind: conn.CommandKill}}, []conn.Command{{Kind: conn.CommandFails, Leg: 0}}
	for _, c := range []struct {
		steps, forwarded string
		commands         []conn.Command
	}{
		{"download control-lost 0:226", "226", nil},
		{"differs control-lost 0:226", "", kill},
		{"differs control-lost 0:226:known", "", kill},
		{"differs control-ended 0:226", "", kill},
		{"data-lost control-lost 0:226", "", kill},
		{"differs 0:226 wait", "", nil},
		{"differs 0:226 wait 1:226", "226 226", nil},
		{"differs 0:226 1:426", "426", drop},
		{"differs 1:226 wait control-lost 0:226:known", "226 226", nil},
	} {
		s := newSession()
		s.play(c.steps)
		var codes []string
		for _, r := range s.k.returned {
			codes = append(codes, r.text[:3])
		}
		if strings.Join(codes, " ") != c.forwarded || !slices.Equal(s.k.events, c.commands) {
			t.Errorf("%s: forwarded %v with commands %v, want %q with %v", c.steps, codes, s.k.events, c.forwarded, c.commands)
		}
	}
}

func TestUploadThatOneServerRejects(t *testing.T) {
	for steps, want := range map[string][]uint16{
		"upload 0:451 1:226":             {0},
		"0:226 1:451 upload upload":      {1},
		"0:451 wait upload 1:226":        {0},
		"upload 1:226 wait 0:451:known":  {0},
		"upload 0:451 1:451":             nil,
		"0:550 1:550 upload 1:226 0:226": nil,
		"upload 0:226 1:226 0:550 wait":  nil,
		"download 0:451 1:226":           nil,
	} {
		s := newSession()
		if s.play(steps); !slices.Equal(s.stale, want) {
			t.Errorf("%s: servers %v have missed the upload, want %v", steps, s.stale, want)
		}
	}
}

func TestOldTransfersAreForgotten(t *testing.T) {
	s := newSession()
	s.Packet(packet(0, 70, reply0))
	s.Packet(packet(1, 70, reply1))
	for _, want := range []int{2, 1, 1} {
		if s.sweep(); len(s.transfers) != want {
			t.Fatalf("%d transfers remain, want %d", len(s.transfers), want)
		}
	}
}
