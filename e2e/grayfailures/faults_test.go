package grayfailures

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/webapp"
	"sttcp/proxy/support/wait"
)

// disturbance does something to a side, and returns when all is repaired.
type disturbance func(*side) error

// victims chooses hosts of a side. HAProxy has no voters, so their faults leave its side alone.
type victims func(*side) []*lab.Host

func oneServer(s *side) []*lab.Host   { return s.servers[:1] }
func otherServer(s *side) []*lab.Host { return s.servers[1:] }
func allServers(s *side) []*lab.Host  { return s.servers }
func proxy(s *side) []*lab.Host       { return []*lab.Host{s.proxy} }
func oneVoter(s *side) []*lab.Host    { return s.voters[:min(1, len(s.voters))] }
func bothVoters(s *side) []*lab.Host  { return s.voters }

func standby(s *side) []*lab.Host {
	if len(s.scene.Gateways) < 2 {
		return nil
	}
	return []*lab.Host{s.scene.Standby().Host}
}

// hit causes a fault for a time.
func hit(who victims, fault rig.Fault, lasts time.Duration) disturbance {
	return func(s *side) error {
		return concurrently(who(s), func(victim *lab.Host) error { return fault.For(s.ctx, s.scene, victim, lasts) })
	}
}

// nothing only lets time pass.
func nothing(lasts time.Duration) disturbance {
	return func(s *side) error {
		wait.Sleep(s.ctx, lasts)
		return s.ctx.Err()
	}
}

// during causes a fault for as long as another disturbance takes.
func during(who victims, fault rig.Fault, disturb disturbance) disturbance {
	return func(s *side) error {
		var repairs []rig.Repair
		for _, victim := range who(s) {
			repair, err := fault.Begin(s.ctx, s.scene, victim)
			if err != nil {
				return err
			}
			repairs = append(repairs, repair)
		}
		if err := disturb(s); err != nil {
			return err
		}
		return concurrently(repairs, func(repair rig.Repair) error { return repair() })
	}
}

// spreading causes a fault at one server, and a second later at the other server too. If the fault began at both together,
// chance would decide whether the proxy ever sees one server down and the other up.
func spreading(fault rig.Fault, lasts time.Duration) disturbance {
	return during(oneServer, fault, func(s *side) error {
		wait.Sleep(s.ctx, time.Second)
		return hit(otherServer, fault, lasts-time.Second)(s)
	})
}

// kill kills the first server of some services, and starts the programs again after a time.
func kill(lasts time.Duration, which ...service) disturbance {
	return func(s *side) error {
		victim := s.servers[0]
		for _, svc := range which {
			p := s.programs[victim][svc]
			if err := p.Signal(unix.SIGKILL); err != nil {
				return err
			}
			_ = p.Wait(s.ctx) // reports the signal
			p.logAtDeath = p.Log()
		}
		wait.Sleep(s.ctx, lasts)
		return s.startPrograms(victim, which)
	}
}

// stopGracefully restarts servers while slow POSTs are in flight. The responses have no length, like those to an
// HTTP/1.0 client such as nginx with a plain proxy_pass.
func stopGracefully(who victims) disturbance {
	return func(s *side) error {
		posts := rig.StartClient(func(*rig.Progress) error {
			return s.eachCrowd(func(c *clientGroup) error { return c.arrive(3, 0, "POST", "work=1500ms&framing=close") })
		})
		for _, p := range s.programs[s.servers[0]] {
			if err := waitLogged(s.ctx, p.Process, "framing=close"); err != nil {
				return err
			}
		}
		err := concurrently(who(s), func(victim *lab.Host) error {
			if err := victim.SignalAll(unix.SIGTERM); err != nil {
				return err
			}
			// The ports close at once, so the new programs need not wait for the end of the old programs.
			wait.Sleep(s.ctx, while)
			return s.startPrograms(victim, services)
		})
		return errors.Join(err, posts.End(s.ctx))
	}
}

func waitLogged(ctx context.Context, p *lab.Process, text string) error {
	return lab.Until(ctx, "a program of "+p.Host.Name, func() error {
		if !strings.Contains(p.Log(), text) {
			return fmt.Errorf("its log lacks %q", text)
		}
		return nil
	})
}

// overload sends twice the requests that the servers can execute, for five seconds.
func overload(s *side) error {
	const lasts, work = 5 * time.Second, 400 * time.Millisecond
	return s.eachCrowd(func(c *clientGroup) error {
		interval := work / time.Duration(2*s.workers(c.service))
		return c.arrive(int(lasts/interval), interval, "GET", "work="+work.String())
	})
}

// outnumberWorkers keeps two requests in flight for each worker, for five seconds. Unlike in overload, the queue stays short.
func outnumberWorkers(s *side) error {
	const rounds = 5 // each takes twice the time of a request
	return s.eachCrowd(func(c *clientGroup) error {
		for range rounds {
			if err := c.arrive(2*s.workers(c.service), 0, "GET", "work=500ms"); err != nil {
				return err
			}
		}
		return nil
	})
}

