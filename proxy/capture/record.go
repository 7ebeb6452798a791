// Package capture copies the streams of a service's connections for `sttcp compare`. It works only while an operator
// watches, and stores nothing.
package capture

// Kind is the kind of a Record.
type Kind string

// The kinds of a Record.
const (
	Open  Kind = "open"  // the first record of a connection
	Data  Kind = "data"  // the next bytes of a stream
	Gap   Kind = "gap"   // the capture has missed the next bytes of a stream, and has no further Data of it
	Fin   Kind = "fin"   // the sender has ended the stream
	Reset Kind = "reset" // the sender has reset the connection
	Close Kind = "close" // the last record of a connection
)

// Stream names the sender of a stream.
type Stream int

// The streams of a connection. Primary and Backup are the roles at the time of Open, and index Record.Servers.
const (
	Primary Stream = iota
	Backup
	Client
)

// Record is an event of a connection with two legs. Records have the order in which the gateway received their packets.
// Each byte of a stream is in one record only, and Data follow each other without holes.
type Record struct {
	Conn uint64 `json:"conn"` // the same in all records of a connection
	Kind Kind   `json:"kind"`

	Stream Stream `json:"stream"`         // of Data, Gap, Fin and Reset
	Data   []byte `json:"data,omitempty"` // of Data

	Client  string    `json:"client,omitempty"` // of Open: address and port
	Servers [2]string `json:"servers,omitzero"` // of Open: names
	// Late is true in Open if the connection is older than the capture. Its streams then begin at a moment when both
	// servers had sent equally much.
	Late bool `json:"late,omitempty"`
}
