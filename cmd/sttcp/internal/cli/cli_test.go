package cli

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
)

func TestSize(t *testing.T) {
	for n, want := range map[uint64]string{
		0: "0B", 1023: "1023B", 1024: "1.0KiB", 1536: "1.5KiB", 1<<20 - 1: "1.0MiB", 1 << 20: "1.0MiB",
		1000 << 20: "1000.0MiB", 3 << 30: "3.0GiB", 1<<64 - 1: "16.0EiB",
	} {
		if got := formatSize(n); got != want {
			t.Errorf("size(%d) = %s, want %s", n, got, want)
		}
	}
}

func TestNilArgsAreNone(t *testing.T) {
	var out, errs bytes.Buffer
	if code := Run(context.Background(), nil, &out, &errs); code != 2 || !strings.Contains(errs.String(), "a command is missing") {
		t.Errorf("exit status %d, %s", code, &errs)
	}
}

// TestStatusIsOneLine checks that an error is printed as one line, and that the exit status
// distinguishes wrong usage from other errors.
func TestStatusIsOneLine(t *testing.T) {
	for _, tc := range []struct {
		err  error
		code int
		want string
	}{
		{nil, 0, ""},
		{errPrinted, 1, ""},
		{errors.Join(errors.New("a\nb"), errors.New("c")), 1, "sttcp: a; b; c\n"},
		{errors.Join(errors.New("a"), usageError("b")), 2, "sttcp: a; b\n"},
	} {
		var errs bytes.Buffer
		a := &app{err: &errs}
		if code := a.status(tc.err); code != tc.code || errs.String() != tc.want {
			t.Errorf("%v: exit status %d, %q", tc.err, code, errs.String())
		}
	}
}

func TestFormatProtection(t *testing.T) {
	for reason, want := range map[string]string{"": "yes", "s2 is down": "no: s2 is down", "why": "unverified: why"} {
		if got := formatProtected(reason == "", reason == "why", reason); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// An error of sshd-config repeats lines and file names of a server.
func TestErrorHasNoEscapeSequence(t *testing.T) {
	var printed strings.Builder
	(&app{err: &printed}).status(errors.New("Match User \x1b[2J"))
	if got := printed.String(); got != `sttcp: Match User \x1b[2J`+"\n" {
		t.Errorf("got %q", got)
	}
}
