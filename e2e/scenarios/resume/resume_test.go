package resume

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/rig/webapp"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/streams/join"
)

const (
	// longFile is more than the kernels of a server and a client buffer, in bytes. So a client that pauses stops its server.
	longFile = 8 << 20
	// firstPart is the number of bytes that a client reads before a fault.
	firstPart = 1 << 20
	// impatient is the key with which a server that seems to hang soon counts as hung.
	impatient = "lag: {limit: 1s}"
)

// fixture is a client's connection to the web application, behind a service with `protocol: http`. Its requests have a
// cookie, which the gateway's log must not show.
type fixture struct {
	*world.World
	conn *rig.Conn
}

// newFixture starts the web application on s1, s2 and further hosts, and a gateway with further keys. It connects a client.
func newFixture(t *testing.T, keys string, more ...string) *fixture {
	t.Helper()
	w := world.New(t, lab.Options{}, more...)
	hosts := append([]string{"s1", "s2"}, more...)
	for _, host := range hosts {
		w.ServeOn(host, rig.StartWebApp)
	}
	w.Must(w.Lab.Host(world.ClientHost).Sysctl("net.ipv4.tcp_rmem=4096 262144 262144"))
	w.MustStart(rig.Config{
		Services: []rig.Service{{Name: "svc", Ports: "80", Servers: hosts, Extra: world.WebProtocol + "\n" + keys}},
		Extra:    "log: {level: debug}",
	})
	t.Cleanup(func() {
		checkHasNoCookie(w, "the log", w.Gateway.Log())
		w.CheckNoErrors()
	})
	return &fixture{World: w, conn: w.Dial(lab.VIP4, 80)}
}

func checkHasNoCookie(w *world.World, what, text string) {
	w.Helper()
	for line := range strings.Lines(text) {
		if strings.Contains(line, webapp.Secret) {
			w.Errorf("%s shows a cookie: %s", what, line)
		}
	}
}

// fileRequest is a request for the web application's file, and as much of its response as the client has read.
type fileRequest struct {
	method string // default: GET
	size   int64  // of the file; default: longFile
	query  string // further keys; see package webapp
	header string // a further line

	body io.Reader // nil until the client has the head
	got  *content.Checker
}

func (r *fileRequest) file() content.Content { return webapp.File(cmp.Or(r.size, longFile)) }

// String returns the method and the target, as the web application logs them.
func (r *fileRequest) String() string {
	return fmt.Sprintf("%s /file?size=%d&%s", cmp.Or(r.method, http.MethodGet), r.file().Size, r.query)
}

// send sends requests in one segment.
func (f *fixture) send(requests ...*fileRequest) {
	f.Helper()
	var text strings.Builder
	for _, r := range requests {
		fmt.Fprintf(&text, "%v HTTP/1.1\r\nHost: web\r\nCookie: session=%s\r\n", r, webapp.Secret)
		if r.header != "" {
			text.WriteString(r.header + "\r\n")
		}
		if r.method == http.MethodPost || r.method == http.MethodPut {
			text.WriteString("Content-Length: 3\r\n\r\nabc")
		} else {
			text.WriteString("\r\n")
		}
	}
	_, err := io.WriteString(f.conn, text.String())
	f.Must(err)
}

// readHead reads the head of a response, unless the client has it.
func (f *fixture) readHead(r *fileRequest) error {
	if r.body != nil {
		return nil
	}
	response, err := http.ReadResponse(f.conn.Reader, &http.Request{Method: r.method})
	if err != nil {
		return fmt.Errorf("read the head: %w", err)
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%w status: %s", content.ErrWrong, response.Status)
	}
	r.body = response.Body
	r.got = r.file().Checker()
	return nil
}

// readPart reads the next firstPart bytes of a response, and checks them.
func (f *fixture) readPart(r *fileRequest) {
	f.Helper()
	f.Must(f.readHead(r))
	_, err := io.CopyN(r.got, r.body, firstPart)
	f.Must(err)
}

var errEarlyEnd = errors.New("the response has ended early without an error")

