package ftp

import (
	"bytes"
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
)

// Codes at the beginning of replies (RFC 959).
const (
	greeting        = "220"
	transferred     = "226" // a transfer has ended
	passive         = "227" // reply to PASV (RFC 959)
	extendedPassive = "229" // reply to EPSV (RFC 2428)
	unknownCommand  = "500"
)

// These patterns find the port in a reply. RFC 1123, 4.1.2.6 permits any text around it.
var (
	sixNumbers = regexp.MustCompile(`(?:\d{1,3},){4}(\d{1,3}),(\d{1,3})`)
	threeBars  = regexp.MustCompile(`\(([!-/:-~]{3})(\d{1,5})([!-/:-~])\)`)
	lastLine   = regexp.MustCompile(`(?m)^\d{3} .*\n`)
)

// firstReply returns the first reply in a text with one or more replies. A reply can have several lines (RFC 959, 4.2).
func firstReply(replies []byte) []byte {
	if end := lastLine.FindIndex(replies); end != nil {
		return replies[:end[1]]
	}
	return replies
}

// namedPort returns the port that a reply to PASV or EPSV contains, or 0.
func namedPort(reply []byte) uint16 {
	if m := sixNumbers.FindSubmatch(reply); m != nil && hasCode(reply, passive) {
		high, errHigh := strconv.ParseUint(string(m[1]), 10, 8)
		low, errLow := strconv.ParseUint(string(m[2]), 10, 8)
		if errHigh == nil && errLow == nil {
			return uint16(high<<8 | low)
		}
	}
	if m := threeBars.FindSubmatch(reply); m != nil && hasCode(reply, extendedPassive) && string(m[1]) == string(bytes.Repeat(m[3], 3)) {
		if port, err := strconv.ParseUint(string(m[2]), 10, 16); err == nil {
			return uint16(port)
		}
	}
	return 0
}

// sameLength makes a reply as long as `length`, but at least usualLength: it adds spaces to the last line, or
// truncates it.
func sameLength(reply []byte, length int) []byte {
	text := bytes.TrimRight(reply, "\r\n")
	return line(string(text[:min(len(text), max(usualLength, length)-2)]), length)
}

// mayDiffer reports whether two servers may send this reply with different lengths. A greeting can contain an
// address, and the reply after a transfer its duration. Errors may come from only one server.
func mayDiffer(reply []byte) bool {
	return isError(reply) || bytes.HasPrefix(reply, []byte(greeting)) || endsTransfer(reply)
}

func isError(reply []byte) bool {
	return bytes.HasPrefix(reply, []byte("4")) || bytes.HasPrefix(reply, []byte("5"))
}

func isPositive(reply []byte) bool { return bytes.HasPrefix(reply, []byte("2")) }

// isRefusal reports whether a reply is an error that another client can cause at a working server: the file is busy (450),
// exists (521, 553) or is gone (550).
func isRefusal(reply []byte) bool { return refusal.Match(reply) }

var refusal = regexp.MustCompile(`^(450|521|550|553)`)

// isComplete reports whether the reply ends with the end of a line.
func isComplete(reply []byte) bool { return bytes.HasSuffix(reply, []byte("\n")) }

func hasCode(reply []byte, code string) bool { return bytes.HasPrefix(reply, []byte(code+" ")) }

// usualLength is the minimum length of a rewritten reply in bytes. Nearly all replies are shorter. So the
// length stays the same if a retransmitted reply is rewritten again.
const usualLength = 80

// passiveReply returns a reply to PASV or EPSV that names the address `to`. `server` is the reply that it replaces.
func passiveReply(server []byte, to netip.AddrPort, length int) []byte {
	port := to.Port()
	if hasCode(server, extendedPassive) {
		return line(fmt.Sprintf("229 Entering Extended Passive Mode (|||%d|)", port), length)
	}
	if !to.Addr().Is4() {
		return line("425 PASV works with IPv4 only: use EPSV.", length)
	}
	a := to.Addr().As4()
	return line(fmt.Sprintf("227 Entering Passive Mode (%d,%d,%d,%d,%d,%d).", a[0], a[1], a[2], a[3], port>>8, port&0xff), length)
}

// activeRefused returns the reply to PORT and EPRT, which request active mode.
func activeRefused(length int) []byte {
	return line("500 Active mode does not work here: use passive mode (PASV or EPSV).", length)
}

// unknown replaces the name of a command by an invalid one of the same length, so that the servers refuse the command.
func unknown(command []byte) []byte { return append([]byte("NONE"), command[min(len(command), 4):]...) }

// line returns text as a reply line (RFC 959). It adds spaces, so that the line has at least length bytes.
func line(text string, length int) []byte {
	return fmt.Appendf(nil, "%-*s\r\n", max(usualLength, length)-2, text)
}
