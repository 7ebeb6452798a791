package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/notify"
)

// addSampleFunc adds a value of a metric with its labels.
type addSampleFunc func(value float64, labels ...string)

// metricFamily is a metric with all its labels.
type metricFamily struct {
	name, help string
	kind       prometheus.ValueType
	labels     []string
	each       func(*admin.Status, addSampleFunc)
}

// families returns the counters and gauges of a node. Add new values of admin.Status here; TestComplete finds
// missing ones.
func families() []metricFamily {
	return []metricFamily{
		{"info", "Always 1; the labels describe the node.", gauge, labels("node", "role", "version"), info},
		{
			"log_lines_lost_total", "Log lines dropped because the reader was too slow.",
			counter, nil, func(st *admin.Status, add addSampleFunc) { add(float64(st.LogLost)) },
		},
		{
			"panics_total", "Panics caused by a defect that affected only one connection or health check.",
			counter, nil, func(st *admin.Status, add addSampleFunc) { add(float64(st.Panics)) },
		},
		{"findings", "Problems reported by sttcp status, by kind.", gauge, labels("kind", "service"), findings},

		{
			"virtual_ip_active", "1 if this node serves the virtual IP.",
			gauge, ofVIP, vips(func(st *admin.Status, v cluster.VirtualIP) float64 { return one(v.Active == st.Node) }),
		},
		{
			"virtual_ip_term", "Increases with each takeover of the virtual IP.",
			gauge, ofVIP, vips(func(_ *admin.Status, v cluster.VirtualIP) float64 { return float64(v.Term) }),
		},
		{
			"virtual_ip_standbys", "Standby gateways that are tracking all connections.",
			gauge, ofVIP,
			vips(func(st *admin.Status, v cluster.VirtualIP) float64 { return float64(len(v.Standby(st.Nodes))) }),
		},
		{
			"virtual_ip_missing_votes", "1 if this gateway's lease, or a change of the voters, is waiting for other nodes.",
			gauge, ofVIP, vips(func(_ *admin.Status, v cluster.VirtualIP) float64 { return one(v.Obstacle != "") }),
		},
		{
			"virtual_ip_notified", "1 if the notify command has succeeded for this gateway's current role.",
			gauge, ofVIP, commands(func(s notify.Status) float64 { return one(s.Succeeded) }),
		},
		{
			"virtual_ip_notify_failures_total", "Failed runs of the notify command.",
			counter, ofVIP, commands(func(s notify.Status) float64 { return float64(s.Failures) }),
		},

		{"node_alive", "1 if the node is alive.", gauge, ofNode, nodes(func(n cluster.Node) float64 { return one(n.Alive) })},
		{
			"node_connected", "1 if the node can connect to this one.",
			gauge, ofNode, nodes(func(n cluster.Node) float64 { return one(n.Connected) }),
		},
		{
			"node_config_matches", "1 if the node has the same configuration as this one.",
			gauge, ofNode, describedNodes(func(n cluster.Node) float64 { return one(n.ConfigMatches) }),
		},
		{
			"node_max_connections", "Size of the node's connection table; 0 for a witness.",
			gauge, ofNode, describedNodes(func(n cluster.Node) float64 { return float64(n.MaxConnections) }),
		},

		{
			"service_active", "1 if this gateway serves the service. A standby also counts the connections that it tracks.",
			gauge, labels("service", "virtual_ip"), activeServices,
		},
		{
			"service_connections", "Open connections.",
			gauge, ofService, services(func(s status.Service) float64 { return float64(s.Connections) }),
		},
		{
			"service_protected_connections", "Open connections that would currently survive the loss of a server.",
			gauge, ofService, services(func(s status.Service) float64 { return float64(s.ProtectedConnections) }),
		},
		{
			"service_protected", "1 if the service currently survives the loss of a server. Absent while its protection is one_leg.",
			gauge, ofService, protected,
		},
		{
			"service_protection", "1 for what would survive the loss of a server or of the gateway, as in sttcp status.",
			gauge, labels("service", "loss", "survives"), protectionOfServices,
		},
		{
			"service_legs", "Servers that take part in each connection, as configured.",
			gauge, ofService, services(func(s status.Service) float64 { return float64(s.Legs) }),
		},
		{
			"service_saved_requests_total", "Requests that another server answered or resumed.",
			counter, ofService, services(func(s status.Service) float64 { return float64(s.SavedRequests) }),
		},
		{
			"service_failed_connections_total", "Connections that a server ended with an error or without a complete response.",
			counter, ofService, services(func(s status.Service) float64 { return float64(s.FailedConnections) }),
		},
		{
			"service_half_open", "Connections with an incomplete handshake.",
			gauge, ofService, services(func(s status.Service) float64 { return float64(s.HalfOpen) }),
		},
		{
			"service_queued", "Clients that are waiting because of maxconn or for a promotion.",
			gauge, ofService, services(func(s status.Service) float64 { return float64(s.Queued) }),
		},
		{
			"service_frozen", "1 while an operator has frozen the service.",
			gauge, ofService, services(func(s status.Service) float64 { return one(s.Frozen) }),
		},
		{
			"service_resync_state", "1 for the state of sttcp resync: waiting, copying, failed or stopped. Absent until it has reported.",
			gauge, labels("service", "state"), resyncs(func(s status.Service, add addSampleFunc) { add(1, s.Name, string(s.Resync.State)) }),
		},
		{
			"service_resync_failures", "Consecutive failed sttcp resync attempts.",
			gauge, ofService, resyncs(func(s status.Service, add addSampleFunc) { add(float64(s.Resync.Failures), s.Name) }),
		},
		{
			"service_accepted_total", "Connections accepted.",
			counter, ofService, services(func(s status.Service) float64 { return float64(s.Accepted) }),
		},
		{
			"service_refused_total", "New connections that allow or deny (denied) or maxrate_per_client (rate_limited) refused.",
			counter, labels("service", "reason"), refused,
		},
		{
			"service_received_bytes_total", "Bytes from clients.",
			counter, ofService, services(func(s status.Service) float64 { return float64(s.BytesIn) }),
		},
		{
			"service_sent_bytes_total", "Bytes to clients.",
			counter, ofService, services(func(s status.Service) float64 { return float64(s.BytesOut) }),
		},
		{
			"service_duplicate_writes_total", "Unsafe HTTP requests that both servers of a stateless service received.",
			counter, ofService, services(func(s status.Service) float64 { return float64(s.DuplicateWrites) }),
		},
		{
			"service_lag_limit_seconds", "The lag.limit in effect, which slow responses raise unless the file sets it.",
			gauge, ofService, services(func(s status.Service) float64 { return s.LagLimitSeconds }),
		},
		{
			"service_serialize_waits_total", "Requests that waited for their turn.",
			counter, ofService, services(func(s status.Service) float64 { return float64(s.Turns.Waits) }),
		},
		{
			"service_serialize_wait_seconds_total", "Time that requests spent waiting for their turn.",
			counter, ofService, services(func(s status.Service) float64 { return s.Turns.WaitSeconds }),
		},
		{
			"service_serialize_timeouts_total", "Turns that timed out, after which the order of requests is not guaranteed.",
			counter, ofService, services(func(s status.Service) float64 { return float64(s.Turns.Timeouts) }),
		},
		{
			"service_drifts_total", "SSH channels and FTP uploads after which a server may differ from the others.",
			counter, ofService, services(func(s status.Service) float64 { return float64(s.Drifts) }),
		},
		{"service_connections_ended_total", "Closed connections by reason.", counter, labels("service", "reason"), ended},
		{
			"service_joins_total", "Legs added to open connections.",
			counter, ofService, joins(func(j *status.JoinCounts) float64 { return float64(j.Joined) }),
		},
		{"service_joins_failed_total", "Failed joins, by reason.", counter, labels("service", "reason"), failedJoins},
		{
			"service_sessions", "Connections whose streams the gateway is tracking.",
			gauge, ofService, joins(func(j *status.JoinCounts) float64 { return float64(j.Sessions) }),
		},
		{
			"service_journal_bytes", "Memory used by the sessions' journals and buffers.",
			gauge, ofService, joins(func(j *status.JoinCounts) float64 { return float64(j.JournalBytes) }),
		},

		{
			"certificate_expiry_timestamp_seconds", "Expiry of the certificate specified by a service's config key, as Unix time.",
			gauge, labels("service", "key"), certificates,
		},
		{
			"service_termination", "1 if the worker terminates the connections, so that they die with this machine.",
			gauge, labels("service", "termination"), terminations,
		},

		{
			"workers", "Processes that terminate TLS, SSH and FTP, including those that are draining after a reload.",
			gauge, nil, workers(func(w *status.Workers) int { return len(w.Processes) }),
		},
		{"worker_clients", "Clients of all workers, including those still in their handshake or login.", gauge, nil, workers(workerClients)},
		{
			"worker_restarts_total", "Workers that crashed or hung.",
			counter, nil, workers(func(w *status.Workers) int { return int(w.Restarts) }),
		},

		{
			"server_state", "1 for the current state of the server: up, down, drained, in maintenance, stale or diverged.",
			gauge, labels("service", "server", "state"), states,
		},
		{
			"server_data_loss", "1 if the server is in use although it may have lost data.",
			gauge, ofServer, servers(func(s status.Server) float64 { return one(s.DataLoss != "") }),
		},
		{
			"server_healthy", "1 if the server's health checks are passing.",
			gauge, ofServer, servers(func(s status.Server) float64 { return one(s.Healthy) }),
		},
		{
			"server_legs", "Connections with a leg to the server.",
			gauge, ofServer, servers(func(s status.Server) float64 { return float64(s.Legs) }),
		},
		{
			"server_primaries", "Connections whose primary is the server.",
			gauge, ofServer, servers(func(s status.Server) float64 { return float64(s.Primaries) }),
		},
		{
			"server_saved_requests_total", "Requests to the server that another server answered or resumed.",
			counter, ofServer, servers(func(s status.Server) float64 { return float64(s.SavedRequests) }),
		},
		{
			"server_failed_connections_total", "Connections that failed because of the server.",
			counter, ofServer, servers(func(s status.Server) float64 { return float64(s.FailedConnections) }),
		},
		{
			"server_wait_seconds_total", "Time that clients with two legs spent waiting for the server while their other server was ahead.",
			counter, ofServer, servers(func(s status.Server) float64 { return s.WaitSeconds }),
		},
		{
			"server_http_responses_total", "Final HTTP responses that clients received from the server, by status code class.",
			counter, labels("service", "server", "code"), responses,
		},

		{
			"data_plane_packets_total", "Packets of services that the data plane has handled.",
			counter, nil, counters(func(p *datapath.Counters) uint64 { return p.Packets }),
		},
		{
			"data_plane_connections_total", "Connections that the data plane has opened.",
			counter, nil, counters(func(p *datapath.Counters) uint64 { return p.Connections }),
		},
		{
			"data_plane_switches_total", "Connections that continued on their other server.",
			counter, nil, counters(func(p *datapath.Counters) uint64 { return p.Switches }),
		},
		{
			"data_plane_passed_packets_total", "Packets forwarded to their shard's gateway.",
			counter, nil, counters(func(p *datapath.Counters) uint64 { return p.Passed }),
		},
		{
			"data_plane_copies_lost_total", "Parts of responses that were not compared because a buffer was full.",
			counter, nil, counters(func(p *datapath.Counters) uint64 { return p.CopiesLost }),
		},
		{
			"data_plane_store_used_bytes",
			"Memory used by responses that are waiting for the other server. Downloads slow down if it exceeds half of the size.",
			gauge, nil, counters(func(p *datapath.Counters) uint64 { return p.StoreUsed }),
		},
		{
			"data_plane_store_size_bytes", "Size of the response store; 0 if no service has two legs.",
			gauge, nil, counters(func(p *datapath.Counters) uint64 { return p.StoreSize }),
		},
		{
			"data_plane_ends_lost_total", "Closed connections that were neither logged nor counted because a buffer was full.",
			counter, nil, counters(func(p *datapath.Counters) uint64 { return p.EndsLost }),
		},
		{
			"data_plane_events_refused_total", "Events that exceeded their client's quota in the ring buffer.",
			counter, nil, counters(func(p *datapath.Counters) uint64 { return p.EventsRefused }),
		},
		{"data_plane_dropped_packets_total", "Packets that the data plane has dropped.", counter, labels("reason"), planeDrops},
	}
}

