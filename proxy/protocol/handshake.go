package protocol

import "bytes"

// This file recognizes handshakes that contain random data and therefore always differ between two servers.

// handshakeWithin is the number of bytes at the beginning of a server's stream in which such a handshake is expected.
const handshakeWithin = 4 << 10

// IsHandshake reports whether the bytes at an offset of a server's stream look like the beginning of SSH (RFC 4253, 4.2) or
// TLS. Other protocols can have the same bytes, so the result must only be used to explain a difference.
func IsHandshake(response []byte, offset int64) bool {
	isSSH := offset == 0 && bytes.HasPrefix(response, []byte("SSH-"))
	return isSSH || offset < handshakeWithin && isServerHello(response)
}

// isServerHello reports whether data begins with a TLS record that contains a ServerHello (RFC 8446, 5.1 and 4.1.3).
func isServerHello(data []byte) bool {
	const recordHeader, handshake, majorVersion, serverHello = 5, 22, 3, 2
	return len(data) > recordHeader && data[0] == handshake && data[1] == majorVersion && data[recordHeader] == serverHello
}