// readRest reads the rest of a response. It returns nil if the client has the file of the first execution.
func (f *fixture) readRest(r *fileRequest) error {
	if err := f.readHead(r); err != nil {
		return err
	}
	if _, err := io.Copy(r.got, r.body); err != nil {
		return fmt.Errorf("after %d bytes: %w", r.got.Bytes, err)
	}
	if r.method != http.MethodHead && r.got.Bytes != r.file().Size {
		return fmt.Errorf("%w after %d bytes", errEarlyEnd, r.got.Bytes)
	}
	return nil
}

// executors returns a host's name for each execution of a request that has begun there.
func (f *fixture) executors(r *fileRequest) (hosts []string) {
	for host, server := range f.Servers {
		hosts = append(hosts, slices.Repeat([]string{host}, strings.Count(server.Log(), r.String()+"\n"))...)
	}
	return hosts
}

// waitExecutor waits until a server has begun a request, and returns its host.
func (f *fixture) waitExecutor(r *fileRequest) string {
	f.Helper()
	f.Until("an execution of "+r.String(), func() error {
		if len(f.executors(r)) == 0 {
			return errors.New("no server has logged it")
		}
		return nil
	})
	return f.executors(r)[0]
}

// waitRepeated waits until a second execution of a request has begun.
func (f *fixture) waitRepeated(r *fileRequest) {
	f.Helper()
	f.Until("a repetition of "+r.String(), func() error {
		if hosts := f.executors(r); len(hosts) < 2 {
			return fmt.Errorf("only %v has executed it", hosts)
		}
		return nil
	})
}

// waitFailedRepetition waits until the gateway has given up on the server that repeats a request.
func (f *fixture) waitFailedRepetition(r *fileRequest) {
	f.Helper()
	f.waitRepeated(r)
	f.Until("the new leg to fail", func() error {
		conn, err := f.Connection(f.conn)
		if err == nil && conn.JoinFailure == "" {
			err = fmt.Errorf("the connection is %+v", conn)
		}
		return err
	})
}

// waitUnprotected waits until the status no longer promises that the connection survives its server.
func (f *fixture) waitUnprotected() {
	f.Helper()
	f.Until("the connection to need its server", func() error {
		conn, err := f.Connection(f.conn)
		if err == nil && conn.Protected {
			err = fmt.Errorf("the connection is %+v", conn)
		}
		return err
	})
}

func (f *fixture) checkExecutions(r *fileRequest, want int) {
	f.Helper()
	if hosts := f.executors(r); len(hosts) != want {
		f.Errorf("%v was executed at %v, want %d executions", r, hosts, want)
	}
}

// download begins a download, reads its first part, and returns its server.
func (f *fixture) download(r *fileRequest) (server string) {
	f.Helper()
	f.send(r)
	f.readPart(r)
	return f.waitExecutor(r)
}

func (f *fixture) kill(host string) {
	f.Helper()
	f.Must(f.Servers[host].Kill())
}

func (f *fixture) cutOff(host string) {
	f.Helper()
	f.Cause(rig.CutOff, f.Lab.Host(host))
}

func (f *fixture) hang(host string) {
	f.Helper()
	f.Must(f.Servers[host].Stop())
}

// killAndRestart kills a server, and starts it again when the gateway has noticed that.
func (f *fixture) killAndRestart(host string) {
	f.Helper()
	f.kill(host)
	f.WaitUnhealthy(host)
	f.ServeOn(host, rig.StartWebApp)
	f.Until(host+" healthy", func() error { return f.Healthy(host) })
}

// result is how a response ends for its client.
type result string

const (
	theFile    result = "the whole file"
	serversFIN result = "a FIN in mid-response"
	earlyEnd   result = "the server's FIN as the end of a response without a length"
	reset      result = "a RST"
	anyError   result = "a FIN in mid-response, or a RST"
)

