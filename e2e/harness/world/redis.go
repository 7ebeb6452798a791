package world

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/status"
)

const (
	// LoginPassword is the password of LockedRedis.
	LoginPassword = "correct-horse-battery"
	// LoginKeys configures a stateless Redis service with long timeouts, so that a stalled test machine does not look like a
	// failed server.
	LoginKeys = "protocol: redis\nhealth: {interval: 100ms, timeout: 20s}\nlag: {limit: 20s}"
)

// LockedRedis starts a Redis that needs LoginPassword.
func LockedRedis(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartLockedRedis(ctx, h, LoginPassword)
}

// AskRedis sends a command, and checks its reply.
func AskRedis(c *rig.Conn, want string, words ...string) error {
	if err := c.Send("%s", RESP(words...)); err != nil {
		return err
	}
	if got, err := ReadReply(c); err != nil || got != want {
		return fmt.Errorf("the reply to %s is %q (%v), want %q", words[0], got, err, want)
	}
	return nil
}

// LogIn opens a Redis connection, authenticates, and sets a client name. A server that joins later can continue the
// connection only if the gateway replays these commands.
func (w *World) LogIn() *rig.Conn {
	w.Helper()
	c := w.DialRedis()
	w.Must(AskRedis(c, "OK", "AUTH", LoginPassword))
	w.Must(AskRedis(c, "OK", "CLIENT", "SETNAME", "alice"))
	return c
}

// RestartPrimary restarts the primary server of a connection, and waits until a new leg has joined. ask must make the
// connection get a response.
func (w *World) RestartPrimary(c *rig.Conn, ask func() error) {
	w.Helper()
	w.Must(ask())
	before := w.AwaitStatusOf(c, "a backup", func(s status.Connection) bool { return s.Protected && s.CannotJoin == "" })
	w.Must(w.Servers[before.Primary].Kill())
	w.Must(ask()) // without a request, the gateway could take a quick restart for an intended close
	w.ServeOn(before.Primary, LockedRedis)
	w.AwaitStatusOf(c, "a join", func(s status.Connection) bool { return s.Joins > before.Joins })
	w.Must(ask())
}

// RESP returns a command of Redis without its last byte, which Conn.Send adds.
func RESP(words ...string) string {
	var command strings.Builder
	fmt.Fprintf(&command, "*%d\r\n", len(words))
	for _, word := range words {
		fmt.Fprintf(&command, "$%d\r\n%s\r\n", len(word), word)
	}
	return strings.TrimSuffix(command.String(), "\n")
}

// WantString sends a command whose response is a bulk string.
func WantString(c *rig.Conn, command, want string) error {
	if err := c.Ask(command, fmt.Sprintf("$%d", len(want))); err != nil {
		return err
	}
	return WantLine(c, want)
}

// RedisPort is the port of Redis.
const RedisPort = 6379

// DialRedis connects the client to Redis at the virtual IP.
func (w *World) DialRedis() *rig.Conn { return w.Dial(lab.VIP4, 6379) }

// CopyData copies the data of one host's Redis to another host's.
func (w *World) CopyData(from, to string) {
	w.Helper()
	w.RedisCLI(from, "CONFIG", "SET", "repl-diskless-sync-delay", "0")
	w.RedisCLI(to, "REPLICAOF", w.Lab.Host(from).Addr4().String(), "6379")
	w.Until("the copy", func() error {
		info := w.RedisCLI(to, "INFO", "replication")
		if strings.Contains(info, "master_link_status:up") && strings.Contains(info, "master_sync_in_progress:0") {
			return nil
		}
		return fmt.Errorf("it says %s", info)
	})
	w.RedisCLI(to, "REPLICAOF", "NO", "ONE")
}

// SetKey writes a key to Redis.
func (w *World) SetKey(c *rig.Conn, key string) {
	w.Helper()
	if err := c.Ask("SET "+key+" 1", "+OK"); err != nil {
		w.Fatalf("%v; the gateway: %s", err, w.Gateway.Log())
	}
}

// Pipeline writes to Redis in batches. It sends commands without waiting for replies, and compares each reply
// with a simulation.
type Pipeline struct {
	Name  string     // part of all keys, so that pipelines use different keys
	Model RedisModel // state after all commands that were sent
}

// Sizes of a pipeline.
const (
	batchKeys   = 8 // number of SET, INCR and RPUSH commands in a batch
	batchWindow = 8 // batches that may be sent before their replies
	batchPace   = 4 * time.Millisecond
)

// Serve starts the server's program.
func (r *Pipeline) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartRedis(ctx, h)
}

// Port returns the server's port.
func (r *Pipeline) Port() int { return 6379 }

// Extra returns no further keys of the service.
func (r *Pipeline) Extra() string { return "" }

// Strike returns the number of batches before the fault: 20 to 170.
func (r *Pipeline) Strike(share float64) int64 { return 20 + int64(share*150) }

// Talk is the work of a rig.Client.
func (r *Pipeline) Talk(c *rig.Conn, p *rig.Progress) error {
	r.Model = RedisModel{}
	sent := make(chan []string, batchWindow) // expected replies
	failed := make(chan error, 1)
	go func() {
		defer close(sent)
		failed <- r.send(c, p, sent)
	}()
	err := r.receive(c, p, sent)
	if err != nil {
		c.Close() // ends send
		for range sent {
		}
	}
	if e := <-failed; err == nil {
		err = e
	}
	return err
}

