package health

import (
	"context"
	"errors"
	"sync"
	"time"

	"sttcp/proxy/servers"
	"sttcp/proxy/types/conn"

	"golang.org/x/sys/unix"
)

const (
	portTimeout = time.Second // for a connection that checks a server's port
	// closeTimeout is how long Close waits for checks. It is short, because it delays a reload.
	closeTimeout = 200 * time.Millisecond
)

// PortChecks determines whether a server that closed a connection is still listening, which distinguishes a normal close from a
// crash. Concurrent requests for the same port share a check. A request never uses a check that began earlier, because that
// check may predate the crash. The zero value is ready for use.
type PortChecks struct {
	mu      sync.Mutex                      // guards waiting
	waiting map[Path][]func(conn.PortState) // has a key for each check that is running
	running sync.WaitGroup                  // counts the calls of serve

	answering sync.RWMutex // held for reading while callbacks are called; guards closed
	closed    bool
}

// Request starts or joins a check of a port, and returns at once. Another goroutine calls answer with the result.
func (p *PortChecks) Request(path Path, answer func(conn.PortState)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.waiting == nil {
		p.waiting = map[Path][]func(conn.PortState){}
	}
	waiting, isBeingChecked := p.waiting[path]
	p.waiting[path] = append(waiting, answer)
	if !isBeingChecked {
		p.running.Go(func() { p.serve(path) })
	}
}

// Close gives the running checks a moment to answer. No callback is called after it returns. The caller must not call Request
// during or after Close.
func (p *PortChecks) Close() {
	done := make(chan struct{})
	go func() {
		p.running.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(closeTimeout):
	}
	p.answering.Lock()
	defer p.answering.Unlock()
	p.closed = true
}

// serve checks a port until no requests are pending.
func (p *PortChecks) serve(path Path) {
	for answers := p.take(path); len(answers) > 0; answers = p.take(path) {
		p.answer(answers, portTwice(path))
	}
}

func (p *PortChecks) answer(answers []func(conn.PortState), state conn.PortState) {
	p.answering.RLock()
	defer p.answering.RUnlock()
	if p.closed {
		return
	}
	for _, answer := range answers {
		answer(state)
	}
}

// take returns the requests for a port. If there are none, the caller must stop serving it.
func (p *PortChecks) take(path Path) []func(conn.PortState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	requests := p.waiting[path]
	p.waiting[path] = nil
	if len(requests) == 0 {
		delete(p.waiting, path)
	}
	return requests
}

// portTwice checks a port now and, unless it refuses connections, a moment later.
func portTwice(path Path) conn.PortState {
	if portOnce(path) == conn.PortRefuses {
		return conn.PortRefuses
	}
	time.Sleep(servers.ExitDelay)
	return portOnce(path)
}

func portOnce(path Path) conn.PortState {
	err := Port(context.Background(), path, portTimeout)
	if errors.Is(err, unix.EADDRNOTAVAIL) { // the data plane keeps forwarding even if the host does not have the source address
		err = Port(context.Background(), Path{To: path.To}, portTimeout)
	}
	return stateAfter(err)
}

func stateAfter(err error) conn.PortState {
	switch {
	case err == nil:
		return conn.PortOpen
	case errors.Is(err, unix.ECONNREFUSED):
		return conn.PortRefuses
	}
	return conn.PortSilent
}