// checkResult reads the rest of a response. A wrong byte or a timeout is never a result.
func (f *fixture) checkResult(r *fileRequest, want result) {
	f.Helper()
	err := f.readRest(r)
	isFIN := errors.Is(err, io.ErrUnexpectedEOF)
	isReset := errors.Is(err, unix.ECONNRESET)
	isWanted := map[result]bool{theFile: err == nil, serversFIN: isFIN, earlyEnd: errors.Is(err, errEarlyEnd), reset: isReset, anyError: isFIN || isReset}
	if !isWanted[want] {
		f.Errorf("%v: the client's error is %v, want %s", r, err, want)
	}
}

// TestResume loses the only server of a request. Another server must repeat a safe request, and no other (R1). The client
// must get the file if both servers send the same bytes, and otherwise an error (R5).
func TestResume(t *testing.T) {
	t.Parallel()
	const (
		beforeHead = "stall=head"
		atPart     = "stall=1048576" // the server has sent exactly firstPart; without this key it waits for the paused client
	)
	reloadAndKill := func(v *fixture, host string) {
		v.Operate("reload")
		v.WaitStates("s1 up, s2 up")
		v.kill(host)
	}
	for _, c := range []struct {
		name       string
		keys       string
		request    fileRequest
		fault      func(*fixture, string) // default: kill
		want       result
		executions int
		failure    join.FailureReason // that the status must count
		isLong     bool               // only with STTCP_FULL
	}{
		{name: "GET", request: fileRequest{query: beforeHead}, want: theFile, executions: 2},
		{name: "HEAD", request: fileRequest{method: "HEAD", query: beforeHead}, want: theFile, executions: 2},
		{name: "OPTIONS", request: fileRequest{method: "OPTIONS", query: beforeHead}, want: theFile, executions: 2, isLong: true},
		{name: "POST", request: fileRequest{method: "POST", query: beforeHead}, want: serversFIN, executions: 1},
		{name: "PUT", request: fileRequest{method: "PUT", query: beforeHead}, want: serversFIN, executions: 1},
		{name: "DELETE", request: fileRequest{method: "DELETE", query: beforeHead}, want: serversFIN, executions: 1, isLong: true},
		{name: "POST in mid-response", request: fileRequest{method: "POST", query: atPart}, want: serversFIN, executions: 1, isLong: true},
		{name: "on_failure close", keys: "session: {on_failure: close}", request: fileRequest{query: beforeHead},
			want: serversFIN, executions: 1},

		{name: "download", request: fileRequest{query: atPart + "&recount"}, want: theFile, executions: 2},
		{name: "cut off", request: fileRequest{query: atPart}, fault: (*fixture).cutOff, want: theFile, executions: 2, isLong: true},
		{name: "hung", keys: impatient, request: fileRequest{query: atPart}, fault: (*fixture).hang, want: theFile, executions: 2, isLong: true},
		{name: "after a reload", request: fileRequest{query: atPart}, fault: reloadAndKill, want: theFile, executions: 2},
		{name: "paused client", fault: (*fixture).killAndRestart, want: theFile, executions: 2},
		{name: "Connection close", request: fileRequest{query: atPart, header: "Connection: close"}, want: theFile, executions: 2},
		{name: "chunks", request: fileRequest{query: atPart + "&framing=chunks"}, want: theFile, executions: 2},
		{name: "other chunks", request: fileRequest{query: atPart + "&framing=chunks&recut"}, want: theFile, executions: 2},
		{name: "other chunks after a reload", request: fileRequest{query: atPart + "&chunk=200&recut"}, fault: reloadAndKill, want: theFile, executions: 2},
		{name: "no length", request: fileRequest{query: atPart + "&framing=close"}, want: theFile, executions: 2},

		{name: "first byte differs", request: fileRequest{query: atPart + "&invert=0"}, want: anyError, executions: 2, isLong: true},
		{name: "last sent byte differs", request: fileRequest{query: atPart + "&invert=1048575"}, want: anyError, executions: 2,
			failure: join.ResponseDiffers},
		{name: "cookie differs", request: fileRequest{query: atPart + "&login"}, want: anyError, executions: 2,
			failure: join.ResponseDiffers},
		{name: "live feed", request: fileRequest{query: atPart + "&framing=chunks&lag=4096"}, want: serversFIN, executions: 2,
			failure: join.TooSlow},
		{name: "other chunks and data", request: fileRequest{query: atPart + "&chunk=5000&recut&invert=9"}, want: anyError, executions: 2,
			failure: join.ResponseDiffers},
		{name: "no length and differs", request: fileRequest{query: atPart + "&framing=close&invert=0"}, want: earlyEnd, executions: 2},
		{name: "no length after POST", request: fileRequest{method: "POST", query: atPart + "&framing=close"}, want: earlyEnd, executions: 1},
		{name: "differs before the response", request: fileRequest{query: beforeHead + "&login"}, want: theFile, executions: 2, isLong: true},
	} {
		if c.isLong && !labtest.Full() {
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			v := newFixture(t, c.keys)
			r := &c.request
			v.send(r)
			if !strings.Contains(r.query, beforeHead) {
				v.readPart(r)
			}
			fault := c.fault
			if fault == nil {
				fault = (*fixture).kill
			}
			fault(v, v.waitExecutor(r))
			v.checkResult(r, c.want)
			v.checkExecutions(r, c.executions)
			if failed := v.Service("svc").Joins.Failed; c.failure != "" && failed[string(c.failure)] == 0 {
				t.Errorf("the failed resumes are %v, want %s", failed, c.failure)
			}
		})
	}
}

