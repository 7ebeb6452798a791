package applications

import (
	"fmt"
	"strings"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

var redisRows = []row{
	{
		name: "Redis, replicated", server: "Redis", client: "redis-py",
		use: "The client selects a database. It counts, caches with an expiry, and changes a hash, a sorted set and a list, " +
			"the list in a transaction. It reads everything back. " +
			"Only the writable server gets connections, so all commands may be used. A rolling restart follows " +
			"[DATA.md](DATA.md#redis). After a crash, the test promotes the replica.",
		note: "you promote the replica",
		limits: "A crash ends the connections. A connection with `SUBSCRIBE` or [similar " +
			"state](DATA.md#what-a-connection-keeps) cannot move in a rolling restart.",
		config:   "replicated-redis.yaml",
		settings: "repl-diskless-sync-delay 0", settingsIn: "`redis.conf`",
		killed: reconnect, serviced: survives, gatewayLost: survives,
		script: "cache.py", replicated: true,
		start: startReplicatedRedis, service: serviceReplicatedRedis,
		afterKill: func(t *trial, survivor *lab.Host) { t.redis(survivor, "replicaof", "no", "one") },
	},
}

func startRedis(t *trial, h *lab.Host) {
	t.started(rig.StartRedisWith(t.Ctx, h, strings.Fields("--"+t.row.settings)...))
}

func startReplicatedRedis(t *trial, h *lab.Host) {
	if h == t.s1 {
		startRedis(t, h)
	} else {
		startRedisReplica(t, h)
	}
}

// startRedisReplica starts a replica of the other server, and waits until it has copied the data.
func startRedisReplica(t *trial, h *lab.Host) {
	options := fmt.Sprintf("--%s --replicaof %v 6379", t.row.settings, t.other(h).Addr4())
	t.started(rig.StartRedisWith(t.Ctx, h, strings.Fields(options)...))
	t.waitValue("the replica's link", "up", func() string { return t.redisReplication(h, "master_link_status") })
}

// serviceReplicatedRedis gets the writable server, and leaves it as a replica of the other one.
func serviceReplicatedRedis(t *trial, server, other *lab.Host) {
	t.sttcp("service", "freeze", t.service.Name, commandTimeout)
	promoteRedis(t, other)
	t.Must(server.KillAll())
	t.sttcp("service", "thaw", t.service.Name, commandTimeout)
	startRedisReplica(t, server)
}

// promoteRedis makes a replica writable when it has all data. The service must be frozen.
func promoteRedis(t *trial, replica *lab.Host) {
	t.Until("the replica to have all data", func() error {
		const offset = "master_repl_offset"
		if want, got := t.redisReplication(t.other(replica), offset), t.redisReplication(replica, offset); got != want {
			return fmt.Errorf("its offset is %s of %s", got, want)
		}
		return nil
	})
	t.redis(replica, "replicaof", "no", "one")
}

// redis executes a command at a server, without the gateway.
func (t *trial) redis(h *lab.Host, command ...string) string {
	t.Helper()
	return t.run(h, "redis-cli", append([]string{"-e"}, command...)...)
}

// redisReplication returns a field of INFO replication.
func (t *trial) redisReplication(h *lab.Host, field string) string {
	t.Helper()
	info := t.redis(h, "info", "replication")
	for line := range strings.Lines(info) {
		if value, found := strings.CutPrefix(line, field+":"); found {
			return strings.TrimSpace(value)
		}
	}
	t.Fatalf("Redis reports no %s: %s", field, info)
	return ""
}

// waitValue waits until get returns a value.
func (t *trial) waitValue(what, want string, get func() string) {
	t.Helper()
	t.Until(what+" to be "+want, func() error {
		if got := get(); got != want {
			return fmt.Errorf("it is %q", got)
		}
		return nil
	})
}
