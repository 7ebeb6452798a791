package datapath

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/protocol"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// joinHandler passes the data plane's taps to a real joiner.
type joinHandler struct{ *join.Joiner }

func (joinHandler) OnCompare(*conn.CompareEvent) {}
func (joinHandler) LegEnded(conn.Conn, conn.Leg) {}

func (joinHandler) FailedOver(conn.Failover)  {}
func (joinHandler) Flush()                    {}
func (joinHandler) CheckPort(conn.PortCheck)  {}
func (h joinHandler) Ended(e conn.FinalState) { h.Joiner.Ended(e.ID) }
func (joinHandler) Late(conn.Wait)            {}
func (h joinHandler) Lost(l conn.LegLost)     { h.Joiner.Lost(time.Now(), l.ID, l.Server, l.Why) }

// The sessions of the lab's services: lines, of which the first is a login, and HTTP with resume.
var (
	loginSession = configs.Session{Replay: configs.ReplayLogin, First: 1, Framing: configs.FramingLines, Limit: 1 << 16}
	httpSession  = configs.Session{Replay: configs.ReplayNothing, Framing: configs.FramingHTTP, Limit: 1 << 16, OnFailure: configs.FailureMove}
)

// startJoiner runs a joiner for the lab's services. setServer changes a server in the data plane and in the joiner.
func (l *lab) startJoiner(t *testing.T, d *Datapath, legs int, keys configs.Session) (setServer func(uint16, conn.ServerState), _ <-chan join.Result) {
	var hasReencryptors [2]bool
	results := make(chan join.Result, 1000)
	rules := session.NewConfig(&configs.Service{Session: keys})
	plane := struct {
		*Datapath
		*ConnReader
		*CommandSender
		*ServerTable
		*RuntimeSettings
		*EventReader
	}{d, d.Queries, d.Commands, d.Servers, d.RuntimeSettings, d.EventReader}
	config := join.Config{Plane: plane, OnResult: func(r join.Result) {
		if r.Failure != join.Interrupted { // by a late heartbeat; the joiner then begins again
			results <- r
		}
	}}
	config.Header = func(service uint16, from, to netip.AddrPort) []byte {
		if !hasReencryptors[service] {
			return nil
		}
		return protocol.ClientHeader(configs.ProxyV2, from, to)
	}
	described := &configs.Service{Legs: legs, Session: keys}
	described.Compare.Mask = []*regexp.Regexp{regexp.MustCompile(`X-Repeated: (?P<masked>\w+)\r`)}
	server := configs.Server{Weight: 1}
	for id := range uint16(2) {
		hasReencryptors[id] = d.Services.byID[id].Termination == conn.TerminationReencryptors
		config.Services = append(config.Services, &catalog.Service{
			ID: id, Config: described, Session: rules, Servers: []catalog.Server{{Server: server, ID: 0}, {Server: server, ID: 1}},
		})
	}
	joiner := join.New(config)
	states := [2]conn.ServerState{conn.ServerDown, conn.ServerDown}
	setServer = func(server uint16, to conn.ServerState) {
		if err := d.Servers.SetServer(server, to); err != nil {
			t.Fatal(err)
		}
		states[server] = to
		for _, s := range config.Services {
			joiner.UpdateService(&state.Service{Service: s, States: []state.Server{{Use: states[0]}, {Use: states[1]}}})
		}
	}
	l.handle(t, d, joinHandler{joiner})
	var running sync.WaitGroup
	running.Go(func() { joiner.Run(t.Context()) })
	sendHeartbeats(t, d) // without a daemon, the data plane cancels joins
	t.Cleanup(running.Wait)
	return setServer, results
}

// answerWithLogin answers each line with the length of the connection's first one.
func answerWithLogin(c net.Conn) {
	lines, login := bufio.NewScanner(c), 0
	for lines.Scan() {
		if login == 0 {
			login = len(lines.Text())
		}
		fmt.Fprintln(c, login)
	}
}

// Both servers go and return in turn. Each new leg has got the login, which needs several segments.
func TestJoin(t *testing.T) {
	t.Parallel()
	for legs, offloads := range map[int]bool{1: false, 2: true} {
		t.Run(fmt.Sprintf("legs=%d", legs), func(t *testing.T) {
			l := newLab(t, offloads)
			d := l.open(t, func(s *Service) { s.Legs, s.HasSession = legs, true })
			l.startServers(t, answerWithLogin)
			set, results := l.startJoiner(t, d, legs, loginSession)
			set(0, conn.ServerUp)
			set(1, conn.ServerUp)
			versions(t, func(t *testing.T, vip netip.AddrPort) {
				c := l.client.dial(t, vip)
				ask := func(line string) {
					t.Helper()
					fmt.Fprintln(c, line)
					expectLine(t, c, "5000")
				}
				ask(strings.Repeat("x", 5000))
				for turn := range uint16(4) {
					server := turn % 2
					if legs == 1 {
						set(server, conn.ServerDrained)
						expectJoin(t, results, 1-server)
						set(server, conn.ServerUp)
					} else {
						set(server, conn.ServerOut)
						ask("with one server")
						set(server, conn.ServerUp)
						expectJoin(t, results, server)
					}
					ask("with the new leg")
				}
				hangUp(t, c)
			})
		})
	}
}

func expectJoin(t *testing.T, results <-chan join.Result, server uint16) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	select {
	case r := <-results:
		if r.Server != server || r.Failure != "" {
			t.Fatalf("the join has the result %+v, want a leg at server %d", r, server)
		}
	case <-ctx.Done():
		t.Fatalf("server %d has not joined", server)
	}
}

// hangUp closes a connection in both directions.
func hangUp(t *testing.T, c *net.TCPConn) {
	t.Helper()
	if err := c.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if n, err := c.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("after its FIN the client reads %d bytes, %v", n, err)
	}
}

func (joinHandler) Activity(conn.ID, uint32) session.ServerActivity { return session.Unframed }
