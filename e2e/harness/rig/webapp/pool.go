package webapp

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"sttcp/e2e/harness/rig/content"
)

// Workers is the number of requests that a Pool executes at the same time.
const Workers = 4

// Trouble is a condition in which a Pool is alive, but does not serve well.
type Trouble string

// The troubles of a Pool. They affect health checks too.
const (
	Busy        Trouble = "busy"        // no worker finishes its request, as if a database held a lock
	Slow        Trouble = "slow"        // each request begins late by slowness, without occupying a worker meanwhile
	Unavailable Trouble = "unavailable" // each request gets the status 503
)

// slowness is well above the gateway's default lag.hold, and well below the timeout of its health checks.
const slowness = 400 * time.Millisecond

// Pool is a server with few workers, like gunicorn or PHP-FPM. Further requests wait for a worker, and so do health checks.
// A worker executes its request even if the client has left.
//
//	ANY /?id=NUMBER  responds with Receipt(NUMBER), and prints its method and target to standard error when a worker begins
//	work=DURATION    the request occupies its worker for so long
//	framing=close    the response has no length, and ends with the connection
//	tag=random       the response has the header X-Request-Id, whose text differs between the servers
//
// SIGUSR1 closes the idle connections. SIGTERM stops the server gracefully: the port closes, and requests in flight finish.
type Pool struct {
	Port        string
	TroubleFile string // while this file exists, it contains the server's Trouble

	occupied chan struct{} // has an element for each worker that has a request
	idle     sync.Map      // the keys are the connections that are between two requests
}

// Receipt returns the content of a Pool's response.
func Receipt(id int64) content.Content { return content.Content{Seed: uint64(id), Size: 200} }

// Run serves until an error or SIGTERM.
func (p *Pool) Run() error {
	p.occupied = make(chan struct{}, Workers)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1, syscall.SIGTERM)
	server := &http.Server{Addr: ":" + p.Port, Handler: http.HandlerFunc(p.execute), ConnState: p.track}
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	for {
		select {
		case err := <-failed:
			return err
		case received := <-signals:
			if received == syscall.SIGTERM {
				return server.Shutdown(context.Background())
			}
			for conn := range p.idle.Range {
				_ = conn.(net.Conn).Close() // the client may have closed first
			}
		}
	}
}

func (p *Pool) track(conn net.Conn, state http.ConnState) {
	if state == http.StateIdle {
		p.idle.Store(conn, nil)
	} else {
		p.idle.Delete(conn)
	}
}

func (p *Pool) trouble() Trouble {
	text, _ := os.ReadFile(p.TroubleFile) // no file, no trouble
	return Trouble(text)
}

func (p *Pool) execute(w http.ResponseWriter, r *http.Request) {
	w.Header()["Date"] = nil // so all servers send the same bytes
	if p.trouble() == Unavailable {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	if p.trouble() == Slow {
		time.Sleep(slowness)
	}
	p.occupied <- struct{}{}
	defer func() { <-p.occupied }()

	query := r.URL.Query()
	if query.Has("id") {
		fmt.Fprintln(os.Stderr, r.Method, r.RequestURI)
	}
	work, _ := time.ParseDuration(query.Get("work")) // 0 without the key
	time.Sleep(work)
	for p.trouble() == Busy {
		time.Sleep(50 * time.Millisecond)
	}
	if query.Get("framing") == "close" {
		w.Header().Set("Transfer-Encoding", "identity") // see sendFile
	}
	if query.Get("tag") == "random" {
		w.Header().Set("X-Request-Id", rand.Text())
	}
	_, _ = io.Copy(w, Receipt(number(query.Get("id"))).Reader()) // the client may have left
}
