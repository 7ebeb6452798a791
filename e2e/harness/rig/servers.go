// Package rig runs real servers, gateways and clients in the hosts of a lab, and injects faults.
//
// StartTestServer and StartWebApp run the calling binary again as a server (packages testsrv and webapp). So its main or
// TestMain must call ServeIfAsked first.
package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig/testsrv"
)

// serverEnv makes this program run as the test server. It contains the name and the ports.
const serverEnv = "STTCP_TEST_SERVER"

// ServeIfAsked runs a server and does not return, if StartTestServer, StartWebApp or StartPool has started this program.
func ServeIfAsked() {
	if args := strings.Fields(os.Getenv(serverEnv)); len(args) > 1 {
		fmt.Fprintln(os.Stderr, testsrv.Run(args[0], args[1:]...))
		os.Exit(1)
	}
	if name, dir, isAsked := strings.Cut(os.Getenv(webAppEnv), " "); isAsked {
		fmt.Fprintln(os.Stderr, runWebApp(name, dir))
		os.Exit(1)
	}
	if port, file, isAsked := strings.Cut(os.Getenv(poolEnv), " "); isAsked {
		servePool(port, file)
	}
}

// start starts a server and waits until it listens.
func start(ctx context.Context, h *lab.Host, port int, name string, cmd *exec.Cmd) (*lab.Process, error) {
	p, err := h.Start(name, cmd)
	if err != nil {
		return nil, err
	}
	if err := h.WaitListen(ctx, port); err != nil {
		return nil, errors.Join(fmt.Errorf("start %s in %s: %w; its log: %s", name, h.Name, err, p.Log()), p.Kill())
	}
	return p, nil
}

// StartScript runs a shell script that starts a server, in the host's directory "server". The script has the host's name, also
// in $0, an empty /run, no name server, and the further variables in env.
func StartScript(ctx context.Context, h *lab.Host, port int, script string, env ...string) (*lab.Process, error) {
	const machine = `hostname "$0"
mount -t tmpfs tmpfs /run
printf '%s\n' "127.0.0.1 localhost" "127.0.1.1 $0.example.org $0" >/run/hosts
mount --bind /run/hosts /etc/hosts
mount --bind /dev/null /etc/resolv.conf
`
	cmd := exec.Command("unshare", "--mount", "--uts", "sh", "-ec", machine+script, h.Name)
	cmd.Dir = h.File("server")
	cmd.Env = append(cmd.Environ(), env...)
	if err := os.MkdirAll(cmd.Dir, 0o755); err != nil {
		return nil, err
	}
	return start(ctx, h, port, "server", cmd)
}

// StartTestServer starts a server of package testsrv, with the name of its host.
func StartTestServer(ctx context.Context, h *lab.Host, ports ...int) (*lab.Process, error) {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), serverEnv+"="+h.Name+" "+strings.Trim(fmt.Sprint(ports), "[]"), "GODEBUG=multipathtcp=0")
	return start(ctx, h, ports[0], fmt.Sprintf("testsrv%d", ports[0]), cmd)
}

// StartRedis starts Redis without data.
func StartRedis(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return StartRedisWith(ctx, h)
}

// StartRedisWith starts Redis without data, with further arguments of redis-server.
func StartRedisWith(ctx context.Context, h *lab.Host, options ...string) (*lab.Process, error) {
	dir, err := os.MkdirTemp(h.Lab.Dir, "redis-")
	if err != nil {
		return nil, err
	}
	return startRedis(ctx, h, append([]string{"--dir", dir}, options...)...)
}

// StartLockedRedis starts Redis without data, whose clients need a password.
func StartLockedRedis(ctx context.Context, h *lab.Host, password string) (*lab.Process, error) {
	return startRedis(ctx, h, "--dir", h.Lab.Dir, "--requirepass", password)
}

// StartDurableRedis starts Redis. The host keeps all acknowledged writes when the program is killed.
func StartDurableRedis(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return startDurableRedis(ctx, h)
}

// StartRedisReplica is StartDurableRedis for a replica of another host's.
func StartRedisReplica(ctx context.Context, h, of *lab.Host) (*lab.Process, error) {
	return startDurableRedis(ctx, h, "--replicaof", of.Addr4().String(), "6379")
}