// TestDaemonEndsDuringResume: the client gets its server's FIN, as on a direct connection, and does not hang (R5).
func TestDaemonEndsDuringResume(t *testing.T) {
	t.Parallel()
	v := newFixture(t, "")
	r := &fileRequest{query: "stall=1048576&lag=0"}
	v.kill(v.download(r))
	v.waitRepeated(r)
	v.Must(v.Gateway.Crash())
	v.checkResult(r, serversFIN)
}

// TestResumeAwaitsStalledDaemon kills a server while the daemon gets no processor, as on an overloaded machine. A daemon that has
// died looks the same at first (TestDaemonEndsDuringResume).
func TestResumeAwaitsStalledDaemon(t *testing.T) {
	t.Parallel()
	const stall = 1200 * time.Millisecond // before the kill and after it; a heartbeat is normally valid for 1 s
	v := newFixture(t, "")
	r := &fileRequest{query: "stall=1048576"}
	server := v.download(r)
	resume := v.Cause(rig.Paused, v.Gateway.Host)
	time.Sleep(stall)
	v.kill(server)
	time.Sleep(stall)
	resume()
	v.checkResult(r, theFile)
}

// TestResumePipelines kills the server of several requests. Another server repeats them only if all open ones are safe (R1).
func TestResumePipelines(t *testing.T) {
	t.Parallel()
	t.Run("GETs", func(t *testing.T) {
		t.Parallel()
		v := newFixture(t, "")
		pipeline := []*fileRequest{{size: 600}, {query: "stall=1048576"}, {size: 601}, {method: "HEAD"}, {}}
		v.send(pipeline...)
		v.checkResult(pipeline[0], theFile)
		v.readPart(pipeline[1])
		v.kill(v.waitExecutor(pipeline[1]))
		for _, r := range pipeline[1:] {
			v.checkResult(r, theFile)
		}
	})
	t.Run("GET behind a complete POST", func(t *testing.T) {
		t.Parallel()
		v := newFixture(t, "")
		post := &fileRequest{method: "POST", size: 600}
		get := &fileRequest{query: "stall=1048576"}
		v.send(post, get)
		v.checkResult(post, theFile)
		v.readPart(get)
		v.kill(v.waitExecutor(get))
		v.checkResult(get, theFile)
		v.checkExecutions(post, 1)
	})
	t.Run("POST behind an open GET", func(t *testing.T) {
		t.Parallel()
		v := newFixture(t, "")
		get := &fileRequest{query: "stall=head"}
		post := &fileRequest{method: "POST", size: 600}
		v.send(get, post)
		v.kill(v.waitExecutor(get))
		v.checkResult(get, anyError)
		v.checkExecutions(get, 1)
		v.checkExecutions(post, 0)
	})
}

