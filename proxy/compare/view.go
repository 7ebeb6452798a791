package compare

// State is the state of a connection's proof (enum proof_state in proxy/bpf/core/conn.h).
type State uint8

// The states of a proof.
const (
	Equal    State = iota // no difference is known
	Disputed              // the digests differ after Same; masks may cover that
	Differs               // the answers differ after Same, until the next boundary
	Diverged              // the streams differ, or cannot be compared, for the rest of the connection
)

// Client is the value of View.From for a segment of the client. The legs are 0 and 1.
const Client = 2

// View is the state of a proof after a step of the plane, with the step's payload (struct view in
// proxy/bpf/core/view.h). Sequence numbers are those that the client sees. Arrays have an element for each leg.
type View struct {
	Sum, SameSum [2]uint64 // each stream's digest up to Cursor, and up to Same
	Cursor       [2]uint32 // the plane has digested each stream up to here
	Shift        [2]uint32 // by how much verdicts have moved each stream in total
	Same         uint32    // both streams are equal from the last boundary up to here
	Delivered    uint32    // end of the bytes that the plane has sent to the client
	Acked        uint32    // the client has these up to here
	Floor        uint32    // the twin can give it those from here on
	Releasable   uint32    // the client may get the primary's bytes up to here
	FirstAnswer  uint32    // number of the servers' first byte
	FirstRequest uint32    // number of the client's first byte

	Joins                       uint8  // changes when a new leg has joined; 0: none has
	JoinedAnswer, JoinedRequest uint32 // where that leg began
	Resumed                     bool   // that place lies within an exchange; otherwise it is a boundary

	State      State
	Primary    int
	Source     int   // the leg whose bytes the client has; the other one is its twin
	Epoch      uint8 // changes when earlier digests lose their meaning
	Proving    bool  // the plane still digests both streams
	GateClosed bool
	Tainted    bool // the client has bytes that the twin has sent differently, or may have
	Uncompared bool // answers after Same have passed while no process applied masks, or a verdict has said so
	TakenOver  bool

	From   int    // the sender of the step's segment
	Turn   bool   // the segment has new data of the client
	Ack    uint32 // its acknowledgement number
	Seq    uint32 // number of Data's first byte
	Data   []byte // a part of its payload, or nothing
	Urgent uint16 // its urgent pointer, relative to Seq; 0: none

	ForStranded bool // Data is the twin's, and the client may need it from the process
}

// Verdict is a command to the plane that moves a proof on.
type Verdict struct {
	// State is the proof's next state. With Equal, both streams correspond at At, and masks or a boundary cover all
	// differences before it.
	State  State
	At     [2]uint32
	Sum    [2]uint64 // each stream's digest up to At
	Floor  uint32    // end of the last bytes that differ, in the source's numbers
	Source int
	Epoch  uint8
	// Uncompared is true if State is not Equal only because the gateway has missed a comparison. The connection counts
	// like one whose answers differ, but that says nothing about the servers.
	Uncompared bool
	// Keeps is true if the verdict says only that the process has the twin's bytes before Floor (COMMAND_KEPT).
	Keeps bool
}

// Release is payload that the client may get now: the gate has held it, or the client has lost it.
type Release struct {
	Leg    int
	Seq    uint32
	Data   []byte // at most MaxRelease bytes
	Urgent uint16 // urgent pointer, relative to Seq; 0: none
}

// MaxRelease is the most payload that fits an IP packet with all headers.
const MaxRelease = 65000

// Difference reports that two answers differ, and that no mask covers it.
type Difference struct {
	Place     string // where they differ, as text for operators; it contains no payload
	Delivered bool   // the client has got the bytes that differ
	Repeated  bool   // the difference was reported before, and the client still waits at the gate
}

// Before reports whether sequence number a is before b. The numbers wrap around (RFC 9293, 3.4).
func Before(a, b uint32) bool { return int32(a-b) < 0 }

func earlier(a, b uint32) uint32 {
	if Before(a, b) {
		return a
	}
	return b
}
