package session

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"sttcp/configs"
)

// resp returns commands as arrays of strings.
func resp(commands ...string) (wire string) {
	for _, command := range commands {
		words := strings.Split(command, " ")
		wire += fmt.Sprintf("*%d\r\n", len(words))
		for _, word := range words {
			wire += fmt.Sprintf("$%d\r\n%s\r\n", len(word), word)
		}
	}
	return wire
}

func helloResponse(version string, id int, role string) string {
	return fmt.Sprintf("%%7\r\n$6\r\nserver\r\n$5\r\nredis\r\n$7\r\nversion\r\n$%d\r\n%s\r\n$5\r\nproto\r\n:3\r\n$2\r\nid\r\n:%d\r\n"+
		"$4\r\nmode\r\n$10\r\nstandalone\r\n$4\r\nrole\r\n$%d\r\n%s\r\n$7\r\nmodules\r\n*0\r\n", len(version), version, id, len(role), role)
}

func redisCases() []conversation {
	const ok, queued = "+OK\r\n", "+QUEUED\r\n"
	auth, long, hello := resp("AUTH secret"), strings.Repeat("x", 150), helloResponse("7.0.15", 5, "master")
	subscribed := func(kind, channel string) string {
		return kind + "3\r\n$9\r\nsubscribe\r\n$1\r\n" + channel + "\r\n:1\r\n"
	}
	return []conversation{
		{name: "new"},
		{name: "unanswered", turns: []string{resp("GET a", "GET b"), "$-1\r\n$1\r\nb\r"}, position: AwaitsResponse},
		{name: "half a request", turns: []string{resp("PING") + "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$37\r\n", "+PONG\r\n"}, position: NeedsClient},
		{name: "a value that is a request", turns: []string{"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$26\r\n" + auth + "\r\n", ok}},
		{name: "long values", turns: []string{resp("SET k "+long, "GET k"), ok + "$150\r\n" + long + "\r\n"}},
		{name: "all types", turns: []string{resp("X", "Y"),
			"*4\r\n*0\r\n*-1\r\n%1\r\n+a\r\n~2\r\n#t\r\n_\r\n=5\r\ntxt:a\r\n" + "|1\r\n+ttl\r\n,1.5\r\n(12345678901234567890123\r\n"}},
		{name: "attributes are no response", turns: []string{resp("X"), "|1\r\n+ttl\r\n:1\r\n"}, position: AwaitsResponse},
		{name: "empty requests", turns: []string{"\r\n \n*0\r\n"}},
		{name: "an empty name", turns: []string{resp("")}, position: AwaitsResponse},
		{name: "login", turns: []string{auth + resp("select 1", "CLIENT SETNAME a", "INCR n", "SELECT 2"), ok + ok + ok + ":1\r\n" + ok},
			journal: []string{auth, resp("CLIENT SETNAME a"), resp("SELECT 2")}},
		{name: "a long password", turns: []string{resp("AUTH " + long), ok}, journal: []string{resp("AUTH " + long)}},
		{name: "inline", turns: []string{" auth \"a b\"\r\nSET k 'v'\n", ok + ok}, journal: []string{" auth \"a b\"\r\n"}},
		{name: "refused", turns: []string{resp("AUTH x", "SELECT 99", "HELLO 4", "MULTI"), "-WRONGPASS\r\n-ERR\r\n-NOPROTO\r\n-NOAUTH\r\n"}},
		{name: "further logins", turns: []string{auth + resp("SELECT 1") + auth + resp("AUTH b c") + auth, strings.Repeat(ok, 5)},
			journal: []string{auth, resp("SELECT 1"), resp("AUTH b c"), auth}},
		{name: "HELLO", turns: []string{resp("HELLO 3", "HELLO"), hello + hello}, journal: []string{resp("HELLO 3")}},
		{name: "half a HELLO", turns: []string{resp("HELLO 3 AUTH a b X"), "-ERR Syntax\r\n"}, obstacle: redisFailedHello},
		{name: "MULTI", turns: []string{resp("MULTI", "INCR n"), ok + queued}, position: NeedsClient},
		{name: "EXEC", turns: []string{resp("WATCH n", "MULTI", "INCR n", "EXEC"), ok + ok + queued + "*-1\r\n"}},
		{name: "EXECABORT", turns: []string{resp("MULTI", "X", "EXEC"), ok + "-ERR\r\n-EXECABORT\r\n"}},
		{name: "refused DISCARD", turns: []string{resp("MULTI", "DISCARD x"), ok + "-ERR\r\n"}, position: NeedsClient},
		{name: "SELECT in MULTI", turns: []string{auth + resp("MULTI", "SELECT 1", "EXEC"), ok + ok + queued + "*1\r\n" + ok},
			obstacle: redisSetInMulti},
		{name: "WATCH", turns: []string{resp("WATCH n", "EXEC"), ok + "-ERR EXEC without MULTI\r\n"},
			position: NeedsClient, obstacle: redisWatches},
		{name: "UNWATCH", turns: []string{resp("WATCH n", "UNWATCH"), ok + ok}},
		{name: "ASKING", turns: []string{resp("ASKING"), ok}, position: NeedsClient},
		{name: "SCAN", turns: []string{resp("SCAN 0"), "*2\r\n$1\r\n7\r\n*0\r\n"}, obstacle: redisScans},
		{name: "end of a SCAN", turns: []string{resp("SCAN 0", "SCAN 7"), "*2\r\n$1\r\n7\r\n*0\r\n*2\r\n$1\r\n0\r\n*0\r\n"}},
		{name: "a push is no response", turns: []string{resp("CLIENT TRACKING on", "BLPOP l 0"), ok + ">2\r\n+invalidate\r\n_\r\n"},
			position: AwaitsResponse, obstacle: redisTracks},
		{name: "TRACKING off", turns: []string{resp("CLIENT TRACKING on", "CLIENT TRACKING off"), ok + ok}},
		{name: "SUBSCRIBE", turns: []string{resp("SUBSCRIBE a b"), subscribed("*", "a") + subscribed("*", "b") + resp("message a x")},
			obstacle: redisSubscribed},
		{name: "MULTI of a subscriber", turns: []string{resp("SUBSCRIBE a", "MULTI"), subscribed(">", "a") + ok},
			position: NeedsClient, obstacle: redisSubscribed},
		{name: "RESET", turns: []string{auth + resp("WATCH n", "MULTI", "RESET"), ok + ok + ok + "+RESET\r\n"}},
		{name: "QUIT", turns: []string{resp("QUIT"), ok}, obstacle: closing},
		{name: "too much", turns: []string{resp("AUTH " + strings.Repeat("x", 4096)), ok}, obstacle: journalFull},
		{name: "MONITOR", turns: []string{resp("MONITOR")}, position: Unknown, obstacle: redisUnpaired},
		{name: "CLIENT REPLY", turns: []string{resp("client reply skip")}, position: Unknown, obstacle: redisUnpaired},
		{name: "a quoted name", turns: []string{"MU\"LTI\"\r\n"}, position: Unknown, obstacle: unknownCommand},
		{name: "a NUL in a name", turns: []string{resp("CLIENT REPLY\x00x OFF")}, position: Unknown, obstacle: unknownCommand},
		{name: "a wrong length", turns: []string{"*1\r\n$3\r\nPING\r\n"}, position: Unknown, obstacle: malformed},
		{name: "no string", turns: []string{"*1\r\n:1\r\n"}, position: Unknown, obstacle: malformed},
		{name: "no request", turns: []string{"", "-DENIED\r\n"}, position: Unknown, obstacle: unsolicited},
	}
}

