package proxy

// isServerHello reports whether data begin with a TLS record that contains a ServerHello (RFC 8446, 5.1 and 4.1.3).
func isServerHello(data []byte) bool {
	const recordHeader, handshake, majorVersion, serverHello = 5, 22, 3, 2
	return len(data) > recordHeader && data[0] == handshake && data[1] == majorVersion && data[recordHeader] == serverHello
}
