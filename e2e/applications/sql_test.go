package applications

import (
	"os"
	"strings"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
)

const (
	postgresSettings   = "host  all  app  10.9.0.100/32  password"
	postgresSettingsIn = "`pg_hba.conf`, with `ssl = off` in `postgresql.conf`"
	ordersUse          = "The client inserts orders with a generated id, commits each one, and reads all of them back. " +
		"The server or the gateway is lost within a transaction."
)

var sqlRows = []row{
	{
		name: "PostgreSQL", server: "PostgreSQL", client: "psycopg2",
		use: ordersUse + " Both servers execute every statement. In a rolling restart, `pg_basebackup` copies the data while " +
			"the gateway holds all requests (a freeze).",
		note: "no `now()` or `random()`; no TLS or SCRAM",
		limits: "Both servers must give the same responses. Each has its own `now()` and `random()`, so the application must " +
			"supply times and UUIDs. Without `serialize`, clients may get ids from a sequence in different orders. After one " +
			"differing response, the backup counts as diverged, and the gateway does not fail over to it. If the primary then " +
			"dies, all clients wait for an operator. Most applications with an ORM or a pool therefore need [PostgreSQL's own " +
			"replication](#postgresql-replicated).\n\nThe password crosses the network in the clear, because two servers never " +
			"agree on `scram-sha-256`, `md5` or TLS. Clients wait while the data are copied. Do not copy by `pg_dump`, which " +
			"changes the tables' OIDs in the responses, or by promoting a replica, whose sequences skip numbers.",
		config:   "applications/postgres.yaml",
		settings: postgresSettings, settingsIn: postgresSettingsIn,
		killed: survives, serviced: survives, gatewayLost: survives,
		shared: sharing{
			script: "shared.py postgres", keys: []string{serialize},
			use: "Each transaction takes an id from one sequence, and increases the same row.",
		},
		script:  "orders_postgres.py",
		prepare: createPostgres, start: startPostgres, service: serviceStateful(restorePostgres),
	},
	{
		name: "pgbench", server: "PostgreSQL", client: "pgbench",
		use: "Four clients run transactions with prepared statements, also at the moment of the fault. Each one increases its own " +
			"row, and checks the result. Both servers execute every statement.",
		note: "shared rows need `serialize`",
		limits: "The limits of [PostgreSQL](#postgresql) apply. Without `serialize`, each server may grant a row's lock in " +
			"another order. pgbench's built-in script runs with `serialize`, but it stores `CURRENT_TIMESTAMP`, so the backup " +
			"diverges when a client reads these times. With prepared statements, give each client its own thread (`--jobs`): a " +
			"thread that waits for a statement to be prepared cannot finish the transactions of its other clients.",
		config:   "applications/postgres.yaml",
		settings: postgresSettings, settingsIn: postgresSettingsIn,
		killed: survives, serviced: survives, gatewayLost: survives,
		shared: sharing{
			script: "pgbench.py shared", keys: []string{serialize},
			use: "Each transaction also increases a row that all clients share.",
		},
		script:  "pgbench.py",
		prepare: createPostgres, start: startPostgres, service: serviceStateful(restorePostgres),
	},
	{
		name: "PostgreSQL, replicated", server: "PostgreSQL", client: "psycopg2",
		use: ordersUse + " Only the writable server gets connections, so times, sequences and locks work as usual. A rolling restart " +
			"follows [DATABASES.md](DATABASES.md#postgresql). After a crash, the test promotes the replica.",
		note: "you promote the replica; no TLS or SCRAM",
		limits: "A crash ends the connections, because the replica may lack commits that clients have seen confirmed. The gateway " +
			"does not promote the replica: you or Patroni do. A connection moves in a rolling restart only if its login can be " +
			"replayed, which rules out `scram-sha-256`, `md5` and TLS. `LISTEN`, temporary tables and " +
			"[similar state](DATABASES.md#state-in-postgresql) keep it from moving too.",
		config:   "replicated-postgres.yaml",
		settings: "host  postgres  sttcp  10.9.0.0/24  password\n" + postgresSettings, settingsIn: postgresSettingsIn,
		killed: reconnect, serviced: survives, gatewayLost: survives,
		script: "orders_postgres.py", replicated: true,
		prepare: createPostgres, start: startReplicatedPostgres, service: serviceReplicatedPostgres,
		afterKill: func(t *trial, survivor *lab.Host) { t.psql(survivor, "SELECT pg_promote()") },
	},
	{
		name: "MariaDB", server: "MariaDB", client: "PyMySQL",
		use: ordersUse + " Both servers execute every statement. The account has a password that PAM checks: `CREATE USER app " +
			"IDENTIFIED VIA pam`. In a rolling restart, `mariadb-dump` copies the data while the gateway holds all requests (a " +
			"freeze).",
		note: "only with a clear-text login by PAM",
		limits: "**MariaDB's usual logins cannot work with two legs.** With `mysql_native_password` or `ed25519`, the client " +
			"signs a random challenge of the primary. The backup refuses this login, and is taken out of service as stale. With " +
			"PAM the password crosses the network in the clear instead, and some clients must be told to allow that. If you " +
			"need a login with a challenge, or TLS, use `legs: 1` and MariaDB's own replication; a connection then ends with " +
			"its server.\n\nThe gateway does not parse MariaDB's protocol. So it cannot add a restarted server to open " +
			"connections, and `sttcp server ready` closes them. Times and random values make the servers differ, as with " +
			"[PostgreSQL](#postgresql). The gateway does not see where a transaction ends, so `serialize` orders only single " +
			"statements: transactions must not contend for a row.",
		config:   "applications/mariadb.yaml",
		settings: "[mariadbd]\nplugin_load_add = auth_pam\npam_use_cleartext_plugin\nskip_name_resolve", settingsIn: "`my.cnf`",
		killed: survives, serviced: reconnect, gatewayLost: survives,
		shared: sharing{
			script: "shared.py mariadb", keys: []string{serialize, "serialize_timeout: 1s"},
			use: "The clients insert into one table with autocommit, and must get each generated id once.",
		},
		script:  "orders_mariadb.py",
		prepare: createMariaDB, start: startMariaDB, service: serviceStateful(restoreMariaDB),
	},
}

