package conn

// The reasons for a connection's end that only the worker reports. The worker also uses some of the data plane's reasons.
const (
	EndClosed          EndReason = 128 + iota // the client or its server closed the connection
	EndServerLost                             // its server was lost, and no other one could continue
	EndHandshakeFailed                        // the client did not complete the TLS or SSH handshake, or its PROXY header
	EndHandshakeTimeout
	EndLoginRefused // the client did not log in
	EndLoginTimeout
	EndCrowdedOut // too many clients were in their handshake or login
	EndWorkerFull // the worker had too many clients or ran out of memory
	EndVirtualIPMoved
	EndInternalError // a defect in the worker
	EndBadRequest    // the worker rejected an HTTP request; see protocol.ForwardedRewriter
	EndDenied        // allow or deny refuses the client
	EndRateLimited   // the client has exceeded maxrate_per_client
)

// EndRequestLost replaces the data plane's reason if the daemon knows that the server did not complete its response to a request.
const EndRequestLost EndReason = 127

// endNames contains the name of each end reason: in the log, in the metrics, and in the messages of workers. docs/MONITORING.md
// explains them.
var endNames = map[EndReason]string{
	EndClientClosed: "client_closed", EndServerClosed: "server_closed", EndClientReset: "client_reset",
	EndServerReset: "server_reset", EndRefused: "refused", EndServersOut: "servers_out",
	EndDiffers: "responses_differ", EndUnproven: "unproven", EndKilled: "killed",
	EndClientVanished: "client_vanished", EndIdleTimeout: "idle_timeout", EndGateTimeout: "gate_timeout",
	EndRecoveryTimeout: "recovery_timeout", EndRequestLost: "request_lost",

	EndClosed: "closed", EndServerLost: "server_lost",
	EndHandshakeFailed: "handshake_failed", EndHandshakeTimeout: "handshake_timeout",
	EndLoginRefused: "login_refused", EndLoginTimeout: "login_timeout",
	EndCrowdedOut: "crowded_out", EndWorkerFull: "worker_full",
	EndVirtualIPMoved: "virtual_ip_moved", EndInternalError: "internal_error",
	EndBadRequest: "bad_request", EndDenied: "denied", EndRateLimited: "rate_limited",
}

// String returns the reason's name, such as "client_closed".
func (e EndReason) String() string { return endNames[e] }

// EndNames returns the names of the reasons for which a connection can end, with or without a worker. Refusals by the access keys
// are not among them, because they have a counter of their own.
func EndNames(hasWorker bool) (names []string) {
	for reason, name := range endNames {
		isRefusal := reason == EndDenied || reason == EndRateLimited
		if !isRefusal && (hasWorker || reason < EndClosed) {
			names = append(names, name)
		}
	}
	return names
}

// EndNamed returns the reason with the given name. An unknown name yields EndInternalError.
func EndNamed(name string) EndReason { return named(endNames, name, EndInternalError) }

// named returns the value with the given name, or `otherwise`.
func named[T comparable](names map[T]string, name string, otherwise T) T {
	for value, each := range names {
		if each == name {
			return value
		}
	}
	return otherwise
}
