package clock

import (
	"encoding/json"
	"testing"
	"time"

	"sttcp/e2e/harness/fakeclock"
)

const day = 24 * time.Hour

func parse(t *testing.T, text []byte) time.Time {
	t.Helper()
	at, err := Parse(string(text))
	if err != nil {
		t.Fatal(err)
	}
	return at
}

func hasReading(at time.Time) bool { return at != at.Round(0) }

// The ages include a time before this host's boot, and a deadline.
func TestStepKeepsAge(t *testing.T) {
	for _, years := range fakeclock.Steps {
		for _, age := range []time.Duration{0, time.Second, 500 * day, -time.Minute} {
			want := time.Now().Add(-age)
			got := parse(t, fakeclock.StepWallClock([]byte(Format(want)), years))
			if !got.Equal(want) || !hasReading(got) {
				t.Errorf("after a step by %d years, %v has become %v", years, want, got)
			}
		}
	}
}

func TestTimeOfAnotherGateway(t *testing.T) {
	const boot, uptime = 7, 500 * day
	before := time.Now()
	Learn(Reading{boot, uptime})
	after := time.Now()
	got := convert(before.AddDate(8, 0, 0), Reading{boot, uptime - time.Minute}).Add(time.Minute)
	if got.Before(before) || got.After(after) {
		t.Errorf("the time is wrong by %v", got.Sub(before))
	}
}

func TestTimeOfAnotherBoot(t *testing.T) {
	want := time.Now().Add(-time.Hour)
	stored := fakeclock.Reboot([]byte(Format(want)))
	if got := parse(t, stored); !got.Equal(want.Round(0)) || !hasReading(got) {
		t.Errorf("without a step, %v has become %v", want, got)
	}
	if got := parse(t, fakeclock.StepWallClock(stored, -8)); got.After(time.Now()) {
		t.Errorf("after a step back, the time is %v", got)
	}
}

func TestJSON(t *testing.T) {
	for _, want := range []time.Time{{}, time.Time{}.Add(time.Second), time.Unix(1e9, 5), time.Now()} {
		encoded, err := json.Marshal(Of(want))
		if err != nil || len(encoded) != len(`""`+Format(time.Time{})) {
			t.Errorf("%s: %v", encoded, err)
		}
		var got Time
		if err := json.Unmarshal(encoded, &got); err != nil || !got.Equal(want) {
			t.Errorf("%v has become %v: %v", want, got, err)
		}
	}
	for _, invalid := range []string{`7`, `""`, `"2026-01-02T03:04:05.000000000Z"`} {
		if err := json.Unmarshal([]byte(invalid), new(Time)); err == nil {
			t.Errorf("%s is accepted", invalid)
		}
	}
}
