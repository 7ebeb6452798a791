package wire

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
)

// firstDataPort keeps data connections away from the well-known ports of other protocols (RFC 2577, 3).
const firstDataPort = 1024

var (
	sixNumbers    = regexp.MustCompile(`\d+(?:, ?\d+){5}`)
	inParentheses = regexp.MustCompile(`\((\D{3}\d+\D)\)`)
)

// Address returns the address in PORT or EPRT. ok is false if it is malformed or has a well-known port.
func (c Command) Address() (_ netip.AddrPort, ok bool) {
	if c.Verb == "PORT" {
		return parseNumbers(c.Argument)
	}
	return parseFields(c.Argument)
}

// Address is like Command.Address, for a reply to PASV or EPSV. The latter has only a port.
func (r Reply) Address() (_ netip.AddrPort, ok bool) {
	if match := inParentheses.FindStringSubmatch(string(r)); match != nil {
		return parseFields(match[1])
	}
	return parseNumbers(sixNumbers.FindString(string(r))) // RFC 1123, 4.1.2.6
}

// parseNumbers parses "192,0,2,1,156,64" (RFC 959, 4.1.2).
func parseNumbers(text string) (_ netip.AddrPort, ok bool) {
	var octets []byte
	for field := range strings.SplitSeq(text, ",") {
		octet, err := strconv.ParseUint(strings.TrimSpace(field), 10, 8)
		if err != nil {
			return netip.AddrPort{}, false
		}
		octets = append(octets, byte(octet))
	}
	if len(octets) != 6 {
		return netip.AddrPort{}, false
	}
	port := binary.BigEndian.Uint16(octets[4:])
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte(octets)), port), port >= firstDataPort
}

// parseFields parses "|1|192.0.2.1|40000|" (RFC 2428, 2).
func parseFields(text string) (_ netip.AddrPort, ok bool) {
	delimiter := text[:min(1, len(text))]
	fields := strings.Split(text, delimiter)
	if len(fields) != 5 {
		return netip.AddrPort{}, false
	}
	address, _ := netip.ParseAddr(fields[2]) // a reply has none
	port, err := strconv.ParseUint(fields[3], 10, 16)
	return netip.AddrPortFrom(address.Unmap().WithZone(""), uint16(port)), err == nil && port >= firstDataPort
}

// PassiveReply returns the positive reply to PASV, which needs an IPv4 address, or to EPSV.
func PassiveReply(to Command, at netip.AddrPort) Reply {
	if to.Verb == "EPSV" {
		return Reply(fmt.Sprintf("229 Entering Extended Passive Mode (|||%d|)", at.Port()))
	}
	host := strings.ReplaceAll(at.Addr().String(), ".", ",")
	return Reply(fmt.Sprintf("227 Entering Passive Mode (%s,%d,%d).", host, at.Port()>>8, at.Port()&0xff))
}
