package ftpproxy

import (
	"context"
	"os/exec"
	"testing"
	"time"

	"sttcp/proxy/termination/ftpproxy/wire"
)

// A backup whose reply waits unread while the worker is stopped has not lagged. The test stops its own process, so it is not parallel.
func TestStoppedWorkerKeepsBackup(t *testing.T) {
	const lagLimit = 500 * time.Millisecond
	legs := []*leg{{}, {}}
	for _, l := range legs {
		l.ctx, l.cancel = context.WithCancelCause(t.Context())
	}
	callSequentially(legs, lagLimit, func(l *leg) wire.Reply {
		if l == legs[1] {
			if err := exec.Command("sh", "-c", "kill -STOP $PPID; sleep 0.6; kill -CONT $PPID").Run(); err != nil {
				t.Error(err)
			}
			time.Sleep(lagLimit / 10)
		}
		return "200 OK\r\n"
	})
	if legs[1].isGivenUp() {
		t.Error("the backup was given up")
	}
}
