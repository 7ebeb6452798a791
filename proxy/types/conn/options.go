package conn

// BindingOptions are the options that a server must have to continue a connection which uses them, like suits_connection in
// join.h. Window scaling is not among them, because the data plane translates windows.
const BindingOptions = OptTs | OptSackOk

// TCPOptions are the TCP options that a server has, or that a connection uses. The zero value means that they are not known.
type TCPOptions struct {
	MSS   uint16
	Flags Option // some of BindingOptions
	// AnnouncesLess is true for a server whose handshakes have a smaller MSS, because it remembers a small path MTU to some client.
	AnnouncesLess bool `json:",omitzero"`
}

// IsKnown reports whether the options come from a handshake.
func (o TCPOptions) IsKnown() bool { return o.MSS != 0 }

// Covers reports whether a server with the options o can continue a connection that uses the options `used`. It is false if o
// is unknown.
func (o TCPOptions) Covers(used TCPOptions) bool {
	return o.IsKnown() && o.MSS >= used.MSS && used.Flags&^o.Flags == 0
}

// Intersect returns the options that two servers have in common. Options that are not known restrict nothing.
func (o TCPOptions) Intersect(other TCPOptions) TCPOptions {
	switch {
	case !o.IsKnown():
		return other
	case !other.IsKnown():
		return o
	}
	return TCPOptions{MSS: min(o.MSS, other.MSS), Flags: o.Flags & other.Flags}
}
