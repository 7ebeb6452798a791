package configs

import "slices"

// RequestLogNote returns why log.requests misses requests of a service that seems to carry HTTP, or "".
func (c *Config) RequestLogNote(s *Service) string {
	const cannot = "log.requests cannot log its requests, because "
	isHTTP := s.Protocol == ProtocolHTTP || s.Session.Framing == FramingHTTP
	hasWebPort := slices.ContainsFunc([]uint16{80, 443, 8000, 8080, 8443}, s.reaches)
	isFollowed := s.HasSession() && s.Session.Replay != ReplayAll && s.Session.Framing == FramingHTTP
	switch {
	case !c.Log.Requests, s.HasOwnLegs(), !isHTTP && !hasWebPort:
		return ""
	case s.signOfEncryption() != "":
		return cannot + "they seem to be encrypted; it needs the key tls and protocol: http"
	case !isHTTP:
		return cannot + "it lacks protocol: http"
	case !isFollowed:
		return cannot + "the gateway does not follow them; it needs session: {replay: nothing, framing: http}"
	case s.TLS != nil && slices.Contains(s.TLS.ALPN, "h2"):
		return "log.requests leaves out the clients that use HTTP/2; remove h2 from tls.alpn to log all requests"
	}
	return ""
}