// TestResumeKeepsNewRequestsFromTwoServers sends a POST while the new leg of a drain catches up. Only one server may get it,
// also if the daemon has died (R2).
func TestResumeKeepsNewRequestsFromTwoServers(t *testing.T) {
	t.Parallel()
	for name, hasDaemon := range map[string]bool{"with the daemon": true, "without the daemon": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := newFixture(t, "lag: {limit: 60s}") // the gateway waits for the new server
			get := &fileRequest{query: "lag=4096"}
			post := &fileRequest{method: "POST", size: 600}
			old := v.download(get)
			wires := map[string]*labtest.Captured{"s1": labtest.Capture(t, v.Lab.Host("s1")), "s2": labtest.Capture(t, v.Lab.Host("s2"))}
			checkDrainWaits(v.World, old)
			v.waitRepeated(get)
			if !hasDaemon {
				v.Must(v.Gateway.Crash())
			}
			v.send(post)
			v.Must(webapp.Release(v.Lab.Dir))
			v.checkResult(get, theFile)
			v.checkResult(post, theFile)
			v.checkExecutions(post, 1)
			for _, s := range v.Segments(wires[rig.OtherServer(v.waitExecutor(post))]) {
				if strings.HasPrefix(string(s.Payload), "POST") {
					t.Errorf("a second server has got the POST from %v", s.Src)
				}
			}
		})
	}
}

// checkDrainWaits drains a server, which a connection must still need when the command gives up.
func checkDrainWaits(w *world.World, host string) {
	w.Helper()
	const stillWaiting = 3 // the exit status
	out, err := w.Gateway.Command(w.Ctx, "server", "drain", host, "--timeout=1s")
	if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != stillWaiting {
		w.Fatalf("the drain does not wait: %s (%v)", out, err)
	}
}

// TestResumeKeepsTheOldLeg takes a live server out whose file differs. Its download must go on there (R3).
func TestResumeKeepsTheOldLeg(t *testing.T) {
	t.Parallel()
	differing := fileRequest{query: "invert=9000"}
	t.Run("drained", func(t *testing.T) {
		t.Parallel()
		v := newFixture(t, "")
		r := differing
		checkDrainWaits(v.World, v.download(&r))
		v.waitFailedRepetition(&r)
		v.checkResult(&r, theFile)
	})
	t.Run("down for a while", func(t *testing.T) {
		t.Parallel()
		v := newFixture(t, impatient)
		r := differing
		old := v.download(&r)
		v.hang(old)
		v.waitFailedRepetition(&r)
		v.Must(v.Servers[old].Cont())
		v.checkResult(&r, theFile)
	})
}

// TestResumeNeedsProgress checks that a request is repeated again only if its client has got bytes since (R4).
func TestResumeNeedsProgress(t *testing.T) {
	t.Parallel()
	t.Run("a poisonous GET", func(t *testing.T) {
		t.Parallel()
		v := newFixture(t, "", "s3")
		r := &fileRequest{query: "poison"}
		v.send(r)
		v.checkResult(r, anyError)
		v.checkExecutions(r, 2)
	})
	t.Run("the status knows that a second failure is the last", func(t *testing.T) {
		t.Parallel()
		v := newFixture(t, "")
		r := &fileRequest{query: "stall=head&lag=head"}
		v.send(r)
		v.killAndRestart(v.waitExecutor(r))
		v.waitRepeated(r)
		v.waitUnprotected()
	})
	t.Run("a long download", func(t *testing.T) {
		t.Parallel()
		v := newFixture(t, "")
		r := &fileRequest{size: 4 * longFile}
		server := v.download(r)
		for range 3 {
			v.killAndRestart(server)
			server = rig.OtherServer(server)
			for range longFile / firstPart { // more than the dead server's kernel can still deliver
				v.readPart(r)
			}
		}
		v.checkResult(r, theFile)
		v.checkExecutions(r, 4)
	})
}

