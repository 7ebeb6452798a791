package worker

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"sttcp/proxy/termination"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/types/conn"
)

// After a reload, the new worker opens all new TLS connections to the servers, even for clients of the previous worker. It
// needs those clients' SNI names and ALPN protocols (their hellos), and asks for them through the supervisor.

var errUnknownRealClient = errors.New("no worker is serving its client")

// clientHelloWaiter is a re-encryptor that is waiting for a hello.
type clientHelloWaiter struct {
	realClient conn.RealClient
	answer     chan *control.Hello // buffered, with capacity 1
}

// AskForHello implements termination.Service.
func (s *service) AskForHello(ctx context.Context, realClient conn.RealClient) (termination.ClientHello, error) {
	q := &clientHelloWaiter{realClient: realClient, answer: make(chan *control.Hello, 1)}
	s.questionsMu.Lock()
	s.questions = append(s.questions, q)
	s.questionsMu.Unlock()
	defer s.takeQuestions(func(other *clientHelloWaiter) bool { return other == q })
	asked := &control.Hello{Service: s.Key, Client: realClient.From.String(), Destination: realClient.To.String()}
	s.outbox.add(&control.Event{Kind: &control.Event_Question{Question: asked}})
	select {
	case <-ctx.Done():
		return termination.ClientHello{}, ctx.Err()
	case answer := <-q.answer:
		if !answer.IsKnown {
			return termination.ClientHello{}, errUnknownRealClient
		}
		arrival, _ := netip.ParseAddrPort(answer.Arrival) // zero if it is empty
		return termination.ClientHello{
			ServerName: answer.ServerName, Protocol: answer.Protocol, Arrival: arrival, AcceptedAttempt: answer.AcceptedAttempt,
		}, nil
	}
}

// takeQuestions removes and returns the questions that isChosen selects.
func (s *service) takeQuestions(isChosen func(*clientHelloWaiter) bool) (taken []*clientHelloWaiter) {
	s.questionsMu.Lock()
	defer s.questionsMu.Unlock()
	s.questions = slices.DeleteFunc(s.questions, func(q *clientHelloWaiter) bool {
		isTaken := isChosen(q)
		if isTaken {
			taken = append(taken, q)
		}
		return isTaken
	})
	return taken
}

// Answer implements control.WorkerServer.
func (s *controlServer) Answer(_ context.Context, answer *control.Hello) (*control.Nothing, error) {
	realClient := realClientOf(answer)
	for _, service := range s.services {
		for _, q := range service.takeQuestions(func(q *clientHelloWaiter) bool { return q.realClient == realClient }) {
			q.answer <- answer
		}
	}
	return &control.Nothing{}, nil
}

// Complete implements control.WorkerServer.
func (s *controlServer) Complete(_ context.Context, asked *control.Hello) (*control.Hello, error) {
	out := &control.Hello{Service: asked.Service, Client: asked.Client, Destination: asked.Destination}
	for _, service := range s.services {
		if handler, ok := service.handler.(reencryptorHandler); ok && service.Key == asked.Service {
			hello, exists := handler.HelloOf(realClientOf(asked))
			out.IsKnown = exists
			out.ServerName = hello.ServerName
			out.Protocol = hello.Protocol
			out.AcceptedAttempt = hello.AcceptedAttempt
			if hello.Arrival.IsValid() {
				out.Arrival = hello.Arrival.String()
			}
		}
	}
	return out, nil
}

func realClientOf(hello *control.Hello) conn.RealClient {
	from, _ := netip.ParseAddrPort(hello.Client) // an invalid address matches no client
	to, _ := netip.ParseAddrPort(hello.Destination)
	return conn.RealClient{From: from, To: to}
}
