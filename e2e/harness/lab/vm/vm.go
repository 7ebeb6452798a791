// Package vm turns a host of the lab into a hypervisor. Its virtual machine has another kernel, and emulated network cards with
// their real drivers. The machine takes the host's addresses and uses the host's cable, so Host.Isolate cuts the machine off, and a
// capture of the host shows the machine's packets.
//
//	lab's switch ==== eth0 -- bridge -- a tap for each card ==== QEMU
//
// The machine sees this machine's files, but not the changes to a file that it has already read. What it writes is discarded.
package vm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"sttcp/e2e/harness/lab"
)

// Model is a kind of network card.
type Model struct {
	device string // QEMU's name
	driver string // the kernel's module
}

// The models of cards.
var (
	Virtio  = Model{"virtio-net-pci", "virtio_net"}
	Vmxnet3 = Model{"vmxnet3", "vmxnet3"}
	E1000e  = Model{"e1000e", "e1000e"}
)

// Card is a network card of a machine.
type Card struct {
	Name  string // of the interface in the machine, and of the tap in the host
	Model Model
	VLAN  int // the card reaches the lab's network by frames with this tag; 0: by frames without a tag
}

// control is a further card, which only connects the machine with its host. So commands also reach a machine that is cut off.
var control = Card{Name: "control", Model: Virtio}

// The addresses and ports at the card control.
const (
	hostAddress    = "192.0.2.1"
	machineAddress = "192.0.2.2"
	shellPort      = 7
)

// Machine is a running virtual machine. It ends when the lab is closed.
type Machine struct {
	Host *lab.Host

	lastPort int // the highest port that is in use at the card control
}

// Boot starts a machine with one processor, and waits until it takes commands. Its cards are down and unplugged. onKernel is the
// path of e2e/on-kernel, and kernel is that script's first argument.
func Boot(ctx context.Context, h *lab.Host, onKernel, kernel string, cards ...Card) (*Machine, error) {
	// The download cannot wait for the start, because the lab has no way to the Internet.
	if out, err := exec.CommandContext(ctx, onKernel, kernel).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("download kernel %s: %w: %s", kernel, err, out)
	}
	m := &Machine{Host: h, lastPort: shellPort}
	cards = append([]Card{control}, cards...)
	script := h.File("boot.sh")
	if err := errors.Join(m.addBridge(ctx), m.addTaps(cards), os.WriteFile(script, []byte(m.bootScript(cards)), 0o644)); err != nil {
		return nil, fmt.Errorf("prepare the machine of %s: %w", h.Name, err)
	}
	cmd := exec.Command(onKernel, kernel, script)
	// With high-resolution timers, Linux logs a warning if a busy host pauses QEMU within a timer interrupt (hrtimer_interrupt).
	cmd.Env = append(cmd.Environ(), "CPUS=1", "CMDLINE=highres=off", "TMPDIR="+h.Lab.Dir, "DEVICES="+m.devices(cards))
	qemu, err := h.Start("console", cmd)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return m, lab.Until(ctx, "the machine to boot", func() error {
		if !qemu.Running() {
			cancel()
			return errors.New("QEMU has ended")
		}
		_, err := m.Run(ctx, "true")
		return err
	})
}

// addBridge takes the host's addresses away, and makes its cable the uplink of a bridge.
func (m *Machine) addBridge(ctx context.Context) error {
	h := m.Host
	_ = h.Sysctl("net.bridge.bridge-nf-call-iptables=0", "net.bridge.bridge-nf-call-ip6tables=0") // fails if br_netfilter is not loaded
	// QEMU leaves a card's offloads to the host. Without "tx off", no checksum would ever be completed or verified.
	// With "gro on", the host merges arriving packets for the cards that offer large receive offload.
	_, err := h.Run(ctx, "ethtool", "-K", "eth0", "tx", "off", "gro", "on")
	return errors.Join(err, h.Sysctl("net.ipv6.conf.all.disable_ipv6=1"),
		h.IP("addr flush dev eth0\nlink add switch up type bridge mcast_snooping 0\nlink set eth0 master switch"))
}

func (m *Machine) addTaps(cards []Card) (err error) {
	for _, c := range cards {
		err = errors.Join(err, m.Host.IP("tuntap add %s mode tap vnet_hdr\nlink set %[1]s up", c.Name))
		if c.VLAN != 0 {
			err = errors.Join(err, m.Host.Do(func() error { return tagFrames(c.Name, c.VLAN) }))
		}
	}
	return errors.Join(err, m.Host.IP("addr add %s/24 dev %s", hostAddress, control.Name))
}

