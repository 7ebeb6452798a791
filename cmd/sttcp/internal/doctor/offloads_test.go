package doctor

import (
	"os/exec"
	"testing"

	"sttcp/proxy/dataplane/datapath/netdev"
)

func TestOffloads(t *testing.T) {
	in(t, func() error {
		expect(t, offloads(&checkInput{})[0].String(), "ok", "(LRO) is off")
		err := exec.Command("ethtool", "-K", "eth0", "rx-gro-list", "on").Run()
		expect(t, offloads(&checkInput{})[0].String(), "ok", "will switch off", "rx-gro-list on eth0")
		return err
	})
	lro := netdev.Offload{Interface: "eth0", Feature: "rx-lro"}
	expect(t, offloadFinding(lro, true).String(), "FAIL", "ethtool -K eth0 rx-lro off")
	lro.IsFixed = true
	expect(t, offloadFinding(lro, false).String(), "FAIL", "rx-lro is enabled on eth0", "hypervisor")
}
