package replica

// TrustLevel says how far a gateway that takes over may rely on its replicated records. Package cluster/insync determines it.
type TrustLevel uint8

const (
	// TrustNone means that the former gateway may have opened any gate, or passed masked text, without this gateway's knowledge.
	TrustNone TrustLevel = iota
	// TrustVerdicts means that no verdict on masked text is missing, because the former gateway's daemon has ended in time. But
	// its data plane went on, and may have opened the gates of stateless connections.
	TrustVerdicts
	// TrustAll means that a gate is closed if its record says so.
	TrustAll
)

func (t TrustLevel) String() string { return [...]string{"none", "verdicts", "all"}[t] }
