package networkcards

import (
	"errors"
	"os"
	"sync"
	"testing"

	"golang.org/x/crypto/ssh"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestARM64 kills a server during a download of each kind, with the gateway on an emulated arm64 processor. The emulator keeps
// x86's order of memory, so TestAtomicsAreOrdered checks that order.
func TestARM64(t *testing.T) {
	program := os.Getenv("STTCP_ARM64")
	if program == "" {
		t.Skip("the test needs a virtual machine: `make test-arm64`")
	}
	virtio := uplinks[0]
	s := boot(t, "arm64", program, virtio)
	s.connect(virtio)
	keys := s.serveSSHAndFTP()
	config := s.config(services)
	config.Services = append(config.Services,
		rig.Service{Name: "ssh", Ports: "22", Extra: keys.Termination(2) + "\nlag: {limit: 20s}\n" + health},
		rig.Service{Name: "ftp", Ports: "21", Extra: "protocol: ftp\nlegs: 2\nlag: {limit: 20s}\n" + health})
	for i := range config.Services {
		config.Services[i].ServerKeys = map[string]string{"s2": "backup: true"}
	}
	s.startGateway(virtio, config)
	s.Must(s.WaitUp(s.Ctx))

	downloads := map[string]*transfer{"ssh": s.downloadBySSH(keys), "ftp": s.downloadByFTP()}
	for _, v := range services {
		if v.survivors != nil {
			downloads[v.name] = v.server.download(s, s.dial(v))
		}
	}
	for _, d := range downloads {
		s.Must(d.advance())
	}
	s.Cause(rig.Killed, s.Lab.Host("s1"))
	var finishing sync.WaitGroup
	for name, d := range downloads {
		finishing.Go(func() {
			if err := d.finish(); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
	finishing.Wait()
	if t.Failed() {
		return // the log will never show that failover
	}
	for name := range downloads {
		s.Until("a failover of "+name, func() error { return s.Logged("connections failed over", "service="+name+" ") })
	}
}

// serveSSHAndFTP starts sshd and vsftpd on both servers. Each has the payload.
func (fi *fixture) serveSSHAndFTP() *rig.SSHKeys {
	keys, err := rig.NewSSHKeys(fi.Lab.Dir)
	fi.Must(err)
	for _, h := range []*lab.Host{fi.Lab.Host("s1"), fi.Lab.Host("s2")} {
		_, sshErr := rig.StartSSHD(fi.Ctx, h, keys, "")
		_, ftpErr := world.FTPDialog{World: &fi.World}.Serve(fi.Ctx, h)
		fi.Must(sshErr, ftpErr, payload.WriteFile(rig.SSHHome(h)+"/payload"), payload.WriteFile(h.File("ftp/pub/deep/payload")))
	}
	return keys
}

func (fi *fixture) downloadBySSH(keys *rig.SSHKeys) *transfer {
	login, channels, requests, err := ssh.NewClientConn(fi.Dial(lab.VIP4, 22).TCPConn, "gateway", keys.ClientConfig())
	fi.Must(err)
	session, err := ssh.NewClient(login, channels, requests).NewSession()
	fi.Must(err)
	output, err := session.StdoutPipe()
	fi.Must(errors.Join(err, session.Start("cat payload")))
	return &transfer{to: payload.Checker(), from: output, confirm: session.Wait}
}

func (fi *fixture) downloadByFTP() *transfer {
	ftp, c := world.FTPDialog{World: &fi.World}, fi.Dial(lab.VIP4, 21)
	fi.Must(ftp.Login(c))
	data, err := ftp.DialData(c)
	fi.Must(err)
	_, err = ftp.Command(c, "RETR payload", 150)
	fi.Must(err)
	confirm := func() error {
		hangUpErr := data.HangUp()
		_, err := ftp.Reply(c, 226)
		return errors.Join(hangUpErr, err)
	}
	return &transfer{to: payload.Checker(), from: data.Reader, confirm: confirm}
}
