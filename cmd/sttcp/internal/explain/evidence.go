package explain

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"net/url"
	"slices"

	"sttcp/proxy/streams/compare"
)

// Verdict indicates whether a service can have two legs. A greater verdict overrides a lesser one.
type Verdict int

// The verdicts. docs/TUTORIAL.md explains them.
const (
	Works Verdict = iota
	NeedsMasks
	Unsure
	CannotWork
	NeedsTermination
)

func (v Verdict) String() string {
	return [...]string{
		"two legs work", "masks would make the responses equal", "unsure", "two legs cannot work", "the gateway must terminate",
	}[v]
}

// reasonedVerdict is a verdict with its reason, in whole sentences.
type reasonedVerdict struct {
	verdict Verdict
	reason  string
}

// The obstacles.
var (
	usesTLS = reasonedVerdict{NeedsTermination, "The client uses TLS, for which each server chooses its own keys. Two legs need the key `tls`, " +
		"with which the gateway compares the plaintext (docs/TLS.md). To try the plaintext, repeat this command without TLS."}
	usesSSH = reasonedVerdict{NeedsTermination, "The client uses SSH, for which each server chooses its own keys. Two legs need the `ssh` key, " +
		"with which the gateway compares the channels (docs/SSH.md)."}
	usesFTP = reasonedVerdict{NeedsTermination, "The client uses FTP, whose data connections this command cannot follow: a transfer fails, or reaches " +
		"only the first server. With `protocol: ftp`, the gateway serves FTP with two legs too (docs/FTP.md)."}
	usesHTTP2 = reasonedVerdict{CannotWork, "The client uses HTTP/2, in which each server chooses the order of its frames."}
)

// assess decides what a field means for two legs. It never declares a value harmless, because a timestamp looks just like an ID that a
// server derived from its clock. CannotWork requires evidence, and failing to find a mask is not evidence.
func (t *Trial) assess(f *differingField) reasonedVerdict {
	if j, found := t.assessReturn(f); found {
		return j
	}
	switch first := f.places[0]; {
	case first.class == masked:
		return reasonedVerdict{Works, "A service or protocol mask covers this difference."}
	case f.all(differenceLocation.isReordered):
		return reasonedVerdict{CannotWork, "Both servers sent the same messages, but in a different order."}
	case slices.ContainsFunc(f.places, func(p differenceLocation) bool { return p.isOfOneServer }):
		return reasonedVerdict{CannotWork, "One server closed the connection while the other kept responding. If that " +
			"follows a login, the client answered the first server's challenge."}
	case first.class == oneSided:
		return reasonedVerdict{Unsure, "Only one server sent this. If the servers' data or settings differ, make them identical. " +
			"If each server sends such messages on its own schedule, as with heartbeats, use one leg."}
	case f.equalValue != nil:
		return reasonedVerdict{Unsure, "A mask for this value would also cover " + quote(f.equalValue) + ", which was equal on both servers, " +
			"and could hide a real difference there. If the value is harmless, write a mask that covers nothing else."}
	case f.mask == nil:
		return reasonedVerdict{Unsure, "This command found no narrow mask. If the servers' data, names or settings differ, make them " +
			"equal. If the value is harmless, write a mask from the protocol's specification."}
	case first.header() == "last-modified", first.header() == "etag":
		return reasonedVerdict{Unsure, "HTTP clients send this header's value back. Copy the servers' files with their modification times."}
	case len(f.places) > 1 && f.isConstant():
		return reasonedVerdict{NeedsMasks, "Each server always sent the same value here. Making the servers identical is better than using a mask."}
	}
	return reasonedVerdict{NeedsMasks, "No client in this trial sent the value back."}
}

// isReordered reports whether the place's exchange differs only in the order of its bytes, and the difference is not confined to a single
// value.
func (l differenceLocation) isReordered() bool {
	var balance [256]int
	for side, text := range l.text {
		for _, b := range text {
			balance[b] += 1 - 2*side
		}
	}
	isOnlyValue := l.class.isValue() && len(l.earlier) == 0 && advance(l.end, l.agreeing(l.end)) == l.ends()
	return balance == [256]int{} && !isOnlyValue
}

// assessReturn checks whether a client sent one of the primary's values back in a later request.
func (t *Trial) assessReturn(f *differingField) (j reasonedVerdict, found bool) {
	searched := map[string]bool{}
	for _, p := range f.places {
		value := p.core()[0]
		if p.class == timeValue || p.class == binaryValue {
			value = p.value(0)
		}
		if !p.class.isValue() || searched[string(value)] {
			continue
		}
		searched[string(value)] = true
		request := t.findReturn(p, value)
		if request == nil {
			continue
		}
		evidence := fmt.Sprintf("Only the first server sent %s, and a later request contains it: %s. ", quote(value), quote(request))
		if len(value) < minUnique || p.hasNearValues() {
			return reasonedVerdict{Unsure, evidence + "That may be a coincidence. " +
				"If not, the backup will misbehave, and no mask is safe."}, true
		}
		return reasonedVerdict{CannotWork, evidence + "The backup does not know this value."}, true
	}
	return j, false
}

// hasNearValues reports whether both values differ only in their last bytes. A third clock or counter, such as the client's, can then
// have the same value by chance.
func (l differenceLocation) hasNearValues() bool {
	return len(l.value(0))-compare.CommonPrefix(l.value(0), l.value(1)) < minUnique
}

// findReturn returns a part of a later request that contains a value, or nil.
func (t *Trial) findReturn(p differenceLocation, value []byte) []byte {
	const shownBefore = 16
	before, _ := p.conn.sentAround(p.event)
	isUnique := len(value) >= minUnique
	switch {
	case len(bytes.Trim(value, "\x00")) == 0, p.class == binaryValue && len(value) == 1: // any binary request has such bytes
		return nil
	case p.class == masked && !isUnique: // a chance match must not discredit one of the service's existing masks
		return nil
	case isUnique && bytes.Contains(before, value): // the value came from the client
		return nil
	}
	forms, index := [][]byte{value}, indexWord
	if isUnique {
		forms, index = formsOf(value), bytes.Index
	}
	for _, c := range t.conns {
		_, after := c.sentAround(p.event)
		for _, form := range forms {
			if at := index(after, form); at >= 0 {
				return after[at-min(len(lastLine(after[:at])), shownBefore):]
			}
		}
	}
	return nil
}

// formsOf returns the ways in which a client may write a value of at least minUnique bytes.
func formsOf(value []byte) [][]byte {
	inHex := hex.AppendEncode(nil, value)
	forms := [][]byte{value, []byte(url.QueryEscape(string(value))), inHex, bytes.ToUpper(inHex)}
	for skipped := range 3 { // within a longer text, a group of three bytes can begin at any of these
		groups := value[skipped:][:(len(value)-skipped)/3*3]
		forms = append(forms, base64.StdEncoding.AppendEncode(nil, groups))
	}
	return slices.DeleteFunc(forms, func(form []byte) bool { return len(form) < minUnique })
}
