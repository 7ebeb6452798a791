package session

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"sttcp/e2e/golden"
)

func TestGoldenSessions(t *testing.T) {
	written, err := json.MarshalIndent(sampleSessions(t), "", "\t")
	if err != nil {
		t.Fatal(err)
	}
	var stored []storedSession
	if err := json.Unmarshal(golden.File(t, fmt.Sprintf("sessions-%d.json", FormatVersion), written), &stored); err != nil {
		t.Fatal(err)
	}
	for _, former := range stored {
		own := former.replay(t)
		if !bytes.HasPrefix(own.Marshal(), former.State) { // former versions skip further variables at the end
			t.Errorf("%s, %s: this version writes another state: increase FormatVersion", former.Keys, former.Name)
		}
		read, err := Unmarshal(own.rules, former.State)
		if err != nil {
			t.Errorf("%s, %s: %v", former.Keys, former.Name, err)
		} else if got, want := describeSession(read), describeSession(own); got != want {
			t.Errorf("%s, %s: read %s, want %s", former.Keys, former.Name, got, want)
		}
	}
}

// storedSession is a conversation, and the state that a version has written after it.
type storedSession struct {
	Keys, Name string
	Turns      [][]byte
	State      []byte
}

func (stored storedSession) replay(t *testing.T) *Session {
	s := New(rulesOf(t, stored.Keys))
	for i, turn := range stored.Turns {
		s.Read(Direction(i%2), turn)
	}
	return s
}

// sampleSessions returns the first short conversations of each protocol.
func sampleSessions(t *testing.T) (all []storedSession) {
	const perProtocol, maxBytes = 8, 1000
	add := func(keys string, cases []conversation) {
		for _, c := range cases[:min(len(cases), perProtocol)] {
			if len(strings.Join(c.turns, "")) > maxBytes {
				continue
			}
			s := storedSession{Keys: keys, Name: c.name}
			for _, turn := range c.turns {
				s.Turns = append(s.Turns, []byte(turn))
			}
			s.State = s.replay(t).Marshal()
			all = append(all, s)
		}
	}
	for _, p := range protocols {
		add(p.keys, p.cases)
	}
	add("session: {replay: login, framing: postgres}", postgresCases())
	add("session: {replay: login, framing: redis}", redisCases())
	return all
}
