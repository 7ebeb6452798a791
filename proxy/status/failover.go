package status

import (
	"cmp"
	"fmt"

	"sttcp/proxy/datapath"
)

// WhyNoFailover returns why a connection of the service may never fail over on order, and what helps. It returns "" if it may.
func (s *ServiceState) WhyNoFailover(c datapath.Connection) string {
	primary := s.Name + "/" + s.ServerOf(c.Legs[c.Primary])
	switch {
	case s.Config.Stateful:
		return fmt.Sprintf("service %s is stateful, so its primary would miss this client's writes. All its connections fail over "+
			"together: `sttcp server drain %s` does that, and makes the server stale", s.Name, primary)
	case s.Config.Legs == 1 && s.Config.HasSession():
		return fmt.Sprintf("service %s has legs: 1, so there is no backup. `sttcp server drain %s` moves its connections",
			s.Name, primary)
	case s.Config.Legs == 1:
		return fmt.Sprintf("service %s has legs: 1, so there is no backup. Set legs: 2", s.Name)
	case s.Config.SSH != nil, s.FTP.IsUsed():
		return fmt.Sprintf("its primary would miss this client's uploads, and become stale. "+
			"While nobody uploads, `sttcp server drain %s` makes all connections fail over", primary)
	case c.Restarted:
		return "its bytes in flight at a takeover were not compared, so the client could get a mixture of two answers. " +
			"Try a new connection"
	}
	return ""
}

// WhyUnprotected returns why a connection would not survive a failover now, and what helps, or "" if it would.
func (s *ServiceState) WhyUnprotected(c datapath.Connection) string {
	protection := s.protectionOf(c)
	if protection.Protected {
		return ""
	}
	help := cmp.Or(protection.Help, s.Protection.Help, "try a new connection")
	if c.Differs && !c.Uncompared {
		help = fmt.Sprintf("`sttcp compare %s` shows the difference, and what covers it", s.Name)
	}
	return fmt.Sprintf("it is not protected: %s. What helps: %s", protection.Reason, help)
}
