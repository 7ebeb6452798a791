package stateful

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

var diskService = []rig.Service{{Name: "db", Ports: "7", Extra: "stateful: true"}}

// failWrites makes every write of a daemon to a file fail, until repair is called.
func failWrites(w *world.World, g *rig.Gateway) (repair func()) {
	limit := func(size uint64) {
		w.Must(unix.Prlimit(g.PID, unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: size, Max: unix.RLIM_INFINITY}, nil))
	}
	limit(0)
	return func() { limit(unix.RLIM_INFINITY) }
}

// makeReadOnly makes a node's state_dir read-only. The files that its daemon has open are not affected.
func makeReadOnly(w *world.World, g *rig.Gateway) {
	dir := g.Host.File("state")
	w.Must(unix.Mount(dir, dir, "", unix.MS_BIND, ""))
	w.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	w.Must(unix.Mount("", dir, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""))
}

func startWithWitness(t *testing.T) (w *world.World, open *rig.Conn) {
	w = world.New(t, lab.Options{}, "g2", "w1")
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Voters: []string{"g1", "g2", "w1"}, Services: diskService})
	w.FindActive()
	open = w.Dial(lab.VIP4, 7)
	w.Echoes(open)
	w.WaitReplicated(open)
	return w, open
}

// TestFailedDiskOfSingleGateway checks that the status admits the outage, and that clients continue when the disk works again.
func TestFailedDiskOfSingleGateway(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: diskService})
	open := w.Dial(lab.VIP4, 7)
	w.Echoes(open)
	repair := failWrites(w, w.Gateway)
	w.Cause(rig.PoweredOff, w.Lab.Host("s2"))
	w.Must(open.Send("say hello"))
	w.WaitFinding(status.DiskFailed, "file too large")
	w.WaitFinding(status.Outage, "cannot write to its disk")
	repair()
	if line, err := open.ReadLine(); line != "hello" {
		t.Fatalf("the client has received %q, %v", line, err)
	}
	w.WaitStates("s1 up, s2 stale")
}

// TestFailedDiskHandsOver lets the backup die while the active gateway cannot record that.
func TestFailedDiskHandsOver(t *testing.T) {
	t.Parallel()
	w, open := startWithWitness(t)
	failWrites(w, w.Gateway)
	w.Cause(rig.PoweredOff, w.Lab.Host("s2"))
	w.Echoes(open)
	w.FollowTakeover()
	w.WaitStates("s1 up, s2 stale")
}

// TestReadOnlyDisk checks that a gateway hands over before a decision has to wait, and that it refuses a reload.
func TestReadOnlyDisk(t *testing.T) {
	t.Parallel()
	w, open := startWithWitness(t)
	makeReadOnly(w, w.Gateway)
	w.WaitFinding(status.DiskFailed, "read-only file system")
	w.Refused("could not write its state", "reload")
	w.FollowTakeover()
	w.Echoes(open)
}

// TestReadOnlyDiskWithoutWitness checks that a gateway keeps its lease if no other gateway could win one without its vote.
func TestReadOnlyDiskWithoutWitness(t *testing.T) {
	t.Parallel()
	w, open := startWithWitness(t)
	w.Must(w.Node("w1").Crash())
	w.WaitFinding(status.LastMajority, "only 2 of 3")
	makeReadOnly(w, w.Gateway)
	w.WaitFinding(status.DiskFailed, "read-only file system")
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	time.Sleep(8 * time.Second) // a handover would have begun
	w.Echoes(open)
	after, err := w.Gateway.Admin.Status(w.Ctx)
	if w.Must(err); after.VirtualIPs[0].Term != st.VirtualIPs[0].Term {
		t.Errorf("the virtual IP has moved: %+v", after.VirtualIPs)
	}
}
