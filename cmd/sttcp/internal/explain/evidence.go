package explain

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
)

// Verdict says whether a service can have two legs. A greater verdict overrules a lesser verdict.
type Verdict int

// The verdicts. docs/TRY.md explains them.
const (
	Works Verdict = iota
	WorksWithMasks
	Unsure
	CannotWork
	NeedsTermination
)

func (v Verdict) String() string {
	return [...]string{"two legs work", "two legs work with masks", "unsure", "two legs cannot work", "the gateway must terminate"}[v]
}

// judgement is a verdict with its reason, in whole sentences.
type judgement struct {
	verdict Verdict
	reason  string
}

// The obstacles.
var (
	usesTLS = judgement{NeedsTermination, "The client uses TLS, for which each server chooses its own keys. Two legs need the key `tls`, " +
		"with which the gateway compares the plaintext (docs/TERMINATION.md). To try the plaintext, repeat this command without TLS."}
	usesSSH = judgement{NeedsTermination, "The client uses SSH, for which each server chooses its own keys. Two legs need the key `ssh`, " +
		"with which the gateway compares the channels (docs/TERMINATION.md)."}
	usesFTP = judgement{NeedsTermination, "The client uses FTP, whose data connections this command cannot follow: a transfer fails, or reaches " +
		"only the first server. With `protocol: ftp`, the gateway serves FTP with two legs too (docs/FTP.md)."}
	usesHTTP2 = judgement{CannotWork, "The client uses HTTP/2, in which each server chooses the order of its frames."}
)

// assess decides what a field means for two legs.
func (t *Trial) assess(f *field) judgement {
	first, nature := f.places[0], f.nature()
	if j, found := t.assessReturn(f, nature.verdict); found {
		return j
	}
	switch {
	case first.class == masked:
		return judgement{Works, "A mask of the service or of its protocol covers this difference."}
	case nature.verdict > WorksWithMasks && f.all(place.isReordered):
		return judgement{CannotWork, "Both servers have sent the same messages, but in another order."}
	case first.class == oneSided:
		return judgement{CannotWork, "Only one server has sent this here. Either each server sends such messages at a time of its own, as " +
			"with heartbeats, or the servers' data differ, or the other server has closed the connection."}
	case first.class == binaryValue:
		return judgement{Unsure, "A binary value, whose meaning and width this command cannot know. It may be a time, a length, an id or a " +
			"challenge. Make the servers equal, or write a mask from the protocol's specification."}
	case f.mask == nil:
		return judgement{CannotWork, "The servers have responded differently, and no narrow mask covers that. If their data, names or " +
			"settings differ, make them equal. If the backup refuses a login, the client has answered the first server's challenge."}
	case nature.verdict == WorksWithMasks && !t.suitsSeveralUsers(f):
		return judgement{Unsure, "Only one user seems to have got this text, so its mask may not fit the next user. Do the same as two users."}
	}
	return nature
}

// nature judges a field by its values. A mask counts as safe only with evidence that its value describes the server, and is not a
// client's data. That a value changes is no such evidence, because the id of a new order changes too.
func (f *field) nature() judgement {
	const mayBeData = " Make the servers equal, or mask the value if you know that no client relies on it."
	switch {
	case f.isHostName:
		return judgement{WorksWithMasks, "Always the same on each server: a name. Equal names are better than a mask."}
	case f.places[0].header() == "last-modified", f.places[0].header() == "etag":
		return judgement{Unsure, "HTTP clients send the value of this header back. Copy the servers' files with their times."}
	case f.all(place.isClock):
		return judgement{WorksWithMasks, "A time. Two clocks do not always agree."}
	case f.places[0].class != wordValue:
	case f.all(place.isMeasurement):
		return judgement{WorksWithMasks, "A number that each server measures for itself."}
	case f.countsConnections():
		return judgement{WorksWithMasks, "A counter of connections. Health checks make such counters differ."}
	case f.all(place.isAboutServer):
		return judgement{WorksWithMasks, "An id in a greeting or a header, which no client has sent back. If it is a challenge, then " +
			"only logins that ignore it can have two legs."}
	}
	isConstant := f.all(func(p place) bool { return p.values() == f.places[0].values() })
	if isConstant && len(f.places) > 1 {
		return judgement{Unsure, "Always the same on each server: a name, a setting or stored data." + mayBeData}
	}
	return judgement{Unsure, "It may be a mere measurement, but also stored data, the id of something new, a length or a checksum." + mayBeData}
}

