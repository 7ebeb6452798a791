package reload

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestDropIns adds, breaks and removes files in sttcp.d while clients are connected. The second file sorts before the first, so the
// service of an open connection changes its position.
func TestDropIns(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}})
	st, err := w.Gateway.Admin.Status(w.Ctx)
	directory := configs.DropInDirectory(w.Gateway.File)
	w.Must(errors.Join(err, os.Mkdir(directory, 0o700)))
	write := func(name string, port int) string {
		const text = "virtual_ips:\n- name: %s\n  services:\n  - {name: %s, ports: [%d], legs: 1, servers: [{name: s1, address: %v, port: 7}]}"
		path := filepath.Join(directory, name+".yaml")
		w.Must(os.WriteFile(path, fmt.Appendf(nil, text, st.VirtualIPs[0].Name, name, port, w.Lab.Host("s1").Addr4()), 0o600))
		return path
	}

	write("b", 8)
	w.Operate("reload")
	w.WaitStates("s1 up, s2 up, s1 up")
	talk := rig.Talk(w.Dial(lab.VIP4, 8), questions)
	w.Must(talk.Reach(w.Ctx, 1))

	first := write("a", 7)
	w.Refused(first+":4: virtual_ips[0].services[0].ports[0]: 7 overlaps 7 in "+w.Gateway.File, "reload")
	write("a", 9)
	w.Operate("reload")
	w.WaitStates("s1 up, s2 up, s1 up, s1 up")
	w.Echoes(w.Dial(lab.VIP4, 9))
	w.Must(talk.Reach(w.Ctx, talk.Value()+1))

	w.Must(os.Remove(first))
	w.Operate("reload")
	w.WaitStates("s1 up, s2 up, s1 up")
	w.End(talk)
}
