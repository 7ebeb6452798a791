package protocol

import "testing"

func TestChallenge(t *testing.T) {
	for response, want := range map[string]bool{
		"R\x00\x00\x00\x0c\x00\x00\x00\x05salt": true,  // PostgreSQL's message AuthenticationMD5Password
		"R\x00\x00\x00\x0c\x00\x00\x00\x0br=12": true,  // PostgreSQL's message AuthenticationSASLContinue
		"R\x00\x00\x00\x08\x00\x00\x00\x00S":    false, // PostgreSQL's message AuthenticationOk
		"R\x00\x00\x00\x08\x00\x00\x00\x03":     false, // PostgreSQL's message AuthenticationCleartextPassword
		"\x0c\x00\x00\x00\x0a10.11\x00salt\x00": true,  // MariaDB's greeting, shortened
		"\x0c\x00\x00\x01\x0a10.11\x00salt\x00": false, // a later packet
		"RTSP/1.0 200 OK\r\n":                   false,
		"R":                                     false,
	} {
		if got := IsChallenge([]byte(response)); got != want {
			t.Errorf("IsChallenge(%q) = %v, want %v", response, got, want)
		}
	}
}
