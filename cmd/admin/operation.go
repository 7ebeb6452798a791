package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
)

// streamType is the media type of a response with several lines of JSON. A client that accepts it receives the progress of an operation,
// and then the result with the error, if any. Other clients receive the result or the error alone, as for any request.
const streamType = "application/x-ndjson"

// progressLine is a line of such a response. The last line has no Progress.
type progressLine struct {
	Progress *ops.Progress `json:"progress,omitempty"`
	OperationResult
	Error string `json:"error,omitempty"`
}

// serveOperation handles /v1/operation.
func (s *Server) serveOperation(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Accept") != streamType {
		handler(func(ctx context.Context, o OperationRequest) (OperationResult, error) { return s.operate(ctx, o, nil) })(w, r)
		return
	}
	o, err := decode[OperationRequest](w, r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	w.Header().Set("Content-Type", streamType)
	send := func(line progressLine) { // a client that does not read must not delay the operation, for which other clients may wait
		_ = sendLine(w, line, 5*time.Second) // an error means that the client has disconnected, which ends the request's context
	}
	var last progressLine
	last.OperationResult, err = s.operate(r.Context(), o, func(p ops.Progress) { send(progressLine{Progress: &p}) })
	if err != nil {
		last.Error = err.Error()
	}
	send(last)
}

// errClosing is the reason why operations stop waiting when the server closes.
var errClosing = errors.New("the daemon is exiting; retry the command")

// untilClosing returns a context that also ends when the server closes, with the cause errClosing.
func (s *Server) untilClosing(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(s.closing, func() { cancel(errClosing) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// operate carries out a command about a server or a service and returns the servers that it names or has changed.
func (s *Server) operate(ctx context.Context, o OperationRequest, progress func(ops.Progress)) (out OperationResult, err error) {
	if !slices.Contains(servers.Actions, o.Op) {
		return out, fmt.Errorf("op %q is not one of %v", o.Op, servers.Actions)
	}
	ctx, cancel := s.untilClosing(ctx)
	defer cancel()
	before := s.backend.Servers()
	out.Outcome, err = s.backend.Run(ctx, ops.Operation{
		Action: o.Op, Name: o.Name, Confirmed: o.Confirmed, Copied: o.Copied, Timeout: o.timeout(), Progress: progress,
		Source: o.From, FreezeIDs: o.FreezeIDs, Limit: time.Duration(max(0, o.ForMS)) * time.Millisecond, ResetsBlockers: o.ResetBlockers,
		ClosesStreams: o.CloseStreams,
	})
	if err != nil && !out.Unfinished {
		return out, err
	}
	s.o.Log.Info("command executed", "name", o.Name, "op", o.Op)
	for _, x := range s.backend.Servers() {
		hasChanged := slices.ContainsFunc(before, func(was status.Server) bool {
			return was.Service == x.Service && was.Name == x.Name && was.State != x.State
		})
		if o.Name == x.Name || o.Name == x.Service+"/"+x.Name || hasChanged {
			out.Servers = append(out.Servers, x)
		}
	}
	return out, err
}

func (o OperationRequest) timeout() time.Duration {
	return time.Duration(max(0, o.TimeoutMS)) * time.Millisecond
}

// Operate runs an operation on a server or a service. The result can be meaningful even if the operation fails. While Operate
// waits, it calls progress, which may be nil.
func (c *Client) Operate(ctx context.Context, o OperationRequest, progress func(ops.Progress)) (OperationResult, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*max(o.timeout(), ops.LongestDefaultTimeout)+timeout) // an operation can wait twice
	defer cancel()
	body, err := c.send(ctx, "operation", streamType, o)
	if err != nil {
		return OperationResult{}, err
	}
	defer body.Close()
	for lines := json.NewDecoder(body); ; {
		var line progressLine
		err := lines.Decode(&line)
		switch {
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			return OperationResult{}, fmt.Errorf("the node at %s exited before responding; "+
				"sttcp status shows whether the command took effect", c.addr)
		case err != nil:
			return OperationResult{}, fmt.Errorf("read response from %s: %w", c.addr, err)
		case line.Error != "":
			return line.OperationResult, errors.New(line.Error)
		case line.Progress == nil:
			return line.OperationResult, nil
		case progress != nil:
			progress(*line.Progress)
		}
	}
}

// sendLine sends a line of JSON and flushes it.
func sendLine(w http.ResponseWriter, line any, timeout time.Duration) error {
	response := http.NewResponseController(w)
	return errors.Join(response.SetWriteDeadline(time.Now().Add(timeout)), json.NewEncoder(w).Encode(line), response.Flush())
}