// mac returns the address of the card with an index.
func (m *Machine) mac(card int) string {
	return fmt.Sprintf("52:54:00:00:%02x:%02x", m.Host.Number, card)
}

// devices returns QEMU's arguments for the cards.
func (m *Machine) devices(cards []Card) string {
	var b strings.Builder
	for i, c := range cards {
		fmt.Fprintf(&b, "-netdev tap,id=%s,ifname=%[1]s,script=no,downscript=no ", c.Name)
		fmt.Fprintf(&b, "-device %s,netdev=%s,mac=%s,romfile= ", c.Model.device, c.Name, m.mac(i))
	}
	return b.String()
}

// bootScript returns a script that names the cards, and then gives a shell to each connection from the host.
func (m *Machine) bootScript(cards []Card) string {
	var b strings.Builder
	fmt.Fprintln(&b, "set -e")
	for i, c := range cards {
		fmt.Fprintf(&b, "modprobe %s\n", c.Model.driver)
		fmt.Fprintf(&b, "ip link set $(grep -l %s /sys/class/net/*/address | cut -d/ -f5) name %s\n", m.mac(i), c.Name)
	}
	fmt.Fprintf(&b, "ip addr add %s/24 dev %s\nip link set %[2]s up\n", machineAddress, control.Name)
	fmt.Fprintf(&b, "exec socat TCP-LISTEN:%d,bind=%s,fork EXEC:bash,nofork,stderr\n", shellPort, machineAddress)
	return b.String()
}

// Plug connects a card to the host's network. The driver starts anew, so the card is down and has its default settings.
func (m *Machine) Plug(ctx context.Context, c Card) error {
	const restartDriver = `cd -P /sys/class/net/%s/device
		driver=$(readlink -f driver) device=${PWD##*/}
		echo $device >$driver/unbind
		echo $device >$driver/bind
		ip link set $(ls net) name %[1]s`
	_, err := m.Run(ctx, fmt.Sprintf(restartDriver, c.Name))
	return errors.Join(err, m.Host.IP("link set %s master switch", c.Name))
}

// Unplug disconnects a card from the host's network.
func (m *Machine) Unplug(c Card) error { return m.Host.IP("link set %s nomaster", c.Name) }

// shell returns a command for the host that runs a script in the machine, prints the script's output, and ends with the script.
func shell(ctx context.Context, script string) *exec.Cmd {
	const longestSilence = "86400" // seconds
	cmd := exec.CommandContext(ctx, "socat", "-t", longestSilence, "STDIO", fmt.Sprintf("TCP:%s:%d", machineAddress, shellPort))
	cmd.Stdin = strings.NewReader("set -e; {\n" + script + "\n} </dev/null\n")
	return cmd
}

// Run runs a script of bash in the machine, and returns its output. The script fails with the first command that fails.
func (m *Machine) Run(ctx context.Context, script string) (string, error) {
	const success = "the script has succeeded"
	var out []byte
	err := m.Host.Do(func() (err error) {
		out, err = shell(ctx, script+"\necho -n "+success).CombinedOutput()
		return err
	})
	output, hasSucceeded := strings.CutSuffix(string(out), success)
	if !hasSucceeded {
		err = errors.Join(err, fmt.Errorf("run %q in the machine of %s: %s", script, m.Host.Name, output))
	}
	return output, err
}

// Start starts a script in the machine. The returned process has the script's log and ends with the script, but does not pass
// signals or an exit status on.
func (m *Machine) Start(name, script string) (*lab.Process, error) {
	return m.Host.Start(name, shell(context.Background(), script))
}

// Forward leads connections from a Unix socket outside the machine to a Unix socket inside. It does not wait until they pass.
func (m *Machine) Forward(outside, inside string) error {
	m.lastPort++
	_, err := m.Start("forward", fmt.Sprintf("socat TCP-LISTEN:%d,bind=%s,fork UNIX:%s", m.lastPort, machineAddress, inside))
	if err != nil {
		return err
	}
	const noLog = "-lf/dev/null" // socat would log each client that leaves before the last byte
	to := fmt.Sprintf("TCP:%s:%d", machineAddress, m.lastPort)
	_, err = m.Host.Start("forward", exec.Command("socat", noLog, "UNIX-LISTEN:"+outside+",fork", to))
	return err
}
