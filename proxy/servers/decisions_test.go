package servers

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
)

func TestDecisions(t *testing.T) {
	at := time.Date(2026, 12, 20, 12, 0, 0, 5, time.UTC)
	r := Decisions{
		Ballot: 3, Number: 9, Plane: "p1", Primary: "s2",
		Servers: []ServerDecisions{
			{Name: "s1", AdminState: Drain, Stale: &Note{"it does not answer", at}},
			{Name: "s2", Diverged: &Note{`line "7"`, at}, Missed: &Note{"restart", at}, Services: map[string]ProgramDecisions{"db": {Down: "time-out", Waits: true, Identity: "aa"}}},
		},
		Frozen: map[string]time.Time{"db": at},
	}
	b, err := r.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := Decode(b); err != nil || !reflect.DeepEqual(got, r) {
		t.Errorf("%s: %+v, %v", b, got, err)
	}
	good := string(b)
	ofLaterBuild := strings.NewReplacer(`"number"`, `"added":{"a":[1]},"number"`, `"name"`, `"added":1,"name"`, `"down"`, `"added":"","down"`)
	if got, err := Decode([]byte(ofLaterBuild.Replace(good))); err != nil || !reflect.DeepEqual(got, r) {
		t.Errorf("with unknown fields: %+v, %v", got, err)
	}
	for name, bad := range map[string]string{
		"empty":               "",
		"cut":                 good[:len(good)-1],
		"more":                good + "{}",
		"unknown admin state": strings.Replace(good, `"drain"`, `"dry"`, 1),
		"unknown primary":     strings.Replace(good, `"primary":"s2"`, `"primary":"s3"`, 1),
		"server twice":        strings.Replace(good, `"name":"s1"`, `"name":"s2"`, 1),
		"no server":           `{"ballot":0,"number":0,"primary":"","servers":null}`,
	} {
		if _, err := Decode([]byte(bad)); err == nil || !strings.HasPrefix(err.Error(), "decode decisions about servers: ") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestOtherServers checks decisions from another configuration: new servers are stale, and the primary must be configured.
func TestOtherServers(t *testing.T) {
	now := time.Unix(1e9, 0)
	decided := Decisions{Primary: "s1", Servers: []ServerDecisions{{Name: "s1"}, {Name: "s2", Stale: &Note{"lag", now}}}}
	for _, c := range []struct {
		servers  []string
		stateful bool
		primary  string
		stale    []bool
	}{
		{[]string{"s1", "s2"}, true, "s1", []bool{false, true}},
		{[]string{"s2", "s1"}, true, "s1", []bool{true, false}},
		{[]string{"s1", "s3"}, true, "s1", []bool{false, true}},
		{[]string{"s2", "s3"}, true, "s2", []bool{true, true}}, // both are stale, so an operator must promote one
		{[]string{"s3", "s4"}, true, "s3", []bool{true, true}}, // one of them may be s2 with another name
		{[]string{"s1", "s3"}, false, "s1", []bool{false, false}},
	} {
		got := decided.adaptTo(groupOf(c.servers, configs.Service{Name: "db", Stateful: c.stateful}), now)
		if got.Primary != c.primary || (got.Servers[0].Stale != nil) != c.stale[0] || (got.Servers[1].Stale != nil) != c.stale[1] {
			t.Errorf("%v: %+v", c.servers, got)
		}
	}
}
