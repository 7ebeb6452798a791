package ftpproxy

import (
	"sync/atomic"
	"time"

	"sttcp/proxy/termination"
	"sttcp/proxy/types/conn"
)

// sessionStatus is the part of a session that other goroutines may read.
type sessionStatus struct {
	primary, failovers   atomic.Uint32
	fromClient, toClient atomic.Uint64 // bytes, including those of data connections
	activeAt             atomic.Int64  // the time since startedAt, in nanoseconds
	isBusy               atomic.Bool   // a command is in flight
	isWriting            atomic.Bool   // that command has passed IntentLog.BeginWrite
	writers              atomic.Pointer[[]uint16]
}

// startedAt is the base time that lets a monotonic clock reading be stored in an integer.
var startedAt = time.Now()

func (s *sessionStatus) count(fromClient, toClient int) {
	s.activeAt.Store(int64(time.Since(startedAt)))
	s.fromClient.Add(uint64(fromClient))
	s.toClient.Add(uint64(toClient))
}

func (s *sessionStatus) idleTime() time.Duration {
	return time.Since(startedAt) - time.Duration(s.activeAt.Load())
}

// latestExchange is the callback of termination.Client.ShowExchange. A transfer takes several commands, so only a period of
// silence shows that nothing is in flight.
func (s *sessionStatus) latestExchange(quiet time.Duration) termination.Exchange {
	return termination.Exchange{IsOver: !s.isBusy.Load() && s.idleTime() >= quiet}
}

// describe implements termination.DescribeFunc.
func (s *session) describe() (conn.Conn, int) {
	state := conn.Conn{
		Idle: s.sessionStatus.idleTime(), FromClient: s.sessionStatus.fromClient.Load(), ToClient: s.sessionStatus.toClient.Load(),
		Changes: int(s.sessionStatus.failovers.Load()), Unanswered: s.sessionStatus.isWriting.Load(),
	}
	servers := s.shownServers()
	for _, server := range servers[:min(len(servers), s.service.Legs())] {
		state.Legs = append(state.Legs, conn.Leg{Server: server, Up: true})
	}
	return state, 0
}

// shownServers returns the primary, and then the servers that could replace it. During a write, those are the servers that
// still take part in it.
func (s *session) shownServers() []uint16 {
	if writers := s.sessionStatus.writers.Load(); writers != nil {
		return *writers
	}
	return withFirst(uint16(s.sessionStatus.primary.Load()), s.serversUp())
}