var (
	plainWord        = prefix(`[A-Za-z][a-z]{0,9}\z|[A-Z]{1,10}\z`)
	duration         = prefix(numberPattern + ` ?(?:[mun]s|µs|[mu]secs?|milliseconds?)\b|\d+\.\d{3,} ?s`)
	measurementLabel = regexp.MustCompile(`(?i)\b(?:uptime|load|elapsed|took)(?:\.value)?\W+\z`)
)

func (p place) isMeasurement() bool {
	return duration.Match(p.text[0][p.begin[0]:]) || number.Match(p.value(0)) && measurementLabel.Match(p.line())
}

// countsConnections reports whether the backup's number has gained exactly one on the primary's number with each probe.
func (f *field) countsConnections() bool {
	leads, probes := map[int]bool{}, map[int]bool{}
	for _, p := range f.places {
		primary, primaryErr := strconv.Atoi(string(p.core()[0]))
		backup, backupErr := strconv.Atoi(string(p.core()[1]))
		if primaryErr != nil || backupErr != nil {
			return false
		}
		leads[backup-primary-p.conn.probes] = true
		probes[p.conn.probes] = true
	}
	return len(leads) == 1 && len(probes) > 1
}

// isReordered reports whether the place's exchange differs only in the order of its bytes, and that in more than one value.
func (p place) isReordered() bool {
	var balance [256]int
	for side, text := range p.text {
		for _, b := range text {
			balance[b] += 1 - 2*side
		}
	}
	isOnlyValue := p.class == wordValue && len(p.earlier) == 0 && advance(p.end, p.agreeing(p.end)) == p.ends()
	return balance == [256]int{} && !isOnlyValue
}

// suitsSeveralUsers reports whether the field's mask also matches for a client that has sent something else. If all clients
// have sent the same, the service has no users, and any second connection will do.
func (t *Trial) suitsSeveralUsers(f *field) bool {
	own := f.places[0].conn
	hasUsers := slices.ContainsFunc(t.conns, func(c *Conn) bool { return !bytes.Equal(c.sent, own.sent) })
	return slices.ContainsFunc(t.conns, func(c *Conn) bool {
		isOther := c != own && (!hasUsers || !bytes.Equal(c.sent, own.sent))
		return isOther && (f.mask.Match(c.received) || slices.ContainsFunc(f.places, func(p place) bool { return p.conn == c }))
	})
}

// assessReturn looks for a value of the primary in the requests that have followed it. nature is the verdict by the values.
func (t *Trial) assessReturn(f *field, nature Verdict) (j judgement, found bool) {
	searched := map[string]bool{}
	for _, p := range f.places {
		value := p.core()[0]
		if p.isClock() || f.isHostName || p.class == binaryValue {
			value = []byte(p.values()[0])
		}
		isOwn := p.class.isValue() && !bytes.Equal(p.value(0), p.value(1))
		if !isOwn || searched[string(value)] {
			continue
		}
		searched[string(value)] = true
		request := t.findReturn(p, value)
		if request == nil || nature == WorksWithMasks && f.isSentAnyway(value) {
			continue
		}
		evidence := fmt.Sprintf("Only the first server has sent %s, and a later request contains it: %s. ", quote(value), quote(request))
		switch {
		case f.isHostName:
			return judgement{Unsure, evidence + "Give both servers the same name, and try again."}, true
		case len(value) < minUnique, p.isClock(), plainWord.Match(value):
			return judgement{Unsure, evidence + "That may be chance. If not, the backup does the wrong thing, and no mask is safe."}, true
		}
		return judgement{CannotWork, evidence + "The backup does not know this value."}, true
	}
	return j, false
}

// isSentAnyway reports whether all clients have sent a short value, also a client that has got only other values.
func (f *field) isSentAnyway(value []byte) bool {
	hasGotIt := map[*Conn]bool{}
	for _, p := range f.places {
		hasGotIt[p.conn] = hasGotIt[p.conn] || bytes.Equal(p.core()[0], value)
	}
	isSentByAll := len(value) < minUnique && !f.isHostName
	oneLacksIt := false
	for c, has := range hasGotIt {
		isSentByAll = isSentByAll && indexWord(c.sent, value) >= 0
		oneLacksIt = oneLacksIt || !has
	}
	return isSentByAll && oneLacksIt
}

// findReturn returns a part of a later request that contains a value, or nil.
func (t *Trial) findReturn(p place, value []byte) []byte {
	const shownBefore = 16
	before, _ := p.conn.sentAround(p.event)
	isUnique := len(value) >= minUnique
	switch {
	case len(bytes.Trim(value, "\x00")) == 0, p.class == binaryValue && len(value) == 1: // any binary request has such bytes
		return nil
	case p.class == masked && !isUnique: // a match by chance must not discredit a mask that the service has already
		return nil
	case isUnique && bytes.Contains(before, value): // the value is the client's own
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