// TestResumeEndsADrain drains servers under open requests. A drain must end when the old leg is gone, and no sooner (R6).
func TestResumeEndsADrain(t *testing.T) {
	t.Parallel()
	t.Run("both servers under a paused download", func(t *testing.T) {
		t.Parallel()
		v := newFixture(t, "")
		r := &fileRequest{}
		first := v.download(r)
		for _, host := range []string{first, rig.OtherServer(first)} {
			v.Operate("server", "drain", host)
			v.Must(v.HasLegs(v.conn, rig.OtherServer(host)))
			v.Operate("server", "ready", host)
			v.readPart(r)
		}
		v.checkResult(r, theFile)
		v.checkExecutions(r, 3)
	})
	t.Run("a POST", func(t *testing.T) {
		t.Parallel()
		v := newFixture(t, "")
		r := &fileRequest{method: "POST"}
		old := v.download(r)
		checkDrainWaits(v.World, old)
		v.checkResult(r, theFile)
		v.Operate("server", "drain", old)
		v.checkExecutions(r, 1)
	})
	t.Run("a GET without a response", func(t *testing.T) {
		t.Parallel()
		v := newFixture(t, "")
		r := &fileRequest{query: "stall=head"}
		v.send(r)
		checkDrainWaits(v.World, v.waitExecutor(r))
		v.checkExecutions(r, 1)
		v.Must(webapp.Release(v.Lab.Dir))
		v.checkResult(r, theFile)
	})
}

// TestResumeAfterLostFlight loses a server whose last packets have passed the gateway, but have not reached the client.
func TestResumeAfterLostFlight(t *testing.T) {
	t.Parallel()
	const payload = "tcp sport 80 ip length > 200"
	for _, c := range []struct {
		name   string
		size   int64
		lost   string // the frames that the client drops
		sent   uint64 // bytes that pass the gateway before the fault, at least
		fault  func(*fixture, string)
		isLong bool // only with STTCP_FULL
	}{
		{"a whole response", 600, payload, 600, (*fixture).kill, false},
		{"a whole response, cut off", 600, payload, 600, (*fixture).cutOff, true},
		{"the head", 300 << 10, payload, 10 << 10, (*fixture).cutOff, true},
		{"more than the new server's window", 300 << 10, payload + " quota over 30 kbytes", 100 << 10, (*fixture).cutOff, false},
	} {
		if c.isLong && !labtest.Full() {
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			v := newFixture(t, "balance: roundrobin")
			v.Must(v.conn.Close())
			old := v.widenFirstFlight()
			repair, err := v.Lab.Host(world.ClientHost).DropArriving(c.lost)
			v.Must(err)
			r := &fileRequest{size: c.size}
			v.send(r)
			v.Until("the flight", func() error {
				conn, err := v.Connection(v.conn)
				if err == nil && conn.Out < c.sent {
					err = fmt.Errorf("the gateway has passed %d bytes", conn.Out)
				}
				return err
			})
			c.fault(v, old)
			v.Must(repair())
			v.checkResult(r, theFile)
		})
	}
}

// widenFirstFlight connects the client anew, to a server that sends 150 segments before it needs an acknowledgement. The
// other server sends the usual 10. widenFirstFlight returns the first one.
func (f *fixture) widenFirstFlight() (server string) {
	f.Helper()
	f.Must(f.Lab.Host("s1").IP("route replace 10.9.0.0/24 dev eth0 initcwnd 150\nlink set eth0 gso_max_segs 1"))
	f.Must(f.Lab.Host(world.ClientHost).IP("route replace default via %v initrwnd 150", lab.IPv4(lab.Outside, 254)))
	f.Until("a connection at s1", func() error {
		f.conn = f.Dial(lab.VIP4, 80)
		return f.HasLegs(f.conn, "s1")
	})
	return "s1"
}

