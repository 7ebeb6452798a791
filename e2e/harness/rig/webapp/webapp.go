// Package webapp is a web application for tests. Its servers share a database and a directory.
//
//	POST /orders/ID  adds a row to the table orders, also if the ID exists
//	GET  /orders/ID  responds with the number of these rows
//	GET  /pages/SEED responds with the page of this seed, in parts
//	GET  /news       responds with the page of a random seed, so no two servers respond alike
//	GET  /broken     responds with the status 500
//	GET  /socket     switches to another protocol, and stays silent
//	ANY  /file       responds with the content File, as the query describes
//
// The first execution of a request for /file, at whichever server, can behave differently from its repetitions:
//
//	size=BYTES      the size of the content
//	framing=chunks  the response has chunks; framing=close: it ends with the connection; framing=events: it is an event stream
//	chunk=BYTES     the response has chunks of this size, and no other headers; it is the connection's last
//	stall=OFFSET    the first execution waits there until Release; stall=head: before it sends anything
//	lag=OFFSET      a repetition waits there until Release
//	invert=OFFSET   a repetition inverts this byte; the key may occur several times
//	recut           a repetition cuts its chunks differently
//	shorten=BYTES   a repetition has this size
//	update          a repetition at the first execution's server inverts the first byte, as after an update of that server
//	recount         a repetition has another Keep-Alive, as at Apache, which counts a connection's requests there
//	login           a repetition sets another cookie
//	poison          each execution ends the server's program
//
// The header X-Server has the server's name, and is longer in a repetition. Each request for /file is printed to standard
// error before it is executed, as its method and target.
package webapp

import (
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"sttcp/e2e/harness/rig/content"
)

const (
	// Secret is part of each cookie that the application sets.
	Secret = "c00kie5ecret"
	// workTime is how long the application takes for an order or a page, so that a fault finds most clients with a request in
	// flight.
	workTime = 60 * time.Millisecond
	partSize = 32 << 10 // bytes that the application sends at once
)

// File returns the content of /file.
func File(size int64) content.Content { return content.Content{Seed: 6, Size: size} }

// Page returns the content of a page. The header X-Seed of its response has the seed.
func Page(seed uint64) content.Content { return content.Content{Seed: seed, Size: 2 * partSize} }

// Release lets all responses continue that wait because of stall or lag, on the servers that share dir.
func Release(dir string) error { return os.WriteFile(filepath.Join(dir, "released"), nil, 0o644) }

// Server is one server of the application.
type Server struct {
	Name  string
	Dir   string                           // the directory that all servers share
	Query func(sql string) (string, error) // returns the single value of a query
}

// Run serves at port 80. It returns only after an error.
func (s Server) Run() error {
	mux := http.NewServeMux()
	mux.HandleFunc("OPTIONS /{$}", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("POST /orders/{id}", s.queryOrders("INSERT INTO orders VALUES (%d) RETURNING 1"))
	mux.HandleFunc("GET /orders/{id}", s.queryOrders("SELECT count(*) FROM orders WHERE id = %d"))
	mux.HandleFunc("GET /pages/{seed}", func(w http.ResponseWriter, r *http.Request) {
		sendPage(w, uint64(number(r.PathValue("seed"))))
	})
	mux.HandleFunc("GET /news", func(w http.ResponseWriter, _ *http.Request) { sendPage(w, rand.Uint64()) })
	mux.HandleFunc("GET /broken", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) })
	mux.HandleFunc("GET /socket", switchProtocols)
	mux.HandleFunc("/file", s.sendFile)
	return http.ListenAndServe(":80", mux)
}

// number returns the value of a decimal number, or -1 for any other text.
func number(text string) int64 {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// queryOrders returns a handler that responds with the result of a query. It delays the response after the query, so that a
// fault often hits a write that is executed but not yet confirmed.
func (s Server) queryOrders(sql string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		value, err := s.Query(fmt.Sprintf(sql, number(r.PathValue("id"))))
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		time.Sleep(workTime)
		fmt.Fprintln(w, r.PathValue("id"), value)
	}
}

