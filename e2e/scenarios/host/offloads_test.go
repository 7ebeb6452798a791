package host

import (
	"testing"

	"sttcp/proxy/operator/status"
)

// TestHarmfulOffloads switches an offload on while the gateway runs, also on a new member of a bridge. rx-gro-list stands for LRO,
// which veth lacks.
func TestHarmfulOffloads(t *testing.T) {
	t.Parallel()
	w, _ := newEcho(t, "1s")
	run := func(command string) error {
		_, err := w.Gateway.Host.Run(w.Ctx, "sh", "-ec", command)
		return err
	}
	w.Must(run("ip link add br7 type bridge; ip link add late master br7 type veth"))
	for _, name := range []string{"eth0", "late"} {
		w.Must(run("ethtool -K " + name + " rx-gro-list on"))
		w.Until("the offload is off", func() error { return w.Logged("switched off an offload", name, "rx-gro-list") })
		w.Must(run("ethtool -k " + name + " | grep 'rx-gro-list: off'"))
	}
	w.Must(run("ip link set late gro_max_size 100000"))
	w.WaitFinding(status.HostSetting, "late merges received packets beyond 64 KiB")
}
