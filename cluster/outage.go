package cluster

import (
	"sync"
	"time"
)

// outageTimer measures how long no gateway has served a virtual IP, so that the connection log can show the clients' pause. No decision
// depends on it. Its methods may be called concurrently.
type outageTimer struct {
	mu        sync.Mutex
	active    string    // the other gateway that was last active
	repliedAt time.Time // when the virtual IP last replied to a check, as it still does after the crash of a daemon
}

func (o *outageTimer) recordActive(node string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.active = node
}

func (o *outageTimer) recordReply() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.repliedAt = time.Now()
}

// end returns the time since the previous gateway's last sign of life, or 0 if that is unknown. lastSeenAt returns when a node last replied
// to gossip.
func (o *outageTimer) end(lastSeenAt func(node string) time.Time) time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	heard := lastSeenAt(o.active)
	o.active = ""
	if heard.IsZero() {
		return 0
	}
	return min(time.Since(heard), time.Since(o.repliedAt))
}