// postgresData returns the directory in which rig keeps a server's data.
func postgresData(h *lab.Host) string { return h.File("postgres") }

// createPostgres gives both servers the same accounts and tables.
func createPostgres(t *trial) {
	startPostgres(t, t.s1)
	t.psql(t.s1, `CREATE ROLE sttcp LOGIN PASSWORD 'secret';
		CREATE ROLE app LOGIN PASSWORD 'secret' IN ROLE pg_read_all_data, pg_write_all_data;
		CREATE TABLE orders (id serial PRIMARY KEY, client int, item text);
		CREATE TABLE counters AS SELECT generate_series(0, 7) AS client, 0 AS n;
		CREATE TABLE total AS SELECT 0 AS n`)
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

func restorePostgres(t *trial, server, other *lab.Host, freeze func()) {
	data := postgresData(server)
	t.Must(os.RemoveAll(data))
	freeze()
	t.run(server, "pg_basebackup", "-h", other.Addr4().String(), "-U", "postgres", "-D", data, "--checkpoint=fast", "--no-sync")
	t.run(server, "chown", "-R", "postgres:", data)
	startPostgres(t, server)
}

// serviceReplicatedPostgres gets the writable server, and leaves it as a replica of the other one.
func serviceReplicatedPostgres(t *trial, server, other *lab.Host) {
	t.sttcp("service", "freeze", t.service.Name, commandTimeout)
	stopPostgres(t, server)
	t.psql(other, "SELECT pg_promote()")
	t.sttcp("service", "thaw", t.service.Name, commandTimeout)
	startPostgresReplica(t, server)
}

// psql executes statements at a server, without the gateway, and returns the result.
func (t *trial) psql(h *lab.Host, statements string) string {
	t.Helper()
	return strings.TrimSpace(t.run(h, "psql", "-h", "127.0.0.1", "-U", "postgres", "-XAtc", statements))
}

// createMariaDB gives both servers the same account and table.
func createMariaDB(t *trial) {
	t.write(t.Lab.Dir+"/my.cnf", t.row.settings+"\nuser = root\ninnodb_log_file_size = 8M\ninnodb_flush_log_at_trx_commit = 2\n")
	t.run(t.s1, "mariadb-install-db", "--defaults-file="+t.Lab.Dir+"/my.cnf", "--datadir="+t.s1.File("mariadb"),
		"--skip-test-db", "--tmpdir="+t.Lab.Dir)
	startMariaDB(t, t.s1)
	t.run(t.s1, "mariadb", "--no-defaults", "-S", t.s1.File("mariadb.sock"), "-e", `CREATE DATABASE shop;
		CREATE TABLE shop.orders (id serial, client int, item text);
		CREATE USER app IDENTIFIED VIA pam;
		GRANT ALL ON shop.* TO app`)
	t.Must(t.s1.KillAll())
	t.run(t.s1, "cp", "-a", t.s1.File("mariadb"), t.s2.File("mariadb"))
}

// startMariaDB starts MariaDB on a machine that has the user app, whose password PAM checks. Each server needs its
// own tmpdir, because it deletes the temporary tables there when it starts.
func startMariaDB(t *trial, h *lab.Host) {
	t.startScript(h, t.port(), `
{ cat /etc/passwd; echo app:x:4711:4711::/:/bin/false; } >/run/passwd
echo "app:$(openssl passwd -6 secret):19000:0:99999:7:::" >/run/shadow
mount --bind /run/passwd /etc/passwd
mount --bind /run/shadow /etc/shadow
exec mariadbd --defaults-file=`+t.Lab.Dir+`/my.cnf --tmpdir=/run --datadir=`+h.File("mariadb")+` --socket=`+h.File("mariadb.sock"))
}

func restoreMariaDB(t *trial, server, other *lab.Host, freeze func()) {
	const copyData = `mariadb-dump --no-defaults -S "$0" --single-transaction shop | mariadb --no-defaults -S "$1" shop`
	startMariaDB(t, server)
	freeze()
	t.run(server, "bash", "-o", "pipefail", "-c", copyData, other.File("mariadb.sock"), server.File("mariadb.sock"))
}
