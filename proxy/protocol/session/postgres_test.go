package session

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"sttcp/configs"
)

// pg returns a message whose body consists of strings.
func pg(kind byte, texts ...string) string {
	var body []byte
	for _, text := range texts {
		body = append(append(body, text...), 0)
	}
	return string(pgMessage(kind, body))
}

func pgRaw(kind byte, body string) string { return string(pgMessage(kind, []byte(body))) }

// pgDone returns the response to a Query: a CommandComplete for each tag, or an error for "error", and ReadyForQuery.
func pgDone(status string, tags ...string) (response string) {
	for _, tag := range tags {
		if tag == "error" {
			response += pg('E', "SERROR", "VERROR", "")
		} else {
			response += pg('C', tag)
		}
	}
	return response + pgRaw('Z', status)
}

func pgParseOf(name, text string) string { return pg('P', name, text, "", "") }
func pgRun(statement string) string {
	return pg('B', "", statement, "\x00\x00\x00\x00\x00") + pg('E', "", "\x00\x00\x00")
}

// describedRun runs the statement s as libpq does.
var describedRun = pg('B', "", "s", "\x00\x00\x00\x00\x00") + pg('D', "P") + pg('E', "", "\x00\x00\x00") + pg('S')

// pgWelcome returns the response to a login, as PostgreSQL 15 sends it.
func pgWelcome(version, standby, key string) string {
	response := pgRaw('R', "\x00\x00\x00\x00")
	for _, parameter := range []string{"application_name=pgbench", "client_encoding=UTF8", "DateStyle=ISO, MDY",
		"default_transaction_read_only=off", "in_hot_standby=" + standby, "integer_datetimes=on", "IntervalStyle=postgres",
		"is_superuser=off", "server_encoding=UTF8", "server_version=" + version, "session_authorization=app",
		"standard_conforming_strings=on", "TimeZone=Etc/UTC"} {
		response += pg('S', strings.Split(parameter, "=")...)
	}
	return response + pgRaw('K', key) + pgDone("I")
}

var (
	pgTestStartup = pgRaw(0, "\x00\x03\x00\x00user\x00app\x00database\x00postgres\x00application_name\x00pgbench\x00\x00")[1:]
	pgTestSSL     = "\x00\x00\x00\x08\x04\xd2\x16\x2f"
	pgTestLogin   = []string{pgTestSSL, "N", pgTestStartup, pgRaw('R', "\x00\x00\x00\x03"), pg('p', "secret"),
		pgWelcome("15.8 (Debian 15.8-0+deb12u1)", "off", "12345678")}
)

func postgresLoginCases() []conversation {
	accepted := pgRaw('R', "\x00\x00\x00\x00")
	scram := []string{pgTestStartup, pgRaw('R', "\x00\x00\x00\x0aSCRAM"), pg('p', "a"), pgRaw('R', "\x00\x00\x00\x0bb"), pg('p', "c"),
		pgRaw('R', "\x00\x00\x00\x0cd") + accepted + pgDone("I")}
	return []conversation{
		{name: "new", position: AtBoundary},
		{name: "password", turns: pgTestLogin, journal: []string{pgTestStartup, pg('p', "secret")}},
		{name: "before the password", turns: pgTestLogin[:4], position: NeedsClient, journal: []string{pgTestStartup}},
		{name: "SCRAM", turns: scram, obstacle: challenged},
		{name: "a transaction after SCRAM", turns: append(scram, pg('Q', "BEGIN"), pgDone("T", "BEGIN")),
			position: NeedsClient, obstacle: challenged},
		{name: "TLS", turns: []string{pgTestSSL, "S"}, position: Unknown, obstacle: encrypted},
		{name: "refused", turns: []string{pgTestStartup, pg('E', "SFATAL", "")}, position: Unknown, obstacle: pgRefused},
		{name: "cancel", turns: []string{pgRaw(0, "\x04\xd2\x16\x2e12345678")[1:]}, position: Unknown, obstacle: pgCancels},
		{name: "replication", turns: []string{pgRaw(0, "\x00\x03\x00\x00replication\x00true\x00\x00")[1:]},
			position: Unknown, obstacle: pgReplicates},
		{name: "another protocol", turns: []string{"GET / HTTP/1.1\r\n"}, position: Unknown, obstacle: malformed},
	}
}

