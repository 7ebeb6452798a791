package rig

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"

	"sttcp/e2e/harness/lab"
)

// Browser is a headless Chromium with one tab. It takes commands of the DevTools protocol
// (https://chromedevtools.github.io/devtools-protocol/) on a pipe, so it needs neither a driver nor a port.
// Its methods must not be called concurrently.
type Browser struct {
	*lab.Process
	// Events has the events that have come before the response to the last command, oldest first.
	Events []BrowserEvent

	commands, messages *os.File
	reader             *bufio.Reader
	lastID             int
	tab                string // ID of the session with the tab
}

// BrowserEvent is an event of the DevTools protocol.
type BrowserEvent struct {
	Method string
	Params json.RawMessage
}

// Params are the parameters of a command.
type Params = map[string]any

// StartBrowser starts the chromium of PATH in a host. Commands fail after the deadline of ctx.
func StartBrowser(ctx context.Context, h *lab.Host) (*Browser, error) {
	cmd := exec.Command("chromium", "--headless", "--remote-debugging-pipe", "--user-data-dir="+h.File("chromium"),
		"--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update",
		"--disable-sync", "--no-proxy-server", "--disable-dev-shm-usage", "--font-render-hinting=none", "--hide-scrollbars")
	if os.Geteuid() == 0 {
		cmd.Args = append(cmd.Args, "--no-sandbox") // it does not start as root otherwise
	}
	input, commands, inputErr := os.Pipe()
	messages, output, outputErr := os.Pipe()
	defer input.Close()
	defer output.Close()
	b := &Browser{commands: commands, messages: messages, reader: bufio.NewReader(messages)}
	err := errors.Join(inputErr, outputErr)
	if err == nil {
		cmd.ExtraFiles = []*os.File{input, output}
		b.Process, err = h.Start("chromium", cmd)
	}
	if err == nil {
		_ = output.Close() // so that the end of the browser ends a read
		err = b.openTab(ctx)
	}
	if err != nil {
		b.Close()
		return nil, fmt.Errorf("start a browser: %w", err)
	}
	return b, nil
}

func (b *Browser) openTab(ctx context.Context) error {
	deadline, _ := ctx.Deadline() // the zero time means none
	if err := b.messages.SetReadDeadline(deadline); err != nil {
		return err
	}
	var opened struct{ TargetID, SessionID string }
	if err := b.Call("Target.createTarget", Params{"url": "about:blank"}, &opened); err != nil {
		return err
	}
	err := b.Call("Target.attachToTarget", Params{"targetId": opened.TargetID, "flatten": true}, &opened)
	b.tab = opened.SessionID
	return err
}

// Close closes the pipes, which ends the browser.
func (b *Browser) Close() {
	_ = b.commands.Close()
	_ = b.messages.Close()
}

// Call sends a command to the tab, and decodes its response into result unless that is nil.
func (b *Browser) Call(method string, params Params, result any) error {
	b.lastID++
	command, err := json.Marshal(Params{"id": b.lastID, "sessionId": b.tab, "method": method, "params": params})
	if err != nil {
		return err
	}
	if _, err := b.commands.Write(append(command, 0)); err != nil {
		return fmt.Errorf("send %s: %w", method, err)
	}
	for {
		var message struct {
			BrowserEvent
			ID            int
			Result, Error json.RawMessage
		}
		text, err := b.reader.ReadBytes(0)
		if err == nil {
			err = json.Unmarshal(text[:len(text)-1], &message)
		}
		switch {
		case err != nil:
			return fmt.Errorf("wait for %s: %w; the browser's log: %s", method, err, b.Log())
		case message.ID != b.lastID:
			b.Events = append(b.Events, message.BrowserEvent)
		case message.Error != nil:
			return fmt.Errorf("%s: %s", method, message.Error)
		case result == nil:
			return nil
		default:
			return json.Unmarshal(message.Result, result)
		}
	}
}

// Evaluate returns the value of a JavaScript expression in the tab, as a string.
func (b *Browser) Evaluate(expression string) (string, error) {
	var response struct {
		Result           struct{ Value any }
		ExceptionDetails json.RawMessage
	}
	err := b.Call("Runtime.evaluate", Params{"expression": expression, "returnByValue": true, "awaitPromise": true}, &response)
	if response.ExceptionDetails != nil {
		err = fmt.Errorf("evaluate %s: %s", expression, response.ExceptionDetails)
	}
	return fmt.Sprint(response.Result.Value), err
}
