package consistency

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

// store is a server program that keeps values by key. Its data survive a kill.
type store struct {
	name  string // of the service and of its protocol
	port  uint16
	keys  string // further keys of the service
	start func(context.Context, *lab.Host) (*lab.Process, error)
	login func(from *lab.Host, c *rig.Conn) (database, error)
}

// A login also chooses a database or a schema, so a joining server has the right data only after a replay.
var (
	stores = []store{redisStore, postgresStore}

	redisStore = store{"redis", 6379, `health: {send: "INFO server\r\n", expect: 'run_id:(\w+)'}`, rig.StartDurableRedis,
		func(_ *lab.Host, c *rig.Conn) (database, error) {
			db := redis{c}
			_, err := db.command("SELECT", "1")
			return db, err
		}}
	postgresStore = store{"postgres", 5432, "", rig.StartPostgres,
		func(_ *lab.Host, c *rig.Conn) (database, error) {
			db := postgres{rig.Postgres{Conn: c}}
			if err := db.Login("postgres"); err != nil {
				return nil, err
			}
			_, err := db.Query("SET search_path = app")
			return db, err
		}}
)

// database is a connection to a store.
type database interface {
	io.Closer
	LocalAddr() net.Addr
	SetDeadline(time.Time) error
	// execute returns the response to a request.
	execute(request) (string, error)
	// checkIdle returns an error while the server executes other requests.
	checkIdle() error
	// dump returns all data as "KEY VALUE KEY VALUE".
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
	db, err := s.login(from, c)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("log in: %w", err), c.Close())
	}
	return db, nil
}

// directly uses a server without the gateway, until that succeeds.
func (s store) directly(ctx context.Context, h *lab.Host, what string, use func(database) error) error {
	return lab.Until(ctx, what+" at "+h.Name, func() error {
		db, err := s.connect(h, h.Addr4(), patientTimeout)
		if err != nil {
			return err
		}
		return errors.Join(use(db), db.Close())
	})
}

// errRefused is wrapped by the error for a negative response.
var errRefused = errors.New("the server replies")

type redis struct{ *rig.Conn }

// command sends words, and returns the reply: a status, a number or a string. A missing string is empty.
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
	case strings.HasPrefix(line, ":"):
		return line[1:], nil
	case strings.HasPrefix(line, "-"):
		return "", fmt.Errorf("%w %s", errRefused, line)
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
		if req.takes > 0 {
			return "", r.setAfterPause(req)
		}
		return r.command("SET", req.key, req.value)
	case swap:
		return r.command("SET", req.key, req.value, "GET")
	case increment:
		return r.command("INCR", req.key)
	case push:
		return r.command("RPUSH", req.key, req.value)
	case pop:
		return r.command("LPOP", req.key)
	case list:
		return r.command("EVAL", "return table.concat(redis.call('LRANGE', KEYS[1], 0, -1), ' ')", "1", req.key)
	}
	return r.command("GET", req.key)
}

// setAfterPause sends a blocking command and a SET together, so the server executes the SET late.
func (r redis) setAfterPause(req request) error {
	if err := r.Ask(fmt.Sprintf("BLPOP nothing %f\r\nSET %s %s\r", req.takes.Seconds(), req.key, req.value), "*-1"); err != nil {
		return err
	}
	line, err := r.ReadLine()
	if err == nil && line != "+OK" {
		return fmt.Errorf("%w %s", errRefused, line)
	}
	return err
}

func (redis) checkIdle() error { return nil } // it executes one request at a time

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
		pause := ""
		if req.takes > 0 {
			pause = fmt.Sprintf("SELECT pg_sleep(%f); ", req.takes.Seconds())
		}
		return p.Query(pause + fmt.Sprintf(upsert, req.key, req.value))
	case swap:
		return p.Query(fmt.Sprintf(upsert+" RETURNING previous", req.key, req.value))
	}
	return p.Query(fmt.Sprintf("SELECT value FROM registers WHERE key = '%s'", req.key))
}

func (p postgres) checkIdle() error {
	busy, err := p.Query(`SELECT count(*) FROM pg_stat_activity
		WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND wait_event IS DISTINCT FROM 'ClientRead'`)
	if err == nil && busy != "0" {
		return fmt.Errorf("%s sessions are busy", busy)
	}
	return err
}

func (p postgres) dump() (string, error) {
	return p.Query("SELECT string_agg(key || ' ' || value, ' ') FROM registers")
}

func (p postgres) load(dump string) error {
	_, err := p.Query(fmt.Sprintf(`CREATE SCHEMA IF NOT EXISTS app;
		CREATE TABLE IF NOT EXISTS registers (key text PRIMARY KEY, value text, previous text);
		TRUNCATE registers;
		INSERT INTO registers SELECT pair[1], pair[2] FROM regexp_matches('%s', '(\S+) (\S+)', 'g') AS pair`, dump))
	return err
}
