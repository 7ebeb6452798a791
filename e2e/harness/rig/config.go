package rig

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"sttcp/e2e/harness/lab"
)

// Service is a service of a gateway.
type Service struct {
	Name  string
	Ports string // as in the file: "80, 8000-8010"
	// Servers are names of hosts, with ":PORT" if the server's port differs from the client's; default: s1 and s2.
	Servers  []string
	IPv6     bool   // the virtual IP and the servers have IPv6 addresses
	Domain   string // the file gives the servers as NAME.DOMAIN; "": by their addresses
	HostName string // the file gives all servers by this one name
	Extra    string // further keys, one a line
	// OwnVIP gives an IPv4 service a virtual IP of its own, which has the service's name.
	OwnVIP netip.Addr
	// ServerKeys has further keys of servers by their names, such as "weight: 3, backup: true".
	ServerKeys map[string]string
	// ServerNames has the names in the file of those servers that are not named after their hosts.
	ServerNames map[string]string
	// ServerAddresses has the addresses of those servers that the file does not give by their hosts' first addresses.
	ServerAddresses map[string]netip.Addr
}

// Config is the configuration of a gateway, or of a witness.
type Config struct {
	Services []Service
	// VIP is the virtual IP of IPv4 services, Interface the interface of the virtual IPs. The defaults are
	// lab.VIP4 and eth0.
	VIP       netip.Addr
	Interface string
	Spread    *Spread  // instead of these: one virtual IP with spread has all services
	AtHost    bool     // instead of these: the services are at the host's own addresses
	Voters    []string // hosts of the cluster's nodes; none: no cluster
	Timing    string   // of the cluster; default lan
	NodeKeys  string   // further keys of node, separated by commas
	Extra     string   // further keys; without Services also virtual_ips
	Program   string   // path of another build of the gateway; default: this one
}

// HasPatientTimers reports whether STTCP_TIMERS=patient asks for longer default timeouts, so that the gateway does not
// declare a program dead that is only waiting for CPU time. Timeouts that a test sets explicitly stay.
func HasPatientTimers() bool { return os.Getenv("STTCP_TIMERS") == "patient" }

// timing returns the value of cluster.timing.
func (c Config) timing() string {
	if HasPatientTimers() {
		return cmp.Or(c.Timing, "{heartbeat: 500ms, lease: 3s}")
	}
	return cmp.Or(c.Timing, "lan")
}

// keys returns the further keys of a service.
func (s Service) keys() []string {
	return slices.Concat(strings.Split(s.Extra, "\n"), lab.UsualKeys(s.Extra), PatientKeys(s.Extra))
}

// PatientKeys returns the keys that STTCP_TIMERS=patient adds to a service with this text.
func PatientKeys(service string) (keys []string) {
	hasPatientDefaults := strings.Contains(service, "stateful: true")
	if !HasPatientTimers() || hasPatientDefaults {
		return nil
	}
	if !strings.Contains(service, "health:") {
		keys = append(keys, "health: {timeout: 2s}")
	}
	if !strings.Contains(service, "lag:") {
		keys = append(keys, "lag: {limit: 5s}")
	}
	return keys
}

// Write writes the configuration file for a host and returns its path.
func (c Config) Write(h *lab.Host) (path string, err error) {
	var b strings.Builder
	fmt.Fprintf(&b, "node: {name: %s, run_dir: %s, state_dir: %s, bpf_dir: %s, role: %s, %s}\n",
		h.Name, h.File("run"), h.File("state"), h.File("bpf"), role(h.Name), c.NodeKeys)
	if c.Voters != nil {
		if err := c.writeCluster(&b, h); err != nil {
			return "", err
		}
	}
	switch {
	case len(c.Services) == 0:
	case c.AtHost:
		b.WriteString("services:\n")
		for _, s := range c.Services {
			s.write(&b, h.Lab)
		}
	case c.Spread != nil:
		b.WriteString("virtual_ips:\n")
		c.Spread.write(&b, h.Lab, c.Services)
	default:
		b.WriteString("virtual_ips:\n")
		c.writeVirtualIPs(&b, h.Lab)
	}
	b.WriteString(c.Extra + "\n")
	path = h.File("sttcp.yaml")
	return path, os.WriteFile(path, []byte(b.String()), 0o644)
}

// writeVirtualIPs writes an ordinary virtual IP for each IP version that has services, and for each service with OwnVIP.
func (c Config) writeVirtualIPs(b *strings.Builder, l *lab.Lab) {
	if !c.VIP.IsValid() {
		c.VIP = lab.VIP4
	}
	write := func(name, address string, services ...Service) {
		if len(services) == 0 {
			return
		}
		fmt.Fprintf(b, "  - name: %s\n    addresses: [{address: %q, interface: %s}]\n    services:\n", name, address, cmp.Or(c.Interface, "eth0"))
		for _, s := range services {
			s.write(b, l)
		}
	}
	var ipv4, ipv6 []Service
	for _, s := range c.Services {
		switch {
		case s.OwnVIP.IsValid():
			write(s.Name, s.OwnVIP.String()+"/24", s)
		case s.IPv6:
			ipv6 = append(ipv6, s)
		default:
			ipv4 = append(ipv4, s)
		}
	}
	write("front4", c.VIP.String()+"/24", ipv4...)
	write("front6", lab.VIP6.String()+"/64", ipv6...)
}

func role(host string) string {
	if strings.HasPrefix(host, "w") {
		return "witness"
	}
	return "gateway"
}

func (c Config) writeCluster(b *strings.Builder, h *lab.Host) error {
	secret := h.Lab.Dir + "/cluster.key"
	var join []string
	for _, name := range c.Voters {
		if name != h.Name {
			join = append(join, fmt.Sprintf(`"%v:7946"`, h.Lab.Host(name).Addr4()))
		}
	}
	fmt.Fprintf(b, "cluster: {gossip: \"%v:7946\", link: \"%[1]v:7947\", join: [%s], voters: [%s], secret_file: %s, timing: %s}\n",
		h.Addr4(), strings.Join(join, ", "), strings.Join(c.Voters, ", "), secret, c.timing())
	if _, err := os.Stat(secret); err == nil {
		return nil // another node may be reading the file
	}
	return os.WriteFile(secret, []byte("5d1c0e7b9a3f48e2b6c47f0a91d83e25\n"), 0o600)
}

func (s Service) write(b *strings.Builder, l *lab.Lab) {
	fmt.Fprintf(b, "      - name: %s\n        ports: [%s]\n", s.Name, s.Ports)
	for _, line := range s.keys() {
		fmt.Fprintf(b, "        %s\n", line)
	}
	if s.Servers == nil {
		s.Servers = []string{"s1", "s2"}
	}
	fmt.Fprintln(b, "        servers:")
	for _, server := range s.Servers {
		name, port, _ := strings.Cut(server, ":")
		address := l.Host(name).Addr4().String()
		switch {
		case s.ServerAddresses[name].IsValid():
			address = s.ServerAddresses[name].String()
		case s.HostName != "":
			address = s.HostName
		case s.Domain != "":
			address = name + "." + s.Domain
		case s.IPv6:
			address = l.Host(name).Addr6().String()
		}
		if port != "" {
			port = ", port: " + port
		}
		fmt.Fprintf(b, "          - {name: %s, address: %q%s, %s}\n", cmp.Or(s.ServerNames[name], name), address, port, s.ServerKeys[name])
	}
}
