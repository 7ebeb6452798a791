package applications

import (
	"sttcp/e2e/harness/lab"
)

// program is a row of the table in docs/TUTORIAL.md. No server is configured to make its responses equal to those of the other.
type program struct {
	name string
	port uint16
	row  row // only its fields about the client and the servers' start are used
	// earlierUse is a shell script by which s2 has served a client that s1 has not.
	earlierUse string

	verdict verdict
	says    string // words that the verdict's reasons or the service must contain
	why     string // for the table, in Markdown
	// isHarmless: after a verdict that leaves the decision open, the operator enables the keys that the service has in comments.
	isHarmless bool

	inMakeTest bool // the row is quick, and TEST_PACKAGES of e2e/tests.mk has its programs
}

const equalResponses = "The responses are equal."

var programs = []program{
	{
		name: "Dovecot POP3", port: 110, row: pop3,
		verdict: works, why: equalResponses,
	},
	{
		name: "Dovecot POP3 with UIDL", port: 110, row: pop3.withScript("pop3.py uidl"),
		verdict: unsure, says: "make them equal",
		why: "Each server has given the mails its own ids.",
	},
	{
		name: "Dovecot IMAP", port: 143, row: rowNamed("IMAP"),
		verdict: works, says: "protocol: imap",
		why: "`protocol: imap` ignores the timings.",
	},
	{
		name: "Postfix", port: 25, row: rowNamed("SMTP with STARTTLS").withScript("mails.py"),
		verdict: unsure, says: "accepted a mail", isHarmless: true,
		why: "Both servers accept each mail. `protocol: smtp` ignores host names and queue ids.",
	},
	{
		name: "Exim as a relay", port: 25,
		row:     row{client: "Python's smtplib", script: "relay.py", start: startUnpacked("exim.sh")},
		verdict: unsure, says: "deliver it twice",
		why: "The responses are equal, but the recipient gets each mail twice. Use one leg.",
	},
	{
		name: "Postfix with STARTTLS", port: 25, row: rowNamed("SMTP with STARTTLS"),
		verdict: mustTerminate, says: "uses TLS",
		why: "Each server chooses its own keys.",
	},
	{
		name: "ngIRCd", port: 6667,
		row:     row{client: "Python's irc", script: "chat.py", start: startInstalled("exec ngircd --nodaemon")},
		verdict: unsure, isHarmless: true, says: "has been started",
		why: "The greeting has the server's starting time, and a count of connections, which a request contains by chance.",
	},
	{
		name: "Munin", port: 4949, inMakeTest: true,
		row:     row{client: "a script with munin-update's commands", script: "munin.py", start: startInstalled(`. "$TESTDATA/munin.sh"`)},
		verdict: needsMasks, isHarmless: true, says: ".value",
		why: "The host name and the measured values differ.",
	},
	{
		name: "CUPS", port: 631, row: cups,
		verdict: unsure, says: "uuid",
		why: "Times and the printer's UUID differ, in a binary format.",
	},
	{
		name: "CUPS with unequal job numbers", port: 631, row: cups, earlierUse: "echo letter | lp -h 127.0.0.1 -d office",
		verdict: unsure, says: "no narrow mask",
		why: "The client sends its job's number back, which means another job to the backup.",
	},
	{
		name: "NATS", port: 4222,
		row:     row{client: "nats.c", script: "subjects.py", start: startInstalled("exec nats-server")},
		verdict: unsure, isHarmless: true, says: "server_id",
		why: "The greeting has the server's random id, and the client's number, which a request contains by chance.",
	},
	{
		name: "QuickFIX", port: 9876,
		row:     row{client: "QuickFIX", script: "trader.py", prepare: compileFIX, start: startInstalled(`. "$TESTDATA/fix.sh"`)},
		verdict: unsure, says: "checksum", isHarmless: true,
		why: "Times differ, and so does the checksum, which could as well be an id.",
	},
	{
		name: "RabbitMQ", port: 5672, row: rabbitMQ,
		verdict: needsMasks, isHarmless: true, says: "rabbit@",
		why: "The greeting has the host name. With names of different lengths, the verdict is \"unsure\".",
	},
	{
		name: "RabbitMQ with an unnamed queue", port: 5672, row: rabbitMQ.withScript("amqp.py unnamed"),
		verdict: cannotWork, says: "does not know this value",
		why: "Each broker invents a name for the queue, and the client sends that name back.",
	},
	{
		name: "Mosquitto", port: 1883, row: rowNamed("MQTT"),
		verdict: unsure, says: "last wills",
		why: "Each broker sends last wills by its own timer. Use one leg.",
	},
	{
		name: "beanstalkd", port: 11300, row: beanstalkd,
		verdict: works,
		why:     "The responses are equal while both servers get the same jobs in the same order.",
	},
	{
		name: "beanstalkd with unequal job numbers", port: 11300, row: beanstalkd,
		earlierUse: `printf 'put 0 0 60 1\r\nx\r\nquit\r\n' | socat -t 60 - TCP:127.0.0.1:11300,shut-none`,
		verdict:    unsure, says: "delete 1",
		why: "The client sends a job's number back. With a mask, the backup would delete the wrong job.",
	},
	{
		name: "memcached", port: 11211, row: memcached,
		verdict: works, why: equalResponses,
	},
	{
		name: "memcached with compare-and-swap", port: 11211, row: memcached.withScript("memcache.py cas"),
		earlierUse: `printf 'set x 0 0 1\r\nx\r\nquit\r\n' | socat -t 60 - TCP:127.0.0.1:11211,shut-none`,
		verdict:    unsure, says: "a later request contains it",
		why: "The client sends the first server's version counter back, so the backup refuses the swap.",
	},
	{
		name: "Redis", port: 6379, row: rowNamed("Redis, replicated").withStart(startRedis),
		verdict: works, says: "DATA.md",
		why: "The responses to these commands are equal, but see [DATA.md](DATA.md).",
	},
	{
		name: "PostgreSQL", port: 5432, inMakeTest: true,
		row:     row{client: "psycopg2", script: "sums.py psycopg2 postgres", start: startPostgresWithSCRAM},
		verdict: cannotWork, says: "challenge",
		why: "The login (SCRAM) answers a random challenge of the first server.",
	},
	{
		name: "MariaDB", port: 3306,
		row:     row{client: "PyMySQL", script: "sums.py pymysql shop", start: startInstalled(`. "$TESTDATA/mariadb.sh"`)},
		verdict: cannotWork, says: "challenge",
		why: "The login answers a random challenge of the first server.",
	},
	{
		name: "dictd", port: 2628,
		row:     row{client: "a script with dict's commands", script: "words.py", start: startInstalled(`. "$TESTDATA/dictd.sh"`)},
		verdict: needsMasks, isHarmless: true, says: "220 ",
		why: "The greeting has the host name and an id.",
	},
	{
		name: "spamd", port: 783,
		row: row{
			client: "a script with spamc's request", script: "spam.py", hasOneRequest: true, start: startInstalled(`. "$TESTDATA/spamd.sh"`),
		},
		earlierUse: `printf 'PING SPAMC/1.5\r\n\r\n' | socat -t 60 - TCP:127.0.0.1:783`, // it listens long before it responds
		verdict:    needsMasks, isHarmless: true, says: "masked>",
		why: "The header that spamd adds to a mail has the host name.",
	},
	{
		name: "rsyslog", port: 514,
		row:     row{client: "Python's logging", script: "messages.py", start: startInstalled(`. "$TESTDATA/rsyslog.sh"`)},
		verdict: works, says: "without responses",
		why: "The servers never respond. Both store each message.",
	},
	{
		name: "OpenLDAP", port: 389,
		row:     row{client: "ldap3", script: "directory.py", start: startInstalled(`. "$TESTDATA/slapd.sh"`)},
		verdict: works, why: equalResponses,
	},
	{
		name: "nginx", port: 80, row: rowNamed("HTTP"),
		verdict: works, says: "protocol: http",
		why: "`protocol: http` ignores the `Date` header.",
	},
	{
		name: "Django admin", port: 8000, row: rowNamed("Django admin").withStart(startOwnDjangoSite),
		verdict: cannotWork, says: "sessionid",
		why: "The client sends the first server's session cookie and CSRF token back.",
	},
	{
		name: "websocketd", port: 80, row: rowNamed("WebSocket"),
		verdict: works, why: equalResponses,
	},
	{
		name: "pymodbus", port: 502, row: rowNamed("Modbus TCP"),
		verdict: works, why: equalResponses,
	},
	{
		name: "python-hl7", port: 2575, row: rowNamed("HL7"),
		verdict: works, says: "protocol: hl7",
		why: "`protocol: hl7` ignores an acknowledgement's time and id.",
	},
	{
		name: "telnetd", port: 23, row: rowNamed("Telnet"),
		verdict: works,
		why:     "The responses are equal, because this shell's prompt has no host name.",
	},
	{
		name: "OpenSSH", port: 22, row: rowNamed("SSH"),
		verdict: mustTerminate, says: "uses SSH",
		why: "Each server chooses its own keys.",
	},
	{
		name: "vsftpd", port: 21, row: rowNamed("FTP"),
		verdict: mustTerminate, says: "protocol: ftp",
		why: "Each server chooses its own port for a data connection.",
	},
}