// sendPage sends a page in two parts, and works before each.
func sendPage(w http.ResponseWriter, seed uint64) {
	page := Page(seed)
	w.Header().Set("X-Seed", fmt.Sprint(seed))
	w.Header().Set("Content-Length", fmt.Sprint(page.Size))
	body := page.Reader()
	for range 2 {
		time.Sleep(workTime / 2)
		sendParts(w, io.LimitReader(body, partSize), partSize)
	}
}

// sendParts sends a stream in parts of a size, until it ends or the client is gone. Each part is one chunk.
func sendParts(w http.ResponseWriter, stream io.Reader, size int) {
	for part := make([]byte, size); ; {
		n, readErr := io.ReadFull(stream, part)
		_, writeErr := w.Write(part[:n])
		w.(http.Flusher).Flush()
		if readErr != nil || writeErr != nil {
			return
		}
	}
}

func (s Server) sendFile(w http.ResponseWriter, r *http.Request) {
	isRepetition, wasFirstServer := s.recordExecution(r)
	fmt.Fprintln(os.Stderr, r.Method, r.RequestURI)
	_, _ = io.Copy(io.Discard, r.Body) // unread bytes would turn the FIN of a killed server into a RST
	query := r.URL.Query()
	if query.Has("poison") {
		os.Exit(1)
	}
	file := File(number(query.Get("size")))
	if isRepetition && query.Has("shorten") {
		file.Size = number(query.Get("shorten"))
	}
	body := file.Reader()
	waitAt := query.Get("stall")
	cut := int64(partSize)
	if query.Has("chunk") {
		cut = number(query.Get("chunk"))
	}
	header := w.Header()
	header.Set("Content-Type", "application/octet-stream")
	header.Set("X-Server", s.Name)
	header.Set("Keep-Alive", "max=7")
	header.Set("Set-Cookie", "session="+Secret)
	switch query.Get("framing") {
	case "":
		header.Set("Content-Length", fmt.Sprint(file.Size))
	case "events":
		header.Set("Content-Type", "text/event-stream")
	case "close":
		header.Set("Transfer-Encoding", "identity") // net/http then sends neither this header nor a length
	}
	if isRepetition {
		waitAt = query.Get("lag")
		header.Set("X-Server", s.Name+", again")
		if query.Has("recount") {
			header.Set("Keep-Alive", "max=100")
		}
		for _, offset := range query["invert"] {
			body = content.Invert(body, []int64{number(offset)})
		}
		if query.Has("update") && wasFirstServer {
			body = content.Invert(body, []int64{0})
		}
		if query.Has("recut") {
			cut++
		}
		if query.Has("login") {
			header.Set("Set-Cookie", "session="+Secret+"2")
		}
	}
	send := func(part io.Reader) { sendParts(w, part, int(cut)) }
	if query.Has("chunk") {
		response, err := beginChunks(w, file.Size, cut)
		if err != nil {
			return
		}
		send = response.send
	}
	s.sendWithWait(send, body, waitAt)
}

// sendWithWait sends a body, and waits at an offset or before the head, unless waitAt is empty.
func (s Server) sendWithWait(send func(io.Reader), body io.Reader, waitAt string) {
	if offset := number(waitAt); offset >= 0 {
		send(io.LimitReader(body, offset))
	}
	if waitAt != "" {
		s.waitForRelease()
	}
	send(body)
}

// recordExecution reports whether any server has got this method and target before, and whether this server got them first.
func (s Server) recordExecution(r *http.Request) (isRepetition, wasFirstServer bool) {
	link := filepath.Join(s.Dir, fmt.Sprintf("executed-%x", sha256.Sum256([]byte(r.Method+r.RequestURI))))
	isRepetition = os.Symlink(s.Name, link) != nil
	first, _ := os.Readlink(link) // after an error, no server counts as the first
	return isRepetition, first == s.Name
}

func (s Server) waitForRelease() {
	for {
		if _, err := os.Stat(filepath.Join(s.Dir, "released")); err == nil {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}
