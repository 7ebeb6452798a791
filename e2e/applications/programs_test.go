package applications

import (
	"sttcp/e2e/lab"
)

// program is a row of the table in docs/TRY.md. A server keeps its default settings, except those that let a remote client in.
type program struct {
	name string
	port uint16
	row  row // only its fields client, script, settings, prepare and start are used
	// earlierUse is a shell script by which s2 has served a client that s1 has not.
	earlierUse string

	verdict verdict
	reason  string // words that the verdict's reasons must contain
	why     string // for the table, in Markdown

	inMakeTest bool // the row is quick, and TEST_PACKAGES of the Makefile has its programs
}

var programs = []program{
	{
		name: "Dovecot POP3", port: 110, row: pop3,
	},
	{
		name: "Dovecot POP3 with UIDL", port: 110, row: pop3.withScript("pop3.py uidl"),
	},
	{
		name: "Dovecot IMAP", port: 143, row: rowNamed("IMAP"),
	},
	{
		name: "Postfix", port: 25, row: rowNamed("SMTP with STARTTLS").withScript("mails.py"),
	},
	{
		name: "Postfix with STARTTLS", port: 25, row: rowNamed("SMTP with STARTTLS"),
	},
	{
		name: "ngIRCd", port: 6667,
		row: row{client: "Python's irc", script: "chat.py", start: startInstalled("exec ngircd --nodaemon")},
	},
	{
		name: "Munin", port: 4949, inMakeTest: true,
		row: row{client: "a script with munin-update's commands", script: "munin.py", start: startInstalled(`. "$TESTDATA/munin.sh"`)},
	},
	{
		name: "CUPS", port: 631, row: cups,
	},
	{
		name: "CUPS with unequal job numbers", port: 631, row: cups, earlierUse: "echo letter | lp -h 127.0.0.1 -d office",
	},
	{
		name: "NATS", port: 4222,
		row: row{client: "nats.c", script: "subjects.py", start: startInstalled("exec nats-server")},
	},
	{
		name: "QuickFIX", port: 9876,
		row: row{client: "QuickFIX", script: "trader.py", prepare: compileFIX, start: startInstalled(`. "$TESTDATA/fix.sh"`)},
	},
	{
		name: "RabbitMQ", port: 5672, row: rabbitMQ,
	},
	{
		name: "RabbitMQ with an unnamed queue", port: 5672, row: rabbitMQ.withScript("amqp.py unnamed"),
	},
	{
		name: "Mosquitto", port: 1883, row: rowNamed("MQTT"),
	},
	{
		name: "beanstalkd", port: 11300, row: beanstalkd,
	},
	{
		name: "beanstalkd with unequal job numbers", port: 11300, row: beanstalkd,
		earlierUse: `printf 'put 0 0 60 1\r\nx\r\nquit\r\n' | socat -t 60 - TCP:127.0.0.1:11300,shut-none`,
	},
	{
		name: "memcached", port: 11211, row: memcached,
	},
	{
		name: "memcached with compare-and-swap", port: 11211, row: memcached.withScript("memcache.py cas"),
		earlierUse: `printf 'set x 0 0 1\r\nx\r\nquit\r\n' | socat -t 60 - TCP:127.0.0.1:11211,shut-none`,
	},
	{
		name: "Redis", port: 6379, row: rowNamed("Redis, replicated").withStart(startRedis),
	},
	{
		name: "PostgreSQL", port: 5432, inMakeTest: true,
		row: row{client: "psycopg2", script: "sums.py psycopg2 postgres", start: startPostgresWithSCRAM},
	},
	{
		name: "MariaDB", port: 3306,
		row: row{client: "PyMySQL", script: "sums.py pymysql shop", start: startInstalled(`. "$TESTDATA/mariadb.sh"`)},
	},
	{
		name: "OpenLDAP", port: 389,
		row: row{client: "ldap3", script: "directory.py", start: startInstalled(`. "$TESTDATA/slapd.sh"`)},
	},
	{
		name: "nginx", port: 80, row: rowNamed("HTTP"),
	},
	{
		name: "Django admin", port: 8000, row: rowNamed("Django admin").withStart(startOwnDjangoSite),
	},
	{
		name: "websocketd", port: 80, row: rowNamed("WebSocket"),
	},
	{
		name: "pymodbus", port: 502, row: rowNamed("Modbus TCP"),
	},
	{
		name: "python-hl7", port: 2575, row: rowNamed("HL7"),
	},
	{
		name: "telnetd", port: 23, row: rowNamed("Telnet"),
	},
	{
		name: "OpenSSH", port: 22, row: rowNamed("SSH"),
	},
	{
		name: "vsftpd", port: 21, row: rowNamed("FTP"),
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
