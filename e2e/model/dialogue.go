//go:build cgo

package model

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strconv"

	"sttcp/configs"
)

// verb is what a request of a join schedule does. The requests are commands of Redis, or lines with the same words.
// Each response is one line.
type verb uint8

const (
	reads   verb = iota
	logsIn       // the first request
	selects      // the last one of these determines all later responses
	begins       // a transaction
	queues
	commits
	writes // with HTTP: the request is not safe
)

// setsUpSession reports whether a request with this verb changes the session's state, and so may be replayed to a joining
// server.
func (v verb) setsUpSession() bool { return v == logsIn || v == selects }

// newDialogue returns the script of a join schedule.
func newDialogue(s *schedule) *script {
	r := rand.New(rand.NewPCG(s.seed, 100))
	sc := &script{}
	sc.addLine(s, r, cut(50, s.greeting), s.masked)
	for i, e := range s.exchanges {
		argument := string(cut(i, e.request))
		words := [...][]string{
			reads: {"GET", argument}, logsIn: {"AUTH", argument}, selects: {"SELECT", strconv.Itoa(i)},
			begins: {"MULTI"}, queues: {"GET", argument}, commits: {"EXEC"},
		}[e.verb]
		sc.requests = append(sc.requests, encodeRequest(s.plan.session.Framing, words))
		response, isFixed := []byte("+OK"), s.plan.session.Framing == configs.FramingRedis && e.verb != reads
		switch {
		case e.verb == queues:
			response = []byte("+QUEUED")
		case e.verb == commits:
			response = []byte("*0")
		case !isFixed:
			response = append([]byte("+"), cut(51+i, e.response)...)
		}
		sc.addLine(s, r, response, s.masked && !isFixed)
	}
	return sc
}

func encodeRequest(framing configs.Framing, words []string) (request []byte) {
	if framing != configs.FramingRedis {
		return fmt.Appendf(nil, "%s %s\r\n", words[0], words[1])
	}
	request = fmt.Appendf(nil, "*%d\r\n", len(words))
	for _, word := range words {
		request = fmt.Appendf(request, "$%d\r\n%s\r\n", len(word), word)
	}
	return request
}

// addLine adds a message with this text, or an empty one. Masked text follows its first byte.
func (sc *script) addLine(s *schedule, r *rand.Rand, text []byte, isMasked bool) {
	var parts []piece
	if len(text) > 0 {
		mask, rest := piece{masked: true}, append(text[1:len(text):len(text)], "\r\n"...)
		for l := 0; l < len(mask.of) && isMasked; l++ {
			mask.of[l] = fmt.Appendf(nil, "<%0*d>", 4+r.IntN(s.maskSpread+1), r.IntN(10000))
		}
		parts = []piece{{of: [2][]byte{text[:1], text[:1]}, first: true}, mask, {of: [2][]byte{rest, rest}}}
	}
	sc.pieces, sc.differs = append(sc.pieces, parts...), append(sc.differs, false)
	sc.addParts(parts)
}

// requestAt returns the index of the request that has the client's byte with this offset, and whether it begins there.
func (sc *script) requestAt(offset int) (index int, beginsThere bool) {
	for ; index < len(sc.requests) && offset >= len(sc.requests[index]); index++ {
		offset -= len(sc.requests[index])
	}
	return index, offset == 0
}

// isInTransaction reports whether a transaction is open before the request with this index.
func (s *schedule) isInTransaction(index int) bool {
	return index < len(s.exchanges) && (s.exchanges[index].verb == queues || s.exchanges[index].verb == commits)
}

// sessionState is what a server's program remembers of a connection.
type sessionState struct {
	isLoggedIn bool
	selected   int // index of the last SELECT
}

func (state *sessionState) apply(index int, v verb) {
	switch v {
	case logsIn:
		state.isLoggedIn = true
	case selects:
		state.selected = index
	}
}

// stateBefore returns the state of a server that has executed all requests before this index.
func (s *schedule) stateBefore(index int) (state sessionState) {
	for i, e := range s.exchanges[:index] {
		state.apply(i, e.verb)
	}
	return state
}

// findReplayed identifies the replayed request that a joining server has received, and advances the server's script to it. J2
// demands that the request sets up the session, and comes later than the previous request.
func (s *handler) findReplayed(have []byte) (isComplete bool) {
	w := s.server.world
	for i := s.answered; i < w.client.asked; i++ {
		request := s.script.requests[i]
		switch {
		case !w.exchanges[i].verb.setsUpSession():
		case bytes.HasPrefix(have, request):
			s.answered = i
			return true
		case bytes.HasPrefix(request, have):
			return false
		}
	}
	if len(have) > 0 {
		w.violated("J2: the joining s%d gets %.20q, which does not belong in the journal", s.server.node, have)
	}
	return false
}
