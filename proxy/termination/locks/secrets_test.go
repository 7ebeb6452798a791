package locks

import (
	"slices"
	"testing"
	"time"
)

func TestSecretsAreSharedAndReplaced(t *testing.T) {
	tables := twoWorkers(t)
	var daily []Secret // the newest first
	for day := range 2 * secretDays {
		now := time.Unix(0, 0).AddDate(0, 0, day)
		first, err := tables[day%2].Secrets(t.Context(), now)
		if err != nil || first[0] == (Secret{}) || slices.Contains(daily, first[0]) {
			t.Fatalf("day %d has no new secret: %v", day, err)
		}
		daily = slices.Insert(daily, 0, first[0])
		second, err := tables[1-day%2].Secrets(t.Context(), now.Add(time.Hour))
		if err != nil || !slices.Equal(second, daily[:min(len(daily), secretDays)]) {
			t.Fatalf("on day %d, the other worker has %d secrets, or other secrets: %v", day, len(second), err)
		}
	}
	if all, err := tables[0].Secrets(t.Context(), time.Unix(0, 0).AddDate(1, 0, 0)); err != nil || len(all) != 1 {
		t.Errorf("after a year without use, there are %d secrets: %v", len(all), err)
	}
}
