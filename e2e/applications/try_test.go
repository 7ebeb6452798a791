package applications

import (
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

// verdict is the answer of `sttcp try`.
type verdict string

const (
	works         verdict = "two legs work"
	needsMasks    verdict = "masks would make the responses equal"
	unsure        verdict = "unsure"
	cannotWork    verdict = "two legs cannot work"
	mustTerminate verdict = "the gateway must terminate"
)

// report matches the end of the output of `sttcp try`. It captures the verdict, its reasons, and the service.
var report = regexp.MustCompile(`(?ms)^Verdict: (` + string(needsMasks+"|"+works+"|"+unsure+"|"+cannotWork+"|"+mustTerminate) +
	`)(.*?)^(      - name: .*)`)

// caution matches what an operator deletes from the service to get two legs after a verdict that leaves the decision open. It captures
// what remains of a line.
var caution = regexp.MustCompile(`(?m)^ +legs: 1\n +# If .*\n|, backup: true|^( +# (?:# )?One .*)|^( +)# `)

// virtualIP is what precedes a service in a configuration.
const virtualIP = `virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
`

// TestTry runs `sttcp try` once for each program, with two users. If two legs work, or if the row says that the doubts are
// harmless, a third user must survive the loss of the primary behind a gateway that has the printed service.
func TestTry(test *testing.T) {
	for _, p := range programs {
		if !p.inMakeTest && !allRowsRun() {
			continue
		}
		test.Run(p.name, func(test *testing.T) {
			test.Parallel()
			t := startProgram(test, p)
			got, reasons, service := t.tryWithTwoUsers()
			unwrapped := strings.Join(strings.Fields(reasons+service), " ")
			if got != p.verdict || !strings.Contains(unwrapped, p.says) {
				t.Errorf("the verdict is %q, but the row says %q with the words %q", got, p.verdict, p.says)
			}
			if p.isHarmless {
				service = caution.ReplaceAllString(service, "$1$2")
			}
			config := virtualIP + service
			t.service = parseService(test, "the printed service", "node: {name: g1}\n"+config)
			if got == works || p.isHarmless {
				t.Must(t.Start(t.Ctx, rig.Config{Extra: withKeys(config, rig.PatientKeys(service))}))
				t.checkOutcome(3, killServer)
			}
		})
	}
}

// startProgram starts a program on both servers, without a gateway.
func startProgram(test *testing.T, p program) *trial {
	t := &trial{T: labtest.Limit(test, 3*time.Minute), row: p.row, want: survives}
	t.service = &configs.Service{Ports: []configs.PortRange{{First: p.port, Last: p.port}}}
	t.createHosts("g1")
	p.row.start(t, t.s1)
	time.Sleep(time.Second) // two real servers have different starting times
	p.row.start(t, t.s2)
	if p.earlierUse != "" {
		t.run(t.s2, "sh", "-ec", p.earlierUse)
	}
	return t
}

// tryWithTwoUsers lets two clients in turn work through `sttcp try`, and returns the parts of its report.
func (t *trial) tryWithTwoUsers() (v verdict, reasons, service string) {
	const ftpPort = 21
	try := t.startTry()
	for number := 1; number <= 2; number++ {
		script := t.startClientScript(t.tryAddress(), number)
		t.client = &client{step: script.step}
		t.client.steps(stepsAround)
		if lacksDataConnection := t.port() == ftpPort && t.client.disconnected(); !lacksDataConnection {
			t.checkClientWorks("through sttcp try")
		}
		t.Must(script.requests.Close(), script.process.Wait(t.Ctx))
	}
	t.Must(try.Signal(unix.SIGINT))
	exit := try.Wait(t.Ctx)
	t.Log(try.Log())

	parts := report.FindStringSubmatch(try.Log())
	if parts == nil {
		t.Fatalf("sttcp try has printed no verdict with a service (error: %v)", exit)
	}
	v = verdict(parts[1])
	if hasSucceeded := exit == nil; hasSucceeded != (v == works) {
		t.Errorf("the verdict is %q, but the command's error is %v", v, exit)
	}
	return v, parts[2], parts[3]
}

// tryAddress returns where `sttcp try` listens. At a loopback address, CUPS's clients send "Host: localhost", which a remote
// server refuses.
func (t *trial) tryAddress() string { return t.Lab.Host("rc").Addr4().String() }

// startTry starts `sttcp try` as the user nobody, and waits until it listens.
func (t *trial) startTry() *lab.Process {
	h := t.Lab.Host("rc")
	t.Must(h.Sysctl("net.ipv4.ip_unprivileged_port_start=0")) // several clients know only their protocol's usual port
	built, err := rig.Program()
	t.Must(err)
	t.run(h, "install", built, h.File("sttcp")) // the build's directory may be closed to other users

	at := func(address any) string { return fmt.Sprintf("%v:%d", address, t.port()) }
	try, err := h.Start("try", exec.Command("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "--pdeathsig=keep",
		h.File("sttcp"), "try", "--listen", at(t.tryAddress()), at(t.s1.Addr4()), at(t.s2.Addr4())))
	t.Must(err)
	t.Until("sttcp try to listen", func() error {
		if !strings.Contains(try.Log(), "Point your client at "+at(t.tryAddress())) {
			return errors.New(try.Log())
		}
		return nil
	})
	return try
}
