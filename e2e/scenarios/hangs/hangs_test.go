package hangs

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
)

// deployment is a way to run the gateway. The table is the same for each.
type deployment struct {
	name     string
	gateways int
	voters   []string
	hasTLS   bool
}

var deployments = []deployment{
	{name: "single", gateways: 1},
	{name: "cluster", gateways: 2, voters: []string{"g1", "g2", "w1"}},
	{name: "TLS", gateways: 1, hasTLS: true},
}

// TestLookAlikes runs the cells of the table. The short form has only the first pair.
func TestLookAlikes(t *testing.T) {
	t.Parallel()
	rows, columns, deployments := table, []column{statelessMany, statelessOne, statefulMany, statefulOne}, deployments
	if !labtest.Full() {
		rows, columns, deployments = rows[:1], columns[:1], deployments[:1]
	}
	for _, d := range deployments {
		for _, col := range columns {
			t.Run(d.name+"/"+col.String(), func(t *testing.T) {
				t.Parallel()
				runTogether(t, d, cellsOf(rows, col))
			})
		}
	}
}

func (col column) String() string {
	mode, workers := "stateless", "many workers"
	if col.isStateful {
		mode = "stateful"
	}
	if col.hasOneWorker {
		workers = "one worker"
	}
	return mode + ", " + workers
}

// cell is one side of a row in one column. It has a service of its own. Its servers have their own names and addresses, because a
// stale mark belongs to a machine.
type cell struct {
	column
	name      string
	number    int
	row       row
	situation situation
	want      outcome

	world   *world.World
	site    *rig.Site       // nil without TLS
	servers [2]*lab.Process // by role
	*client                 // the client whose outcome the table states
}

// cellsOf returns the cells that exist in a column.
func cellsOf(rows []row, col column) (cells []*cell) {
	add := func(r row, name string, s side) {
		if want, exists := s.outcomes[col]; exists {
			c := cell{column: col, name: r.name + "/" + name, number: len(cells), row: r, situation: s.situation, want: want}
			cells = append(cells, &c)
		}
	}
	for _, r := range rows {
		add(r, "innocent", r.innocent)
		add(r, "guilty", r.guilty)
	}
	return cells
}

// runTogether runs cells at the same time and in one lab, because they mostly wait.
func runTogether(t *testing.T, d deployment, cells []*cell) {
	w := world.New(t, lab.Options{}, "g2", "w1")
	var site *rig.Site
	if d.hasTLS {
		certified, err := rig.NewSite(w.Lab, "site")
		w.Must(err)
		site = &certified
	}
	config := rig.Config{Voters: d.voters, Timing: "{heartbeat: 500ms, lease: 5s}"} // a busy machine must not cause a takeover
	for _, c := range cells {
		c.world, c.site = w, site
		c.startServers(c.workers(d))
		config.Services = append(config.Services, c.service())
	}
	w.MustStart(config)
	var running sync.WaitGroup
	for _, c := range cells {
		running.Go(func() { t.Run(c.name, c.run) })
		time.Sleep(100 * time.Millisecond) // otherwise the cells' transfers would delay each other's servers
	}
	running.Wait()
}

// serverHosts has the host of each role.
var serverHosts = [2]string{"s1", "s2"}

func (c *cell) port() uint16                { return uint16(7000 + c.number) }
func (c *cell) address(role int) netip.Addr { return lab.IPv4(lab.LAN, 110+2*c.number+role) }
func (c *cell) serverName(role int) string  { return fmt.Sprintf("%s-%d", serverHosts[role], c.port()) }

// serviceName returns the cell's name in a form that the configuration accepts, so that the gateway's log names the cell.
func (c *cell) serviceName() string {
	return strings.NewReplacer(",", "", " ", "-", "/", "-").Replace(c.name)
}

func (c *cell) workers(d deployment) int {
	switch {
	case c.hasOneWorker:
		return 1
	case !c.row.hasFullPool:
		return 20
	case c.isStateful:
		return 2 + 2*d.gateways // each gateway keeps two idle connections for health.watch
	}
	return 2
}

