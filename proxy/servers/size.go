package servers

import (
	"encoding/json"
	"math"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"sttcp/proxy/types/catalog"
	"sttcp/takeover/clock"
)

// maxReason limits the length of a note's reason in JSON. A reason can contain text from a server or client, such as a
// header's name, which must not inflate the state file.
const maxReason = 256

// intentsSize is enough for the Intents of a service in JSON, even if reloads have left dozens of workers that all write.
const intentsSize = 4 << 10

// newNote returns a note whose reason is cut off at maxReason.
func newNote(reason string, since time.Time) *Note {
	reason = reason[:min(len(reason), maxReason)]
	for encodedLength(reason) > maxReason {
		_, last := utf8.DecodeLastRuneInString(reason)
		reason = reason[:len(reason)-last]
	}
	return &Note{reason, clock.Of(since)}
}

func encodedLength(text string) int {
	encoded, _ := json.Marshal(text) // it cannot fail for a string
	return len(encoded)
}

// Largest returns dummy decisions whose encoding is at least as long as that of any real decisions of the group. The daemon
// uses them to reserve disk space.
func Largest(services catalog.Group, gateways []string) Decisions {
	const longestNumber = 1<<64 - 1
	longestTime := clock.Of(LongAgo) // all times have the same length
	note := &Note{strings.Repeat("x", maxReason), longestTime}
	history := &History{map[string]Miss{}}
	for _, name := range gateways {
		history.ByGateway[name] = Miss{Version: longestNumber / 2, IsCopied: true}
	}
	d := newDecisions(services)
	d.Ballot = longestNumber
	d.Number = longestNumber
	d.Plane = note.Reason
	d.Primary = len(d.Servers) - 1
	for v := range d.Services {
		d.Services[v].Conversions = longestNumber
		d.Services[v].Frozen = longestTime
		d.Services[v].FreezeLimit = longestNumber / 2
		d.Services[v].FreezeID = strconv.FormatInt(math.MinInt64, 36)
		d.Services[v].HasFreezeExpired = true
		d.Services[v].IsNew = true
		d.Services[v].Agreement = Agreement{HasAgreed: true, LastDifference: note, UnprotectedSince: longestTime}
		d.Services[v].PartialWriteAt = longestTime
		d.Services[v].HasUploads = true
		d.Services[v].Intents = Intents{note.Reason: longestNumber} // an edit of the protocol can leave an intent behind
		if services[v].Config.IsFTP() {
			d.Services[v].Intents = Intents{strings.Repeat("x", intentsSize): longestNumber}
		}
	}
	for i := range d.Servers {
		s := &d.Servers[i]
		*s = ServerDecisions{AdminState: Drain, Stale: note, Diverged: note, Missed: note, Programs: s.Programs}
		for v := range s.Programs {
			s.Programs[v] = ProgramDecisions{
				Down: CheckDeclined, Hangs: true, Waits: true, Identity: identityOf("x"), AdminState: Drain,
				Declines: true, DropsLegs: true, Stale: note, Drift: note, Loss: note, AwaySince: longestTime, IsPrecaution: true,
				History: history, IsExcused: true,
			}
		}
	}
	return d
}
