// Package conn defines the types that the daemon's components share with the data plane: connections, their legs, the states of servers,
// commands and events. It does no I/O and imports no other package of the project.
//
// The enums and the types whose names begin with Raw are generated from proxy/dataplane/bpf (generated.go). Only package datapath
// and the model handle raw values. Their methods decode them into the one form that all other code uses:
//
//	RawEntry                  -> Conn, StreamState
//	RawEvent, RawCompareEvent -> CompareEvent
//	RawEvent, RawTap          -> Tap
//	RawEvent, RawEntry        -> LegLost
//	RawCommand                <- Command
package conn
