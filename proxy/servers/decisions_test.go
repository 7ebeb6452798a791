package servers

import (
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/types/catalog"
	"sttcp/takeover/clock"
)

func TestEncoding(t *testing.T) {
	at := time.Date(2026, 12, 20, 12, 0, 0, 5, time.UTC)
	d := newDecisions(groupOf(serverNames, configs.Service{Name: "db", Stateful: true}))
	d.Ballot, d.Number, d.Plane, d.Primary = 3, 9, "p1", 1
	d.Services[0].Frozen = clock.Of(at)
	d.Servers[0].AdminState, d.Servers[0].Stale = Drain, newTimedReason("it does not answer", at)
	d.Servers[1].Diverged, d.Servers[1].Missed = newTimedReason(`line "7"`, at), newTimedReason("restart", at)
	d.Servers[1].Programs[0] = ServiceServerDecisions{Down: CheckSilent, Waits: true, Identity: "aa", AwaySince: clock.Of(at)}
	named := catalog.Endpoints{Addresses: []netip.Addr{netip.MustParseAddr("fd00::7")}, HostName: "db.example", Ports: []configs.PortRange{{First: 20, Last: 21}}}
	m := PersistentState{Groups: []Decisions{d}, Stale: []StaleProgram{{Location: named, TimedReason: TimedReason{"lag", clock.Of(at)}}}}
	b, err := m.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := Decode(b); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("%s: %+v, %v", b, got, err)
	}
	good := string(b)
	ofLaterBuild := strings.NewReplacer(`"number"`, `"added":{"a":[1]},"number"`, `"at"`, `"added":1,"at"`, `"down"`, `"added":"","down"`)
	if got, err := Decode([]byte(ofLaterBuild.Replace(good))); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("with unknown fields: %+v, %v", got, err)
	}
	m.Groups[0].Servers[1].Programs[0].Down = Hanging
	if got, err := Decode([]byte(strings.Replace(good, `"down":"silent"`, `"down":"hangs","hangs":true`, 1))); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("with a hung server of version 0.4: %+v, %v", got, err)
	}
	for name, bad := range map[string]string{
		"cut":                 good[:len(good)-1],
		"more":                good + "{}",
		"unknown admin state": strings.Replace(good, `"drain"`, `"dry"`, 1),
		"unknown primary":     strings.Replace(good, `"primary":1`, `"primary":2`, 1),
		"a program is absent": strings.Replace(good, `"10.0.0.49 1000",`, ``, 1),
		"no port":             strings.Replace(good, `49 1000`, `49`, 1),
		"no server":           `{"groups":[{"primary":0,"servers":null}]}`,
	} {
		if _, err := Decode([]byte(bad)); err == nil || !strings.HasPrefix(err.Error(), "decode decisions about servers: ") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestRecall edits the configuration of a service whose first server is primary and whose second one lacks data. The digit in a
// server's name stands for its machine. In a result, a star marks the primary, and a minus a stale server.
func TestRecall(t *testing.T) {
	now := time.Unix(1e9, 0)
	db := configs.Service{Name: "db", Stateful: true}
	renamed := configs.Service{Name: "other", Stateful: true}
	web := configs.Service{Name: "db"}
	direct := configs.Service{Name: "direct", Ports: []configs.PortRange{{First: 7000, Last: 7000}}}
	type edit struct {
		service configs.Service
		servers string
	}
	for name, c := range map[string]struct {
		edits []edit
		want  string
	}{
		"no edit":                             {[]edit{{db, "s1 s2"}}, "*s1 -s2"},
		"another order":                       {[]edit{{db, "s2 s1"}}, "-s2 *s1"},
		"other names":                         {[]edit{{renamed, "a2 b1"}}, "-a2 *b1"},
		"the backup is replaced":              {[]edit{{db, "s1 s3"}}, "*s1 -s3"},
		"the primary is replaced":             {[]edit{{db, "s2 s3"}}, "*-s2 -s3"},
		"both are replaced":                   {[]edit{{db, "s3 s4"}}, "*-s3 -s4"},
		"a mistake is undone":                 {[]edit{{db, "s3 s2"}, {db, "s4 s2"}, {db, "s1 s2"}}, "*s1 -s2"},
		"a stateless service stays meanwhile": {[]edit{{direct, "s2"}, {direct, "s2"}, {db, "s2 s1"}}, "-s2 *s1"},
		"the backup leaves and returns":       {[]edit{{db, "s1"}, {db, "s2 s1"}}, "-s2 *s1"},
		"a server leaves, then the service":   {[]edit{{db, "s1"}, {}, {db, "s3 s1"}}, "-s3 *s1"},
		"the service leaves and returns":      {[]edit{{}, {db, "s2 s1"}}, "-s2 *s1"},
		"stateless keeps the lack":            {[]edit{{web, "s1 s2"}}, "*s1 -s2"},
		"stateless takes a new server":        {[]edit{{web, "s1 s3"}}, "*s1 s3"},
		"stateless, away, and back":           {[]edit{{web, "s1 s3"}, {web, "s1 s2"}}, "*s1 -s2"},
		"stateful again trusts the primary":   {[]edit{{web, "s1 s3"}, {db, "s3 s1"}}, "-s3 *s1"},
	} {
		t.Run(name, func(t *testing.T) {
			first := newDecisions(groupOf(serverNames, db))
			first.Servers[1].Stale = newTimedReason("lag", now)
			m := PersistentState{Groups: []Decisions{first}}
			var names []string
			for _, e := range c.edits {
				if names = strings.Fields(e.servers); len(names) == 0 {
					m = m.Outside(nil)
					continue
				}
				services := groupOf(names, e.service)
				for i := range names {
					services[0].Servers[i].Port = 1000
				}
				m = PersistentState{Groups: []Decisions{m.Restore(services, now)}}.With(m.Outside(services))
			}
			d := m.Groups[0]
			for i := range names {
				names[i] = pick(i == d.Primary, "*", "") + pick(d.whyStale(0, i) != nil, "-", "") + names[i]
			}
			if got := strings.Join(names, " "); got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}

// What an operator has said about a server stays with its host name, even if the name gets the address of another server.
func TestAdminStateFollowsHostName(t *testing.T) {
	named := func(servers ...string) catalog.Group {
		services := groupOf(servers, configs.Service{Name: "web"})
		for i, name := range servers {
			services[0].Servers[i].Host = name[:1] + ".example"
		}
		return services
	}
	prev := newDecisions(named("a1", "b2"))
	prev.Servers[0].AdminState = Maint
	prev.Servers[0].Programs[0] = ServiceServerDecisions{AdminState: Drain, Waits: true}
	for _, servers := range [][]string{{"a2", "b1"}, {"a3", "b1"}, {"a2", "b3"}, {"c1", "b2"}} {
		if d := restore(prev, named(servers...), time.Unix(1e9, 0)); !reflect.DeepEqual(d.Servers, prev.Servers) {
			t.Errorf("%v: %+v", servers, d.Servers)
		}
	}
}

// Another gateway may have given a machine to another replica. The state stays with the replica only if the machine has gone.
func TestAdminStateOfReplicaFollowsMachine(t *testing.T) {
	replicas := func(servers ...string) catalog.Group {
		services := groupOf(servers, configs.Service{Name: "web"})
		for i, name := range servers {
			server := &services[0].Servers[i]
			server.Name, server.Host, server.IsReplica = name[:1], "web.example", true
		}
		return services
	}
	prev := newDecisions(replicas("a1", "b2"))
	prev.Servers[0].AdminState = Maint
	for servers, want := range map[[2]string]int{{"a2", "b1"}: 1, {"a3", "b1"}: 1, {"a3", "b2"}: 0} {
		d := restore(prev, replicas(servers[:]...), time.Unix(1e9, 0))
		if d.Servers[want].AdminState != Maint || d.Servers[1-want].AdminState == Maint {
			t.Errorf("%v: %+v, want only server %d in maintenance", servers, d.Servers, want)
		}
	}
}

// A stateless service that leads to the same program knows nothing about its data.
func TestRecallPrefersStatefulService(t *testing.T) {
	now := time.Unix(1e9, 0)
	db := configs.Service{Name: "db", Stateful: true}
	prev := newDecisions(groupOf(serverNames, configs.Service{Name: "direct"}, db))
	prev.Services[0].Programs = prev.Services[1].Programs
	prev.Primary, prev.Servers[0].Stale = 1, newTimedReason("lag", now)
	moved := groupOf(serverNames, db)
	for i := range moved[0].Servers {
		moved[0].Servers[i].Port = prev.Services[1].Location.Ports[0].First
	}
	if d := restore(prev, moved, now); d.Primary != 1 || d.Servers[0].Stale == nil || d.Servers[1].Stale != nil {
		t.Errorf("%+v", d)
	}
}

// TestRecallOfDoubts begins with two servers that are not stale, and of which the first is primary.
func TestRecallOfDoubts(t *testing.T) {
	now := time.Unix(1e9, 0)
	db := configs.Service{Name: "db", Stateful: true, Legs: 2}
	ftp, oneLeg := configs.Service{Name: "ftp", Legs: 2}, configs.Service{Name: "ftp", Legs: 1}
	upload := func(d *Decisions) { d.Services[0].HasUploads = true }
	for name, c := range map[string]struct {
		from, to configs.Service
		change   func(*Decisions)
		servers  string
		stale    []bool
	}{
		"a backup replaces the primary":  {db, db, func(*Decisions) {}, "s2 s3", []bool{false, true}},
		"a diverged one does not":        {db, db, func(d *Decisions) { d.Servers[1].Diverged = &TimedReason{} }, "s2 s3", []bool{true, true}},
		"nor one that is away":           {db, db, func(d *Decisions) { d.Servers[1].Programs[0].AwaySince = clock.Of(now) }, "s2 s3", []bool{true, true}},
		"a new server without uploads":   {ftp, ftp, func(*Decisions) {}, "s1 s3", []bool{false, false}},
		"a new server lacks the uploads": {ftp, ftp, upload, "s1 s3", []bool{false, true}},
		"one leg mirrors nothing":        {oneLeg, oneLeg, upload, "s1 s3", []bool{false, false}},
		"a second leg after uploads":     {oneLeg, ftp, upload, "s1 s2", []bool{false, true}},
	} {
		prev := newDecisions(groupOf(serverNames, c.from))
		c.change(&prev)
		d := restore(prev, groupOf(strings.Fields(c.servers), c.to), now)
		if got := []bool{d.whyStale(0, 0) != nil, d.whyStale(0, 1) != nil}; !reflect.DeepEqual(got, c.stale) {
			t.Errorf("%s: stale %v, want %v", name, got, c.stale)
		}
	}
}

// Any SSH command may have changed the data, although no upload or miss was recorded.
func TestServerAddedToStatefulSSHIsStale(t *testing.T) {
	now := time.Unix(1e9, 0)
	before, ssh := configs.Service{Name: "ssh", Legs: 2}, configs.Service{Name: "ssh", Legs: 2, KeepsData: true}
	d := restore(newDecisions(groupOf(serverNames, before)), groupOf(serverNames, ssh), now)
	if d.whyStale(0, 0) != nil || d.whyStale(0, 1) != nil {
		t.Errorf("the new key has made a server stale: %+v", d)
	}
	if d = restore(d, groupOf([]string{"s1", "s3"}, ssh), now); d.whyStale(0, 0) != nil || d.whyStale(0, 1) == nil {
		t.Errorf("only s3 must be stale: %+v", d)
	}
}

// A standby gets a new Group with each version of the decisions. Its data plane may still have the freeze of the former one.
func TestNewGroupEndsFreeze(t *testing.T) {
	services := groupOf(serverNames, configs.Service{Name: "web"})
	if _, effects := New(services, newDecisions(services), StartupState{}, time.Now()); !slices.Contains(effects, Effect(SetFreeze{On: false})) {
		t.Errorf("effects %+v", effects)
	}
}
