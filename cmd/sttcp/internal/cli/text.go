package cli

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/cmd/admin/events"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/operator/status"
)

// table prints rows in aligned columns. It prints nothing if there are no rows.
func table(w io.Writer, heading string, rows [][]any) {
	if len(rows) == 0 {
		return
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, strings.ReplaceAll(heading, "|", "\t"))
	for _, row := range rows {
		cells := make([]string, len(row))
		for i, cell := range row {
			cells[i] = cmp.Or(fmt.Sprint(cell), "-") // no empty cells, because scripts split lines at spaces
		}
		fmt.Fprintln(t, strings.Join(cells, "\t"))
	}
	_ = t.Flush() // cannot fail: the buffer is in memory
}

func printConnections(w io.Writer, c admin.Connections) {
	hasGateways := slices.ContainsFunc(c.Connections, func(v status.Connection) bool { return v.Gateway != "" })
	var rows [][]any
	for _, v := range c.Connections {
		protected := formatProtected(v.Protected, v.Unverified, v.Unprotected) + formatJoin(v)
		if v.Termination != "" {
			protected += "; the gateway terminates " + strings.ToUpper(v.Termination) + ", so it dies with the gateway's machine"
		}
		backup := ""
		for _, l := range v.Legs {
			if l.Server != v.Primary && l.Up {
				backup = l.Server
			}
		}
		row := []any{
			v.Service, v.Client, v.Address, v.Primary, backup,
			formatAge(v.AgeMS), formatAge(v.IdleMS), formatSize(v.In), formatSize(v.Out),
		}
		if hasGateways {
			row = append(row, v.Gateway)
		}
		rows = append(rows, append(row, protected))
	}
	heading := "SERVICE|CLIENT|ADDRESS|SERVER|BACKUP|AGE|IDLE|IN|OUT"
	if hasGateways {
		heading += "|GATEWAY"
	}
	table(w, heading+"|PROTECTED", rows)
	if c.More > 0 {
		fmt.Fprintf(w, "and %d more\n", c.More)
	}
	if c.Unknown != "" {
		fmt.Fprintf(w, "other connections are unknown: %s\n", c.Unknown)
	}
}

// formatJoin returns a suffix for the PROTECTED column that explains how a connection would resume or why it cannot get a new leg. It may
// return "".
func formatJoin(c status.Connection) string {
	switch {
	case c.Resumes != "":
		return ": " + c.Resumes
	case c.Risk.ExplainsJoins():
		return ""
	case c.AwaitsJoin != "":
		return "; waiting to join: " + c.AwaitsJoin
	case c.CannotJoin == "" && c.JoinFailure != "":
		return "; its last join failed: " + c.JoinFailure
	case c.CannotJoin == "", c.CannotJoin == inventory.NoSession && c.Protected:
		return ""
	}
	return "; cannot join: " + c.CannotJoin
}

// printJoins prints the join statistics of the services that have a session.
func printJoins(w io.Writer, services []status.Service) {
	var rows [][]any
	for _, s := range services {
		if s.Joins == nil {
			continue
		}
		var failed []string
		for _, reason := range slices.Sorted(maps.Keys(s.Joins.Failed)) {
			if n := s.Joins.Failed[reason]; n > 0 {
				failed = append(failed, fmt.Sprintf("%s=%d", reason, n))
			}
		}
		memory := formatSize(uint64(s.Joins.JournalBytes))
		rows = append(rows, []any{s.Name, s.Joins.Sessions, memory, s.Joins.Joined, strings.Join(failed, ",")})
	}
	table(w, "SERVICE|SESSIONS|JOURNALS|JOINS|FAILED JOINS", rows)
}

func printWorkers(w io.Writer, workers *status.Workers) {
	if workers == nil {
		return
	}
	var rows [][]any
	for _, p := range workers.Processes {
		rows = append(rows, []any{p.PID, p.State, p.Clients})
	}
	table(w, "WORKER|STATE|CLIENTS", rows)
	if workers.Restarts > 0 {
		fmt.Fprintf(w, "failed workers: %d; see sttcp events\n", workers.Restarts)
	}
}

// formatProtected returns "yes", or the reason after "no" or "unverified".
func formatProtected(protected, unverified bool, reason string) string {
	switch {
	case protected:
		return "yes"
	case unverified:
		return "unverified: " + reason
	}
	return "no: " + reason
}

// virtualIPRows returns a row for each ordinary virtual IP and each shard. A row lists the active gateway, the gateways that could take
// over with all connections, and the remaining gateways.
func virtualIPRows(st admin.Status) (ordinary, shards [][]any) {
	for _, v := range st.VirtualIPs {
		standby := v.Standby(st.Nodes)
		var others []string
		for _, n := range st.Nodes {
			if n.Role != admin.RoleWitness && n.Name != v.Active && !slices.Contains(standby, n.Name) {
				name := n.Name
				if !n.Alive {
					name += "(dead)"
				}
				others = append(others, name)
			}
		}
		row := []any{v.Name, activeName(v), cmp.Or(strings.Join(standby, ","), "none"), strings.Join(others, ","), v.Term}
		if v.ShardOf == "" {
			ordinary = append(ordinary, row)
		} else {
			shards = append(shards, row)
		}
	}
	return ordinary, shards
}

