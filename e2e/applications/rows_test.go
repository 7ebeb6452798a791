// Package applications tries real applications behind the gateway, and generates docs/TESTED.md.
//
// A row describes an application. Each of its trials keeps the connections of a real client in use across a fault.
// TestTry checks the verdicts of `sttcp try` in the same way, and its rows are the table of docs/TUTORIAL.md.
// STTCP_APPLICATIONS=all also runs the rows that `make test-scenarios` omits; `make applications` installs their programs.
package applications

import (
	"os"
	"slices"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// rows are the applications, in the order of the document.
var rows = slices.Concat(
	webRows,
	ftpRows,
	mailRows,
	loginRows,
	redisRows,
	sqlRows,
	deviceRows,
)

// row is an application with its configuration, and with the outcomes that the document promises. Texts are Markdown.
type row struct {
	name   string // the heading in the document
	server string // the server's program
	client string // the client's program
	use    string // what the client does, in sentences
	note   string // the most important limit in a few words, for the table; it may be empty
	limits string // what cannot work and why, in sentences

	// config is the gateway's file, below configs. Its first service has the servers 10.9.0.11 and 10.9.0.12 at the virtual
	// IP 10.9.0.100. Files in /etc/sttcp are those in the lab's directory.
	config string
	// settings are the server's own settings that matter, and settingsIn is their place, such as "`nginx.conf`".
	// The function start must use them.
	settings, settingsIn string

	killed, serviced, gatewayLost outcome

	shared sharing // each stateful row with two legs has it

	script        string   // the client in testdata, and its arguments; see testdata/trial.py
	inMakeTest    bool     // the trials are quick, and TEST_PACKAGES of e2e/tests.mk has their programs
	hasOneRequest bool     // the server closes the connection in the client's last step
	replicated    bool     // s2 begins as a replica, which does not pass its health check
	hosts         []string // further standard hosts, such as that of a shared database

	// browse does a step of a client that is a browser, and replaces script. The steps count from 1.
	browse func(t *trial, b *rig.Browser, step int) error
	// prepare creates what the programs need before the first one starts. It may be nil.
	prepare func(*trial)
	// start starts the server's program on a host, and returns when it listens. s1 starts before s2.
	start func(*trial, *lab.Host)
	// service takes a server out, restarts it and brings it back, as the documents describe a rolling restart.
	// The default is serviceStateless.
	service func(t *trial, server, other *lab.Host)
	// afterKill is what an operator or a cluster manager does when a server has died, such as a promotion. It may be nil.
	afterKill func(t *trial, survivor *lab.Host)
}

// sharing describes several clients that share data.
type sharing struct {
	script string   // it replaces the row's script
	use    string   // what the clients do, in sentences
	keys   []string // what the service needs beyond the row's file
}

// outcome is what a client experiences in a trial. A wrong response or a hang is no outcome: it fails the test.
type outcome string

const (
	// untried: the column does not apply to the row.
	untried outcome = "-"
	// survives: the same connection gets the right responses before and after the fault.
	survives outcome = "survives"
	// reconnect: the client gets an error, and a new connection works.
	reconnect outcome = "must reconnect"
	// delaysDrain: `sttcp server drain` waits for the connection, which goes on. If the operator ends it, the client gets
	// an error, and a new connection works.
	delaysDrain outcome = "drain waits"
)

func allRowsRun() bool { return os.Getenv("STTCP_APPLICATIONS") == "all" }

func TestApplications(t *testing.T) {
	for _, r := range rows {
		if !r.inMakeTest && !allRowsRun() {
			continue
		}
		for _, c := range columns {
			if c.expected(r) == untried {
				continue
			}
			t.Run(r.name+"/"+c.name, func(t *testing.T) {
				t.Parallel()
				newTrial(t, r, c).checkOutcome(1, c.cause)
			})
		}
	}
}