func startDurableRedis(ctx context.Context, h *lab.Host, options ...string) (*lab.Process, error) {
	dir := h.File("redis")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	durable := []string{"--dir", dir, "--appendonly", "yes", "--appendfsync", "no", "--repl-diskless-sync-delay", "0"}
	return startRedis(ctx, h, append(durable, options...)...)
}

func startRedis(ctx context.Context, h *lab.Host, options ...string) (*lab.Process, error) {
	args := append([]string{"--bind", "0.0.0.0", "::", "--protected-mode", "no", "--save", ""}, options...)
	return start(ctx, h, 6379, "redis", exec.Command("redis-server", args...))
}

// StartNginx starts nginx on port 80 with the files in root. extra contains more directives for its server block.
func StartNginx(ctx context.Context, h *lab.Host, root, extra string) (*lab.Process, error) {
	const config = `daemon off;
user root;
worker_processes 1;
pid %[1]s.pid;
events { worker_connections 8192; }
http {
  access_log off;
  default_type application/octet-stream;
  keepalive_timeout 1h;
  keepalive_requests 1000000;
  server {
    listen 80 backlog=1024;
    listen [::]:80 backlog=1024;
    root %[2]s;
    %[3]s
  }
}
`
	file := h.File("nginx.conf")
	if err := os.WriteFile(file, fmt.Appendf(nil, config, file, root, extra), 0o644); err != nil {
		return nil, err
	}
	return start(ctx, h, 80, "nginx", exec.Command("nginx", "-e", "stderr", "-c", file))
}

// StartHAProxy starts HAProxy for some ports of the servers with usual settings for TCP services: connections
// may be idle for a long time, and a failed server is detected within two seconds.
func StartHAProxy(ctx context.Context, h *lab.Host, ports []int, servers ...*lab.Host) (*lab.Process, error) {
	return StartHAProxyWith(ctx, h, "", ports, servers...)
}

// StartHAProxyWith is StartHAProxy with further sections. Lines before the first one belong to the section defaults.
func StartHAProxyWith(ctx context.Context, h *lab.Host, sections string, ports []int, servers ...*lab.Host) (*lab.Process, error) {
	for _, port := range ports {
		sections += HAProxySection(port, servers...)
	}
	return StartHAProxySections(ctx, h, sections, ports[0])
}

// HAProxySection returns a section that passes a port to the same port of some servers.
func HAProxySection(port int, servers ...*lab.Host) string {
	var section strings.Builder
	fmt.Fprintf(&section, "listen port%d\n  bind :::%[1]d v4v6\n", port)
	for _, s := range servers {
		fmt.Fprintf(&section, "  server %s %v:%d\n", s.Name, s.Addr4(), port)
	}
	return section.String()
}

// StartHAProxySections is StartHAProxyWith for a caller that writes all sections. It waits until HAProxy listens on a port.
func StartHAProxySections(ctx context.Context, h *lab.Host, sections string, port int) (*lab.Process, error) {
	config := `global
  maxconn 4000
defaults
  mode tcp
  retries 3
  option redispatch
  option clitcpka
  option srvtcpka
  timeout connect 5s
  timeout client 1h
  timeout server 1h
  default-server check inter 1s fall 2 rise 2
` + sections
	file := h.File("haproxy.cfg")
	if err := os.WriteFile(file, []byte(config), 0o644); err != nil {
		return nil, err
	}
	return start(ctx, h, port, "haproxy", exec.Command("haproxy", "-db", "-f", file))
}

// program returns the path of the gateway's program: the file that STTCP_BIN names, or one that it builds from
// the sources. The built file is deleted while it is open, so it disappears with this process.
var program = sync.OnceValues(func() (string, error) {
	if path := os.Getenv("STTCP_BIN"); path != "" {
		return filepath.Abs(path)
	}
	dir, err := os.MkdirTemp("", "sttcp-bin-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	build := exec.Command("go", "build", "-o", dir+"/sttcp", "sttcp/cmd/sttcp")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build gateway: %w: %s", err, out)
	}
	fd, err := unix.Open(dir+"/sttcp", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), fd), err
})