func TestRedis(t *testing.T) { checkDatabase(t, configs.FramingRedis, redisCases()) }

func FuzzRedis(f *testing.F) {
	replayed := regexp.MustCompile(`(?i)^(?:\*\d+\r\n\$\d+\r\n|\s*)(?:AUTH|HELLO|SELECT|CLIENT|READONLY|READWRITE)\s`)
	fuzzDatabase(f, configs.FramingRedis, redisCases(), replayed.Match)
}

func TestRedisCost(t *testing.T) {
	checkCost(t, configs.FramingRedis,
		[]string{resp("HELLO 3 AUTH default secret", "CLIENT SETINFO LIB-NAME redis-py", "CLIENT SETINFO LIB-VER 5.0.1", "SELECT 1"),
			helloResponse("7.0.15", 5, "master") + "+OK\r\n+OK\r\n+OK\r\n"},
		[]string{resp("SET k "+strings.Repeat("x", 5000), "MULTI", "INCR n", "EXEC") + "GET k\r\n",
			"+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n:1\r\n$1\r\nx\r\n"})
}

func TestRedisHelloPattern(t *testing.T) {
	first := helloResponse("7.0.15", 5, "master")
	checkPattern(t, play(loginRules(configs.FramingRedis), []string{resp("HELLO 3"), first}, atOnce),
		[]string{first, helloResponse("7.2.4", 1234, "replica")},
		[]string{"-NOAUTH\r\n", strings.Replace(first, ":3", ":2", 1), first + "+OK\r\n"})
}
