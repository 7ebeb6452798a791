package ordinarydays

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Each script has a port of its own. So a server knows its part before the first byte, and all bytes are free for the script.
const (
	healthPort = 7000
	firstPort  = healthPort + 1
)

// serve is the program of a server. It prints a receipt for each request and for each end.
func serve(host, file string) error {
	t, err := readTrial(file)
	if err != nil {
		return err
	}
	hasFault := t.event.name == failHandlers && host == backupHost
	isBusy := t.event.name == failHandlers && host == primaryHost && t.service.dialect != inHTTP // HTTP's checks need a worker
	clients, checks := math.MaxInt, math.MaxInt
	if isBusy {
		clients, checks = 1, 0
	}
	for i, s := range t.scripts {
		prepared := sync.OnceValue(func() *dialogue { return newDialogue(s, t.service.dialect) })
		err = errors.Join(err, listen(firstPort+i, clients, func(c *net.TCPConn) {
			handler := server{dialogue: prepared(), conn: c, serverRead: serverRead{Host: host, Script: i}}
			if fault := s.first(backupFaults...); hasFault && fault.verb != "" {
				handler.conn = &faultyConn{TCPConn: c, fault: fault}
			}
			handler.run()
		}))
	}
	if err := errors.Join(err, listen(healthPort, checks, answerCheck)); err != nil {
		return err
	}
	time.Sleep(math.MaxInt64)
	return nil
}

// listen accepts a number of connections. Further connections wait in the kernel's queue.
func listen(port, count int, handle func(*net.TCPConn)) error {
	config := net.ListenConfig{KeepAlive: -1} // a keep-alive could wake a connection that hangs
	config.SetMultipathTCP(false)
	listener, err := config.Listen(context.Background(), "tcp4", fmt.Sprint(":", port))
	if err != nil {
		return err
	}
	go func() {
		defer listener.Close() // keeps the garbage collector from closing it
		for range count {
			c, err := listener.Accept()
			if err != nil {
				panic(err)
			}
			go handle(c.(*net.TCPConn))
		}
		select {}
	}()
	return nil
}

func answerCheck(c *net.TCPConn) {
	defer c.Close()
	if _, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
		fmt.Fprint(c, "HTTP/1.0 200 OK\r\n\r\n")
	}
}

// server is the server's side of one connection. It reads while it writes, so that no pipeline can block both sides.
type server struct {
	*dialogue
	conn       net.Conn
	serverRead serverRead
}

func (s *server) run() {
	requests := make(chan int, len(s.exchanges))
	go s.readAll(requests)
	defer s.conn.Close()
	s.write(s.greeting)
	for number := range requests {
		if faulty, is := s.conn.(*faultyConn); is {
			faulty.failIf(faulty.wrote >= faulty.fault.m) // a broken handler does not take the time that the work needs
		}
		time.Sleep(millis(s.own(serverWaits)))
		s.write(s.exchanges[number].response)
		if s.closesAfter(number) {
			time.Sleep(millis(s.first(serverCloses).n))
			return
		}
	}
}

// own returns this server's number of a trait. The direct server is as slow as the slower of the other two.
func (s *server) own(v verb) int {
	switch s.serverRead.Host {
	case "s1":
		return s.first(v).n
	case "s2", "s3":
		return s.first(v).m
	}
	return s.slower(v)
}

func (s *server) write(data []byte) {
	for piece := range slices.Chunk(data, cmp.Or(s.own(serverWrites), window)) {
		if _, err := s.conn.Write(piece); err != nil {
			return
		}
		time.Sleep(millis(s.first(serverPaces).n))
	}
}

// Read counts the client's bytes, and notes their end.
func (s *server) Read(p []byte) (int, error) {
	n, err := s.conn.Read(p)
	if errors.Is(err, io.EOF) && s.isReset() {
		err = unix.ECONNRESET
	}
	s.serverRead.Bytes += n
	s.serverRead.End = cmp.Or(s.serverRead.End, endOf(err))
	return n, err
}

// isReset reports whether a RST has arrived. The kernel reports a RST only once, so if the writer is told, the reader sees a FIN.
func (s *server) isReset() bool {
	socket, err := s.conn.(syscall.Conn).SyscallConn()
	if err == nil {
		_ = socket.Control(func(fd uintptr) { _, err = unix.Getpeername(int(fd)) }) // fails if the server has closed
	}
	return errors.Is(err, unix.ENOTCONN)
}

func (s *server) readAll(requests chan<- int) {
	defer close(requests)
	in, out := bufio.NewReader(s), json.NewEncoder(os.Stdout)
	for next := 0; s.serverRead.End == stillOpen; next++ {
		time.Sleep(millis(s.own(serverNaps)))
		number, body, err := s.readRequest(in, next)
		var want []byte
		if number < len(s.exchanges) {
			want = s.bodyToRead(number)
		}
		isBrokenOff := s.serverRead.End != stillOpen && bytes.HasPrefix(want, body)
		if err == nil && bytes.Equal(want, body) {
			s.serverRead.Request = number
			requests <- number
			if s.refuses(number) {
				s.serverRead.End = byRefusal
			}
		} else if !isBrokenOff {
			s.serverRead.End = wrongByte
		}
		_ = out.Encode(s.serverRead) // the oracle notices a missing receipt
	}
	if s.has(serverQuits) && s.serverRead.End != byRefusal {
		_ = s.conn.Close()
	}
}

// bodyToRead returns the part of a request's body that the server reads.
func (s *server) bodyToRead(number int) []byte {
	if s.refuses(number) {
		return s.exchanges[number].body[:s.refusedAt]
	}
	return s.exchanges[number].body
}

// readRequest returns as much of a request's body as has arrived. A request without a number has the number next.
func (s *server) readRequest(in *bufio.Reader, next int) (number int, body []byte, err error) {
	var rest io.Reader = in
	number = next
	switch s.dialect {
	case inHTTP:
		request, err := http.ReadRequest(in)
		if err != nil {
			return next, nil, err
		}
		if _, err := fmt.Sscanf(request.URL.Path, "/%d", &number); err != nil {
			return next, nil, err
		}
		rest = request.Body
	case inLines:
		label, err := in.ReadBytes(' ')
		if _, noNumber := fmt.Fscan(bytes.NewReader(label), &number); err != nil || noNumber != nil {
			return number, label, errors.Join(err, noNumber)
		}
		rest = io.MultiReader(bytes.NewReader(label), in)
	}
	if s.dialect == inHTTP && !s.refuses(number) {
		body, err = io.ReadAll(rest) // also reads the end of the chunks
		return number, body, err
	}
	body = make([]byte, 1)
	if number < len(s.exchanges) {
		body = make([]byte, len(s.bodyToRead(number)))
	}
	n, err := io.ReadFull(rest, body)
	return number, body[:n], err
}
