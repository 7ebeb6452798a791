package doctor

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
)

// TestWritableFiles makes one mistake at a time. The remedies must end all warnings.
func TestWritableFiles(t *testing.T) {
	labtest.NeedRoot(t)
	const correct = "umask 022; mkdir etc bin lib state var var/run; touch etc/f.yaml lib/move lib/script; ln -s ../lib/move bin/move"
	for mistake, want := range map[string]string{
		"true":                              "",
		"chmod 666 etc/f.yaml":              "the configuration ./etc/f.yaml, because every user may write ./etc/f.yaml: chmod go-w ./etc/f.yaml",
		"install -m664 /dev/null etc/f.env": "a group may write ./etc/f.env",
		"chmod 1777 etc":                    "./etc/f.env, because it is missing, and every user may create it in ./etc",
		"mkdir -m1777 etc/sttcp.d":          "the services in ./etc/sttcp.d, because every user may write ./etc/sttcp.d",
		"touch etc/f.env; chmod 1777 etc":   "./etc/sttcp.d, because it is missing, and every user may create it in ./etc: mkdir",
		"mkdir etc/sttcp.d; install -m666 /dev/null etc/sttcp.d/a.yaml": "every user may write ./etc/sttcp.d/a.yaml",
		"chown 4242 lib/move":                    "./bin/move, because user 4242 owns ./lib/move: chown -h root ./lib/move",
		"chown 4242 lib/move state":              "", // the gateway's user
		"chmod 777 lib/script":                   "every user may write ./lib/script",
		"chmod 777 lib":                          "./bin/move, because every user may write ./lib",
		"chmod 777 bin":                          "./bin/move, because every user may write ./bin",
		"chmod 1777 bin":                         "",
		"chown -h 4242 bin/move":                 "",
		"chown -h 4242 bin/move; chmod 1777 bin": "user 4242 owns ./bin/move",
		"chmod 777 var/run":                      "node.run_dir ./var/run, because every user may write ./var/run: chmod go-w ./var/run",
		"chmod 1777 var/run":                     "node.run_dir ./var/run, because every user may write ./var/run",
		"chown 4242 var/run":                     "node.run_dir ./var/run, because user 4242 owns ./var/run",
		"chmod 777 var":                          "node.run_dir ./var/run, because every user may write ./var",
		"chmod 1777 var":                         "", // as /tmp and /sys/fs/bpf are
		"chmod 770 state":                        "node.state_dir ./state, because a group may write ./state",
		"mkdir -m1777 var/bpf":                   "node.bpf_dir ./var/bpf, because every user may write ./var/bpf",
		"mv lib real; ln -s $PWD/real lib; chown 4242 real": "./bin/move, because user 4242 owns ./real",
	} {
		dir := memory(t)
		run := func(commands string) {
			if out, err := exec.Command("sh", "-ec", "cd "+dir+"; "+commands).CombinedOutput(); err != nil {
				t.Fatalf("%s: %v: %s", commands, err, out)
			}
		}
		run(correct + "; " + mistake)
		h := &checkInput{file: dir + "/etc/f.yaml", cfg: &configs.Config{
			Node:       configs.Node{RunDir: dir + "/var/run", StateDir: dir + "/state", BPFDir: dir + "/var/bpf"},
			VirtualIPs: []configs.VirtualIP{{Notify: &configs.Notify{Command: []string{dir + "/bin/move", dir + "/lib/script", "/dev/null"}}}},
		}}
		h.cfg.DropIns, _ = filepath.Glob(dir + "/etc/sttcp.d/*")
		problems := strings.ReplaceAll(strings.Join(h.problems(writableFiles), "\n"), dir, ".")
		if !strings.Contains(problems, want) || (want == "") != (problems == "") {
			t.Errorf("%s: got %q, want %q", mistake, problems, want)
		}
		for _, f := range writableFiles(h) {
			run("umask 022; " + f.fix)
		}
		if left := h.problems(writableFiles); left != nil {
			t.Errorf("%s: after the remedies: %q", mistake, left)
		}
	}
}

// TestSecondInterface asks by ARP which interfaces answer for the virtual IP, and compares that with the warning.
func TestSecondInterface(t *testing.T) {
	const remedy = "the remedy"
	for setting, isWrong := range map[string]bool{
		"true": true,
		remedy: false,
		"sysctl -w net.ipv4.conf.all.arp_filter=1":                                        false,
		"sysctl -w net.ipv4.conf.all.arp_filter=1; ip route prepend 10.9.0.0/24 dev eth1": true,
	} {
		neighbour := labtest.EmptyHost(t)
		in(t, func() error {
			labtest.Must(t, write("net/ipv4/conf/all/rp_filter", "0"), write("net/ipv4/conf/default/rp_filter", "0"),
				ip("link add eth1 type veth peer name far netns "+neighbour.Namespace, "link set eth1 up", "link set lo up",
					"addr add 10.9.0.201/24 dev eth1", "addr add 10.9.0.100/32 dev lo", "addr add 10.9.0.100/32 dev eth0 scope host"),
				neighbour.IP("link set far up\naddr add 10.9.0.10/24 dev far"))
			check := func() []finding { return secondInterfaces(&checkInput{cfg: example(t), procSys: "/proc/sys"}) }
			commands := setting
			if setting == remedy {
				commands = check()[0].fix
			}
			labtest.Must(t, exec.Command("sh", "-ec", commands).Run())
			labtest.WaitFor(t, func() bool { // a link drops its frames until the kernel has noticed the carrier
				near, nearErr := exec.Command("ip", "link", "show", "eth1").Output()
				far, farErr := neighbour.Run(t.Context(), "ip", "link", "show", "far")
				labtest.Must(t, nearErr, farErr)
				return strings.Contains(string(near), "state UP") && strings.Contains(far, "state UP")
			})
			ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
			defer cancel()
			_, _ = neighbour.Dial(ctx, "tcp", "10.9.0.100:1") // only its ARP request matters
			entry, err := neighbour.Run(t.Context(), "ip", "neigh", "show", "10.9.0.100")
			labtest.Must(t, err)
			hasAnswered := strings.Contains(entry, "lladdr")
			if hasWarned := len(check()) > 0; hasWarned != isWrong || hasAnswered != isWrong {
				return fmt.Errorf("%s: warned: %t, eth1 has answered: %t", setting, hasWarned, hasAnswered)
			}
			return nil
		})
	}
}