// workers returns how many requests a service can execute at the same time.
func (s *side) workers(svc service) int { return webapp.Workers * len(s.servers) / svc.legs }

// process finds a process of a proxy's host. HAProxy's only process stands for both the daemon and the worker.
type process func(context.Context, *rig.Scene, *lab.Host) (pid int, err error)

func daemon(_ context.Context, s *rig.Scene, h *lab.Host) (int, error) {
	if node := s.Node(h.Name); node != nil {
		return node.PID, nil
	}
	return onlyProcess(h)
}

func worker(ctx context.Context, s *rig.Scene, h *lab.Host) (int, error) {
	node := s.Node(h.Name)
	if node == nil {
		return onlyProcess(h)
	}
	status, err := node.Admin.Status(ctx)
	if err != nil {
		return 0, err
	}
	return status.Workers.Processes[0].PID, nil
}

func onlyProcess(h *lab.Host) (int, error) {
	pids, err := h.Processes()
	if len(pids) != 1 {
		return 0, errors.Join(err, fmt.Errorf("%s has the processes %v", h.Name, pids))
	}
	return pids[0], nil
}

// processFault returns a fault of a single process.
func processFault(name string, find process, begin func(context.Context, int) (rig.Repair, error)) rig.Fault {
	return rig.Fault{Name: name, Begin: func(ctx context.Context, s *rig.Scene, victim *lab.Host) (rig.Repair, error) {
		pid, err := find(ctx, s, victim)
		if err != nil {
			return nil, err
		}
		return begin(ctx, pid)
	}}
}

// stopped gives a process no processor time.
func stopped(find process) rig.Fault {
	return processFault("stopped", find, func(_ context.Context, pid int) (rig.Repair, error) {
		return func() error { return unix.Kill(pid, unix.SIGCONT) }, unix.Kill(pid, unix.SIGSTOP)
	})
}

// starved lets a process run for only 20 of each 100 ms, as a container's CPU limit does. Busy loops would starve other tests too.
func starved(find process) rig.Fault {
	return processFault("starved", find, func(ctx context.Context, pid int) (rig.Repair, error) {
		throttle := rig.Repeat(20*time.Millisecond, func() error {
			if err := unix.Kill(pid, unix.SIGSTOP); err != nil {
				return err
			}
			time.Sleep(80 * time.Millisecond)
			return unix.Kill(pid, unix.SIGCONT)
		})
		return func() error { return throttle.End(ctx) }, nil
	})
}

// reloaded is rig.Reloaded for both proxies.
var reloaded = rig.Fault{Name: "reloaded", Begin: func(ctx context.Context, s *rig.Scene, victim *lab.Host) (rig.Repair, error) {
	if s.Node(victim.Name) != nil {
		return rig.Reloaded.Begin(ctx, s, victim)
	}
	prev, err := onlyProcess(victim)
	if err != nil {
		return nil, err
	}
	_, err = victim.Start("haproxy", exec.Command("haproxy", "-db", "-f", victim.File("haproxy.cfg"), "-sf", fmt.Sprint(prev)))
	return rig.NoRepair, err
}}

// reloadLate reloads the proxy, and stops its process in the middle of the reload, as a busy host would.
func reloadLate(s *side) error {
	reload, stop := hit(proxy, reloaded, 0), hit(proxy, stopped(daemon), late)
	node := s.scene.Node(s.proxy.Name)
	if node == nil {
		return errors.Join(stop(s), reload(s)) // HAProxy's reload has no moment without a process
	}
	operator := rig.StartClient(func(*rig.Progress) error { return reload(s) })
	if err := waitLogged(s.ctx, node.Process, "msg=stopped"); err != nil {
		return err
	}
	return errors.Join(stop(s), operator.End(s.ctx))
}

// closesIdle makes a server close the connections that are between two requests.
var closesIdle = rig.HostFault("closes idle connections", func(victim *lab.Host) (rig.Repair, error) {
	return rig.NoRepair, victim.SignalAll(unix.SIGUSR1)
})

// clusterTrafficLost drops what the nodes send to the victim's own address. The virtual IP still replies to all.
var clusterTrafficLost = rig.HostFault("cluster traffic lost", func(victim *lab.Host) (rig.Repair, error) {
	address := func(name string) string { return victim.Lab.Host(name).Addr4().String() }
	const match = "ip saddr { %s, %s, %s } ip daddr %v"
	return victim.DropArriving(fmt.Sprintf(match, address("g1"), address("g2"), address("w1"), victim.Addr4()))
})

// checksLost drops the health checks that arrive at a server, and no packet of a client.
var checksLost = rig.Fault{Name: "checks lost", Begin: func(_ context.Context, s *rig.Scene, victim *lab.Host) (rig.Repair, error) {
	if s.Gateway == nil {
		return victim.DropArriving("ip6 nexthdr tcp") // see startHAProxy
	}
	return victim.DropArriving("tcp sport >= 32768") // legs have lower ports
}}
