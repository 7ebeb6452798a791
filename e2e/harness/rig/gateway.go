package rig

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/proxy/dataplane/trace"
)

// Gateway is a daemon in a host. It may have ended.
type Gateway struct {
	*lab.Process
	File  string // its configuration
	Admin *admin.Client
	Flags []string // further arguments of `sttcp run`, for Restart
	Env   []string // further variables, as NAME=VALUE, for Restart

	program string // see Config.Program
}

// runNode starts a gateway or a witness without waiting until it is ready.
func runNode(h *lab.Host, c Config) (*Gateway, error) {
	file, err := c.Write(h)
	if err != nil {
		return nil, fmt.Errorf("configure gateway: %w", err)
	}
	g := &Gateway{Process: &lab.Process{Host: h}, File: file, Admin: admin.Dial(h.File("run/admin.sock"), ""), program: c.Program}
	return g, g.Restart()
}

// Configure replaces the gateway's configuration file. The gateway reads it at its next reload or start.
func (g *Gateway) Configure(c Config) error {
	_, err := c.Write(g.Host)
	return err
}

// Restart starts the gateway again after it has ended.
func (g *Gateway) Restart() error {
	path, err := program()
	if err != nil {
		return err
	}
	run := exec.Command(cmp.Or(g.program, path), append([]string{"run", "-c", g.File}, g.Flags...)...)
	run.Env = append(run.Environ(), g.Env...)
	if g.Host.Lab.TracesAll {
		run.Env = append(run.Env, trace.AllVariable+"=1")
	}
	g.Process, err = g.Host.Start("sttcp", run)
	return err
}

// Crash kills the daemon, but not the child process that keeps the listening sockets.
func (g *Gateway) Crash() error {
	err := g.Signal(unix.SIGKILL)
	_ = g.Wait(context.Background()) // it was killed
	return err
}

// unitNice is the daemon's priority in configs/package/sttcp.service.
const unitNice = -10

// Command runs a command of the gateway's program: `sttcp ARGS... -c FILE`.
//
// Before a reload, the daemon gets the priority that the unit gives it. The next daemon must start within five leases, and
// would otherwise share the processors equally with the clients and servers of all running tests.
func (g *Gateway) Command(ctx context.Context, args ...string) (string, error) {
	path, err := program()
	if err != nil {
		return "", err
	}
	if slices.Contains(args, "reload") && g.Running() {
		lab.Renice(g.PID, unitNice)
	}
	return g.Host.Run(ctx, path, append(args, "-c", g.File)...)
}

// Until waits until cond returns nil for the gateway's status. It fails if the gateway ends.
func (g *Gateway) Until(ctx context.Context, what string, cond func(admin.Status) error) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	err := lab.Until(ctx, what, func() error {
		if !g.Running() {
			cancel()
			return errors.New("the gateway has ended")
		}
		st, err := g.Admin.Status(ctx)
		if err != nil {
			return err
		}
		return cond(st)
	})
	if err != nil {
		return fmt.Errorf("%w; the gateway's log: %s", err, g.Log())
	}
	return nil
}

// UntilReady is like Until, but accepts only a status in which the gateway has finished starting.
func (g *Gateway) UntilReady(ctx context.Context, what string, cond func(admin.Status) error) error {
	return g.Until(ctx, what, func(st admin.Status) error {
		if st.Starting {
			return fmt.Errorf("%s is starting", st.Node)
		}
		return cond(st)
	})
}

// WaitUp waits until the gateway is ready and all servers are up.
func (g *Gateway) WaitUp(ctx context.Context) error {
	return g.UntilReady(ctx, "all servers to be up", func(st admin.Status) error {
		for _, s := range st.Servers {
			if s.State != "up" {
				return fmt.Errorf("server %s of %s is %s", s.Name, s.Service, s.State)
			}
		}
		if len(st.Servers) == 0 {
			return errors.New("the gateway does not serve")
		}
		return nil
	})
}

