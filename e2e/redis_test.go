package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
)

// pipeline writes to Redis in batches. It sends commands without waiting for replies, and compares each reply
// with a simulation.
type pipeline struct {
	name  string // part of all keys, so that pipelines use different keys
	model model  // state after all commands that were sent
}

// Sizes of a pipeline.
const (
	batchKeys   = 8 // number of SET, INCR and RPUSH commands in a batch
	batchWindow = 8 // batches that may be sent before their replies
	batchPace   = 4 * time.Millisecond
)

func (r *pipeline) serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartRedis(ctx, h)
}

func (r *pipeline) port() int     { return 6379 }
func (r *pipeline) extra() string { return "" }

// strike returns the number of batches before the fault: 20 to 170.
func (r *pipeline) strike(share float64) int64 { return 20 + int64(share*150) }

func (r *pipeline) talk(c *rig.Conn, p *rig.Progress) error {
	r.model = model{}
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
func (r *pipeline) send(c *rig.Conn, p *rig.Progress, sent chan<- []string) error {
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
func (r *pipeline) batch(i int) (wire []byte, replies []string) {
	for j := range batchKeys {
		for _, cmd := range [][]string{
			{"SET", fmt.Sprintf("%sset:%d:%d", r.name, i%100, j), fmt.Sprintf("value-%d-%d", i, j)},
			{"INCR", fmt.Sprintf("%scount:%d", r.name, j)},
			{"RPUSH", fmt.Sprintf("%slist:%d", r.name, j), fmt.Sprintf("item-%d-%d", i, j)},
		} {
			wire = append(wire, strings.Join(cmd, " ")+"\n"...)
			replies = append(replies, r.model.do(cmd))
		}
	}
	return wire, replies
}

func (r *pipeline) receive(c *rig.Conn, p *rig.Progress, sent <-chan []string) error {
	for replies := range sent {
		for i, want := range replies {
			got, err := readReply(c)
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

// check checks that the remaining server has executed each confirmed command exactly once.
func (r *pipeline) check(w *world, survivor string) error {
	return sameData(dump(w, survivor), r.model.dump())
}

// readReply reads a reply of Redis: a status, a number or a string.
func readReply(c *rig.Conn) (string, error) {
	line, err := c.ReadLine()
	if err != nil {
		return "", err
	}
	if strings.HasPrefix(line, "$") { // length, then the string
		return c.ReadLine()
	}
	return strings.TrimLeft(line, "+:"), nil
}

// model simulates Redis: strings, and lists of strings.
type model map[string][]string

// do executes a command and returns its reply.
func (m model) do(cmd []string) string {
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

// dump returns all data in the format of dumpScript.
func (m model) dump() string {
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

// dump returns all data of the Redis on a host. It does not use the gateway.
func dump(w *world, host string) string {
	w.Helper()
	return w.direct(host, "EVAL", dumpScript, "0")
}

// direct executes a command on a host's Redis.
func (w *world) direct(host string, args ...string) string {
	w.Helper()
	reply, err := w.Lab.Host(host).Run(w.Ctx, "redis-cli", args...)
	w.Must(err)
	return strings.TrimSpace(reply)
}

// sameData compares two dumps. The error contains the first lines that differ.
func sameData(got, want string) error {
	if got == want {
		return nil
	}
	g, w := strings.Split(got, "\n"), strings.Split(want, "\n")
	for i := range max(len(g), len(w)) {
		if a, b := at(g, i), at(w, i); a != b {
			return fmt.Errorf("data differ: %d keys, want %d; the first: %s, want %s", len(g), len(w), short(a), short(b))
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

// short returns the beginning and the end of a long string.
func short(s string) string {
	if len(s) > 160 {
		return fmt.Sprintf("%q ... %q (%d bytes)", s[:80], s[len(s)-80:], len(s))
	}
	return fmt.Sprintf("%q", s)
}
