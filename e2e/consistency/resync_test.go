package consistency

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/support/wait"
)

const (
	copyTree  = "../../configs/package/copy-tree"
	copyRedis = "testdata/copy-redis"
)

// copier is a copy command, with what it needs in a lab.
type copier struct {
	command   string
	start     func(context.Context, *lab.Host) (*lab.Process, error) // replaces store.start
	provision func(*lab.Host)                                        // marks a server as having its data
}

func newRedisCopier(t labtest.T, _ *lab.Lab) copier {
	return copier{copyRedis + " 6379", redisStore.start, func(h *lab.Host) {
		_, err := h.Run(t.Ctx, "redis-cli", "set", "provisioned", "1")
		t.Must(err)
	}}
}

func newTreeCopier(t labtest.T, l *lab.Lab) copier {
	keys, err := rig.NewSSHKeys(l.Dir)
	t.Must(err)
	t.Must(keys.WriteRootClient(l.Dir))
	start := func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		if _, err := rig.StartRootSSHD(ctx, h, keys); err != nil {
			return nil, err
		}
		if err := os.Symlink(h.File("ftp"), rig.SSHHome(h)+"/ftp root"); err != nil && !errors.Is(err, os.ErrExist) {
			return nil, err
		}
		return ftpStore.start(ctx, h)
	}
	provision := func(h *lab.Host) { t.Must(os.WriteFile(h.File("ftp/.provisioned"), nil, 0o644)) }
	return copier{fmt.Sprintf("PATH=%s:$PATH %s '/srv/ftp root'", l.Dir, copyTree), start, provision}
}

// restartResync starts `sttcp resync` anew on some gateways, if the subject has it.
func (o *operator) restartResync(signal unix.Signal, gateways ...*rig.Gateway) {
	if o.newCopier == nil {
		return
	}
	for _, g := range gateways {
		if prev := o.resyncs[g]; prev != nil && prev.Running() {
			o.Must(prev.Signal(signal))
		}
		var err error
		o.resyncs[g], err = g.StartResync(o.service, o.copier.command)
		o.Must(err)
	}
}

// countResyncs returns how often the resynchronisation has logged a message.
func (o *operator) countResyncs(message string) (n int) {
	for _, p := range o.resyncs {
		n += strings.Count(p.Log(), fmt.Sprintf("msg=%q", message))
	}
	return n
}

func (o *operator) awaitResyncLog(text string) {
	o.Helper()
	o.Until(text, func() error {
		if !strings.Contains(o.resyncs[o.Gateway].Log(), text) {
			return errors.New("the log lacks it")
		}
		return nil
	})
}

func (o *operator) connect() database {
	db, err := o.store.connect(o.Lab.Host(clientHost), lab.VIP4, clientTimeout)
	o.Must(err)
	o.Cleanup(func() { db.Close() })
	return db
}

func (o *operator) divergeRedis() {
	db := o.connect()
	_, err := db.(redis).command("ACL", "GENPASS") // each server answers other random bytes
	o.Must(err, db.Close())
}

// TestResyncOfDivergedServer checks that a diverged server returns under busy clients, and that a server in maint does not.
func TestResyncOfDivergedServer(t *testing.T) {
	t.Parallel()
	o := newOperator(t, resyncedRedis, nil, nil)
	for _, w := range o.writers {
		o.Until("a write", func() error { return w.write(0) })
		w.isBusy.Store(true)
	}
	o.promised = o.clients()
	o.divergeRedis()
	o.awaitResyncLog("server is back")
	o.collect()
	o.audit()
	o.Must(o.Gateway.WaitStates(o.Ctx, "a up, b up"))

	o.command("server maint b --yes")
	o.awaitResyncLog("an operator has taken b out with maint")
}

