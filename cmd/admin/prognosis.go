package admin

// Prognoses says what would become of a service's connections if a server or the active gateway were lost now.
// `sttcp status` and the status page both show it as it is.
type Prognoses struct {
	Service   string    `json:"service"`
	VirtualIP string    `json:"virtual_ip"`
	Server    Prognosis `json:"server"`
	Gateway   Prognosis `json:"gateway"`
}

// Prognosis says whether a service's connections would survive one kind of loss.
type Prognosis struct {
	Survives Survival `json:"survives"`
	Reason   string   `json:"reason,omitempty"` // for people; never empty unless Survives is Yes
	Help     string   `json:"help,omitempty"`   // a command or a change that helps, if there is one
}

// Survival is the short form of a Prognosis.
type Survival string

// The values of Survival. Only Yes is a promise.
const (
	Yes        Survival = "yes"
	Partly     Survival = "partly" // new connections would survive, but some open ones would not
	No         Survival = "no"
	Unverified Survival = "unverified" // the configuration accepts answers that differ
	Unknown    Survival = "unknown"    // this node cannot know it
)