// postgresCases begin after a login.
func postgresCases() []conversation {
	q := func(text string) string { return pg('Q', text) }
	sync, parsed, bound, closed := pg('S'), pg('1'), pg('2'), pg('3')
	begin, begun, failure := q("BEGIN"), pgDone("T", "BEGIN"), pg('E', "SERROR", "")
	set, wasSet, selected := q("SET a = 1"), pgDone("I", "SET"), pgDone("I", "SELECT 1")
	insert, copyIn := pgParseOf("s", "INSERT INTO t VALUES (1)"), pgRaw('G', "\x00\x00\x00")
	const escapes = "SET standard_conforming_strings = "
	zone, date, prepared := q("SET LOCAL TIME ZONE 9"), q("PREPARE s AS SELECT '2026-01-01'::timestamptz"), pgDone("T", "PREPARE")
	cases := []conversation{
		{name: "rows", turns: []string{q("SELECT 1"), pg('T', "a") + pg('N', "x") + pg('D', pgDone("I")) + selected + pg('S', "a", "b")}},
		{name: "pipeline", turns: []string{q("SELECT 1") + q("SELECT 1"), selected}, position: AwaitsResponse},
		{name: "half a request", turns: []string{q("SELECT 1")[:9]}, position: NeedsClient},
		{name: "transaction", turns: []string{begin, begun}, position: NeedsClient},
		{name: "failed transaction", turns: []string{begin, begun, q("X"), pgDone("E", "error")}, position: NeedsClient},
		{name: "no Sync", turns: []string{pgParseOf("", "X") + pgRun("") + pg('H'), parsed + bound + pg('C', "SELECT 1")}, position: NeedsClient},
		{name: "ignored after an error", turns: []string{pgParseOf("", "X") + insert + set, failure, insert + sync, pgDone("I")}},
		{name: "COPY", turns: []string{q("COPY"), copyIn, pg('d', "1")}, position: NeedsClient},
		{name: "end of a COPY", turns: []string{q("COPY"), copyIn, pg('d', q("x")) + pg('c'), pgDone("I", "COPY 1")}},
		{name: "failed COPY", turns: []string{q("COPY"), copyIn + pgDone("I", "error"), pg('d', "1") + pg('c')}},
		{name: "COPY ignores a Sync", turns: []string{pgParseOf("", "COPY") + pgRun("") + sync, parsed + bound + copyIn,
			pg('c') + sync, pgDone("I", "COPY 0")}},
		{name: "failed COPY with a Sync", turns: []string{pgParseOf("", "COPY") + pgRun("") + sync + pg('f', "") + sync,
			parsed + bound + copyIn + pgDone("I", "error")}, obstacle: pgCopyFailed},

		{name: "SET", turns: []string{set, wasSet, q("SET b TO 1; RESET c"), pgDone("I", "SET", "RESET"), q("set A = 2;"), wasSet},
			journal: []string{q("SET b TO 1; RESET c"), q("set A = 2;")}},
		{name: "DateStyle", turns: []string{q("SET DateStyle = ISO"), wasSet, q("SET DateStyle = DMY"), wasSet},
			journal: []string{q("SET DateStyle = ISO"), q("SET DateStyle = DMY")}},
		{name: "SET with a backslash", turns: []string{q(escapes + "off"), wasSet, q(`SET a = '\101'`), wasSet, q(escapes + "on"), wasSet},
			journal: []string{q(escapes + "off"), q(`SET a = '\101'`), q(escapes + "on")}},
		{name: "SET that uses the search path", turns: []string{set, wasSet, q("SET default_text_search_config = c"), wasSet, set, wasSet},
			journal: []string{set, q("SET default_text_search_config = c"), set}},
		{name: "failed SET", turns: []string{q("SET a = 1; SET b = 1"), pgDone("I", "SET", "error")}},
		{name: "SET with a write", turns: []string{q("SET a = 1; DELETE FROM t"), pgDone("I", "SET", "DELETE 1")}, obstacle: pgUnreplayable},
		{name: "SET that may hide a write", turns: []string{q(`SET a = '\'; DELETE FROM t; --'`), wasSet}, obstacle: pgUnreplayable},
		{name: "SET after a comment", turns: []string{q("/* SET LOCAL a */ SET a = 1"), wasSet}, obstacle: pgUnreplayable},
		{name: "SET after much space", turns: []string{q(strings.Repeat(" ", 300) + "SET a = 1"), wasSet}, obstacle: pgUnreplayable},
		{name: "SET by Execute", turns: []string{pgParseOf("", "SET a = 1") + pgRun("") + sync, parsed + bound + wasSet}, journal: []string{set}},
		{name: "prepared SET", turns: []string{pgParseOf("s", "SET a = 1") + pgRun("s") + sync, parsed + bound + wasSet},
			journal: []string{pgParseOf("s", "SET a = 1") + sync, set}},
		{name: "committed SET", turns: []string{begin, begun, set, pgDone("T", "SET"), q("END"), pgDone("I", "COMMIT")}, journal: []string{set}},
		{name: "SET rolled back", turns: []string{begin, begun, set, pgDone("T", "SET"), q("ABORT"), pgDone("I", "ROLLBACK")}},
		{name: "SET and a savepoint", turns: []string{begin, begun, set, pgDone("T", "SET"),
			q("SAVEPOINT s; ROLLBACK TO s; END"), pgDone("I", "SAVEPOINT", "ROLLBACK", "COMMIT")}, obstacle: pgUnreplayable},
		{name: "SET and a failed commit", turns: []string{begin, begun, set, pgDone("T", "SET"), q("END"), pgDone("I", "error")},
			obstacle: pgUnreplayable},
		{name: "SET LOCAL", turns: []string{q("BEGIN; SET LOCAL a = 1; END"), pgDone("I", "BEGIN", "SET", "COMMIT")}},
		{name: "SET of local.a", turns: []string{q("SET local.a = 1"), wasSet}, journal: []string{q("SET local.a = 1")}},

		{name: "prepared", turns: []string{set, wasSet, insert + pg('D', "Ss") + pgRun("s") + sync,
			parsed + pg('t') + pg('n') + bound + pgDone("I", "INSERT 0 1"), q("SET a = 2"), wasSet},
			journal: []string{set, insert + sync, pg('D', "Ss") + sync, q("SET a = 2")}},
		{name: "a portal is described again and again", turns: []string{insert + sync, parsed + pgDone("I"),
			describedRun, bound + pg('n') + pgDone("I", "INSERT 0 1"), describedRun, bound + pg('n') + pgDone("I", "INSERT 0 1")},
			journal: []string{insert + sync, pg('D', "Ss") + sync}},
		{name: "Close", turns: []string{insert + pg('C', "Ss") + sync, parsed + closed + pgDone("I")}},
		{name: "Close of a portal", turns: []string{insert + pg('C', "Ps") + sync, parsed + closed + pgDone("I")}, journal: []string{insert + sync}},
		{name: "DEALLOCATE", turns: []string{insert + sync + q("deallocate S;"), parsed + pgDone("I") + pgDone("I", "DEALLOCATE")}},
		{name: "DEALLOCATE ALL", turns: []string{set + insert + sync + q("DEALLOCATE ALL"),
			wasSet + parsed + pgDone("I") + pgDone("I", "DEALLOCATE ALL")}, journal: []string{set}},
		{name: "PREPARE", turns: []string{q("PREPARE s AS DELETE FROM t"), pgDone("I", "PREPARE")}, journal: []string{q("PREPARE s AS DELETE FROM t")}},
		{name: "a literal in the transaction's time zone", turns: []string{begin + zone + date + q("END"),
			begun + pgDone("T", "SET") + prepared + pgDone("I", "COMMIT")}, obstacle: pgUnreplayable, journal: []string{date}},
		{name: "a literal after that transaction", turns: []string{begin + zone + q("END") + date,
			begun + pgDone("T", "SET") + pgDone("I", "COMMIT") + pgDone("I", "PREPARE")}, journal: []string{date}},
		{name: "a literal after another setting", turns: []string{begin + q("SET LOCAL a = 1") + date + q("END"),
			begun + pgDone("T", "SET") + prepared + pgDone("I", "COMMIT")}, journal: []string{date}},
		{name: "PREPARE and EXECUTE", turns: []string{q("PREPARE s AS DELETE FROM t; EXECUTE s"), pgDone("I", "PREPARE", "DELETE 1")},
			obstacle: pgUnreplayable},
		{name: "a long statement", turns: []string{pgParseOf("s", strings.Repeat("x", 4096)) + sync, parsed + pgDone("I")}, obstacle: journalFull},
		{name: "unnamed before its Bind", turns: []string{pgParseOf("", "X") + sync, parsed + pgDone("I")}, position: NeedsClient},
		{name: "unnamed after its Bind", turns: []string{pgParseOf("", "X") + sync, parsed + pgDone("I"), pgRun("") + sync, bound + selected}},
		{name: "unnamed again", turns: []string{pgParseOf("", "X") + pgRun("") + sync, parsed + bound + selected, pgRun("") + sync, bound + selected},
			obstacle: pgReusesUnnamed},

		{name: "advisory lock", turns: []string{q(`SELECT "pg_advisory_lock"(1)`), selected}, obstacle: pgLocks},
		{name: "harmless words", turns: []string{q("INSERT INTO t(temp, hold) SELECT pg_advisory_xact_lock(1), '/temp/'"), selected}},
		{name: "temporary table", turns: []string{q("SELECT 1 INTO temp t"), selected}, obstacle: pgTemporary},
		{name: "temporary after a comment", turns: []string{q("CREATE -- a\nTEMP TABLE t()"), pgDone("I", "CREATE TABLE")}, obstacle: pgTemporary},
		{name: "WITH HOLD", turns: []string{q("DECLARE c CURSOR WITH/*a*/HOLD FOR X"), pgDone("I", "DECLARE CURSOR")}, obstacle: pgHoldsCursor},
		{name: "set_config", turns: []string{pgParseOf("", "SELECT set_config($1)") + pgRun("") + sync, parsed + bound + selected},
			obstacle: pgCallsSetter},
		{name: "UPDATE of pg_settings", turns: []string{q("UPDATE pg_catalog.pg_settings SET setting = 1"), pgDone("I", "UPDATE 0")},
			obstacle: pgCallsSetter},
		{name: "reading pg_settings", turns: []string{q("UPDATE t SET a = 1") + q("TABLE pg_settings"), pgDone("I", "UPDATE 1") + selected}},
		{name: "an escaped name", turns: []string{q(`SELECT U&"set\005fconfig"()`), selected}, obstacle: pgCallsSetter},
		{name: "set_limit", turns: []string{q("SELECT set_limit(0.9)"), selected}, obstacle: pgCallsSetter},
		{name: "pg_temp_3", turns: []string{q("CREATE TABLE pg_temp_3.t()"), pgDone("I", "CREATE TABLE")}, obstacle: pgTemporary},
		{name: "DO", turns: []string{q("DO $$ $$"), pgDone("I", "DO")}, obstacle: pgCallsSetter},
		{name: "LISTEN", turns: []string{q("LISTEN a"), pgDone("I", "LISTEN") + pg('A', "a")}, obstacle: pgListens},
		{name: "UNLISTEN", turns: []string{q("LISTEN a"), pgDone("I", "LISTEN"), q("UNLISTEN *"), pgDone("I", "UNLISTEN")}},
		{name: "DISCARD ALL", turns: []string{set + q("SELECT pg_advisory_lock(1)") + q("DISCARD ALL"), wasSet + selected + pgDone("I", "DISCARD ALL")}},
		{name: "Terminate", turns: []string{pg('X')}, obstacle: closing},
		{name: "shutdown", turns: []string{q("X"), pg('E', "SFATAL", "VFATAL", "")}, position: Unknown, obstacle: pgRefused},
		{name: "no request", turns: []string{"", pgDone("I")}, position: Unknown, obstacle: unsolicited},
	}
	for i := range cases {
		c := &cases[i]
		c.turns = append([]string{pgTestStartup, pgRaw('R', "\x00\x00\x00\x00") + pgDone("I")}, c.turns...)
		if keepsJournal := !slices.Contains([]Obstacle{pgCopyFailed, journalFull, closing}, c.obstacle); keepsJournal && c.position != Unknown {
			c.journal = append([]string{pgTestStartup}, c.journal...)
		}
	}
	return cases
}

