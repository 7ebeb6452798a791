package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"

	"sttcp/e2e/harness/lab"
)

// StartVsftpd starts vsftpd on port 21. Anonymous users can read the files in root, with any password. Its sessions
// leave the process group, so Host.KillAll ends it.
func StartVsftpd(ctx context.Context, h *lab.Host, root string) (*lab.Process, error) {
	return StartVsftpdWith(ctx, h, root, "")
}

// StartWritableVsftpd is StartVsftpd with a directory /up, in which anonymous users can change everything. The host keeps its
// files when the program is killed.
func StartWritableVsftpd(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	root := h.File("ftp")
	if err := errors.Join(os.MkdirAll(root+"/up", 0o755), os.Chmod(root+"/up", 0o777)); err != nil {
		return nil, err
	}
	// With two processes, a session never recovers from Host.Pause: the parent takes its child's stop for an exit, and waits for it.
	return StartVsftpdWith(ctx, h, root, `one_process_model=YES
write_enable=YES
anon_upload_enable=YES
anon_mkdir_write_enable=YES
anon_other_write_enable=YES
anon_umask=022
`)
}

// StartVsftpdWith is StartVsftpd with further lines of configuration, which override the usual lines.
func StartVsftpdWith(ctx context.Context, h *lab.Host, root, extra string) (*lab.Process, error) {
	// The two isolate settings must be off, or each session would move out of the lab host's namespace.
	const config = `listen=YES
background=NO
anonymous_enable=YES
anon_root=%s
secure_chroot_dir=%s
seccomp_sandbox=NO
isolate=NO
isolate_network=NO
%s`
	file, empty := h.File("vsftpd.conf"), h.File("empty")
	if err := errors.Join(os.MkdirAll(empty, 0o755), os.WriteFile(file, fmt.Appendf(nil, config, root, empty, extra), 0o644)); err != nil {
		return nil, err
	}
	return start(ctx, h, 21, "vsftpd", exec.Command("vsftpd", file))
}

// StartTelnetd starts telnetd on port 23. Each client gets root's shell without a login, with the prompt "# ". Its
// sessions leave the process group, so Host.KillAll ends it.
func StartTelnetd(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	const config = `service telnet
{
  type = UNLISTED
  port = 23
  socket_type = stream
  protocol = tcp
  wait = no
  user = root
  server = /usr/sbin/telnetd
  server_args = -h -E /bin/sh
  cps = 1000 1
}
`
	// The server has its own terminals and records of logins, and asks no name server about its clients.
	const script = `mount -t devpts -o newinstance,ptmxmode=666 devpts /dev/pts
mount --bind /dev/pts/ptmx /dev/ptmx
mount --bind /dev/null /etc/resolv.conf
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/log
exec xinetd -dontfork -f "$0"`
	file := h.File("xinetd.conf")
	if err := os.WriteFile(file, []byte(config), 0o644); err != nil {
		return nil, err
	}
	return start(ctx, h, 23, "telnetd", exec.Command("unshare", "--mount", "sh", "-ec", script, file))
}
