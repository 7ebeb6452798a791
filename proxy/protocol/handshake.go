package protocol

import (
	"bytes"
	"encoding/binary"
)

// This file recognises handshakes that contain random data, so that two servers never give equal answers.

// HandshakeWithin is the number of bytes at the beginning of a server's stream in which such a handshake is expected.
const HandshakeWithin = 4 << 10

// IsEncrypted reports whether an answer is the beginning of SSH (RFC 4253, 4.2) or TLS (RFC 8446, 5.1). These
// handshakes contain random data, so the answers of two servers always differ.
func IsEncrypted(answer []byte) bool {
	return bytes.HasPrefix(answer, []byte("SSH-")) || bytes.HasPrefix(answer, []byte{0x16, 0x03})
}

// IsChallenge reports whether an answer begins a login with a challenge. The client's reply depends on random data of
// one server, so the other server rejects it.
func IsChallenge(answer []byte) bool { return isPostgresChallenge(answer) || isMySQLGreeting(answer) }

// isMySQLGreeting reports whether an answer is the packet HandshakeV10 of MySQL or MariaDB, which contains a random salt.
// It begins with a length of three bytes, the sequence number 0, the protocol's version, and the server's version as text.
func isMySQLGreeting(answer []byte) bool {
	const header, protocolVersion = 4, 10
	if len(answer) < header+2 {
		return false
	}
	isFirstPacket := int(binary.LittleEndian.Uint32(answer)) == len(answer)-header
	return isFirstPacket && answer[header] == protocolVersion && '1' <= answer[header+1] && answer[header+1] <= '9'
}

// isPostgresChallenge reports whether an answer is PostgreSQL's request for a password with the method md5 or scram-sha-256.
func isPostgresChallenge(answer []byte) bool {
	const md5Password, saslContinue = 5, 11
	if len(answer) < 9 || answer[0] != 'R' {
		return false
	}
	method := binary.BigEndian.Uint32(answer[5:])
	return method == md5Password || method == saslContinue
}

// IsServerHello reports whether data begin with a TLS record that contains a ServerHello (RFC 8446, 5.1 and 4.1.3).
func IsServerHello(data []byte) bool {
	const recordHeader, handshake, majorVersion, serverHello = 5, 22, 3, 2
	return len(data) > recordHeader && data[0] == handshake && data[1] == majorVersion && data[recordHeader] == serverHello
}
