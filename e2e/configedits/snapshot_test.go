package configedits

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/operator/status"
)

// stateSnapshot describes what the nodes of a lab have and do, with one fact in each line. It leaves out what depends on their
// past, such as counters, times and IDs.
type stateSnapshot []string

func (p *stateSnapshot) add(format string, args ...any) {
	*p = append(*p, fmt.Sprintf(format, args...))
}

// addTree adds a line for each leaf of a value as encoding/json returns it, except below the keys that skip matches.
func (p *stateSnapshot) addTree(path string, value any, skip *regexp.Regexp) {
	if skip.MatchString(path) {
		return
	}
	switch tree := value.(type) {
	case map[string]any:
		for key, inner := range tree {
			p.addTree(path+"."+key, inner, skip)
		}
	case []any:
		for i, inner := range tree {
			p.addTree(fmt.Sprintf("%s[%d]", path, i), inner, skip)
		}
	default:
		p.add("%s = %v", path, value)
	}
}

// compare returns an error with the lines that differ from those of a fresh start.
func (p stateSnapshot) compare(fresh stateSnapshot) error {
	surplus := map[string]int{}
	for _, line := range p {
		surplus[line]++
	}
	for _, line := range fresh {
		surplus[line]--
	}
	var differences []string
	for line, n := range surplus {
		switch {
		case n > 0:
			differences = append(differences, line+"    (only after the edit)")
		case n < 0:
			differences = append(differences, line+"    (only after a fresh start)")
		}
	}
	if differences == nil {
		return nil
	}
	slices.Sort(differences)
	return errors.New("these differ:\n" + strings.Join(differences, "\n"))
}

func (w *world) picture() (all stateSnapshot, err error) {
	for _, t := range w.targets() {
		if err := w.addNewClients(&all, t); err != nil {
			return nil, err
		}
	}
	for _, g := range w.nodes() {
		var p stateSnapshot
		cfg := w.config(w.file, g.Host.Name)
		err := errors.Join(p.addStatus(w.Ctx, g), p.addNetwork(w.Ctx, g), p.addProcesses(g), p.addFiles(cfg))
		if cfg.Node.Role == configs.RoleGateway {
			err = errors.Join(err, p.addTables(cfg))
		}
		if err != nil {
			return nil, fmt.Errorf("picture of %s: %w", g.Host.Name, err)
		}
		for _, line := range p {
			all.add("%s: %s", g.Host.Name, strings.ReplaceAll(line, w.Lab.Dir, "LAB"))
		}
	}
	return all, nil
}

// addNewClients adds who serves new clients at each endpoint of a service.
func (w *world) addNewClients(p *stateSnapshot, t target) error {
	ctx, cancel := context.WithTimeout(w.Ctx, stepLimit)
	defer cancel() // closes the connections
	count := 1
	if balance := t.BalanceInForce(); balance == configs.BalanceRoundRobin || balance == configs.BalanceLeastConn {
		count = 2 * len(t.Servers) // each server gets a turn, if no weight is above 2
	}
	for _, to := range t.endpoints() {
		var outcomes []string
		for range count {
			c, listed, err := w.newClient(ctx, t, to)
			if err != nil {
				return err
			}
			var legs []string
			for _, leg := range listed.Legs {
				legs = append(legs, fmt.Sprintf("%+v", leg))
			}
			slices.Sort(legs)
			outcomes = append(outcomes, fmt.Sprintf("primary %s, legs %v, risk %q %s", listed.Primary, legs, listed.Risk, c.handshake))
		}
		slices.Sort(outcomes)
		p.add("new clients of %s at %v: %q", t.Name, to, slices.Compact(outcomes))
	}
	return nil
}

// newClient opens a connection that lasts until ctx ends, and returns it with what the active gateway says about it.
func (w *world) newClient(ctx context.Context, t target, to netip.AddrPort) (c *client, listed status.Connection, err error) {
	if c, err = t.connect(ctx, to); err != nil {
		return nil, listed, fmt.Errorf("new client of %s at %v: %w", t.Name, to, err)
	}
	gateway := w.active(t.vip.Name)
	var list admin.Connections
	err = lab.Until(ctx, "the daemon's first look at a new client", func() (err error) {
		list, err = gateway.Admin.Connections(ctx, admin.ConnFilter{Service: t.Name, Client: c.socket.LocalAddr().String()})
		if err == nil && len(list.Connections) == 1 && list.Connections[0].Risk == inventory.NotFollowed {
			return errors.New("it does not follow the stream")
		}
		return err
	})
	if err != nil || len(list.Connections) != 1 {
		return nil, listed, errors.Join(err, fmt.Errorf("%s lists a new client of %s as %+v", gateway.Host.Name, t.Name, list))
	}
	return c, list.Connections[0], nil
}