// These programs have several rows.
var (
	pop3       = row{client: "Python's poplib", script: "pop3.py", start: startInstalled(`. "$TESTDATA/pop3.sh"`)}
	cups       = row{client: "pycups", script: "print_jobs.py", start: startInstalled(`. "$TESTDATA/cups.sh"`)}
	rabbitMQ   = row{client: "pika", script: "amqp.py", start: startInstalled(`. "$TESTDATA/rabbitmq.sh"`)}
	beanstalkd = row{client: "Pheanstalk", script: "jobs.py", start: startInstalled("exec beanstalkd")}
	memcached  = row{client: "pymemcache", script: "memcache.py", start: startInstalled("exec memcached -u memcache")}
)

// withScript returns the row with another client.
func (r row) withScript(script string) row {
	r.script = script
	return r
}

// withStart returns the row with other servers, which do not replicate.
func (r row) withStart(start func(*trial, *lab.Host)) row {
	r.start, r.replicated, r.afterKill = start, false, nil
	return r
}

// startInstalled returns a row's start for a script that has its own /etc and /var.
func startInstalled(script string) func(*trial, *lab.Host) {
	return func(t *trial, h *lab.Host) {
		t.startScript(h, t.port(), `. "$TESTDATA/unpacked.sh"; use_own_files; `+script)
	}
}

