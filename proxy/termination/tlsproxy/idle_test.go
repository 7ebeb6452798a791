package tlsproxy

import (
	"io"
	"strings"
	"testing"
	"time"

	"sttcp/proxy/termination"
	"sttcp/proxy/types/conn"
)

// TestDismissal runs steps: ">TEXT" from the client, "<TEXT" from the servers, and "dismiss". The connection must close in order after
// the last one and no earlier, and a further request must not pass.
func TestDismissal(t *testing.T) {
	const (
		get, post = ">GET / HTTP/1.1\r\n\r\n", ">POST / HTTP/1.1\r\nContent-Length: 2\r\n\r\n"
		head, ok  = "<HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n", "<HTTP/1.1 204 OK\r\n\r\n"
	)
	for name, steps := range map[string][]string{
		"between requests":     {get, ok, "dismiss"},
		"before the first one": {"dismiss", get, ok},
		"within a request":     {get, ok, post, ">a", "dismiss", ">b", ok},
		"within a response":    {get, head, "<a", "dismiss", "<b"},
		"within a pipeline":    {get, get, "dismiss", ok, ok},
	} {
		t.Run(name, func(t *testing.T) {
			b := newFixture(t, nil)
			c := b.begin(www.Client())
			b.Must(c.client.Handshake())
			b.follow(c, time.Hour, steps...)
			_, _ = io.WriteString(c.client, get[1:]) // the gateway may have closed its socket
			if rest, how, err := c.client.rest(); len(rest) > 0 || how != byCloseNotify || err != nil {
				t.Errorf("the client has got %q, the ending %d and %v", rest, how, err)
			}
			if rest, err := io.ReadAll(c.plane); len(rest) > 0 || err != nil {
				t.Errorf("the servers have got %q and %v", rest, err)
			}
			b.wantEnd(c, conn.EndClosed)
		})
	}
}

func (f *fixture) follow(c *served, quiet time.Duration, steps ...string) {
	f.Helper()
	for _, step := range steps {
		if request, isRequest := strings.CutPrefix(step, ">"); isRequest {
			f.pass(c.client, c.plane, []byte(request))
		} else if step == "dismiss" {
			(<-c.accepted.dismiss)(quiet)
		} else {
			f.pass(c.plane, c.client, []byte(step[1:]))
		}
	}
}

// TestLatestExchange checks that each request is an exchange of its own. A handover would otherwise cut a client that is always busy.
func TestLatestExchange(t *testing.T) {
	b := newFixture(t, nil)
	c := b.begin(www.Client())
	b.Must(c.client.Handshake())
	latest := <-c.accepted.latest
	for _, tt := range []struct {
		step string
		want termination.Exchange
	}{
		{">POST / HTTP/1.1\r\nContent-Length: 2\r\n\r\n", termination.Exchange{Number: 1}},
		{">ab", termination.Exchange{Number: 1}},
		{"<HTTP/1.1 204 OK\r\n\r\n", termination.Exchange{Number: 1, IsOver: true}},
		{">GET / HTTP/1.1\r\n\r\n", termination.Exchange{Number: 2}},
	} {
		b.follow(c, time.Hour, tt.step)
		if got := latest(time.Hour); got != tt.want {
			t.Errorf("after %q: %+v, want %+v", tt.step, got, tt.want)
		}
	}
}

// TestSilenceAsRest checks which connections silence closes. A client must never take the close for the end of a response.
func TestSilenceAsRest(t *testing.T) {
	const get = ">GET / HTTP/1.1\r\n\r\n"
	for name, tt := range map[string]struct {
		isFramed, closes bool
		steps            []string
	}{
		"unused":              {false, true, nil},
		"answered":            {true, true, []string{">PING\r\n", "<+PONG\r\n"}},
		"WebSocket":           {false, true, []string{get, "<HTTP/1.1 101 Switching\r\n\r\n"}},
		"unanswered":          {true, false, []string{">PING\r\n"}},
		"unknown protocol":    {false, false, []string{">example.org\r\n", "<a part"}},
		"body without length": {false, false, []string{get, "<HTTP/1.1 200 OK\r\n\r\na part"}},
	} {
		b := newFixture(t, nil)
		_, plane := b.pair()
		talk := newIdleTracker(nil, newSocket(plane, hang), tt.isFramed)
		for _, step := range tt.steps {
			if data := []byte(step[1:]); step[0] == '>' {
				talk.passRequest(&chunk{data})
			} else {
				talk.passResponse(&chunk{data})
			}
		}
		talk.dismiss(time.Hour)
		wasClosedAtOnce := talk.isClosed
		talk.passedAt = talk.passedAt.Add(-time.Hour)
		if latest := talk.latestExchange(time.Hour); latest.IsOver != tt.closes {
			t.Errorf("%s: after the silence, the latest exchange is %+v", name, latest)
		}
		if talk.checkQuiet(); wasClosedAtOnce || talk.isClosed != tt.closes {
			t.Errorf("%s: closed at once: %t, after the silence: %t", name, wasClosedAtOnce, talk.isClosed)
		}
		talk.stop()
	}
}
