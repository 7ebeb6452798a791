package link

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// signsPerTimeout is how many keep-alive messages the called node sends per Options.Timeout while it works on a request. TCP keep-alives
// are not sufficient, because the kernel answers them even if the daemon hangs.
const signsPerTimeout = 8

// Responder is the callee's end of one call. Its methods are called one after another.
type Responder interface {
	// Respond returns the response to a request. While it runs, it may call progress to send interim reports. ctx is canceled when the call
	// ends. An error ends the call.
	Respond(ctx context.Context, request []byte, progress func([]byte)) ([]byte, error)
	// Close is called when the call has ended, including when the caller stops responding.
	Close()
}

// Call is a series of requests to another node, on a connection of its own. It is not safe for concurrent use.
type Call struct {
	stream  Link_CallClient
	timeout time.Duration
	ctx     context.Context // canceled when the call ends
	fail    context.CancelCauseFunc
}

// Call opens a call to a node, which lasts until ctx ends. address is as for Connect. Call returns only when the node has
// accepted the call. Otherwise a request could wait in the socket of a suspended daemon, and be executed much later.
func (l *Link) Call(ctx context.Context, node, address string) (*Call, error) {
	to := &remoteNode{opt: l.opt, node: node, address: address}
	conn, err := to.dial()
	if err != nil {
		return nil, err
	}
	c := &Call{timeout: l.opt.Timeout}
	c.ctx, c.fail = context.WithCancelCause(metadata.AppendToOutgoingContext(ctx, nodeHeader, l.opt.Self))
	context.AfterFunc(c.ctx, func() { _ = conn.Close() })
	defer c.limitSilence().Stop()
	c.stream, err = clientStream[CallRequest, CallReply]{open: LinkClient.Call}.openAndAwaitHeader(c.ctx, conn)
	if err != nil {
		return nil, c.end(err)
	}
	return c, nil
}

// Ask sends a request and returns the response. It waits as long as the node sends keep-alives and passes interim reports
// to progress. An error ends the call.
func (c *Call) Ask(request []byte, progress func([]byte)) ([]byte, error) {
	silence := c.limitSilence()
	defer silence.Stop()
	_ = c.stream.Send(&CallRequest{Body: request}) // Recv reports any failure
	for {
		reply, err := c.stream.Recv()
		if err != nil {
			return nil, c.end(err)
		}
		silence.Stop()
		switch kind := reply.Kind.(type) {
		case *CallReply_Response:
			return kind.Response, nil
		case *CallReply_Progress:
			progress(kind.Progress)
		}
		silence.Reset(c.timeout)
	}
}

// limitSilence starts a timer that fails the call after the timeout, unless it is stopped or reset.
func (c *Call) limitSilence() *time.Timer {
	return time.AfterFunc(c.timeout, func() { c.fail(errNoReply) })
}

// end ends the call after a gRPC error and returns the reason in a form for operators.
func (c *Call) end(err error) error {
	reason := status.Convert(err).Message()
	if status.Code(err) == codes.Unavailable {
		reason = "no connection"
	}
	c.fail(errors.New(reason))
	return context.Cause(c.ctx)
}

// Call answers the requests of another node until its call ends.
func (s streamServer) Call(call Link_CallServer) error {
	node, err := s.admit(call.Context())
	if err != nil {
		return err
	}
	responder, err := s.link.opt.Handler.Accept(node)
	if err != nil {
		return err
	}
	defer responder.Close()
	err = call.SendHeader(nil)
	for err == nil {
		err = s.respond(call, responder)
	}
	return err
}

// respond answers the next request of a call.
func (s streamServer) respond(call Link_CallServer, responder Responder) error {
	request, err := call.Recv()
	if err != nil {
		return err
	}
	var response []byte
	news := make(chan []byte)
	done := make(chan error)
	go func() {
		var err error
		response, err = responder.Respond(call.Context(), request.Body, func(progress []byte) { news <- progress })
		done <- err
	}()
	signs := time.NewTicker(s.link.opt.Timeout / signsPerTimeout)
	defer signs.Stop()
	for { // Send errors are ignored, because they also cancel the responder's context
		select {
		case <-signs.C:
			_ = call.Send(&CallReply{})
		case progress := <-news:
			_ = call.Send(&CallReply{Kind: &CallReply_Progress{Progress: progress}})
		case err := <-done:
			if err != nil {
				return err
			}
			return call.Send(&CallReply{Kind: &CallReply_Response{Response: response}})
		}
	}
}
