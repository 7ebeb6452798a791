package rig

import (
	"context"
	"crypto/ed25519"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/crypto/ssh"

	"sttcp/e2e/harness/lab"
	"sttcp/proxy/termination/sshproxy/login"
)

// The account that StartSSHD creates.
const (
	SSHUser     = "alice"
	SSHPassword = "sesame"
	SSHUserID   = 4242
)

// SSHKey is a key pair.
type SSHKey struct {
	ssh.Signer
	File string // the private key; File+".pub" has the public one
}

// SSHKeys are the keys of an SSH service.
type SSHKeys struct {
	Host  SSHKey // the host key of all servers, and of the gateway
	Login SSHKey // the gateway's login_key
	User  SSHKey // a key of SSHUser
}

// NewSSHKeys creates keys, and writes them to files in dir.
func NewSSHKeys(dir string) (*SSHKeys, error) {
	var keys SSHKeys
	for name, key := range map[string]*SSHKey{"host": &keys.Host, "login": &keys.Login, "user": &keys.User} {
		var err error
		if *key, err = newSSHKey(filepath.Join(dir, "ssh-"+name)); err != nil {
			return nil, fmt.Errorf("create %s key: %w", name, err)
		}
	}
	known := append([]byte("* "), ssh.MarshalAuthorizedKey(keys.Host.PublicKey())...)
	return &keys, os.WriteFile(keys.knownHosts(), known, 0o644)
}

func newSSHKey(file string) (SSHKey, error) {
	_, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return SSHKey{}, err
	}
	signer, err := ssh.NewSignerFromKey(private)
	if err != nil {
		return SSHKey{}, err
	}
	block, err := ssh.MarshalPrivateKey(private, "")
	if err != nil {
		return SSHKey{}, err
	}
	return SSHKey{Signer: signer, File: file}, errors.Join(
		os.WriteFile(file, pem.EncodeToMemory(block), 0o600),
		os.WriteFile(file+".pub", ssh.MarshalAuthorizedKey(signer.PublicKey()), 0o644))
}

// Termination returns the keys `ssh` and `legs` for Service.Extra.
func (k *SSHKeys) Termination(legs int) string { return fmt.Sprintf("%s\nlegs: %d", k.Key(), legs) }

// Key returns only the key `ssh`.
func (k *SSHKeys) Key() string {
	return fmt.Sprintf("ssh: {host_keys: [%s], login_key: %s}", k.Host.File, k.Login.File)
}

func (k *SSHKeys) knownHosts() string { return k.Host.File + ".known" }

// ClientOptions returns the arguments with which ssh, scp and sftp log in as SSHUser.
func (k *SSHKeys) ClientOptions() []string {
	return []string{
		"-F", "none", "-i", k.User.File, "-o", "User=" + SSHUser, "-o", "UserKnownHostsFile=" + k.knownHosts(),
		"-o", "StrictHostKeyChecking=yes", "-o", "IdentitiesOnly=yes", "-o", "IdentityAgent=none", "-o", "BatchMode=yes",
		"-o", "KexAlgorithms=curve25519-sha256", // the default needs 0.1 s of processor time
	}
}

// ClientConfig returns the configuration with which a client in Go logs in as SSHUser.
func (k *SSHKeys) ClientConfig() *ssh.ClientConfig {
	return &ssh.ClientConfig{
		User:            SSHUser,
		Auth:            []ssh.AuthMethod{ssh.PublicKeys(k.User)},
		HostKeyCallback: ssh.FixedHostKey(k.Host.PublicKey()),
	}
}

// SSHHome returns the directory that is the home of SSHUser in a host. Her programs see it as /srv. It is kept when
// sshd is started again. The home of root is its subdirectory root.
func SSHHome(h *lab.Host) string { return h.File("home") }

// StartSSHD starts OpenSSH on port 22. It accepts the gateway's login key from all addresses. extra contains lines
// for sshd_config, which take precedence. Its sessions leave the process group, so Host.KillAll ends it.
func StartSSHD(ctx context.Context, h *lab.Host, keys *SSHKeys, extra string) (*lab.Process, error) {
	const config = `HostKey %s
PidFile none
UsePAM yes
Subsystem sftp internal-sftp
Include %s
%s`
	const passwd = `root:x:0:0::/srv/root:/bin/sh
sshd:x:100:65534::/run/sshd:/usr/sbin/nologin
%s:x:%d:%[2]d::/srv:/bin/sh
`
	// The hash is that of SSHPassword, and cheap: openssl passwd -1 -salt lab sesame
	const secret = ":$1$lab$w5rFBEZmLxaFHbZhw8uV21:20000::::::\n"
	const shadow = "root" + secret + SSHUser + secret
	const pam = "auth required pam_unix.so nodelay\naccount required pam_unix.so\nsession required pam_permit.so\n"
	// The server has its own accounts, terminals and records of logins.
	const script = `mount --bind "$0.passwd" /etc/passwd
mount --bind "$0.shadow" /etc/shadow
mount --bind "$0.pam" /etc/pam.d/sshd
mount --bind "$1" /srv
mount -t devpts -o newinstance,ptmxmode=666 devpts /dev/pts
mount --bind /dev/pts/ptmx /dev/ptmx
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/log
mkdir /run/sshd
touch /var/log/lastlog
LANG=C.UTF-8 exec /usr/sbin/sshd -De -f "$0.conf"`

	if err := createHome(SSHHome(h), keys.User.PublicKey()); err != nil {
		return nil, fmt.Errorf("create home in %s: %w", h.Name, err)
	}
	if !strings.Contains(extra, "MaxStartups") { // the versions of sshd disagree about which of two such lines counts
		extra = "MaxStartups 1000\n" + extra
	}
	base := h.File("sshd")
	lines, err := login.SSHDLines(nil, keys.Login.PublicKey(), login.SSHDConfig{})
	if err != nil {
		return nil, err
	}
	if sshdHasPenalties() { // as docs/SSH.md asks of operators
		exemption, err := login.ExemptionLines(nil, login.SSHDConfig{})
		if err != nil {
			return nil, err
		}
		lines += exemption
	}
	lines += login.GreetingLines
	for suffix, text := range map[string]string{
		".conf":   fmt.Sprintf(config, keys.Host.File, base+".extra", lines),
		".extra":  extra + "\n",
		".passwd": fmt.Sprintf(passwd, SSHUser, SSHUserID),
		".shadow": shadow,
		".pam":    pam,
	} {
		if err := os.WriteFile(base+suffix, []byte(text), 0o644); err != nil {
			return nil, err
		}
	}
	return start(ctx, h, 22, "sshd", exec.Command("unshare", "--mount", "sh", "-ec", script, base, SSHHome(h)))
}

// createHome creates the home of SSHUser with her key, unless it has authorized_keys.
func createHome(home string, key ssh.PublicKey) error {
	file := filepath.Join(home, ".ssh", "authorized_keys")
	if _, err := os.Stat(file); err == nil {
		return nil
	}
	return errors.Join(
		os.MkdirAll(filepath.Dir(file), 0o755),
		os.WriteFile(file, ssh.MarshalAuthorizedKey(key), 0o644),
		os.Chown(home, SSHUserID, SSHUserID))
}

// sshdHasPenalties reports whether the installed sshd has PerSourcePenalties. It is false for versions that do not know -G either.
var sshdHasPenalties = sync.OnceValue(func() bool {
	settings, _ := exec.Command("/usr/sbin/sshd", "-G", "-f", "/dev/null").Output()
	return strings.Contains(string(settings), "persourcepenalties")
})