// TestResyncState follows a diverged server through units that fail, hang, die and succeed. The server must be out exactly
// from the first write on, and the status must leave the copy only to a unit that works.
func TestResyncState(t *testing.T) {
	t.Parallel()
	o := newOperator(t, resyncedRedis, nil, nil)
	restartWith := func(command string) {
		o.copier.command = command
		o.restartResync(unix.SIGKILL, o.Gateway)
	}
	await := func(state status.ResyncState, isLeftToUnit bool) {
		o.Helper()
		o.Until("a unit that is "+string(state), func() error {
			if s := o.status().Services[0]; s.Resync.State != state || strings.Contains(s.Help, "leave the copy to it") != isLeftToUnit {
				return fmt.Errorf("the unit is %+v, and the help is %q", s.Resync, s.Help)
			}
			return nil
		})
	}
	working := o.copier.command
	restartWith("false")
	o.divergeRedis()
	o.awaitResyncLog("giving up")
	o.Must(o.Gateway.WaitStates(o.Ctx, "a up, b diverged"))
	await(status.ResyncFailed, false)

	restartWith(`f() { [ $1 != prepare ] || { echo first write; sleep 1000; }; }; f`)
	o.awaitResyncLog("first write")
	if b := o.server(o.hosts[1]); b.State != servers.Stale || b.AdminState != servers.Ready {
		t.Errorf("at the first write, the target is %+v", b)
	}
	await(status.ResyncCopying, true)
	o.Must(o.resyncs[o.Gateway].Signal(unix.SIGKILL))
	await(status.ResyncStopped, false)

	restartWith(working)
	o.awaitResyncLog("server is back")
	await(status.ResyncWaiting, false)
}

// TestResyncAfterCrash checks that no attempt begins while the health checks have not yet noticed that a stale server is dead.
func TestResyncAfterCrash(t *testing.T) {
	t.Parallel()
	slowChecks := resyncedRedis
	slowChecks.keys += "\nhealth: {interval: 1s, fall: 3}"
	o := newOperator(t, slowChecks, nil, nil)
	o.Must(o.hosts[1].KillAll())
	o.writeAll()
	o.awaitResyncLog("b fails its health checks")
	if o.countResyncs("claiming the target") > 0 {
		t.Errorf("the unit has tried a dead server:\n%s", o.resyncs[o.Gateway].Log())
	}
}

// TestResyncWithBlockers lets more clients block each freeze than a command lists. Each client reconnects when it is reset.
func TestResyncWithBlockers(t *testing.T) {
	withoutSession := resyncedRedis
	withoutSession.keys = `session: {replay: "off"}`
	withoutSession.sharesCounter = false
	beginRequest := func(_ context.Context, db database) { _ = db.(redis).Send("*2\r") }
	for name, c := range map[string]struct {
		subject
		block func(context.Context, database) // its errors do not matter, because the client starts again
	}{
		"half a request": {resyncedRedis, beginRequest},
		"no session":     {withoutSession, beginRequest},
		"endless upload": {resyncedFTP, func(ctx context.Context, db database) {
			_ = db.(ftp).transfer("STOR "+rand.Text(), func(data *rig.Conn) (err error) {
				for err == nil && wait.Sleep(ctx, 100*time.Millisecond) {
					if err = data.SetDeadline(time.Now().Add(clientTimeout)); err == nil {
						_, err = io.WriteString(data, "slow") // a value of the dump must be one word
					}
				}
				return err
			})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOperator(t, c.subject, nil, nil)
			o.takeAway(o.hosts[1])
			o.writeAll()
			blocking, stop := context.WithCancel(o.Ctx)
			defer stop()
			var blockers sync.WaitGroup
			t.Cleanup(blockers.Wait)
			for range 5 {
				blockers.Go(func() { o.keepBlocking(blocking, c.block) })
			}
			o.returnServers()
			o.awaitResyncLog("giving up")
			o.awaitResyncLog("server is back")
			if log := o.resyncs[o.Gateway].Log(); o.countResyncs("giving up") != 1 || !strings.Contains(log, "so they were reset") {
				t.Errorf("the second freeze has not reset the clients:\n%s", log)
			}
			stop() // vsftpd locks a file during its upload
			o.Must(o.checkHasWrites(o.hosts[1]))
		})
	}
}

// keepBlocking calls block with a new connection whenever the former connection has ended, until ctx ends.
func (o *operator) keepBlocking(ctx context.Context, block func(context.Context, database)) {
	for ctx.Err() == nil {
		db, err := o.store.connect(o.Lab.Host(clientHost), lab.VIP4, clientTimeout)
		if err != nil {
			continue
		}
		stop := context.AfterFunc(ctx, func() { db.Close() })
		block(ctx, db)
		_, _ = io.Copy(io.Discard, db.(io.Reader))
		stop()
		db.Close()
	}
}

// copyLab runs a copy command by hand, between two servers without a gateway. Each server's key "owner" has its name.
type copyLab struct {
	labtest.T
	copier
	store                   store
	gateway, source, target *lab.Host
}

