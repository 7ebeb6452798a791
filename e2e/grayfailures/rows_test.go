package grayfailures

import (
	"time"

	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/webapp"
)

// row is an experiment.
type row struct {
	name      string
	disturb   disturbance
	isSample  bool // the short form has this row
	inCluster bool // the gateway has a standby and a witness
	isAlone   bool // the gateway never has a standby, which would be right to take over
	// hasMask is true if the servers' responses differ in a header, which a mask covers. In a cluster, each response of a
	// service with two legs then waits for the standby's confirmation.
	hasMask bool
	// losesWrites is true if a server really ends or rejects requests. A stateful service must then stop using that server.
	losesWrites bool
}

// Each duration is far from the gateway's timers, so that a row has the same outcome in every run.
const (
	blink = 500 * time.Millisecond  // shorter than a lease (1 s) and lag.limit (2 s)
	lapse = 1500 * time.Millisecond // longer than a lease, and too short for a takeover
	late  = 2 * time.Second         // longer than a lease, and than two handshakes of health checks (0.5 s)
	while = 3 * time.Second
	long  = 8 * time.Second // longer than two health checks that wait for a response (4 s); a stateful server has 10 s
)

var (
	busy       = rig.Troubled(webapp.Busy)
	slow       = rig.Troubled(webapp.Slow)
	answers503 = rig.Troubled(webapp.Unavailable)
)

var rows = []row{
	// The servers.
	{name: "one server stops briefly", disturb: hit(oneServer, rig.Paused, blink), isSample: true},
	{name: "all servers stop briefly", disturb: hit(allServers, rig.Paused, blink)},
	{name: "one server stops for long", disturb: hit(oneServer, rig.Paused, long)},
	{name: "all servers stop for long", disturb: spreading(rig.Paused, long)},
	{name: "one server is busy", disturb: hit(oneServer, busy, long), isSample: true},
	{name: "all servers are busy", disturb: spreading(busy, long)},
	{name: "one server answers 503", disturb: hit(oneServer, answers503, while), losesWrites: true},
	{name: "all servers answer 503", disturb: hit(allServers, answers503, while), losesWrites: true},
	{name: "one server closes idle connections", disturb: hit(oneServer, closesIdle, 0)},
	{name: "all servers close idle connections", disturb: hit(allServers, closesIdle, 0)},
	{name: "one server stops gracefully", disturb: stopGracefully(oneServer), losesWrites: true},
	{name: "all servers stop gracefully", disturb: stopGracefully(allServers), losesWrites: true},

	// The gate, where a response waits for the backup, and masked text for the standby. Each delay exceeds lag.hold (150 ms).
	{name: "the backup stops briefly", disturb: hit(otherServer, rig.Paused, blink)},
	{name: "the backup stops for long", disturb: hit(otherServer, rig.Paused, long)},
	{name: "the backup is slow", disturb: hit(otherServer, slow, long)},
	{name: "the standby is late", disturb: hit(standby, stopped(daemon), late), inCluster: true, hasMask: true},
	{name: "the standby stops for long", disturb: hit(standby, stopped(daemon), long), inCluster: true, hasMask: true},
	{name: "the standby is starved", disturb: hit(standby, starved(daemon), long), inCluster: true, hasMask: true},
	{
		name: "the backup is slow and the standby is late", disturb: during(standby, stopped(daemon), hit(otherServer, slow, while)),
		inCluster: true, hasMask: true,
	},

	// The gateway's own programs.
	{name: "the daemon stops briefly", disturb: hit(proxy, stopped(daemon), blink), inCluster: true},
	{name: "the daemon is late", disturb: hit(proxy, stopped(daemon), lapse), inCluster: true, isSample: true},
	{name: "the daemon stops for long", disturb: hit(proxy, stopped(daemon), long), isAlone: true},
	{name: "the daemon is starved", disturb: hit(proxy, starved(daemon), while), inCluster: true},
	{name: "the daemon is reloaded", disturb: hit(proxy, reloaded, 0)},
	{name: "the worker is late", disturb: hit(proxy, stopped(worker), late)},
	{name: "the worker stops for long", disturb: hit(proxy, stopped(worker), long)},
	{name: "the worker is starved", disturb: hit(proxy, starved(worker), while)},
	{name: "one voter is late", disturb: hit(oneVoter, stopped(daemon), late), inCluster: true},
	{name: "both voters are late", disturb: hit(bothVoters, stopped(daemon), late), inCluster: true},
	{name: "both voters are starved", disturb: hit(bothVoters, starved(daemon), while), inCluster: true},
	{name: "one voter is reloaded", disturb: hit(oneVoter, reloaded, 0), inCluster: true},
	{name: "all disks are slow", disturb: withSlowDisks(nothing(while)), inCluster: true},
	{name: "a reload with slow disks", disturb: withSlowDisks(hit(proxy, reloaded, 0)), inCluster: true},
	{name: "a reload is late", disturb: reloadLate, inCluster: true},

	// The network.
	{name: "cluster traffic is lost", disturb: hit(proxy, clusterTrafficLost, while), inCluster: true},
	{name: "checks of one server are lost", disturb: hit(oneServer, checksLost, late)},
	{name: "checks of one server are lost for long", disturb: hit(oneServer, checksLost, long)},
	{name: "checks of all servers are lost", disturb: spreading(checksLost, late)},

	// The clients.
	{name: "twice as many clients as workers", disturb: outnumberWorkers},
	{name: "clients overload the servers", disturb: overload},

	// With a real kill.
	{name: "a kill alone", disturb: kill(late, services...), losesWrites: true},
	{name: "a kill beside a busy server", disturb: during(otherServer, busy, kill(time.Second, services...)), losesWrites: true},
	// Only a stateless server dies, which gives the nodes a decision to store. The disks stay slow beyond the clients' patience.
	{name: "a kill with slow disks", disturb: withSlowDisks(kill(patience+2*late, oneLeg)), inCluster: true, isSample: true},
}
