package page

import (
	"os"
	"slices"
	"strings"
	"time"

	"sttcp/cmd/admin/events"
	"sttcp/proxy/servers"
)

// maxEntries is the length of the time line.
const maxEntries = 100

// entry is an event in the time line.
type entry struct {
	ID     uint64    `json:"id"`
	Time   time.Time `json:"time"`
	Kind   string    `json:"kind"` // failover, join, server or gateway
	Tone   tone      `json:"tone"`
	Title  string    `json:"title"`
	Detail string    `json:"detail,omitempty"`
}

// wordings has the events that the time line shows, by their messages. $NAME stands for an attribute. Other events and other
// attributes stay private, because they can contain what only root may read, such as the output of a notify command.
var wordings = map[string]entry{
	"connections failed over":                         {Kind: "failover", Tone: good, Title: "$connections failed over", Detail: "$service: from $from to $to"},
	"server joined connections":                       {Kind: "join", Tone: good, Title: "$server joined $connections", Detail: "$service"},
	"joins failed":                                    {Kind: "join", Tone: warning, Title: "$server could not join", Detail: "$service: $explanation"},
	"server state changed":                            {Kind: "server", Tone: warning, Title: "$server is $to", Detail: "$service: $reason"},
	"data may be lost: no other server has it either": {Kind: "server", Tone: bad, Title: "Data may be lost", Detail: "$server: $reason"},
	"virtual IP taken":                                {Kind: "gateway", Tone: neutral, Title: "$to took $virtual_ip over", Detail: "term $term"},
	"active gateway changed":                          {Kind: "gateway", Tone: neutral, Title: "$to took $virtual_ip over", Detail: "term $term"},
	"virtual IP released":                             {Kind: "gateway", Tone: warning, Title: "This gateway released $virtual_ip"},
	"node up":                                         {Kind: "gateway", Tone: good, Title: "$node is up"},
	"node silent or stopped":                          {Kind: "gateway", Tone: bad, Title: "$node is silent or stopped"},
	"ready":                                           {Kind: "gateway", Tone: neutral, Title: "This node is ready"},
}

// timeline keeps the entries for the last events of a node.
type timeline struct {
	log     *events.Buffer
	read    events.Mark
	entries []entry // newest first
}

// update reads the new events, and returns all entries. They are valid until the next call.
func (t *timeline) update() []entry {
	page := t.log.Since(t.read)
	t.read = page.Mark
	for _, event := range page.Events {
		if e, isShown := entryOf(event); isShown {
			t.entries = slices.Insert(t.entries[:min(len(t.entries), maxEntries-1)], 0, e)
		}
	}
	return t.entries
}

func entryOf(event events.Event) (e entry, isShown bool) {
	attribute := func(name string) string {
		value := event.Attrs[name]
		switch {
		case name != "connections":
			return value
		case value == "1":
			return "1 connection"
		}
		return value + " connections"
	}
	e, isShown = wordings[event.Message]
	if event.Kind == events.Takeover && event.Attrs["to"] == "" {
		e.Tone, e.Title = warning, "No gateway is known to serve $virtual_ip"
	}
	e.ID, e.Time = event.Seq, event.Time
	e.Title, e.Detail = os.Expand(e.Title, attribute), strings.TrimSuffix(os.Expand(e.Detail, attribute), ": ")
	if event.Kind == events.ServerState && event.Attrs["to"] == string(servers.Up) {
		e.Tone = good
	}
	return e, isShown
}