func (c *cell) startServers(workers int) {
	w := c.world
	for role, host := range serverHosts {
		var err error
		c.servers[role], err = startServer(w.Ctx, w.Lab.Host(host), role, netip.AddrPortFrom(c.address(role), c.port()), workers)
		w.Must(err)
	}
}

func (c *cell) limit() string {
	if c.hasOneWorker {
		return cmp.Or(c.row.oneWorkerLimit, c.row.limit)
	}
	return c.row.limit
}

func (c *cell) service() rig.Service {
	// The checks are only handshakes, so they never find a hang. Their long timeout tolerates a busy machine.
	health := "interval: 1s, timeout: 5s"
	if c.isStateful && c.hasOneWorker {
		health += ", watch: false" // an idle connection would take the only worker
	}
	keys := []string{"protocol: tcp", fmt.Sprint("stateful: ", c.isStateful), c.limit(), "health: {" + health + "}"}
	if c.isStateful {
		keys = append(keys, "acknowledge: [shared_state]") // these warnings would fill the log of a failed test
	}
	if c.site != nil {
		keys = append(keys, c.site.Termination())
	}
	return rig.Service{
		Name: c.serviceName(), Ports: fmt.Sprint(c.port()), Extra: strings.Join(keys, "\n"),
		ServerNames:     map[string]string{"s1": c.serverName(primary), "s2": c.serverName(backup)},
		ServerAddresses: map[string]netip.Addr{"s1": c.address(primary), "s2": c.address(backup)},
	}
}

func (c *cell) run(t *testing.T) {
	c.client = &client{T: labtest.T{T: t, Ctx: c.world.Ctx}}
	c.client = c.connect()
	c.prepare(quick, quick)
	before := c.status()

	got := outcome{client: c.situation(c)}
	pause := time.Since(c.sentAt)
	got.primary, got.backup = c.settledStates(before)
	t.Logf("%v; the request took %.1f s", got, pause.Seconds())
	if got != c.want {
		t.Errorf("want %v", c.want)
	}
}

func (o outcome) String() string {
	return fmt.Sprintf("client %s, primary %s, backup %s", o.client, o.primary, o.backup)
}

// connect returns a new client of the cell's service.
func (c *cell) connect() *client {
	conn, err := rig.Dial(c.Ctx, c.world.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, c.port()))
	c.Must(err)
	c.Cleanup(func() { conn.Close() })
	c.Must(conn.SetDeadline(time.Now().Add(patience)))
	if c.site != nil {
		c.Must(conn.Encrypt(*c.site))
	}
	return &client{T: c.T, conn: conn}
}

// status returns the status of the cell's servers by role.
func (c *cell) status() (own [2]status.Server) {
	all, err := c.world.Gateway.Admin.Servers(c.Ctx)
	c.Must(err)
	for _, server := range all {
		for role := range own {
			if server.Name == c.serverName(role) {
				own[role] = server
			}
		}
	}
	return own
}

// settledStates returns the servers' states after the client's outcome. A verdict can come later than that outcome, so settledStates
// waits for the expected states, and then gives a wrong verdict time to appear.
func (c *cell) settledStates(before [2]status.Server) (ofPrimary, ofBackup servers.State) {
	states := func() (servers.State, servers.State) {
		now := c.status()
		return stateSince(before[primary], now[primary]), stateSince(before[backup], now[backup])
	}
	ctx, cancel := context.WithTimeout(c.Ctx, 10*time.Second*world.Slow)
	defer cancel()
	for ctx.Err() == nil {
		if ofPrimary, ofBackup = states(); ofPrimary == c.want.primary && ofBackup == c.want.backup {
			break
		}
		time.Sleep(250 * time.Millisecond)
	}
	time.Sleep(2500 * time.Millisecond)
	return states()
}

// stateSince returns a server's state. A server that is up again counts as down, because it was out of use for a while.
func stateSince(before, now status.Server) servers.State {
	if now.State == up && !now.Since.Equal(before.Since) {
		return down
	}
	return now.State
}
