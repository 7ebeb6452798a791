package applications

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

const (
	// stepPatience limits one step of a client. It only ends one that hangs.
	stepPatience = 90 * time.Second
	// pause lies between the steps of a client that works during a rolling restart. It only saves processor time.
	pause = 50 * time.Millisecond
)

// errDisconnected means that the client's program has reported the loss of its connection.
var errDisconnected = errors.New("the client got an error")

// client is a program that keeps its connections, and uses them one step at a time.
type client struct {
	step func() error
	done int   // number of steps
	err  error // why the client has stopped
}

// script is a client in testdata. testdata/trial.py is the other side.
type script struct {
	process  *lab.Process
	requests io.WriteCloser
	results  *os.File
	reader   *bufio.Reader // of results
}

// startClient starts the row's client. It connects in its first step. number tells the clients of a trial apart.
func (t *trial) startClient(number int) *client {
	t.Helper()
	if t.row.browse == nil {
		return &client{step: t.startClientScript(lab.VIP4.String(), number).step}
	}
	browser, err := rig.StartBrowser(t.Ctx, t.Lab.Host("rc"))
	t.Must(err)
	t.Cleanup(browser.Close)
	c := &client{}
	c.step = func() error { return t.row.browse(t, browser, c.done+1) }
	return c
}

func (t *trial) startClientScript(address string, number int) *script {
	t.Helper()
	results, resultsEnd, err := os.Pipe()
	t.Must(err)
	defer resultsEnd.Close()
	t.Cleanup(func() { _ = results.Close() })

	words := strings.Fields(t.row.script)
	cmd := exec.Command("/usr/bin/python3", "-B", "testdata/"+words[0], address, fmt.Sprint(t.port()), t.Lab.Dir, fmt.Sprint(number))
	cmd.Args = append(cmd.Args, words[1:]...)
	cmd.ExtraFiles = []*os.File{resultsEnd}
	requests, err := cmd.StdinPipe()
	t.Must(err)
	process, err := t.Lab.Host("rc").Start("client", cmd)
	t.Must(err)
	return &script{process: process, requests: requests, results: results, reader: bufio.NewReader(results)}
}

// steps lets the client do n steps, unless it stops before.
func (c *client) steps(n int) {
	for ; n > 0 && c.err == nil; n-- {
		if err := c.step(); err != nil {
			c.err = fmt.Errorf("after %d steps: %w", c.done, err)
			return
		}
		c.done++
	}
}

func (s *script) step() error {
	_, err := io.WriteString(s.requests, "step\n")
	if err := errors.Join(err, s.results.SetReadDeadline(time.Now().Add(stepPatience))); err != nil {
		return fmt.Errorf("request a step: %w", err)
	}
	line, err := s.reader.ReadString('\n')
	if err != nil {
		return fmt.Errorf("the client hangs or has crashed: %w", err)
	}
	switch result, detail, _ := strings.Cut(strings.TrimSpace(line), " "); result {
	case "ok":
		return nil
	case "disconnected":
		return fmt.Errorf("%w: %s", errDisconnected, detail)
	default:
		return fmt.Errorf("the client got a wrong response: %s", detail)
	}
}

// disconnected reports whether the client has stopped with an error that tells it to connect again.
func (c *client) disconnected() bool { return errors.Is(c.err, errDisconnected) }

// workDuring lets the client do steps while f runs. f must not use the client.
func (c *client) workDuring(f func()) {
	working := rig.Repeat(pause, func() error {
		c.steps(1)
		return c.err
	})
	defer working.MayEnd() // if f ends the test, the client may be frozen: do not wait for its step
	f()
	_ = working.End(context.Background()) // c.err has the error
}
