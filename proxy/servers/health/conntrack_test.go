package health

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
)

// TestFullConntrackTable checks that a full table excuses a failed check only while the server acknowledges the watch's keep-alives.
func TestFullConntrackTable(t *testing.T) {
	labtest.NeedRoot(t) // for the socket filter
	p := newProgram(t, func(openedAt time.Time) time.Time { return openedAt.Add(time.Hour) })
	m, breaks := watchProgram(t, p)
	p.awaitConnections(t, 2, breaks)
	if !m.checker.mayBeDropped(0, errConntrackFull) || m.checker.mayBeDropped(0, errWrongResponse) {
		t.Error("a live server: only the full table must be an excuse")
	}
	dropAll := []unix.SockFilter{{Code: unix.BPF_RET}}
	for deadline := time.Now().Add(3 * patient); m.checker.mayBeDropped(0, errConntrackFull); time.Sleep(100 * ms) {
		for _, conn := range m.Watch(0).chain().conns {
			socket, err := conn.SyscallConn()
			labtest.Must(t, err)
			_ = socket.Control(func(fd uintptr) { // the watch may have closed the connection
				err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: 1, Filter: &dropAll[0]})
			})
			labtest.Must(t, err)
		}
		if time.Now().After(deadline) {
			t.Fatal("a silent server stays excused")
		}
	}
}