// startUnpacked returns a row's start for a script in testdata that calls use_unpacked.
func startUnpacked(script string) func(*trial, *lab.Host) {
	return func(t *trial, h *lab.Host) { t.startScript(h, t.port(), `. "$TESTDATA"/`+script) }
}

func compileFIX(t *trial) {
	t.run(t.s1, "g++", "-w", "-std=c++14", "-o", t.Lab.Dir+"/fix", "testdata/fix.cc", "-lquickfix", "-lpthread")
}

// startPostgresWithSCRAM starts a server that checks passwords as Debian's package does.
func startPostgresWithSCRAM(t *trial, h *lab.Host) {
	startPostgres(t, h)
	t.psql(h, "CREATE USER alice PASSWORD 'secret'; CREATE USER bob PASSWORD 'secret'")
	stopPostgres(t, h)
	t.write(postgresData(h)+"/pg_hba.conf", "host all all all scram-sha-256\n")
	startPostgres(t, h)
}

// startOwnDjangoSite serves a copy of the site. A shared database would get each write twice.
func startOwnDjangoSite(t *trial, h *lab.Host) {
	t.run(h, "cp", "-a", t.Lab.Dir+"/site", h.File("site"))
	startGunicorn(t, h, h.File("site"), "shop.wsgi")
}
