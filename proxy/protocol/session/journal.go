package session

import (
	"bytes"
	"math"
	"slices"

	"sttcp/proxy/protocol/codec"
)

// Exchange is a request with its response.
type Exchange struct {
	ID      uint64 // from 1; increases with each exchange that enters the journal
	Request []byte // empty for a greeting
	// Response is what a joining server must send, apart from masked text.
	Response []byte
	// Pattern is an optional regular expression. If it is set, the server's answer must consist of a match, followed by
	// exactly Response. A pattern must not match an incomplete answer.
	Pattern string

	key string // names the state that the request sets, if a later request can override it
}

// The keys that several framers use.
const (
	keyAttempt  = "attempt" // the steps of a login that may still fail
	keyLogin    = "login"
	keySetting  = "set"
	keyOperator = "keep" // selected by session.first or session.keep
)

// exchangeOverhead is the size of the struct Exchange in bytes.
const exchangeOverhead = 96

func (e *Exchange) size() int {
	return exchangeOverhead + len(e.Request) + len(e.Response) + len(e.Pattern) + len(e.key)
}

// journal lists the exchanges that a new server must repeat.
type journal struct {
	exchanges []Exchange
	lastID    uint64
	epoch     uint32
	size      int // bytes of all exchanges
}

// Journal returns the exchanges to replay to a new server, in order. The caller must not modify them, and Abandon zeroes
// their bytes.
//
// The journal can change during a join. While epoch stays the same, the join only needs to replay the exchanges with higher
// IDs than it has sent. epoch changes when an exchange is removed without a replacement; the join must then start over.
func (s *Session) Journal() (all []Exchange, epoch uint32) {
	return s.journal.exchanges, s.journal.epoch
}

// record appends a copy of an exchange to the journal. A non-empty key makes it replace earlier exchanges with that key, as a
// second SELECT replaces the first. That is correct only if the new exchange fully overrides the old one, and no exchange in
// between depends on the old one.
func (s *Session) record(key string, e Exchange) {
	if key != "" {
		s.journal.delete(func(other string) bool { return other == key })
	}
	s.extend(key, e)
}

// extend appends a copy of an exchange to the journal, and keeps the earlier ones with its key.
func (s *Session) extend(key string, e Exchange) {
	if s.forbidden != "" {
		return
	}
	j := &s.journal
	j.lastID++
	e.ID = j.lastID
	e.key = key
	e.Request = bytes.Clone(e.Request)
	e.Response = bytes.Clone(e.Response)
	j.exchanges = append(j.exchanges, e)
	j.size += e.size()
	if j.size > s.rules.config.Limit {
		s.forbid(journalFull)
	}
}

// extendUnlessRepeated is like extend, but skips an idempotent request that is already recorded.
func (s *Session) extendUnlessRepeated(key string, e Exchange) {
	if !s.repeats(key, e.Request) {
		s.extend(key, e)
	}
}

// repeats reports whether the last exchange with a key has this request, and no login followed it.
func (s *Session) repeats(key string, request []byte) bool {
	for _, e := range slices.Backward(s.journal.exchanges) {
		if e.key == key || e.key == keyLogin {
			return e.key == key && bytes.Equal(e.Request, request)
		}
	}
	return false
}

// rename changes the key of all exchanges with the key from.
func (s *Session) rename(from, to string) {
	for i := range s.journal.exchanges {
		if e := &s.journal.exchanges[i]; e.key == from {
			e.key = to
			s.journal.size += len(to) - len(from)
		}
	}
}

// removeKey removes the exchanges with the given key. If there are any, joins in progress restart.
func (s *Session) removeKey(key string) { s.remove(func(other string) bool { return other == key }) }

// remove removes the exchanges whose keys match. If there are any, joins in progress restart.
func (s *Session) remove(matches func(key string) bool) {
	if s.journal.delete(matches) {
		s.journal.epoch++
	}
}

// delete removes the exchanges whose keys match. It works on a copy of the slice, because a running join may still be reading
// the original.
func (j *journal) delete(matches func(key string) bool) (found bool) {
	goes := func(e Exchange) bool { return matches(e.key) }
	if !slices.ContainsFunc(j.exchanges, goes) {
		return false
	}
	j.exchanges = slices.DeleteFunc(slices.Clone(j.exchanges), goes)
	j.measure()
	return true
}

func (j *journal) measure() {
	j.size = 0
	for i := range j.exchanges {
		j.size += j.exchanges[i].size()
	}
}

func (j *journal) wipe() {
	for _, e := range j.exchanges {
		clear(e.Request)
		clear(e.Response)
	}
	j.exchanges = nil
	j.size = 0
	j.epoch++
}

func (j *journal) transcode(c *codec.Codec) {
	codec.Number(c, &j.lastID, math.MaxInt64)
	codec.Number(c, &j.epoch, math.MaxUint32)
	var previous uint64
	codec.List(c, &j.exchanges, func(e *Exchange) {
		codec.Number(c, &e.ID, j.lastID)
		c.Require(e.ID > previous)
		previous = e.ID
		c.Bytes(&e.Request, &e.Response)
		codec.String(c, &e.Pattern)
		codec.String(c, &e.key)
	})
	j.measure()
}