// responseTimes is the only histogram. Its each field is nil, because each can only add plain values; collectResponseTimes exports it.
var responseTimes = metricFamily{
	name:   "server_http_response_time_seconds",
	help:   "Time from the head of an HTTP request to the head of the server's final response.",
	labels: ofServer,
}

func (f metricFamily) desc() *prometheus.Desc {
	return prometheus.NewDesc("sttcp_"+f.name, f.help, f.labels, nil)
}

const (
	gauge   = prometheus.GaugeValue
	counter = prometheus.CounterValue
)

var (
	ofVIP     = labels("virtual_ip")
	ofNode    = labels("node")
	ofService = labels("service")
	ofServer  = labels("service", "server")
)

func labels(names ...string) []string { return names }

func one(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

func info(st *admin.Status, add addSampleFunc) { add(1, st.Node, st.Role, st.Version) }

func findings(st *admin.Status, add addSampleFunc) {
	counts := map[status.Finding]int{}
	for _, f := range st.Findings {
		counts[status.Finding{Kind: f.Kind, Service: f.Service}]++
	}
	for f, n := range counts {
		add(float64(n), string(f.Kind), f.Service)
	}
}

func vips(value func(*admin.Status, cluster.VirtualIP) float64) func(*admin.Status, addSampleFunc) {
	return func(st *admin.Status, add addSampleFunc) {
		for _, v := range st.VirtualIPs {
			add(value(st, v), v.Name)
		}
	}
}

func nodes(value func(cluster.Node) float64) func(*admin.Status, addSampleFunc) {
	return func(st *admin.Status, add addSampleFunc) {
		for _, n := range st.Nodes {
			add(value(n), n.Name)
		}
	}
}

// describedNodes is like nodes, but leaves out the nodes of which only the name is known. A zero would say that their configuration differs.
func describedNodes(value func(cluster.Node) float64) func(*admin.Status, addSampleFunc) {
	return func(st *admin.Status, add addSampleFunc) {
		for _, n := range st.Nodes {
			if n.Role != "" {
				add(value(n), n.Name)
			}
		}
	}
}

func services(value func(status.Service) float64) func(*admin.Status, addSampleFunc) {
	return func(st *admin.Status, add addSampleFunc) {
		for _, s := range st.Services {
			add(value(s), s.Name)
		}
	}
}

// protected exports whether each service's connections would survive the loss of a server. It omits a service that is
// configured without failover, for which 1 would be untrue, and 0 would raise a needless alert.
func protected(st *admin.Status, add addSampleFunc) {
	for _, s := range st.Services {
		if s.Protection.Survives != status.SurvivalOneLeg {
			add(one(s.Protected), s.Name)
		}
	}
}

func protectionOfServices(st *admin.Status, add addSampleFunc) {
	for _, p := range st.Protection {
		add(1, p.Service, "server", string(p.Server.Survives))
		add(1, p.Service, "gateway", string(p.Gateway.Survives))
	}
}

func activeServices(st *admin.Status, add addSampleFunc) {
	for _, s := range st.Services {
		add(one(len(st.ServedShards(s)) > 0), s.Name, s.VirtualIP)
	}
}

// ended also exports the reasons that have not occurred, because Prometheus sees no increase in a counter's first sample.
func ended(st *admin.Status, add addSampleFunc) {
	for _, s := range st.Services {
		for _, reason := range conn.EndNames(s.Termination != "") {
			if _, hasOccurred := s.Ended[reason]; !hasOccurred {
				add(0, s.Name, reason)
			}
		}
		for reason, n := range s.Ended {
			add(float64(n), s.Name, reason)
		}
	}
}

func refused(st *admin.Status, add addSampleFunc) {
	for _, s := range st.Services {
		for reason, n := range s.Refused {
			add(float64(n), s.Name, reason)
		}
	}
}

// joins exports a counter about adding servers to open connections, for the services that support that (key `session`).
func joins(value func(*status.JoinCounts) float64) func(*admin.Status, addSampleFunc) {
	return func(st *admin.Status, add addSampleFunc) {
		for _, s := range st.Services {
			if s.Joins != nil {
				add(value(s.Joins), s.Name)
			}
		}
	}
}

// resyncs exports a value for the services whose `sttcp resync` has reported to the daemon.
func resyncs(export func(status.Service, addSampleFunc)) func(*admin.Status, addSampleFunc) {
	return func(st *admin.Status, add addSampleFunc) {
		for _, s := range st.Services {
			if s.Resync.State != "" {
				export(s, add)
			}
		}
	}
}

func failedJoins(st *admin.Status, add addSampleFunc) {
	for _, s := range st.Services {
		if s.Joins == nil {
			continue
		}
		for reason, n := range s.Joins.Failed {
			add(float64(n), s.Name, reason)
		}
	}
}

func certificates(st *admin.Status, add addSampleFunc) {
	for _, c := range st.Certificates {
		add(float64(c.NotAfter.Unix()), c.Service, c.Key)
	}
}

func servers(value func(status.Server) float64) func(*admin.Status, addSampleFunc) {
	return func(st *admin.Status, add addSampleFunc) {
		for _, s := range st.Servers {
			add(value(s), s.Service, s.Name)
		}
	}
}

func responses(st *admin.Status, add addSampleFunc) {
	for _, s := range st.Servers {
		if s.Responses == nil {
			continue
		}
		for class, n := range s.Responses.Classes {
			add(float64(n), s.Service, s.Name, class)
		}
	}
}

func collectResponseTimes(st *admin.Status, out chan<- prometheus.Metric) {
	desc := responseTimes.desc()
	for _, s := range st.Servers {
		r := s.Responses
		if r == nil {
			continue
		}
		m, err := prometheus.NewConstHistogram(desc, r.Within[status.AnyTime], r.Seconds, r.Buckets(), s.Service, s.Name)
		if err != nil {
			m = prometheus.NewInvalidMetric(desc, err)
		}
		out <- m
	}
}

func states(st *admin.Status, add addSampleFunc) {
	for _, s := range st.Servers {
		add(1, s.Service, s.Name, string(s.State))
	}
}

func counters(value func(*datapath.Counters) uint64) func(*admin.Status, addSampleFunc) {
	return func(st *admin.Status, add addSampleFunc) {
		if st.Plane != nil {
			add(float64(value(st.Plane)))
		}
	}
}

func planeDrops(st *admin.Status, add addSampleFunc) {
	if st.Plane == nil {
		return
	}
	for reason, n := range st.Plane.Dropped {
		add(float64(n), reason)
	}
}

func terminations(st *admin.Status, add addSampleFunc) {
	for _, s := range st.Services {
		if s.Termination != "" {
			add(1, s.Name, s.Termination)
		}
	}
}

func workers(value func(*status.Workers) int) func(*admin.Status, addSampleFunc) {
	return func(st *admin.Status, add addSampleFunc) {
		if st.Workers != nil {
			add(float64(value(st.Workers)))
		}
	}
}

func workerClients(w *status.Workers) (sum int) {
	for _, p := range w.Processes {
		sum += p.Clients
	}
	return sum
}

// commands returns the values of a metric for each virtual IP with a notify command.
func commands(value func(notify.Status) float64) func(*admin.Status, addSampleFunc) {
	return func(st *admin.Status, add addSampleFunc) {
		for _, s := range st.Notify {
			add(value(s), s.VirtualIP)
		}
	}
}
