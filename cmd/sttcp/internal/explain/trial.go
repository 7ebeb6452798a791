// Package explain shows how the responses of two servers differ, and determines whether a service can have two legs. It is the analysis
// behind `sttcp try` and `sttcp compare`. The package reads no clock, and its only output is text.
//
// A ComparedConn aligns the two streams of a connection and cuts them into exchanges (conn.go). The ranges in which the responses of an
// exchange differ are called spans (diff.go). Spans at the same place in several exchanges form a field (field.go). Each field gets a mask
// (mask.go) and a verdict based on the evidence (evidence.go). The worst of these is the Trial's verdict (report.go). Equal responses also
// matter if they contain the current time (clock.go).
package explain

import (
	"regexp"
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/proxy/streams/compare"
)

// These limits bound a Trial's memory. The report notes when they have caused evidence to be dropped.
const (
	maxConns         = 1000     // connections whose transcripts are kept
	maxSentBytes     = 2 << 20  // total for all clients
	maxReceived      = 16 << 10 // bytes per client
	maxExchangeBytes = 16 << 20 // applies separately to exchanges with and without a difference
	maxSpans         = 1000
)

// Server is one of the two servers of a trial.
type Server struct {
	Name string // for the report and its YAML
	Host string
	Port uint16
}

// Service is the operator's description of the service being tested.
type Service struct {
	Name     string
	Servers  [2]Server        // the primary and the backup
	Protocol configs.Protocol // with configs.ProtocolAuto, the first bytes choose the profile
	Masks    []*regexp.Regexp // in addition to those of the profile
	// IsConfigured means that the service comes from a file, where it may have other keys.
	IsConfigured bool
}

// Trial collects the evidence of all connections. Neither a Trial nor its connections are safe for concurrent use.
type Trial struct {
	service Service
	// obstacle applies to the whole service, whatever the responses are. A ComparedConn stops comparing once it finds an obstacle.
	obstacle reasonedVerdict
	doubts   []reasonedVerdict

	conns        []*ComparedConn
	sentBytes    int
	lacksTraffic bool // a request or an equal response was dropped because of a limit
	events       int  // counts the clients' writes, and so orders them
	lastRequest  time.Time

	exchanges     []*exchange // those with a difference
	exchangeBytes int

	equalExchanges []*exchange // the others
	equalBytes     int

	connCount, exchangeCount int
	compared                 int64 // bytes of the primary
	longestLag, longestIdle  time.Duration
	slowestResponse          time.Duration // from a request to the first byte of the primary
	hasClock                 bool          // see doubtClock
	hasHTTPWrite             bool          // a client sent a request such as POST
	hasUnasked               bool          // a server sent a message while all clients were silent
}

// NewTrial returns a Trial without connections.
func NewTrial(service Service) *Trial { return &Trial{service: service} }

// Doubt records a reason, as whole sentences, why the verdict can be at best Unsure.
func (t *Trial) Doubt(reason string) {
	if j := (reasonedVerdict{Unsure, reason}); len(t.doubts) < maxReasons && !slices.Contains(t.doubts, j) {
		t.doubts = append(t.doubts, j)
	}
}

func (t *Trial) masks() []*regexp.Regexp {
	return slices.Concat(t.service.Protocol.Masks(), t.service.Masks)
}

const tooManyDifferences = "The responses differ too often to examine each difference. Repeat the trial with less traffic."

// keep stores an exchange for the report.
func (t *Trial) keep(e *exchange) {
	const overhead = maxReceived / 4 // bytes of an exchange and its connection
	switch {
	case t.exchangeBytes < maxExchangeBytes:
		t.exchanges = append(t.exchanges, e)
		t.exchangeBytes += len(e.text[0]) + len(e.text[1]) + len(e.request) + overhead
	case !e.isEqualUnder(t.masks()):
		t.Doubt(tooManyDifferences)
	}
}

// keepEqual stores the response of an exchange without a difference, so that the report can search it for clocks, and for the values
// that a new mask would hide.
func (t *Trial) keepEqual(e *exchange) {
	const overhead = 256 // bytes of an exchange
	if t.equalBytes >= maxExchangeBytes {
		t.lacksTraffic = true
		t.doubtClock(e, t.masks())
		return
	}
	text := e.text[0]
	t.equalExchanges = append(t.equalExchanges, &exchange{responsePair: responsePair{[2][]byte{text, text}, e.from}, clocks: e.clocks})
	t.equalBytes += len(text) + overhead
}

// exchange is a request with both responses, or with a piece of long responses.
type exchange struct {
	responsePair
	conn          *ComparedConn
	request       []byte // only the beginning
	isGreeting    bool   // the client has sent nothing yet except Telnet options
	isDelivered   bool   // the client has received the first byte
	event         int    // Trial.events at that moment
	isOfOneServer bool   // one server closed the connection instead of responding

	arrivals    []arrival   // until the exchange is finished
	clocks      []textRange // where the response contains the current time
	differences []textRange // set by Trial.fields
}

// isEqualUnder reports whether the gateway would find the responses equal.
func (p responsePair) isEqualUnder(masks []*regexp.Regexp) bool {
	return compare.UnderMasks(masks, p.text, [2]int{p.from, p.from}, true).Equal == p.ends()
}

func prefix(pattern string) *regexp.Regexp { return regexp.MustCompile(`\A(?:` + pattern + `)`) }

// isTelnetOption reports whether data begins with WILL, WONT, DO, DONT or SB (RFC 854).
func isTelnetOption(data []byte) bool {
	const iac, sb = 255, 250
	return len(data) > 2 && data[0] == iac && sb <= data[1] && data[1] < iac
}

// recognise returns the protocol of a connection's first bytes, or configs.ProtocolAuto.
func recognise(sent, received []byte) configs.Protocol {
	protocol := configs.Recognise(sent, received)
	if protocol == configs.ProtocolAuto && isTelnetOption(received) { // a signature cannot match these bytes, which are not UTF-8
		return configs.ProtocolTelnet
	}
	return protocol
}