// TestResumeAfterLostSYNACK kills a server whose SYN-ACK has passed the gateway, but has not reached the client.
func TestResumeAfterLostSYNACK(t *testing.T) {
	t.Parallel()
	v := newFixture(t, "")
	v.Must(v.conn.Close())
	v.WaitNoConnections()
	repair, err := v.Lab.Host(world.ClientHost).DropArriving("tcp flags & syn == syn")
	v.Must(err)
	connected := make(chan error, 1)
	go func() {
		var err error
		v.conn, err = rig.Dial(v.Ctx, v.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, 80))
		connected <- err
	}()
	var server string
	v.Until("a server's SYN-ACK", func() error {
		for server = range v.Servers {
			sockets, err := v.Lab.Host(server).Run(v.Ctx, "ss", "-Htn", "state", "syn-recv", "dport < 32768")
			if err != nil || sockets != "" {
				return err
			}
		}
		return errors.New("no server has a half-open connection")
	})
	v.kill(server)
	v.Must(repair())
	v.Must(<-connected)
	v.Must(v.conn.SetDeadline(time.Now().Add(world.Patience)))
	r := &fileRequest{size: 600}
	v.send(r)
	v.checkResult(r, theFile)
}

// TestSecondLegJoinsADownload restarts both servers of a paused download with two legs in turn.
func TestSecondLegJoinsADownload(t *testing.T) {
	t.Parallel()
	v := newFixture(t, "legs: 2")
	r := &fileRequest{size: 4 * longFile}
	v.download(r)
	for _, host := range []string{"s1", "s2"} {
		v.killAndRestart(host)
		for range longFile / firstPart { // more than the dead server's kernel can still deliver
			v.readPart(r)
		}
		v.AwaitStatusOf(v.conn, "two legs", func(c status.Connection) bool { return len(world.LiveLegs(c)) == 2 && !c.Unverified })
		v.Until("protection", func() error { return v.ProtectedBy(v.conn, "s1", "s2") })
	}
	v.checkResult(r, theFile)
	v.checkExecutions(r, 4)
}

// TestResumeBeyondOneGiB kills a server that has sent more than a leg can lag.
func TestResumeBeyondOneGiB(t *testing.T) {
	if !labtest.Full() {
		t.Skip("it keeps both cores busy; STTCP_FULL=1 runs it")
	}
	for _, sent := range []int64{1200 << 20, 4200 << 20} { // the second one is beyond a lap of the sequence numbers
		t.Run(fmt.Sprint(sent>>20, " MiB"), func(t *testing.T) {
			v := newFixture(t, "")
			r := &fileRequest{size: sent + 4*longFile}
			server := v.download(r)
			for r.got.Bytes < sent {
				v.readPart(r)
				v.Must(v.conn.SetDeadline(time.Now().Add(world.Patience)))
			}
			v.kill(server)
			v.checkResult(r, theFile)
			v.checkExecutions(r, 2)
		})
	}
}

// TestResumeShowsNoCookie checks all that an operator sees, while the daemon keeps a request and after it has found
// that two heads differ in a cookie.
func TestResumeShowsNoCookie(t *testing.T) {
	t.Parallel()
	v := newFixture(t, "")
	checkAll := func() {
		for _, command := range []string{"status", "connections", "servers", "events"} {
			for _, args := range [][]string{{command}, {command, "--json"}} {
				out, _ := v.Gateway.Command(v.Ctx, args...) // the exit status tells whether there are findings
				if out == "" || strings.Contains(out, "unknown flag") {
					t.Errorf("sttcp %v prints %q", args, out)
				}
				checkHasNoCookie(v.World, fmt.Sprint("sttcp ", args), out)
			}
		}
	}
	r := &fileRequest{query: "login"}
	old := v.download(r)
	checkAll()
	checkDrainWaits(v.World, old)
	v.WaitFinding(status.ResumesDiffer, "header Set-Cookie")
	v.Until("the log to name the header", func() error { return v.Logged("joins failed", "header Set-Cookie") })
	checkAll()
	v.kill(old)
	v.checkResult(r, anyError)
	checkAll()
}
