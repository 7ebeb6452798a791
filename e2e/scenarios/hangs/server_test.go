package hangs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
)

// serverEnv makes the test's program run as a server. It contains the role, the address and the number of workers.
const serverEnv = "STTCP_HANGS_SERVER"

// The roles of the servers at the start of a cell.
const (
	primary = iota
	backup
)

// The responses of a working server, and of a server that has lost its data.
const rightAnswer, wrongAnswer = "2 matches", "0 matches"

// startServer starts a server at a further address of a host, and waits until it listens.
func startServer(ctx context.Context, h *lab.Host, role int, at netip.AddrPort, workers int) (*lab.Process, error) {
	if err := h.IP("addr add %v/24 dev eth0", at.Addr()); err != nil {
		return nil, err
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), fmt.Sprintf("%s=%d %v %d", serverEnv, role, at, workers), "GODEBUG=multipathtcp=0", "GOMAXPROCS=1")
	process, err := h.Start("servers", cmd)
	if err != nil {
		return nil, err
	}
	return process, h.WaitListen(ctx, int(at.Port()))
}

// serveIfAsked runs a server and does not return, if startServer has started this program.
func serveIfAsked() {
	var role, workers int
	var address string
	if _, err := fmt.Sscan(os.Getenv(serverEnv), &role, &address, &workers); err != nil {
		return
	}
	listener, err := net.Listen("tcp4", address)
	if err != nil {
		log.Fatal(err)
	}
	for range workers {
		go work(listener, role)
	}
	select {}
}

// work serves one connection at a time. While all workers are busy, new connections wait in the kernel's accept queue.
func work(listener net.Listener, role int) {
	for {
		c, err := listener.Accept()
		if err != nil {
			log.Fatal(err)
		}
		serve(c.(*net.TCPConn), role)
		c.Close()
	}
}

// serve executes requests until the connection ends. A request is one line with a script for each role, such as
// "sleep 8s, answer | mislead".
func serve(c *net.TCPConn, role int) error {
	for {
		request, err := readLine(c)
		if err != nil {
			return err
		}
		for step := range strings.SplitSeq(strings.Split(request, " | ")[role], ", ") {
			if err := execute(c, step); err != nil {
				return err
			}
		}
	}
}

// readLine reads nothing beyond the line, because only input that is still in the kernel turns a close into a reset.
func readLine(c io.Reader) (line string, err error) {
	for next := make([]byte, 1); ; line += string(next) {
		if _, err := c.Read(next); err != nil || next[0] == '\n' {
			return line, err
		}
	}
}

// execute executes one step of a script.
func execute(c *net.TCPConn, step string) (err error) {
	verb, argument, _ := strings.Cut(step, " ")
	size, _ := strconv.Atoi(argument)
	duration, _ := time.ParseDuration(argument)
	switch verb {
	case "answer":
		_, err = fmt.Fprintln(c, rightAnswer)
	case "mislead":
		_, err = fmt.Fprintln(c, wrongAnswer)
	case "read":
		_, err = io.CopyN(io.Discard, c, int64(size))
	case "write":
		_, err = c.Write(make([]byte, size))
	case "buffer":
		err = c.SetReadBuffer(size)
	case "sleep":
		time.Sleep(duration)
	case "stop":
		err = stopProcess()
	case "close":
		err = errors.New("the script closes the connection")
	default:
		log.Fatalf("unknown step %q", step)
	}
	return err
}

// stopProcess stops this process with SIGSTOP. The signal goes to the calling thread, which could otherwise execute the next step
// before another thread has handled the signal.
func stopProcess() error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	return unix.Tgkill(unix.Getpid(), unix.Gettid(), unix.SIGSTOP)
}