func newCopyLab(t *testing.T, s subject) *copyLab {
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("g1", "s1", "s2")})
	c := &copyLab{T: labtest.T{T: t, Ctx: t.Context()}, store: s.store, gateway: l.Host("g1"), source: l.Host("s1"), target: l.Host("s2")}
	c.copier = s.newCopier(c.T, l)
	for _, h := range []*lab.Host{c.source, c.target} {
		c.restartEmpty(h)
		c.load(h, "owner "+h.Name)
	}
	return c
}

func (c *copyLab) restartEmpty(h *lab.Host) {
	c.Must(h.KillAll(), os.RemoveAll(h.File(c.store.name)))
	_, err := c.start(c.Ctx, h)
	c.Must(err)
}

func (c *copyLab) load(h *lab.Host, dump string) {
	c.Must(c.store.directly(c.Ctx, h, "new data", func(db database) error { return db.load(dump) }))
	c.provision(h)
}

func (c *copyLab) script(token, step string) string {
	return fmt.Sprintf("RESYNC_TOKEN=%s %s %s %v %v", token, c.command, step, c.source.Addr4(), c.target.Addr4())
}

func (c *copyLab) run(token string, steps ...string) {
	c.Helper()
	for _, step := range steps {
		_, err := c.gateway.Run(c.Ctx, "sh", "-c", c.script(token, step))
		c.Must(err)
	}
}

func (c *copyLab) wantRefusal(reason, token string, steps ...string) {
	c.Helper()
	for _, step := range steps {
		if _, err := c.gateway.Run(c.Ctx, "sh", "-c", c.script(token, step)); err == nil || !strings.Contains(err.Error(), reason) {
			c.Fatalf("%s of the attempt %q: %v, want %q", step, token, err, reason)
		}
	}
}

func (c *copyLab) wantAtTarget(want string) {
	c.Helper()
	var got string
	c.Must(c.store.directly(c.Ctx, c.target, "a dump", func(db database) (err error) {
		got, err = db.dump()
		return err
	}))
	if got != want {
		c.Fatalf("the target has %q, want %q", got, want)
	}
}

// TestCopyCommands checks that only the latest attempt can write to a target, and never from an empty source.
func TestCopyCommands(t *testing.T) {
	for _, s := range []subject{resyncedRedis, resyncedFTP} {
		t.Run(s.store.name, func(t *testing.T) {
			t.Parallel()
			c := newCopyLab(t, s)
			c.run("early", "claim")
			c.run("late", "claim")
			c.wantRefusal("another attempt", "early", "prepare", "finish", "abort")
			c.wantAtTarget("owner s2")

			c.load(c.target, "owner s2 surplus 1")
			c.run("late", "prepare")
			c.load(c.source, "owner s3")
			c.run("late", "finish")
			c.wantAtTarget("owner s3")

			c.load(c.target, "owner s4") // the target is back in service
			c.wantRefusal("another attempt", "late", "prepare")
			c.wantAtTarget("owner s4")

			c.run("interrupted", "claim", "prepare")
			c.restartEmpty(c.source)
			if s.store.name == redisStore.name {
				c.awaitReplicaLogin()
			}
			c.wantRefusal(c.source.Addr4().String(), "interrupted", "finish")
			c.wantRefusal("may have lost its data", "next", "claim", "prepare")
			c.run("next", "abort")
			c.wantAtTarget("owner s3")
			c.load(c.target, "owner s5") // the target accepts writes, so an operator can promote it
		})
	}
}

