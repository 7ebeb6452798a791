package configs

import "slices"

// IsHTTP reports whether the operator has declared that the service carries HTTP.
func (s *Service) IsHTTP() bool {
	return s.Protocol == ProtocolHTTP || s.Session.Framing == FramingHTTP
}

// RequestLogNote returns why log.requests misses requests of a service that seems to carry HTTP, or "".
func (c *Config) RequestLogNote(s *Service) string {
	const cannot = "log.requests cannot log its requests, because "
	hasWebPort := slices.ContainsFunc([]uint16{80, 443, 8000, 8080, 8443}, s.reaches)
	isFollowed := s.HasSession() && s.Session.Framing == FramingHTTP
	switch {
	case !c.Log.Requests, s.HasOwnLegs(), !s.IsHTTP() && !hasWebPort:
		return ""
	case s.signOfEncryption() != "":
		return cannot + "they seem to be encrypted; it needs the key tls and protocol: http"
	case !s.IsHTTP():
		return cannot + "it does not have protocol: http"
	case !isFollowed:
		return cannot + "the gateway does not follow them; it needs session: {replay: nothing, framing: http}"
	case s.TLS != nil && slices.Contains(s.TLS.ALPN, "h2"):
		return "log.requests leaves out the clients that use HTTP/2; remove h2 from tls.alpn to log all requests"
	}
	return ""
}
