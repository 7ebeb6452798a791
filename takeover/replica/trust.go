package replica

// TrustLevel indicates how far a gateway that takes over may rely on its replicated records. Package cluster/insync determines it.
type TrustLevel uint8

const (
	// TrustNone means that the previous gateway may have opened any gate, or passed masked text, without this gateway's knowledge.
	TrustNone TrustLevel = iota
	// TrustVerdicts means that no verdict on masked text is missing, because the previous gateway's daemon exited while its sync promise
	// was still valid. Its data plane kept running, however, and may have opened the gates of stateless connections.
	TrustVerdicts
	// TrustAll means that a gate is closed if its record says so.
	TrustAll
)

func (t TrustLevel) String() string { return [...]string{"none", "verdicts", "all"}[t] }
