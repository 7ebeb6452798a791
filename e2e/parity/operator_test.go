package parity

import (
	"errors"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
)

// TestOperator checks how commands and the log show a connection that loses a server and is then killed.
func TestOperator(t *testing.T) {
	t.Parallel()
	services, _ := scripted()
	p := newFixture(t, services[:1])
	ctx := t.Context()
	c, err := p.dial(ctx, lab.VIP4, 7001)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ask := func(word string) {
		t.Helper()
		if err := c.SetDeadline(time.Now().Add(20 * time.Second)); err != nil {
			t.Fatal(err)
		}
		if err := c.Ask("say "+word, word); err != nil {
			t.Fatal(err)
		}
	}
	// shown waits until the list shows the connection with all of these words.
	shown := func(words ...string) {
		t.Helper()
		list := ""
		for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
			if list, err = p.Gateway.Command(ctx, "connections", "--client", p.Lab.Host("client").Addr4().String()); err != nil {
				t.Fatal(err)
			}
			missing := false
			for _, w := range append(words, c.LocalAddr().String()) {
				missing = missing || !strings.Contains(list, w)
			}
			if !missing {
				return
			}
		}
		t.Fatalf("want %q in\n%s", words, list)
	}
	ask("before")
	shown(" yes")
	if err := p.Lab.Host("s1").KillAll(); err != nil {
		t.Fatal(err)
	}
	ask("after")
	shown(" s2 ", " no: ")
	if out, err := p.Gateway.Command(ctx, "connections", "kill", c.LocalAddr().String()); err != nil || out != "1 reset\n" {
		t.Errorf("kill: %q, %v", out, err)
	}
	if _, err := c.ReadLine(); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the client got %v, want a reset", err)
	}
	want := "client=" + c.LocalAddr().String() + " address=10.9.0.100:7001 server=s2 backup=- end=killed"
	for deadline := time.Now().Add(10 * time.Second); !strings.Contains(p.Gateway.Log(), want); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("no %q in\n%s", want, p.Gateway.Log())
		}
	}
}
