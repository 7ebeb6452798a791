// Package notify runs an operator's command when this gateway's role for a virtual IP changes. The command can move the address in a
// network without ARP, for example through a cloud provider's API.
//
// One command runs at a time for each virtual IP. A role change kills a command that is still running, because it could take the address
// away from the currently active gateway. A failed command is retried.
//
// A file in node.run_dir identifies the last command that succeeded, so that the next daemon does not repeat it.
package notify

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"sttcp/configs"
	"sttcp/takeover/statefile"
)

// Role is this gateway's role for a virtual IP. The command receives it as its last argument.
type Role string

// The roles.
const (
	Active  Role = "active"
	Standby Role = "standby"
	Stopped Role = "stopped" // the gateway has stopped, and no daemon follows
)

// Status is the state of a virtual IP's command.
type Status struct {
	VirtualIP string `json:"virtual_ip"`
	Role      Role   `json:"role"`            // "" before the first one is known
	Succeeded bool   `json:"succeeded"`       // the command has succeeded for this role
	Error     string `json:"error,omitempty"` // why its last attempt for this role failed
	Failures  uint64 `json:"failures"`        // failed attempts of this daemon
}

// The pause before a failed command is repeated. It doubles with each failure.
const (
	firstPause   = 250 * time.Millisecond
	longestPause = 10 * time.Second
)

// FilePrefix and the name of a virtual IP form the name of its file in node.run_dir.
const FilePrefix = "notify-"

// slotSize is the size of the file's slots in bytes: the smallest that a store can have.
const slotSize = 4096

// Notifier runs the command of one virtual IP. Its methods may be called concurrently, and do nothing on a nil Notifier.
type Notifier struct {
	cfg       configs.Notify
	vip       string
	variables []string
	log       *slog.Logger
	last      *statefile.File // the fingerprint of the last command, if it succeeded; used only by the current task

	mu       sync.Mutex // guards the following fields
	status   Status
	isClosed bool
	cancel   context.CancelFunc // ends the current task
	ended    chan struct{}      // closed when the current task and all earlier ones have ended
}

// Open returns the Notifier of a virtual IP, or nil if it has no command.
func Open(node configs.Node, v *configs.VirtualIP, log *slog.Logger) (*Notifier, error) {
	if v.Notify == nil {
		return nil, nil
	}
	last, err := statefile.OpenSized(pathOf(node, v), slotSize)
	if err != nil {
		return nil, unusableFile(v, err)
	}
	n := &Notifier{
		cfg: *v.Notify, vip: v.Name, variables: variables(node, v), log: log.With("virtual_ip", v.Name), last: last,
		status: Status{VirtualIP: v.Name}, cancel: func() {}, ended: make(chan struct{}),
	}
	close(n.ended)
	return n, nil
}

// CheckState returns an error if Open could not read the file of a virtual IP's command. It changes nothing.
func CheckState(node configs.Node, v *configs.VirtualIP) error {
	if v.Notify == nil {
		return nil
	}
	if _, err := statefile.Read(pathOf(node, v), slotSize); err != nil {
		return unusableFile(v, err)
	}
	return nil
}

func pathOf(node configs.Node, v *configs.VirtualIP) string {
	return filepath.Join(node.RunDir, FilePrefix+v.Name)
}

func unusableFile(v *configs.VirtualIP, cause error) error {
	return fmt.Errorf("prepare the notify command of virtual IP %s (you may delete the file): %w", v.Name, cause)
}

// variables returns the environment variables that describe a virtual IP to its command.
func variables(node configs.Node, v *configs.VirtualIP) []string {
	var addresses, interfaces []string
	for _, a := range v.Addresses {
		addresses = append(addresses, a.Address.String())
		interfaces = append(interfaces, a.Interface)
	}
	var sources []string
	for _, p := range v.SourceAddresses {
		sources = append(sources, p.String())
	}
	return []string{
		"VIP_SOURCE_ADDRESSES=" + strings.Join(sources, " "),
		"VIP_NODE=" + node.Name,
		"VIP_ADDRESSES=" + strings.Join(addresses, " "),
		"VIP_INTERFACES=" + strings.Join(interfaces, " "),
	}
}

