package consistency

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/e2e/rig/content"
)

// store is a server program that keeps values by key. Its data survive a kill.
type store struct {
	name  string // of the service and of its protocol
	port  uint16
	keys  string // further keys of the service
	start func(context.Context, *lab.Host) (*lab.Process, error)
	login func(*rig.Conn) (database, error)
}

// A login also chooses a database or a schema, so a joining server has the right data only after a replay.
var stores = []store{
	{"redis", 6379, `health: {send: "INFO server\r\n", expect: 'run_id:(\w+)'}`, rig.StartDurableRedis,
		func(c *rig.Conn) (database, error) {
			db := redis{c}
			_, err := db.command("SELECT", "1")
			return db, err
		}},
	{"postgres", 5432, "", rig.StartPostgres,
		func(c *rig.Conn) (database, error) {
			db := postgres{rig.Postgres{Conn: c}}
			if err := db.Login("postgres"); err != nil {
				return nil, err
			}
			_, err := db.Query("SET search_path = app")
			return db, err
		}},
}

// database is a connection to a store.
type database interface {
	io.Closer
	SetDeadline(time.Time) error
	// execute returns the response to a request.
	execute(request) (string, error)
	// dump returns all data as "KEY VALUE KEY VALUE". It fails while the server executes other requests.
	dump() (string, error)
	// load replaces all data with a dump.
	load(dump string) error
}

// connect connects from a host and logs in. The connection's deadline is after the timeout.
func (s store) connect(from *lab.Host, to netip.Addr, timeout time.Duration) (database, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	c, err := rig.Dial(ctx, from, netip.AddrPortFrom(to, s.port))
	if err != nil {
		return nil, err
	}
	if err := c.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	db, err := s.login(c)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("log in: %w", err), c.Close())
	}
	return db, nil
}

type redis struct{ *rig.Conn }

// command sends words, and returns the reply: a status or a string. A missing string is empty.
func (r redis) command(words ...string) (string, error) {
	wire := fmt.Appendf(nil, "*%d\r\n", len(words))
	for _, w := range words {
		wire = fmt.Appendf(wire, "$%d\r\n%s\r\n", len(w), w)
	}
	if _, err := r.Write(wire); err != nil {
		return "", err
	}
	line, err := r.ReadLine()
	switch {
	case err != nil:
		return "", err
	case line == "+OK" || line == "$-1":
		return "", nil
	case strings.HasPrefix(line, "-"):
		return "", fmt.Errorf("the server replies %s", line)
	}
	text, err := r.ReadLine()
	if err == nil && line != "$"+strconv.Itoa(len(text)) {
		err = fmt.Errorf("%w reply: %q, %q", content.ErrWrong, line, text)
	}
	return text, err
}

func (r redis) execute(req request) (string, error) {
	switch req.verb {
	case write:
		return r.command("SET", req.key, req.value)
	case swap:
		return r.command("SET", req.key, req.value, "GET")
	}
	return r.command("GET", req.key)
}

func (r redis) dump() (string, error) {
	return r.command("EVAL", `local all = {}
		for i, key in ipairs(redis.call('KEYS', '*')) do all[i] = key .. ' ' .. redis.call('GET', key) end
		return table.concat(all, ' ')`, "0")
}

func (r redis) load(dump string) error {
	_, err := r.command("FLUSHALL")
	if err == nil && dump != "" {
		_, err = r.command(strings.Fields("MSET " + dump)...)
	}
	return err
}

type postgres struct{ rig.Postgres }

func (p postgres) execute(req request) (string, error) {
	const upsert = "INSERT INTO registers VALUES ('%s', '%s') ON CONFLICT (key) DO UPDATE SET value = excluded.value, previous = registers.value"
	switch req.verb {
	case write:
		return p.Query(fmt.Sprintf(upsert, req.key, req.value))
	case swap:
		return p.Query(fmt.Sprintf(upsert+" RETURNING previous", req.key, req.value))
	}
	return p.Query(fmt.Sprintf("SELECT value FROM registers WHERE key = '%s'", req.key))
}

func (p postgres) dump() (string, error) {
	busy, err := p.Query(`SELECT count(*) FROM pg_stat_activity
		WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND wait_event IS DISTINCT FROM 'ClientRead'`)
	if err != nil {
		return "", err
	}
	if busy != "0" {
		return "", fmt.Errorf("%s sessions are busy", busy)
	}
	return p.Query("SELECT string_agg(key || ' ' || value, ' ') FROM registers")
}

func (p postgres) load(dump string) error {
	_, err := p.Query(fmt.Sprintf(`CREATE SCHEMA IF NOT EXISTS app;
		CREATE TABLE IF NOT EXISTS registers (key text PRIMARY KEY, value text, previous text);
		TRUNCATE registers;
		INSERT INTO registers SELECT pair[1], pair[2] FROM regexp_matches('%s', '(\S+) (\S+)', 'g') AS pair`, dump))
	return err
}
