package explain

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"math"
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

// returnedHeaders are the HTTP headers whose values clients put into later requests (RFC 9110 and RFC 6265).
var returnedHeaders = []string{"etag", "last-modified", "location", "set-cookie"}

// judge decides what a field means for two legs. A mask counts as safe only with evidence that its value is not a client's data.
func (t *Trial) judge(f *field) judgement {
	first := f.places[0]
	nature := f.nature()
	if j, found := t.judgeReturn(f, nature.verdict); found {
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
	case f.mask == nil:
		return judgement{CannotWork, "The servers have responded differently, and no narrow mask covers that. If their data, names or " +
			"settings differ, make them equal and try again."}
	case slices.ContainsFunc(f.places, func(p place) bool { return slices.Contains(returnedHeaders, p.header()) }):
		return judgement{Unsure, "HTTP clients send the value of this header back. If it describes a file, copy the files with their times."}
	case nature.verdict == WorksWithMasks && !t.fitsSeveralUsers(f):
		return judgement{Unsure, "Only one connection has shown this text, so its mask may not fit the next user. Do the same as two users."}
	}
	return nature
}

// nature judges a field by its values.
func (f *field) nature() judgement {
	const mayBeData = " Make the servers equal, or use the mask if you know that no client relies on the value."
	switch {
	case f.isHostName:
		return judgement{WorksWithMasks, "Always the same on each server: a name. Equal names are better than a mask."}
	case f.all(place.isTime):
		return judgement{WorksWithMasks, "A time. Two clocks do not always agree."}
	case slices.ContainsFunc(f.places, place.isLength):
		return judgement{Unsure, "It may be the length of what follows. A failover between both would give the client a wrong length."}
	case f.places[0].class != wordValue:
	case f.all(place.isMeasurement):
		return judgement{WorksWithMasks, "A number that each server measures for itself."}
	case f.hasFixedDistance(func(p place) int { return p.conn.probes }) && !f.hasFixedDistance(nil):
		return judgement{WorksWithMasks, "A counter of connections. Health checks make such counters differ."}
	case f.all(place.isAboutServer):
		return judgement{WorksWithMasks, "An id or a number in a greeting or a header, which no client has sent back."}
	case f.changesByItself():
		return judgement{WorksWithMasks, "It changes on each server for the same request, and no client has sent it back: a measurement or an id."}
	}
	if len(f.places) > 1 && f.isConstant() {
		return judgement{Unsure, "Always the same on each server: a name, a setting or stored data." + mayBeData}
	}
	return judgement{Unsure, "It may be stored data, the id of something new, a checksum or a challenge." + mayBeData}
}

func (f *field) isConstant() bool {
	return f.all(func(p place) bool { return p.values() == f.places[0].values() })
}

var (
	duration         = prefix(numberPattern + ` ?(?:[mun]?s|µs|[mu]?secs?|(?:milli)?seconds?)\b`)
	measurementLabel = regexp.MustCompile(`(?i)\b(?:uptime|pid|load|elapsed|took)(?:\.value)?\W+\z`)
)

func (p place) isMeasurement() bool {
	return duration.Match(p.text[0][p.begin[0]:]) || number.Match(p.value(0)) && measurementLabel.Match(p.line())
}

// distance returns by how much the backup's number is greater, or NaN if the values are no numbers.
func (p place) distance() float64 {
	for _, values := range [][2][]byte{{p.value(0), p.value(1)}, p.core()} {
		a, errA := strconv.ParseFloat(string(values[0]), 64)
		b, errB := strconv.ParseFloat(string(values[1]), 64)
		if errA == nil && errB == nil {
			return b - a
		}
	}
	return math.NaN()
}

// hasFixedDistance reports whether the numbers are equally far apart at all places, except for what excess returns. excess may be nil.
func (f *field) hasFixedDistance(excess func(place) int) bool {
	const rounding = 1e-6
	distance := func(p place) float64 {
		if excess == nil {
			return math.Abs(p.distance()) // servers that share a counter take turns
		}
		return p.distance() - float64(excess(p))
	}
	return f.all(func(p place) bool { return math.Abs(distance(p)-distance(f.places[0])) < rounding })
}

// changesByItself reports whether each value is a number or an id that has changed when a client has repeated its request at once.
// Stored data change only by other requests, and two counters keep their distance.
func (f *field) changesByItself() bool {
	hasChanged, latest := map[string]bool{}, map[string]place{}
	for _, p := range f.places {
		key := string(p.request) + shapeOf(p.line())
		last, exists := latest[key]
		both := field{places: []place{last, p}}
		isMadeUp := number.Match(p.value(0)) || isRandom(string(p.value(0)))
		if exists && isMadeUp && p.repeats(last.exchange) && !both.isConstant() && !both.hasFixedDistance(nil) {
			hasChanged[key] = true
		}
		latest[key] = p
	}
	return len(hasChanged) == len(latest)
}

var farewell = prefix(`(?i)(?:quit|bye|exit|logout)?\s*\z`)

// repeats reports whether an exchange directly follows an earlier exchange with the same request, on the same or a new connection.
func (e *exchange) repeats(earlier *exchange) bool {
	now, _ := e.conn.sentAround(e.event)
	then, between := earlier.conn.sentAround(earlier.event)
	if e.conn == earlier.conn {
		return len(e.request) > 0 && len(now) == len(then)+len(e.request)
	}
	return bytes.Equal(now, e.request) && farewell.Match(between)
}

// isLength reports whether the values are numbers that differ as much as the lengths of the text after them.
func (p place) isLength() bool {
	growth := len(p.text[1][p.end[1]:]) - len(p.text[0][p.end[0]:])
	return p.header() == "content-length" || !p.isAboutServer() && growth != 0 && p.distance() == float64(growth)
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

// fitsSeveralUsers reports whether the field's mask matches in more than one connection.
func (t *Trial) fitsSeveralUsers(f *field) bool {
	own := f.places[0].conn
	return !f.all(func(p place) bool { return p.conn == own }) ||
		slices.ContainsFunc(t.conns, func(c *Conn) bool { return c != own && f.mask.Match(c.received) })
}

// judgeReturn looks for a value of the primary in the requests that have followed it. nature is the verdict by the values.
func (t *Trial) judgeReturn(f *field, nature Verdict) (j judgement, found bool) {
	const maxSearched = 64 // different values
	searched := map[string]bool{}
	for _, p := range f.places {
		value := p.core()[0]
		if p.isTime() || f.isHostName || p.class == binaryValue {
			value = []byte(p.values()[0])
		}
		isOwn := p.class.isValue() && !bytes.Equal(p.value(0), p.value(1))
		if !isOwn || searched[string(value)] || len(searched) == maxSearched {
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
		case len(value) < minUnique, p.isTime():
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
	occursAnywhere := len(bytes.Trim(value, "\x00")) == 0 || p.class == binaryValue && len(value) == 1 || p.class == masked && !isUnique
	if occursAnywhere || isUnique && bytes.Contains(before, value) {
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