// pastInStatus matches the fields of the status that count or date something, or say how it has come about.
var pastInStatus = regexp.MustCompile(`\.(pid|started|since|term|data_plane|connections|two_legs|half_open|accepted|bytes_in|bytes_out|ended|` +
	`turns|responses\.\w+|joins\.\w+|clients|primaries|wait_seconds|servers\[\d+\]\.legs)$`)

// missingHost matches both errors of a connection to a host that does not exist. Which one comes first depends on the timer of ARP.
var missingHost = regexp.MustCompile(`i/o timeout|connect: no route to host`)

func (p *stateSnapshot) addStatus(ctx context.Context, g *rig.Gateway) error {
	st, err := g.Admin.Status(ctx)
	if err != nil {
		return err
	}
	text, err := json.Marshal(st)
	if err != nil {
		return err
	}
	var tree any
	err = json.Unmarshal(missingHost.ReplaceAll(text, []byte("no reply")), &tree)
	p.addTree("status", tree, pastInStatus)
	return err
}

// byChance matches link-local addresses, the ports that the kernel chooses, and the hash of the rules that contain these ports.
var byChance = regexp.MustCompile(`fe80::[0-9a-f:]+|:[3-6]\d{4}\b|"sttcp [0-9a-f]+"`)

// addNetwork adds the host's addresses, routes, rules, nftables and listening sockets.
func (p *stateSnapshot) addNetwork(ctx context.Context, g *rig.Gateway) error {
	const script = `ip -oneline address; ip route show table all; ip -4 rule; ip -6 rule; nft --stateless list ruleset
ss --no-header --numeric --listening --tcp --udp | while read -r protocol _ _ _ address _; do echo listens $protocol $address; done`
	out, err := g.Host.Run(ctx, "sh", "-ec", script)
	for line := range strings.Lines(byChance.ReplaceAllString(out, "*")) {
		p.add("network %s", strings.Join(strings.Fields(line), " "))
	}
	return err
}

var userID = regexp.MustCompile(`Uid:\s+\d+`)

func (p *stateSnapshot) addProcesses(g *rig.Gateway) error {
	pids, err := g.Host.Processes()
	for _, pid := range pids {
		command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // the process may have ended
		attributes, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		_, args, _ := strings.Cut(string(command), "\x00")
		p.add("process %q %s", args, userID.Find(attributes))
	}
	return err
}

// serialNumber matches the numbers in the names of files, such as the process ID in that of a worker's socket.
var serialNumber = regexp.MustCompile(`\d+`)

// isOptional reports whether it depends on a node's past that it has a file.
func isOptional(name string, cfg *configs.Config) bool {
	isTermOf := func(v configs.VirtualIP) bool { return name == cluster.TermFilePrefix+v.Name }
	isTerm := cfg.Cluster != nil && slices.ContainsFunc(cfg.VirtualIPs, isTermOf) // the first takeover writes it
	isPortRange := strings.HasPrefix(name, "bank_")                               // the ports of a former source address stay for a minute
	isVote := strings.HasSuffix(name, "votes")                                    // a voter keeps its promises about a former lease too
	return isTerm || isPortRange || isVote
}

func (p *stateSnapshot) addFiles(cfg *configs.Config) (err error) {
	node := cfg.Node
	dirs := []string{node.RunDir, node.StateDir}
	if node.Role == configs.RoleGateway {
		dirs = append(dirs, node.BPFDir)
	}
	for _, dir := range dirs {
		err = errors.Join(err, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			name := strings.TrimPrefix(path, dir)
			if !isOptional(filepath.Base(path), cfg) {
				p.add("file %s%s", dir, serialNumber.ReplaceAllString(name, "N"))
			}
			return err
		}))
	}
	return err
}