// send sends batches until the client may end.
func (r *Pipeline) send(c *rig.Conn, p *rig.Progress, sent chan<- []string) error {
	pace := time.NewTicker(batchPace)
	defer pace.Stop()
	ending := p.Ending(50)
	for i := 0; !ending.Over(); i++ {
		wire, replies := r.batch(i)
		sent <- replies
		if _, err := c.Write(wire); err != nil {
			return fmt.Errorf("send batch %d: %w", i, err)
		}
		<-pace.C
	}
	return nil
}

// batch returns the commands of batch i and their expected replies.
func (r *Pipeline) batch(i int) (wire []byte, replies []string) {
	for j := range batchKeys {
		for _, cmd := range [][]string{
			{"SET", fmt.Sprintf("%sset:%d:%d", r.Name, i%100, j), fmt.Sprintf("value-%d-%d", i, j)},
			{"INCR", fmt.Sprintf("%scount:%d", r.Name, j)},
			{"RPUSH", fmt.Sprintf("%slist:%d", r.Name, j), fmt.Sprintf("item-%d-%d", i, j)},
		} {
			wire = append(wire, strings.Join(cmd, " ")+"\n"...)
			replies = append(replies, r.Model.do(cmd))
		}
	}
	return wire, replies
}

func (r *Pipeline) receive(c *rig.Conn, p *rig.Progress, sent <-chan []string) error {
	for replies := range sent {
		for i, want := range replies {
			got, err := ReadReply(c)
			if err != nil {
				return fmt.Errorf("reply %d of batch %d: %w", i, p.Value(), err)
			}
			if got != want {
				return fmt.Errorf("reply %d of batch %d is %q, want %q", i, p.Value(), got, want)
			}
		}
		p.Add(1)
	}
	return nil
}

// Check checks that the remaining server has executed each confirmed command exactly once.
func (r *Pipeline) Check(w *World, survivor string) error {
	return SameData(DumpRedis(w, survivor), r.Model.DumpRedis())
}

// ReadReply reads a reply of Redis: a status, a number or a string.
func ReadReply(c *rig.Conn) (string, error) {
	line, err := c.ReadLine()
	if err != nil {
		return "", err
	}
	if strings.HasPrefix(line, "$") { // length, then the string
		return c.ReadLine()
	}
	return strings.TrimLeft(line, "+:"), nil
}

// RedisModel simulates Redis: strings, and lists of strings.
type RedisModel map[string][]string

// do executes a command and returns its reply.
func (m RedisModel) do(cmd []string) string {
	key := cmd[1]
	switch cmd[0] {
	case "SET":
		m[key] = cmd[2:]
		return "OK"
	case "INCR":
		n := 0
		if v := m[key]; v != nil {
			_, _ = fmt.Sscan(v[0], &n) // the value is always a number
		}
		m[key] = []string{fmt.Sprint(n + 1)}
		return m[key][0]
	case "RPUSH":
		m[key] = append(m[key], cmd[2])
		return fmt.Sprint(len(m[key]))
	}
	return "unknown command " + cmd[0]
}

// DumpRedis returns all data in the format of dumpScript.
func (m RedisModel) DumpRedis() string {
	var lines []string
	for key, items := range m {
		lines = append(lines, key+"="+strings.Join(items, ","))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// dumpScript prints all data of a Redis as sorted lines KEY=ITEM,ITEM.
const dumpScript = `local out = {}
for _, k in ipairs(redis.call('keys', '*')) do
  local v
  if redis.call('type', k).ok == 'list' then v = table.concat(redis.call('lrange', k, 0, -1), ',')
  else v = redis.call('get', k) end
  out[#out+1] = k .. '=' .. v
end
table.sort(out)
return table.concat(out, '\n')`

// DumpRedis returns all data of the Redis on a host. It does not use the gateway.
func DumpRedis(w *World, host string) string {
	w.Helper()
	return w.RedisCLI(host, "EVAL", dumpScript, "0")
}

// RedisCLI executes a command on a host's Redis.
func (w *World) RedisCLI(host string, args ...string) string {
	w.Helper()
	reply, err := w.Lab.Host(host).Run(w.Ctx, "redis-cli", args...)
	w.Must(err)
	return strings.TrimSpace(reply)
}

// SameData compares two dumps. The error contains the first lines that differ.
func SameData(got, want string) error {
	if got == want {
		return nil
	}
	g, w := strings.Split(got, "\n"), strings.Split(want, "\n")
	for i := range max(len(g), len(w)) {
		if a, b := at(g, i), at(w, i); a != b {
			return fmt.Errorf("data differ: %d keys, want %d; the first: %s, want %s", len(g), len(w), Abridge(a), Abridge(b))
		}
	}
	return nil
}

func at(list []string, i int) string {
	if i < len(list) {
		return list[i]
	}
	return "(none)"
}

// Abridge returns the beginning and the end of a long string.
func Abridge(s string) string {
	if len(s) > 160 {
		return fmt.Sprintf("%q ... %q (%d bytes)", s[:80], s[len(s)-80:], len(s))
	}
	return fmt.Sprintf("%q", s)
}