// WaitStates waits until the gateway is ready and the servers have these states, such as "s1 stale, s2 up".
func (g *Gateway) WaitStates(ctx context.Context, want string) error {
	return g.UntilReady(ctx, "servers: "+want, func(st admin.Status) error {
		var list []string
		for _, s := range st.Servers {
			list = append(list, s.Name+" "+string(s.State))
		}
		if got := strings.Join(list, ", "); got != want {
			return fmt.Errorf("they are: %s", got)
		}
		return nil
	})
}

// Primary waits until all connections of a service have the same primary, and returns its name.
func (g *Gateway) Primary(ctx context.Context, service string) (name string, err error) {
	err = g.Until(ctx, "a primary of "+service, func(st admin.Status) error {
		var names []string
		for _, s := range st.Servers {
			if s.Service == service && s.Primaries > 0 {
				names = append(names, s.Name)
			}
		}
		if len(names) != 1 {
			return fmt.Errorf("primaries: %q", names)
		}
		name = names[0]
		return nil
	})
	return name, err
}

// WaitHealth waits for a result of a server's health checks.
func (g *Gateway) WaitHealth(ctx context.Context, server string, healthy bool) error {
	return g.Until(ctx, "a health check of "+server, func(st admin.Status) error {
		for _, s := range st.Servers {
			if s.Name == server && s.Healthy != healthy {
				return fmt.Errorf("it is %+v", s)
			}
		}
		return nil
	})
}

// Table opens the gateway's pinned connection table. The caller must close it.
func (g *Gateway) Table(ctx context.Context) (*ebpf.Map, error) { return g.openMap(ctx, "map_entries") }

// openMap opens one of the gateway's pinned maps.
func (g *Gateway) openMap(ctx context.Context, name string) (*ebpf.Map, error) {
	status, err := g.Admin.Status(ctx)
	if err != nil {
		return nil, err
	}
	return ebpf.LoadPinnedMap(fmt.Sprintf("/proc/%d/root%s", status.PID, g.Host.File("bpf/"+name)), nil)
}

// WaitReplicated waits until a standby has a client's connection to a service. The status of a standby lists no
// connections, so WaitReplicated searches its table for the connection's two ports.
func (g *Gateway) WaitReplicated(ctx context.Context, client, service netip.AddrPort) error {
	table, err := g.Table(ctx)
	if err != nil {
		return err
	}
	defer table.Close()
	ports := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, service.Port()), client.Port())
	callerPorts := slices.Concat(ports[2:], ports[:2]) // with termination, the entry has them in the other order
	return lab.Until(ctx, "the standby to get a connection", func() error {
		entry := make([]byte, table.ValueSize())
		for slot := range table.MaxEntries() {
			if err := table.Lookup(slot, entry); err != nil || bytes.Contains(entry, ports) || bytes.Contains(entry, callerPorts) {
				return err
			}
		}
		return fmt.Errorf("its table lacks %v", client)
	})
}

// Active waits until one gateway is active for all virtual IPs and all gateways are in sync, and returns it.
func Active(ctx context.Context, gateways []*Gateway) (active *Gateway, err error) {
	err = lab.Until(ctx, "an active gateway, and the others in sync", func() error {
		active = nil
		for _, g := range gateways {
			st, err := g.Admin.Status(ctx)
			if err != nil {
				return err
			}
			for _, v := range st.VirtualIPs {
				i := slices.IndexFunc(gateways, func(g *Gateway) bool { return g.Host.Name == v.Active })
				if i < 0 || len(v.Synced) < len(gateways) || active != nil && active != gateways[i] {
					return fmt.Errorf("%s reports %+v", st.Node, v)
				}
				active = gateways[i]
			}
		}
		if active == nil {
			return errors.New("no gateway has a virtual IP")
		}
		return nil
	})
	return active, err
}

// Program returns the path of this build of the gateway.
func Program() (string, error) { return program() }
