// Package metrics exports the status of a node to Prometheus, together with metrics of the Go runtime
// and the process. The data plane's counters continue after a restart of the daemon.
package metrics
