package protocol

import "bytes"

// This file recognises handshakes that contain random data, so that two servers never give equal responses.

// HandshakeWithin is the number of bytes at the beginning of a server's stream in which such a handshake is expected.
const HandshakeWithin = 4 << 10

// IsEncrypted reports whether a response is the beginning of SSH (RFC 4253, 4.2) or TLS (RFC 8446, 5.1). These
// handshakes contain random data, so the responses of two servers always differ.
func IsEncrypted(response []byte) bool {
	return bytes.HasPrefix(response, []byte("SSH-")) || bytes.HasPrefix(response, []byte{0x16, 0x03})
}

// IsServerHello reports whether data begin with a TLS record that contains a ServerHello (RFC 8446, 5.1 and 4.1.3).
func IsServerHello(data []byte) bool {
	const recordHeader, handshake, majorVersion, serverHello = 5, 22, 3, 2
	return len(data) > recordHeader && data[0] == handshake && data[1] == majorVersion && data[recordHeader] == serverHello
}