func TestPostgres(t *testing.T) {
	checkDatabase(t, configs.FramingPostgres, append(postgresLoginCases(), postgresCases()...))
}

func FuzzPostgres(f *testing.F) {
	fuzzDatabase(f, configs.FramingPostgres, append(postgresLoginCases(), postgresCases()...), func(request []byte) bool {
		if request[0] == pgQuery {
			var scanner sqlScanner
			scanner.write(request[pgHeaderSize:])
			return scanner.end()&sqlAboutSession != 0
		}
		return request[0] == 0 || request[0] == pgPassword || (request[0] == pgParse || request[0] == pgDescribe) && bytes.HasSuffix(request, []byte(pg('S')))
	})
}

func TestPostgresCost(t *testing.T) {
	login := append(slices.Clone(pgTestLogin), pg('Q', "SELECT 1"), pgDone("I", "SELECT 1"))
	checkCost(t, configs.FramingPostgres, login, []string{
		pg('Q', "BEGIN") + pg('Q', "UPDATE t SET a = '"+strings.Repeat("x", 5000)+"'"), pgDone("T", "BEGIN") + pgDone("T", "UPDATE 1"),
		pgParseOf("", "SELECT 1") + pgRun("") + pgRun("s") + pg('S'), pg('1') + pg('2') + pg('D', "1") + pg('C', "SELECT 1") + pg('2') + pgDone("T", "SELECT 1"),
		pg('Q', "END"), pgDone("I", "COMMIT"),
	})
}

func TestPostgresPatterns(t *testing.T) {
	r := loginRules(configs.FramingPostgres)
	writable, replica := pgWelcome("15.9", "off", "\x00\x00\xc3\xa9\xff\n\x80Z"), pgWelcome("15.8", "on", "12345678")
	checkPattern(t, play(r, pgTestLogin, atOnce), []string{pgTestLogin[5], writable},
		[]string{replica, pgWelcome("16.1", "off", "12345678"), strings.Replace(writable, "UTC", "GMT", 1)})
	checkPattern(t, play(r, []string{pgTestStartup, replica}, atOnce), []string{replica, writable}, nil)
	checkPattern(t, play(r, append(slices.Clone(pgTestLogin), pg('Q', "SET a = 1"), pgDone("I", "SET")), atOnce),
		[]string{pgDone("I", "SET"), pg('C', "RESET") + pg('S', "TimeZone", "UTC") + pgDone("I")},
		[]string{pgDone("I", "error"), pgDone("T", "SET"), pgDone("I", "SET", "DELETE 1")})
}
