package parity

import (
	"context"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

// dataServers are programs that keep data. Each has its own service.
var dataServers = []struct {
	service  service
	client   kind
	programs string
}{
	{
		service{name: "redis", port: 6379, start: startRedis, stateful: true},
		kind{name: "counters", session: overTCP(6379, (*user).countInRedis)}, "redis-server",
	},
	{
		service{name: "postgres-trust", port: 5432, start: startScript("postgres.sh"), stateful: true},
		kind{name: "counters", session: overTCP(5432, countInSQL("postgres"))}, "pg_ctlcluster",
	},
	{
		service{name: "postgres-password", port: 5432, start: startScript("postgres.sh"), stateful: true},
		kind{name: "counters", session: overTCP(5432, countInSQL("plain"))}, "pg_ctlcluster",
	},
	{
		service{name: "postgres-scram", port: 5432, start: startScript("postgres.sh"), stateful: true},
		kind{name: "counters", session: overTCP(5432, countInSQL("app"))}, "pg_ctlcluster",
	},
}

// TestData makes clients count, each with its own number, on servers that keep the same data. No client may
// get a lower number than before, whatever happens to a server. With STTCP_FULL=all it prints the results of 50
// clients for each program as Markdown.
func TestData(t *testing.T) {
	if labtest.Full() {
		t.Setenv("INITDB", initdb(t))
	}
	for column, s := range dataServers {
		for row, e := range dataEvents {
			if e.isLong() && !labtest.Exhaustive() {
				continue
			}
			if isSample := e.sample && s.service.name == "redis"; !isSample && !labtest.Covers(row, column, len(dataServers)) {
				continue
			}
			t.Run(e.String()+"/"+s.service.name, func(t *testing.T) {
				t.Parallel()
				if _, err := exec.LookPath(s.programs); err != nil {
					t.Skipf("find %s: %v", s.programs, err)
				}
				p := newFixture(t, []service{s.service})
				c := clientGroup{kinds: []kind{s.client}, ways: []way{viaGateway}, each: 10, lead: time.Second}
				if labtest.Exhaustive() {
					c.each, c.lead = 50, 15*time.Second
				}
				o := p.run(t, e, c)[s.client.name][viaGateway]
				status, err := p.Gateway.Command(t.Context(), "status")
				t.Logf("| %v | %s | %s |\n%v\n%s%v", e, s.service.name, cell(o), o, status, err)
				if o.wrong != nil || o.served == 0 {
					t.Errorf("%v", o)
				}
			})
		}
	}
}

// dataEvents are faults of the primary, s1, and of the backup, s2.
var dataEvents = []event{
	{what: "killed", victim: "s1", happen: kill, sample: true},
	{what: "killed", victim: "s2", happen: kill},
	{what: "restarted", victim: "s1", lasts: time.Second, happen: restart, sample: true},
	{what: "restarted", victim: "s2", lasts: time.Second, happen: restart},
	{what: "hung", victim: "s1", lasts: 15 * time.Second, happen: hang},
	{what: "hung", victim: "s2", lasts: 15 * time.Second, happen: hang},
	{what: "cable-out", victim: "s1", lasts: time.Second / 2, happen: unplug, outage: true},
	{what: "cable-out", victim: "s1", lasts: 5 * time.Second, happen: unplug, outage: true},
	{what: "cable-out", victim: "s1", lasts: time.Minute, happen: unplug, outage: true},
}

// initdb creates a PostgreSQL database cluster.
func initdb(t *testing.T) string {
	dir := t.TempDir() + "/data"
	const script = `chmod 755 "${1%/*}" "${1%/*/*}" && install -d -o postgres -m 700 "$1" && cd / &&
		setpriv --reuid postgres --regid postgres --clear-groups /usr/lib/postgresql/*/bin/initdb -D "$1" -A trust --no-sync`
	if out, err := exec.Command("sh", "-c", script, "sh", dir).CombinedOutput(); err != nil {
		t.Skipf("make data of PostgreSQL: %v: %s (package postgresql)", err, out)
	}
	return dir
}

func startRedis(ctx context.Context, p *fixture, host string) error {
	_, err := rig.StartRedis(ctx, p.Lab.Host(host))
	return err
}

// count repeatedly increases the client's number and reads it.
func (u *user) count(do func(increase bool) (int, error)) error {
	for time.Now().Before(u.end) {
		for _, increase := range []bool{true, false} {
			n, err := do(increase)
			if err != nil {
				return err
			}
			if n < u.number || increase && n == u.number {
				was := u.number
				u.number = n
				return fmt.Errorf("%w number: %d after %d (increased: %v)", errWrong, n, was, increase)
			}
			u.number = n
		}
		u.Add(1)
		u.Think(100 * time.Millisecond)
	}
	return nil
}

func (u *user) countInRedis(c *rig.Conn) error {
	return u.count(func(increase bool) (int, error) {
		if increase {
			return number(answer(c, "INCR "+u.name))
		}
		if _, err := answer(c, "GET "+u.name); err != nil { // the first line is the length of the number
			return 0, err
		}
		return number(c.ReadLine())
	})
}

func answer(c *rig.Conn, line string) (string, error) {
	if err := c.Send("%s", line); err != nil {
		return "", err
	}
	return c.ReadLine()
}

// number reads a number from Redis or PostgreSQL.
func number(text string, err error) (int, error) {
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimPrefix(strings.TrimSpace(text), ":"))
}

// countInSQL logs in as a user, who may need a password.
func countInSQL(name string) func(*user, *rig.Conn) error {
	return func(u *user, c *rig.Conn) error {
		db := rig.Postgres{Conn: c}
		if err := db.Login(name); err != nil {
			return err
		}
		return u.count(func(increase bool) (int, error) {
			query := "SELECT n FROM counters WHERE name = '%s'"
			if increase {
				query = "INSERT INTO counters VALUES ('%s', 1) ON CONFLICT (name) DO UPDATE SET n = counters.n + 1 RETURNING n"
			}
			return number(db.Query(fmt.Sprintf(query, u.name)))
		})
	}
}
