package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/admin/events"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
)

// ErrToken means that the request's token is missing or wrong.
var ErrToken = errors.New("the token is missing or wrong")

// timeout is the maximum duration of a request. For an operation, it is added to the operation's own timeout.
const timeout = 30 * time.Second

// Client accesses the admin interface of a node. Its methods may be called concurrently. They return ErrToken if the node refuses the
// token. Errors from the node carry only their text.
type Client struct {
	http  http.Client
	addr  string
	token string
}

// Dial returns a client for the node at addr: the path of a Unix socket, or host:port, which
// requires token. The first request connects. If that fails, its error wraps the system's error
// (fs.ErrNotExist, ECONNREFUSED).
func Dial(addr, token string) *Client {
	network := "unix"
	if IsTCP(addr) {
		network = "tcp"
	}
	var d net.Dialer
	connect := func(ctx context.Context, _, _ string) (net.Conn, error) { return d.DialContext(ctx, network, addr) }
	return &Client{addr: addr, token: token, http: http.Client{Transport: &http.Transport{DialContext: connect}}}
}

// IsTCP reports whether addr is host:port, and not the path of a Unix socket.
func IsTCP(addr string) bool {
	_, _, err := net.SplitHostPort(addr)
	return err == nil && !strings.Contains(addr, "/")
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// call sends in as JSON and decodes the response.
func call[Out any](ctx context.Context, c *Client, name string, in any) (out Out, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	body, err := c.send(ctx, name, "application/json", in)
	if err != nil {
		return out, err
	}
	defer body.Close()
	if err := json.NewDecoder(body).Decode(&out); err != nil {
		return out, fmt.Errorf("read response from %s: %w", c.addr, err)
	}
	return out, nil
}

// send sends in as JSON and returns the body of a successful response, which the caller must close. accept is its media type.
func (c *Client) send(ctx context.Context, name, accept string, in any) (io.ReadCloser, error) {
	body, err := json.Marshal(in)
	if err != nil {
		return nil, fmt.Errorf("send request to %s: %w", c.addr, err)
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://node/v1/"+name, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("send request to %s: %w", c.addr, err)
	}
	r.Header.Set("Authorization", "Bearer "+c.token)
	r.Header.Set("Accept", accept)
	response, err := c.http.Do(r)
	if err != nil {
		return nil, fmt.Errorf("ask %s: %w", c.addr, errors.Unwrap(err)) // without the URL, whose host name is meaningless
	}
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return nil, fmt.Errorf("read response from %s: %w", c.addr, err)
	case response.StatusCode == http.StatusUnauthorized:
		return nil, ErrToken
	}
	return nil, errors.New(strings.TrimSpace(string(text)))
}

// Status returns the status of the node.
func (c *Client) Status(ctx context.Context) (Status, error) {
	return call[Status](ctx, c, "status", nil)
}

// Servers returns the servers of all services.
func (c *Client) Servers(ctx context.Context) ([]status.Server, error) {
	out, err := call[Servers](ctx, c, "servers", nil)
	return out.Servers, err
}

// Connections returns the open connections that match f.
func (c *Client) Connections(ctx context.Context, f ConnFilter) (Connections, error) {
	return call[Connections](ctx, c, "connections", f)
}

// Events returns the events since m, the Cursor of the previous page.
func (c *Client) Events(ctx context.Context, m events.Cursor) (events.Page, error) {
	return call[events.Page](ctx, c, "events", m)
}

// Kill resets connections and returns their number.
func (c *Client) Kill(ctx context.Context, o KillRequest) (int, error) {
	return call[int](ctx, c, "kill", o)
}

// FailOver makes a connection continue with its backup server. f must match exactly one connection.
func (c *Client) FailOver(ctx context.Context, f ConnFilter) (ops.Failover, error) {
	return call[ops.Failover](ctx, c, "failover", f)
}

// Switchover hands a virtual IP over and returns its new status.
func (c *Client) Switchover(ctx context.Context, o SwitchoverRequest) (cluster.VirtualIP, error) {
	return call[cluster.VirtualIP](ctx, c, "switchover", o)
}

// ReportResync tells the node what `sttcp resync` is doing for a service.
func (c *Client) ReportResync(ctx context.Context, report status.ResyncReport) error {
	_, err := call[struct{}](ctx, c, "resync", report)
	return err
}

// Reload makes the node continue in a new daemon with the current configuration.
func (c *Client) Reload(ctx context.Context, r ReloadRequest) error {
	_, err := call[struct{}](ctx, c, "reload", r)
	return err
}