// Begin sets the role that this daemon starts with. The command runs unless it already succeeded for this role under the previous daemon.
// Call Begin before Set. It does not wait.
func (n *Notifier) Begin(role Role) {
	n.replaceTask(role, func(ctx context.Context) {
		if bytes.Equal(n.last.Content(), n.fingerprint(role)) {
			n.record(ctx, nil)
			return
		}
		n.runUntilSuccess(ctx, role)
	})
}

// Set runs the command for a role, even if that is the current role. It does not wait.
func (n *Notifier) Set(role Role) {
	n.replaceTask(role, func(ctx context.Context) { n.runUntilSuccess(ctx, role) })
}

// Stop runs the command once for the role Stopped and waits for it. It does nothing before Begin.
func (n *Notifier) Stop() {
	if n.Status().Role != "" {
		<-n.replaceTask(Stopped, func(ctx context.Context) { n.attempt(ctx, Stopped) })
	}
}

// Close kills a command that is still running. The next daemon repeats it.
func (n *Notifier) Close() error {
	if n == nil {
		return nil
	}
	n.mu.Lock()
	n.isClosed = true
	n.cancel()
	ended := n.ended
	n.mu.Unlock()
	<-ended
	return n.last.Close()
}

// Status returns the state of the command.
func (n *Notifier) Status() Status {
	if n == nil {
		return Status{}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.status
}

// replaceTask cancels the current task and starts a new one once the old one has returned. It returns a channel that is closed at the end
// of the new task.
func (n *Notifier) replaceTask(role Role, task func(context.Context)) <-chan struct{} {
	if n == nil {
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isClosed {
		return n.ended
	}
	n.cancel()
	ctx, cancel := context.WithCancel(context.Background())
	prevEnded, ended := n.ended, make(chan struct{})
	n.cancel = cancel
	n.ended = ended
	n.status.Role = role
	n.status.Succeeded = false
	n.status.Error = ""
	go func() {
		defer close(ended)
		<-prevEnded
		task(ctx)
	}()
	return ended
}

func (n *Notifier) runUntilSuccess(ctx context.Context, role Role) {
	for pause := firstPause; !n.attempt(ctx, role); pause = min(2*pause, longestPause) {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// attempt runs the command once and reports whether it succeeded.
func (n *Notifier) attempt(ctx context.Context, role Role) bool {
	n.store(nil) // even if ctx has ended: the role has changed, so the previous success no longer applies
	began := time.Now()
	output, err := execute(ctx, n.arguments(role), n.environment(), n.cfg.Timeout)
	switch {
	case ctx.Err() != nil:
		return false
	case err != nil:
		n.log.Error("the notify command has failed", "role", role, "error", err, "output", output)
	default:
		n.store(n.fingerprint(role))
		n.log.Info("the notify command has succeeded", "role", role, "took", time.Since(began))
	}
	n.record(ctx, err)
	return err == nil
}

// record puts the result of an attempt into the status, unless its task was replaced.
func (n *Notifier) record(ctx context.Context, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case ctx.Err() != nil:
	case err != nil:
		n.status.Error = err.Error()
		n.status.Failures++
	default:
		n.status.Succeeded = true
		n.status.Error = ""
	}
}

func (n *Notifier) store(fingerprint []byte) {
	if err := n.last.Write(fingerprint); err != nil {
		n.log.Error("cannot store the result of the notify command", "error", err)
	}
}

func (n *Notifier) arguments(role Role) []string {
	return slices.Concat(n.cfg.Command, []string{n.vip, string(role)})
}

// environment returns the command's variables. It omits NOTIFY_SOCKET, so that the command cannot notify systemd in the
// gateway's name.
func (n *Notifier) environment() []string {
	inherited := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "NOTIFY_SOCKET=") })
	return append(inherited, n.variables...)
}

// fingerprint identifies the command for a role with its arguments and variables.
func (n *Notifier) fingerprint(role Role) []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", n.arguments(role), n.variables))
	return sum[:]
}