// TestCopyKeepsFiles checks that a copy of a tree destroys no file, also if the disk for the kept files is full.
func TestCopyKeepsFiles(t *testing.T) {
	t.Parallel()
	c := newCopyLab(t, resyncedFTP)
	kept := rig.SSHHome(c.target) + "/root/.local/state/sttcp-resync/kept-srv-ftp root"
	wantKept := func(want string) {
		t.Helper()
		got, err := c.target.Run(c.Ctx, "sh", "-c", `find "$0" -type f | sort | xargs -d '\n' grep -h '' | xargs`, kept)
		if err != nil || strings.TrimSpace(got) != want {
			t.Fatalf("the target keeps %q, want %q: %v", got, want, err)
		}
	}
	c.load(c.target, "owner s2 surplus deleted")
	c.run("first", "claim", "prepare")
	c.load(c.source, "owner s3")
	c.run("first", "abort")
	c.run("second", "claim", "prepare", "finish")
	wantKept("s2 deleted s1")

	folders, err := filepath.Glob(kept + "/*")
	c.Must(err, os.Rename(folders[0], kept+time.Now().AddDate(0, 0, -8).Format("/20060102T150405.0Z")))
	c.run("third", "claim", "prepare")
	wantKept("s1")

	command := c.command
	c.command = "KEEP_DIR='/srv/ftp root/kept' " + command
	c.wantRefusal("is within", "fourth", "claim")

	c.command = "KEEP_DIR=/srv/small " + command
	c.Must(os.WriteFile(rig.SSHHome(c.target)+"/root/.ssh/rc", []byte(mountSmallDisk), 0o644))
	large := strings.Repeat("x", 1<<20)
	for _, name := range []string{"surplus", "owner"} { // the copy would delete the first file, and replace the second
		file := c.target.File("ftp/" + name)
		c.Must(os.WriteFile(file, []byte(large), 0o644))
		c.run(name, "claim")
		c.wantRefusal("No space left", name, "prepare", "finish")
		if got, err := os.ReadFile(file); string(got) != large {
			t.Errorf("the file %s is lost: %v", name, err)
		}
	}
}

// mountSmallDisk runs at each login, in the mount namespace of sshd.
const mountSmallDisk = "mkdir -p /srv/small; mountpoint -q /srv/small || mount -t tmpfs -o size=64k small /srv/small\n"

// TestHostileReply lets a server put a command where Redis sends the length of its reply. Bash would execute the command in
// an arithmetic expression.
func TestHostileReply(t *testing.T) {
	t.Parallel()
	server := labtest.New(t, lab.Options{Hosts: lab.Standard("s1")}).Host("s1")
	trace := server.File("executed")
	labtest.Must(t, os.WriteFile(server.File("reply"), fmt.Appendf(nil, "$port[$(touch %s)]\r\n", trace), 0o644))
	_, err := server.Start("hostile", exec.Command("socat", "TCP-LISTEN:6379,fork", "SYSTEM:read _; cat "+server.File("reply")))
	labtest.Must(t, err, server.WaitListen(t.Context(), 6379))
	_, err = server.Run(t.Context(), "env", "RESYNC_TOKEN=token", copyRedis, "6379", "claim", "127.0.0.1", "127.0.0.1")
	if unix.Access(trace, unix.F_OK) == nil {
		t.Error("the copy command has executed the server's reply")
	}
	if err == nil || !strings.Contains(err.Error(), "invalid length") {
		t.Errorf("the copy command ends with: %v", err)
	}
}

// awaitReplicaLogin waits until the source has refused the login of a replica that reconnects.
func (c *copyLab) awaitReplicaLogin() {
	c.Until("a refused login of the replica", func() error {
		log, err := c.source.Run(c.Ctx, "redis-cli", "acl", "log")
		if err == nil && !strings.Contains(log, "sttcp-resync") {
			return errors.New("there is none")
		}
		return err
	})
}

// TestTargetStopsCopy checks that rsync ends on the target when its gateway is cut off, and when another gateway claims the target.
func TestTargetStopsCopy(t *testing.T) {
	t.Parallel()
	c := newCopyLab(t, resyncedFTP)
	awaitRsync := func(want bool) {
		c.Helper()
		c.Until(fmt.Sprintf("rsync to run: %t", want), func() error {
			sockets, err := c.target.Run(c.Ctx, "ss", "-Htn", "state", "established", "dport = :22")
			if err == nil && (sockets != "") != want {
				return fmt.Errorf("the target's connections to the source are %q", sockets)
			}
			return err
		})
	}
	// sshd runs this file at a login, so the file can make the next rsync hang.
	rc := rig.SSHHome(c.source) + "/root/.ssh/rc"
	beginEndlessCopy := func(token string) {
		c.Must(os.WriteFile(rc, []byte("rm ~/.ssh/rc; sleep 1000\n"), 0o644))
		_, err := c.gateway.Start("copy", exec.Command("sh", "-c", c.script(token, "prepare")))
		c.Must(err)
		labtest.WaitFor(t, func() bool { return unix.Access(rc, unix.F_OK) != nil })
		awaitRsync(true)
	}
	c.run("first", "claim")
	beginEndlessCopy("first")
	c.run("second", "claim")
	awaitRsync(false)

	beginEndlessCopy("second")
	_, err := c.gateway.Isolate()
	c.Must(err)
	awaitRsync(false)
}
