package session

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sttcp/configs"
)

// dbCase is a conversation with a database, and the state of its session afterwards.
type dbCase struct {
	name     string
	turns    []string // requests and answers in turn
	position Position
	obstacle Obstacle
	journal  []string // its requests
}

func dbRules(framing configs.Framing) *Rules {
	return NewRules(&configs.Service{Session: configs.Session{Replay: configs.ReplayLogin, Framing: framing, Limit: 4096}})
}

// dbPlay passes the turns to a new session. feed may replace the session.
func dbPlay(r *Rules, turns []string, feed func(s *Session, d Direction, data []byte) *Session) *Session {
	s := New(r)
	for i, turn := range turns {
		s = feed(s, Direction(i%2), []byte(turn))
	}
	return s
}

func dbAtOnce(s *Session, d Direction, data []byte) *Session {
	s.Read(d, data)
	return s
}

// dbByBytes skips each byte that the session does not need.
func dbByBytes(s *Session, d Direction, data []byte) *Session {
	for i := range data {
		if s.Opaque(d) > 0 {
			s.Skip(d, 1)
		} else {
			s.Read(d, data[i:i+1])
		}
	}
	return s
}

func dbCopy(t *testing.T, s *Session) *Session {
	t.Helper()
	duplicate, err := Unmarshal(s.rules, s.Marshal())
	if err != nil {
		t.Fatal(err)
	}
	return duplicate
}

func dbSummary(position Position, obstacle Obstacle, journal []string) string {
	return fmt.Sprintf("position %d, obstacle %q, journal %q", position, obstacle, journal)
}

func dbSummaryOf(s *Session) string {
	var requests []string
	exchanges, _ := s.Journal()
	for _, e := range exchanges {
		requests = append(requests, string(e.Request))
	}
	return dbSummary(s.Position(), s.Obstacle(), requests)
}

// dbCheck plays each case at once, byte by byte, and with each possible cut, at which the session is marshalled.
func dbCheck(t *testing.T, framing configs.Framing, cases []dbCase) {
	checkCases(t, dbRules(framing), cases)
}

func checkCases(t *testing.T, r *Rules, cases []dbCase) {
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			check := func(how string, s *Session) {
				if got, want := dbSummaryOf(s), dbSummary(c.position, c.obstacle, c.journal); got != want {
					t.Fatalf("%s:\n got %s\nwant %s", how, got, want)
				}
			}
			check("at once", dbPlay(r, c.turns, dbAtOnce))
			check("byte by byte", dbPlay(r, c.turns, dbByBytes))
			for cut := range len(strings.Join(c.turns, "")) {
				rest := cut
				check(fmt.Sprint("cut at ", cut), dbPlay(r, c.turns, func(s *Session, d Direction, data []byte) *Session {
					head := rest
					if rest -= len(data); head < 0 || head >= len(data) {
						return dbAtOnce(s, d, data)
					}
					s.Read(d, data[:head])
					return dbAtOnce(dbCopy(t, s), d, data[head:])
				}))
			}
		})
	}
}

// dbFuzz checks that cuts and marshalling change nothing, that no marshalled state makes the framer panic, and that
// the journal has only what mayReplay permits.
func dbFuzz(f *testing.F, framing configs.Framing, cases []dbCase, mayReplay func(request []byte) bool) {
	const separator = "\xfe\xfe"
	r := dbRules(framing)
	for _, c := range cases {
		half := dbPlay(r, c.turns[:len(c.turns)/2], dbAtOnce)
		f.Add(strings.Join(c.turns, separator), half.Marshal())
	}
	f.Fuzz(func(t *testing.T, conversation string, state []byte) {
		turns := strings.Split(conversation, separator)
		s := dbPlay(r, turns, dbAtOnce)
		cut := dbPlay(r, turns, func(s *Session, d Direction, data []byte) *Session { return dbCopy(t, dbByBytes(s, d, data)) })
		if got, want := dbSummaryOf(cut), dbSummaryOf(s); got != want {
			t.Errorf("byte by byte: %s\nat once: %s", got, want)
		}
		exchanges, _ := s.Journal()
		for _, e := range exchanges {
			if _, err := regexp.Compile(e.Pattern); err != nil || !mayReplay(e.Request) {
				t.Errorf("the journal has %q with the pattern %q: %v", e.Request, e.Pattern, err)
			}
		}
		if s, err := Unmarshal(r, state); err == nil {
			for i, turn := range turns {
				dbByBytes(s, Direction(i%2), []byte(turn))
			}
		}
	})
}

// dbCheckCost checks the size of a session after a login, and that further turns allocate nothing.
func dbCheckCost(t *testing.T, framing configs.Framing, login, ordinary []string) {
	s := dbPlay(dbRules(framing), login, dbAtOnce)
	if s.journal.size == 0 || s.journal.size > 1024 {
		t.Errorf("the login's journal has %d bytes, want 1 to 1024", s.journal.size)
	}
	var turns [][]byte
	for _, turn := range ordinary {
		turns = append(turns, []byte(turn))
	}
	allocations := testing.AllocsPerRun(100, func() {
		for i, turn := range turns {
			s.Read(Direction(i%2), turn)
		}
	})
	if allocations > 0 || s.Position() != AtBoundary || s.Obstacle() != "" {
		t.Errorf("ordinary requests cost %v allocations, and leave %s", allocations, dbSummaryOf(s))
	}
	t.Logf("journal: %d bytes; session: %d bytes", s.journal.size, s.Size())
}

// dbCheckPattern checks the pattern of the journal's last exchange. It must match no part of an answer.
func dbCheckPattern(t *testing.T, s *Session, accepted, refused []string) {
	t.Helper()
	exchanges, _ := s.Journal()
	pattern := regexp.MustCompile(exchanges[len(exchanges)-1].Pattern)
	for _, answer := range accepted {
		if !pattern.MatchString(answer) {
			t.Errorf("%q does not match %q", pattern, answer)
		}
		for n := range len(answer) {
			refused = append(refused, answer[:n])
		}
	}
	if i := slices.IndexFunc(refused, pattern.MatchString); i >= 0 {
		t.Errorf("%q matches %q", pattern, refused[i])
	}
}

func TestBacklogIsBounded(t *testing.T) {
	s := New(dbRules(configs.FramingRedis))
	s.Read(Requests, bytes.Repeat([]byte("PING\n"), maxBacklog/digestStart+2))
	if s.Obstacle() != tooManyRequests {
		t.Error(dbSummaryOf(s))
	}
}
