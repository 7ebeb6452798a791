package session

import (
	"testing"

	"sttcp/configs"
)

func TestActivity(t *testing.T) {
	const redis = configs.FramingRedis
	for _, c := range []struct {
		name    string
		framing configs.Framing
		turns   []string
		want    ServerActivity
	}{
		{"half a request", redis, []string{"*2\r\n$3\r\nGET"}, Idle},
		{"a request and a half", redis, []string{resp("INCR a") + "*2\r\n"}, Executing},
		{"half of a pipeline is answered", redis, []string{resp("INCR a", "INCR a"), ":1\r\n"}, Executing},
		{"the response has begun", redis, []string{resp("GET a"), "$99999\r\nx"}, Idle},
		{"an earlier response has begun", redis, []string{resp("GET a", "INCR b"), "$99999\r\nx"}, Executing},
		{"BRPOP", redis, []string{resp("brpop a 0", "PING")}, Blocking},
		{"MULTI", redis, []string{resp("MULTI"), "+OK\r\n"}, Idle},
		{"MONITOR", redis, []string{resp("MONITOR")}, Unframed},
	} {
		if got := play(loginRules(c.framing), c.turns, atOnce).Activity(); got != c.want {
			t.Errorf("%s, %s: activity %d, want %d", c.framing, c.name, got, c.want)
		}
	}
}
