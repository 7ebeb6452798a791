package applications

import (
	"strings"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

var sqlRows = []row{
	{
		name: "PostgreSQL, replicated", server: "PostgreSQL", client: "psycopg2",
		use: "The client inserts orders with a generated id, commits each one, and reads all of them back. " +
			"The server or the gateway is lost within a transaction. " +
			"Only the writable server gets connections, so times, sequences and locks work as usual. A rolling restart " +
			"follows [DATA.md](DATA.md#postgresql). After a crash, the test promotes the replica.",
		note:       "you promote the replica",
		limits:     "A connection ends with its server.",
		config:     "replicated-postgres.yaml",
		settings:   "host  postgres  sttcp  10.9.0.0/24  password\nhost  all  app  10.9.0.100/32  scram-sha-256",
		settingsIn: "`pg_hba.conf`",
		killed:     reconnect, serviced: reconnect, gatewayLost: survives,
		script: "orders_postgres.py", replicated: true,
		prepare: createPostgres, start: startReplicatedPostgres, service: serviceReplicatedPostgres,
		afterKill: func(t *trial, survivor *lab.Host) { t.psql(survivor, "SELECT pg_promote()") },
	},
}

// postgresData returns the directory in which rig keeps a server's data.
func postgresData(h *lab.Host) string { return h.File("postgres") }

// createPostgres gives both servers the same accounts and table.
func createPostgres(t *trial) {
	startPostgres(t, t.s1)
	t.psql(t.s1, `CREATE ROLE sttcp LOGIN PASSWORD 'secret';
		CREATE ROLE app LOGIN PASSWORD 'secret' IN ROLE pg_read_all_data, pg_write_all_data;
		CREATE TABLE orders (id serial PRIMARY KEY, client int, item text)`)
	stopPostgres(t, t.s1)
	t.write(postgresData(t.s1)+"/pg_hba.conf", t.row.settings+"\nhost all,replication postgres all trust\n")
	t.run(t.s1, "cp", "-a", postgresData(t.s1), postgresData(t.s2))
}

func startPostgres(t *trial, h *lab.Host) {
	t.started(rig.StartPostgres(t.Ctx, h))
	waitPostgres(t, h)
}

func startReplicatedPostgres(t *trial, h *lab.Host) {
	if h == t.s1 {
		startPostgres(t, h)
	} else {
		startPostgresReplica(t, h)
	}
}

// startPostgresReplica starts a replica of the other server, and waits until it has caught up.
func startPostgresReplica(t *trial, h *lab.Host) {
	t.started(rig.StartPostgresReplica(t.Ctx, h, t.other(h)))
	waitPostgres(t, h)
	t.waitValue("the replica", "streaming", func() string { return t.psql(t.other(h), "SELECT state FROM pg_stat_replication") })
}

func waitPostgres(t *trial, h *lab.Host) {
	t.Until("PostgreSQL to accept logins", func() error {
		_, err := h.Run(t.Ctx, "pg_isready", "-h", "127.0.0.1", "-U", "postgres")
		return err
	})
}

// stopPostgres shuts a server down in the mode "fast", in which it sends all remaining WAL to its replica.
func stopPostgres(t *trial, h *lab.Host) {
	const stop = `kill -INT "$(head -1 "$0")"; while [ -e "$0" ]; do sleep 0.05; done`
	t.run(h, "sh", "-ec", stop, postgresData(h)+"/postmaster.pid")
}

// serviceReplicatedPostgres gets the writable server, and leaves it as a replica of the other one.
func serviceReplicatedPostgres(t *trial, server, other *lab.Host) {
	stopPostgres(t, server)
	t.psql(other, "SELECT pg_promote()")
	startPostgresReplica(t, server)
}

// psql executes statements at a server, without the gateway, and returns the result.
func (t *trial) psql(h *lab.Host, statements string) string {
	t.Helper()
	return strings.TrimSpace(t.run(h, "psql", "-h", "127.0.0.1", "-U", "postgres", "-XAtc", statements))
}
