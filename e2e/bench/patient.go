package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

// This file has the clients and the servers of the table of pauses.

const (
	echoPort = 7
	// thinkTime passes between a response and the next request, and between a broken connection and the next attempt.
	thinkTime = 10 * time.Millisecond
	// steadyRequests is the number of responses after which an open connection has recovered from the failure.
	steadyRequests = 100
)

// startPauseServers starts the servers for askEcho and askPage.
func startPauseServers(ctx context.Context, h *lab.Host) error {
	_, echoErr := rig.StartTestServer(ctx, h, echoPort)
	_, webErr := rig.StartNginx(ctx, h, h.Lab.Dir, "location = /echo { return 200 $args; }")
	return errors.Join(echoErr, webErr)
}

func askEcho(c *rig.Conn, word string) error { return c.Ask("say "+word, word) }

func askPage(c *rig.Conn, word string) error {
	r, err := c.Get("/echo?" + word)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(r.Body)
	if err == nil && (r.StatusCode != http.StatusOK || string(body) != word) {
		err = fmt.Errorf("%w response: %s %q instead of %q", content.ErrWrong, r.Status, body, word)
	}
	return err
}

// patientClient sends numbered requests, and checks each response. It has no timeout, and reconnects if its connection breaks.
type patientClient struct {
	*rig.Client
	column  column
	isNew   bool                      // it connects after the failure, and ends after one response
	brokeAt atomic.Pointer[time.Time] // the last time
}

// startPatientClient starts a client, which ends with ctx at the latest.
func startPatientClient(ctx context.Context, from *lab.Host, to column, isNew bool) *patientClient {
	client := &patientClient{column: to, isNew: isNew}
	client.Client = rig.StartClient(func(p *rig.Progress) error {
		for ctx.Err() == nil {
			if err := client.talk(ctx, from, p); !isBreak(err) {
				return err
			}
			client.brokeAt.Store(new(time.Now()))
			time.Sleep(thinkTime)
		}
		return nil
	})
	return client
}

// talk uses one connection.
func (client *patientClient) talk(ctx context.Context, from *lab.Host, p *rig.Progress) error {
	c, err := rig.Dial(ctx, from, client.column.address())
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	for {
		if err := client.column.ask(c, fmt.Sprint(p.Value())); err != nil {
			return err
		}
		p.Add(1)
		if client.isNew {
			return nil
		}
		p.Think(thinkTime)
	}
}

// awaitResponses waits until the client has received n more responses.
func (client *patientClient) awaitResponses(ctx context.Context, n int64) error {
	if err := client.Reach(ctx, client.Value()+n); err != nil {
		return fmt.Errorf("a client of %s: %w", client.column.name, err)
	}
	return nil
}

// isBreak reports whether an error is that of a connection. Any other error is about the bytes of a response.
func isBreak(err error) bool {
	_, isOfSocket := errors.AsType[*net.OpError](err)
	return isOfSocket || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// awaitRecovery waits until all clients have recovered from a failure or have ended, or until ctx ends.
func awaitRecovery(ctx context.Context, clients []*patientClient) {
	_ = sideBySide(clients, func(client *patientClient) error { // the pauses show who has not recovered
		if client.isNew {
			return client.Reach(ctx, 1)
		}
		return client.awaitResponses(ctx, steadyRequests)
	})
}

// firstError returns an error if a client has received a wrong response.
func firstError(clients []*patientClient) error {
	for _, client := range clients {
		if err := client.Err(); err != nil {
			return fmt.Errorf("a client of %s: %w", client.column.name, err)
		}
	}
	return nil
}

// pauseSince returns the client's longest pause since a failure.
func (client *patientClient) pauseSince(failedAt time.Time) pause {
	brokeAt := client.brokeAt.Load()
	p := pause{length: client.Stall(failedAt), hasBroken: brokeAt != nil && brokeAt.After(failedAt)}
	// A shorter wait is that for an ordinary response.
	if waited := client.Waited(); client.Running() && waited > steadyRequests*thinkTime {
		p.length, p.isUnfinished = max(p.length, waited), true
	}
	return p
}
