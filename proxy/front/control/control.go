// Package control contains what the supervisor tells a worker, and what the worker replies.
//
// A worker gets its Setup and some files when it starts. Afterwards it serves the gRPC service of control.proto, first to
// the daemon that has started it, and then to each successor of that daemon.
package control

import (
	"log/slog"
	"net/netip"
	"time"

	"sttcp/configs"
	"sttcp/proxy/front/keys"
)

//go:generate go tool protogen control.proto

// Version must increase if a supervisor can no longer control the workers of former versions. A reload is then refused.
const Version = 1

// Command is the command-line argument of a worker. A program that gets it must call worker.Run.
const Command = "front-worker"

// The file descriptors that a worker inherits.
const (
	SocketFD        = 3 + iota // its listening Unix socket
	TicketsFD                  // the data plane's tickets
	LoadsFD                    // the data plane's counts of legs
	FirstListenerFD            // the worker listeners have this and the next numbers
)

// HeartbeatEvery is the interval of a worker's heartbeats.
const HeartbeatEvery = time.Second

// Setup is what stays the same for a worker's life. The worker reads it from its standard input, as JSON. It contains
// private keys. Both sides are the same program, so its form may change freely.
type Setup struct {
	User      *User // nil: the worker keeps its user
	Limits    configs.Worker
	Listeners int // number of worker listeners
	LogLevel  slog.Level
	Services  []ServiceSetup
}

// User is the identity of a worker.
type User struct{ UID, GID int }

// ServiceSetup describes a service with termination.
type ServiceSetup struct {
	Name          string // for the log
	Key           string // by which messages name the service, see catalog.Service
	Destinations  []netip.Addr
	Ports         []configs.PortRange
	Balancers     configs.Balancers
	SendsAsClient bool // it has source: client
	IsSSH         bool
	IsPlain       bool // it has neither SSH nor TLS
	IsFramed      bool
	TLS           configs.TLSOptions
	Keys          *keys.Files
	LagLimit      time.Duration
	KeepAlive     time.Duration
	IdleTimeout   time.Duration // 0: none
}
