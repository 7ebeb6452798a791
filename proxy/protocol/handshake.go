package protocol

import (
	"bytes"
	"encoding/binary"
)

// This file recognises handshakes that contain random data, so that two servers never give equal responses.

// HandshakeWithin is the number of bytes at the beginning of a server's stream in which such a handshake is expected.
const HandshakeWithin = 4 << 10

// IsEncrypted reports whether a response is the beginning of SSH (RFC 4253, 4.2) or TLS (RFC 8446, 5.1). These
// handshakes contain random data, so the responses of two servers always differ.
func IsEncrypted(response []byte) bool {
	return bytes.HasPrefix(response, []byte("SSH-")) || bytes.HasPrefix(response, []byte{0x16, 0x03})
}

// IsChallenge reports whether a response begins a login with a challenge. The client's reply depends on random data of
// one server, so the other server rejects it.
func IsChallenge(response []byte) bool {
	return isPostgresChallenge(response) || isMySQLGreeting(response)
}

// isMySQLGreeting reports whether a response is the packet HandshakeV10 of MySQL or MariaDB, which contains a random salt.
// It begins with a length of three bytes, the sequence number 0, the protocol's version, and the server's version as text.
func isMySQLGreeting(response []byte) bool {
	const header, protocolVersion = 4, 10
	if len(response) < header+2 {
		return false
	}
	isFirstPacket := int(binary.LittleEndian.Uint32(response)) == len(response)-header
	return isFirstPacket && response[header] == protocolVersion && '1' <= response[header+1] && response[header+1] <= '9'
}

// isPostgresChallenge reports whether a response is PostgreSQL's request for a password with the method md5 or scram-sha-256.
func isPostgresChallenge(response []byte) bool {
	const md5Password, saslContinue = 5, 11
	if len(response) < 9 || response[0] != 'R' {
		return false
	}
	method := binary.BigEndian.Uint32(response[5:])
	return method == md5Password || method == saslContinue
}

// IsServerHello reports whether data begin with a TLS record that contains a ServerHello (RFC 8446, 5.1 and 4.1.3).
func IsServerHello(data []byte) bool {
	const recordHeader, handshake, majorVersion, serverHello = 5, 22, 3, 2
	return len(data) > recordHeader && data[0] == handshake && data[1] == majorVersion && data[recordHeader] == serverHello
}