func printShares(w io.Writer, shares []admin.GatewayShards) {
	var rows [][]any
	for _, s := range shares {
		connections := strconv.Itoa(s.Connections)
		if s.Unknown != "" {
			connections = "unknown"
		}
		rows = append(rows, []any{s.VirtualIP, s.Gateway, s.Shards, connections})
	}
	table(w, "VIRTUAL IP|GATEWAY|SHARDS|CONNECTIONS", rows)
}

func activeName(v cluster.VirtualIP) string { return cmp.Or(v.Active, "none") }

func printNodes(w io.Writer, nodes []cluster.Node) {
	var rows [][]any
	for _, n := range nodes {
		state, config := "dead", "differs"
		if n.Alive {
			state = "alive"
		}
		if n.ConfigMatches {
			config = "same"
		}
		if n.Version == "" { // the node's metadata could not be read
			config = ""
		}
		rows = append(rows, []any{n.Name, n.Role, state, config, n.Version})
	}
	table(w, "NODE|ROLE|STATE|CONFIGURATION|VERSION", rows)
}

// printPlane prints the data plane's counters that are not zero.
func printPlane(w io.Writer, p *datapath.Counters) {
	if p == nil {
		return
	}
	var rows [][]any
	add := func(name string, n uint64) {
		if n > 0 {
			rows = append(rows, []any{name, n})
		}
	}
	add("packets", p.Packets)
	add("connections", p.Connections)
	add("passed", p.Passed)
	add("switches", p.Switches)
	add("copies_lost", p.CopiesLost)
	add("ends_lost", p.EndsLost)
	add("events_refused", p.EventsRefused)
	for _, reason := range slices.Sorted(maps.Keys(p.Dropped)) {
		add("dropped: "+reason, p.Dropped[reason])
	}
	table(w, "DATA PLANE|COUNT", rows)
}

func printTraffic(w io.Writer, services []status.Service) {
	var rows [][]any
	for _, s := range services {
		rows = append(rows, []any{
			s.Name, s.HalfOpen, s.Accepted, formatSize(s.BytesIn), formatSize(s.BytesOut), s.SavedRequests, s.FailedConnections, lagLimitOf(s),
		})
	}
	table(w, "SERVICE|HALF OPEN|ACCEPTED|IN|OUT|SAVED|FAILED|LAG LIMIT", rows)
}

// printServers prints the result of the health checks in addition to the state, because a stale
// server can be healthy and a drained one can have failed.
func printServers(w io.Writer, servers []status.Server) {
	var rows [][]any
	for _, s := range servers {
		checks := "fail"
		if s.Healthy {
			checks = "pass"
		}
		address := s.Address
		if s.HostName != "" {
			address = s.HostName + "=" + cmp.Or(s.Address, "?")
		}
		rows = append(rows, []any{
			s.Service, s.Name, address, s.State, formatTime(s.Since), checks, s.Legs, s.Primaries, s.SavedRequests, s.FailedConnections,
		})
	}
	table(w, "SERVICE|SERVER|ADDRESS|STATE|SINCE|CHECKS|LEGS|PRIMARY FOR|SAVED|FAILED", rows)
	if slices.ContainsFunc(servers, func(s status.Server) bool { return s.Incomplete }) {
		fmt.Fprintln(w, "other legs are unknown: no gateway responded for some shards")
	}
}

func printEvents(w io.Writer, p events.Page) {
	if p.Missed > 0 {
		fmt.Fprintf(w, "(%d events missed: they are no longer stored)\n", p.Missed)
	}
	for _, e := range p.Events {
		fmt.Fprintf(w, "%s  %-5s  %s", e.Time.Local().Format("2006-01-02 15:04:05.000"), e.Level, quoted(e.Message, ""))
		for i, key := range slices.Sorted(maps.Keys(e.Attrs)) {
			if i == 0 {
				fmt.Fprint(w, " ")
			}
			fmt.Fprintf(w, " %s=%s", key, quoted(e.Attrs[key], ` "=`))
		}
		fmt.Fprintln(w)
	}
}

// quoted quotes s if it is empty or contains special or unprintable characters. Log attributes can come
// from other hosts, and a terminal would interpret control characters.
func quoted(s, special string) string {
	odd := func(r rune) bool { return !unicode.IsPrint(r) || strings.ContainsRune(special, r) }
	if s == "" || strings.ContainsFunc(s, odd) {
		return strconv.Quote(s)
	}
	return s
}

// formatAge formats a duration in whole seconds.
func formatAge(ms int64) string {
	return (time.Duration(ms) * time.Millisecond).Truncate(time.Second).String()
}

// formatTime formats a time in the local time zone.
func formatTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Local().Format("2006-01-02 15:04:05")
}

// formatSize formats a number of bytes with a binary unit.
func formatSize(n uint64) string {
	if n < 1024 {
		return fmt.Sprintf("%dB", n)
	}
	v, unit := float64(n)/1024, 0
	for ; v >= 1023.95; unit++ {
		v /= 1024
	}
	return fmt.Sprintf("%.1f%ciB", v, "KMGTPE"[unit])
}
