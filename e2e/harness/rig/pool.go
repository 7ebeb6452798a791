package rig

import (
	"context"
	"fmt"
	"os"
	"os/exec"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig/webapp"
)

// poolEnv makes this program run as a webapp.Pool. It contains the port and the file with the server's trouble.
const poolEnv = "STTCP_WEB_POOL"

// StartPool starts a webapp.Pool.
func StartPool(ctx context.Context, h *lab.Host, port int) (*lab.Process, error) {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), fmt.Sprintf("%s=%d %s", poolEnv, port, troubleFile(h)), "GODEBUG=multipathtcp=0", "GOMAXPROCS=1")
	return start(ctx, h, port, fmt.Sprint("pool", port), cmd)
}

// Troubled returns a Fault that degrades every webapp.Pool on the victim, for example by making it respond with status 503.
func Troubled(trouble webapp.Trouble) Fault {
	return HostFault(string(trouble), func(victim *lab.Host) (Repair, error) {
		file := troubleFile(victim)
		return func() error { return os.Remove(file) }, os.WriteFile(file, []byte(trouble), 0o644)
	})
}

func troubleFile(h *lab.Host) string { return h.File("trouble") }

// servePool runs a webapp.Pool, and then ends this program.
func servePool(port, troubleFile string) {
	pool := webapp.Pool{Port: port, TroubleFile: troubleFile}
	if err := pool.Run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}
