package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/proxy/capture"
)

const (
	maxComparisons  = 2           // at a time
	readerTimeout   = time.Minute // a comparison ends if its client reads nothing for so long
	lastLineTimeout = time.Second // replaces readerTimeout while the server shuts down
)

// CompareRequest asks for a live capture of a service's payload, for `sttcp compare`.
type CompareRequest struct {
	Service string `json:"service"`
	Client  string `json:"client,omitempty"` // as in ConnFilter
}

// Clients returns a function that reports whether the request concerns a client.
func (r CompareRequest) Clients() (isChosen func(netip.AddrPort) bool, err error) {
	return selectClients(r.Client)
}

// Capture is a running capture of a service.
type Capture interface {
	// Settings returns the service's keys that concern the comparison, as a value that can be encoded as JSON.
	Settings() any
	// Next returns the next records within a fraction of a second. An error ends the comparison.
	Next(context.Context) ([]capture.Record, error)
	Close() error
}

// compareLine is a line of the response to a CompareRequest. The last one has the error.
type compareLine struct {
	Records []capture.Record `json:"records,omitempty"`
	Error   string           `json:"error,omitempty"`
}

// connKey is the key of a request's net.Conn in its context.
type connKey struct{}

func withConn(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, conn)
}

// checkOwner returns the user who has sent a request, or an error unless that is the socket's owner or root. The socket's
// mode is not enough, because an operator may have opened it to others for the status.
func checkOwner(r *http.Request) (uid uint32, err error) {
	conn, ok := r.Context().Value(connKey{}).(*net.UnixConn)
	if !ok {
		return 0, errors.New("compare shows the clients' data, so it does not work over TCP; " +
			"set admin.listen to a path, and run it on the gateway")
	}
	if uid, err = peerUID(conn); err != nil {
		return 0, err
	}
	if uid != 0 && int(uid) != os.Geteuid() {
		return 0, errors.New("compare shows the clients' data, so only the owner of the admin socket may use it; run it as root")
	}
	return uid, nil
}

// peerUID returns the user ID of the process at the other end of a Unix socket (SO_PEERCRED in unix(7)).
func peerUID(conn *net.UnixConn) (uint32, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, fmt.Errorf("identify the user: %w", err)
	}
	var peer *unix.Ucred
	controlErr := raw.Control(func(fd uintptr) { peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) })
	if err = errors.Join(controlErr, err); err != nil {
		return 0, fmt.Errorf("identify the user: %w", err)
	}
	return peer.Uid, nil
}

// serveCompare handles /v1/compare. The response has lines of JSON: the settings, and then values of compareLine.
func (s *Server) serveCompare(w http.ResponseWriter, r *http.Request) {
	uid, err := checkOwner(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	defer s.comparisons.Add(-1)
	if s.comparisons.Add(1) > maxComparisons {
		http.Error(w, fmt.Sprintf("%d comparisons are running; end one of them first", maxComparisons), http.StatusConflict)
		return
	}
	request, running, err := s.startCapture(w, r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	log := s.o.Log.With("service", request.Service, "uid", uid)
	log.Info("comparison began")
	defer log.Info("comparison ended")
	defer running.Close()

	ctx, cancel := s.untilClosing(r.Context())
	defer cancel()
	conn := ctx.Value(connKey{}).(net.Conn)
	defer context.AfterFunc(s.closing, func() { time.AfterFunc(lastLineTimeout, func() { _ = conn.Close() }) })()
	w.Header().Set("Content-Type", streamType)
	for err = sendLine(w, running.Settings(), readerTimeout); err == nil; {
		var line compareLine
		if line.Records, err = running.Next(ctx); err != nil {
			line.Error = err.Error()
		}
		err = errors.Join(err, sendLine(w, line, readerTimeout))
	}
}

func (s *Server) startCapture(w http.ResponseWriter, r *http.Request) (request CompareRequest, running Capture, err error) {
	if request, err = decode[CompareRequest](w, r); err != nil {
		return request, nil, err
	}
	_, err = request.Clients()
	if err == nil {
		running, err = s.backend.Compare(request)
	}
	return request, running, err
}

// sendLine sends a line of JSON at once.
func sendLine(w http.ResponseWriter, line any, timeout time.Duration) error {
	response := http.NewResponseController(w)
	return errors.Join(response.SetWriteDeadline(time.Now().Add(timeout)), json.NewEncoder(w).Encode(line), response.Flush())
}

// Comparison receives the records of a capture.
type Comparison struct {
	body  io.ReadCloser
	lines *json.Decoder
}

// Compare makes the node capture a service until ctx ends, and decodes the result of Capture.Settings into settings. The node
// gets all packets from then on. The caller must call Close.
func (c *Client) Compare(ctx context.Context, request CompareRequest, settings any) (*Comparison, error) {
	body, err := c.send(ctx, "compare", streamType, request)
	if err != nil {
		return nil, err
	}
	lines := json.NewDecoder(body)
	if err := lines.Decode(settings); err != nil {
		return nil, errors.Join(fmt.Errorf("read response of %s: %w", c.addr, err), body.Close())
	}
	return &Comparison{body, lines}, nil
}

// Next returns the next records, possibly together with an error. It returns several times a second, even without records.
func (c *Comparison) Next() ([]capture.Record, error) {
	var line compareLine
	switch err := c.lines.Decode(&line); {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return nil, errors.New("the daemon has ended, or this command has read too slowly; repeat the command")
	case err != nil:
		return nil, fmt.Errorf("read the captured streams: %w", err)
	case line.Error != "":
		return line.Records, errors.New(line.Error)
	}
	return line.Records, nil
}

// Close ends the capture.
func (c *Comparison) Close() error { return c.body.Close() }
