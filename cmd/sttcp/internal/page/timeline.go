package page

import (
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"sttcp/cmd/admin/events"
	"sttcp/proxy/servers"
)

const (
	maxEntries = 100 // the length of the timeline
	// Events within gatherFor become one entry if they differ only in their service, as those of a failed server do.
	gatherFor = 5 * time.Second
	// A node that returns within briefAbsence is not shown as a failure, because each reload or upgrade looks like that.
	briefAbsence = 30 * time.Second
)

// timelineEntry is a line of the timeline.
type timelineEntry struct {
	ID   uint64    `json:"id"`   // the number of its first event
	Time time.Time `json:"time"` // of its first event
	eventText
}

type eventText struct {
	Severity severity `json:"tone"`
	Title    string   `json:"title"`
	Detail   string   `json:"detail,omitempty"`
}

// wordings holds the text of each kind of event that the timeline shows. $NAME stands for an attribute. Other events and other attributes
// stay private, because they can contain information that only root may read, such as the output of a notify command.
var wordings = map[events.Kind]eventText{
	events.Drift:       {warning, "$server may differ from the other servers", "$service: $reason"},
	events.Failover:    {good, "$connections failed over", "$service: from $from to $to"},
	events.Join:        {good, "$server joined $connections", "$service"},
	events.ServerState: {warning, "$server is $to", "$service: $reason"},
	events.Takeover:    {neutral, "$to became active", "virtual IP $virtual_ip"},
	events.NodeUp:      {good, "$node is up", ""},
	events.NodeSilent:  {bad, "$node is silent or stopped", ""},
}

// eventGroup contains events that differ only in their service and their number of connections.
type eventGroup struct {
	events.Event // the first one, without these attributes
	services     []string
	connections  int
	absence      time.Duration // for events.NodeUp: how long the node was silent, if that was brief
}

// timeline follows the events of a node.
type timeline struct {
	log       *events.Buffer
	read      events.Cursor
	incidents []eventGroup // newest first
}

// update reads the new events and returns all entries, newest first.
func (t *timeline) update() (entries []timelineEntry) {
	unread := t.log.Since(t.read)
	t.read = unread.Cursor
	for _, event := range unread.Events {
		if _, isShown := wordings[event.Kind]; isShown {
			t.add(event)
		}
	}
	for _, each := range t.incidents {
		entries = append(entries, timelineEntry{each.Seq, each.Time, each.describe()})
	}
	return entries
}

func (t *timeline) add(event events.Event) {
	service := event.Attrs["service"]
	connections, _ := strconv.Atoi(event.Attrs["connections"]) // most events have none
	event.Attrs = maps.Clone(event.Attrs)
	delete(event.Attrs, "service")
	delete(event.Attrs, "connections")

	absence := t.removeBriefAbsence(event)
	i := slices.IndexFunc(t.incidents, func(each eventGroup) bool {
		isSame := each.Kind == event.Kind && maps.Equal(each.Attrs, event.Attrs)
		isRepeated := slices.Contains(each.services, service) // a repeat of the event gets its own entry
		return isSame && !isRepeated && event.Time.Sub(each.Time) < gatherFor
	})
	if i < 0 {
		i = 0
		t.incidents = slices.Insert(t.incidents[:min(len(t.incidents), maxEntries-1)], 0, eventGroup{Event: event, absence: absence})
	}
	t.incidents[i].services = append(t.incidents[i].services, service)
	t.incidents[i].connections += connections
}

// removeBriefAbsence removes the incident of a silent node that has just returned. It returns how long that node was away, or 0.
func (t *timeline) removeBriefAbsence(event events.Event) time.Duration {
	i := slices.IndexFunc(t.incidents, func(each eventGroup) bool {
		return each.Kind == events.NodeSilent && each.Attrs["node"] == event.Attrs["node"] && event.Time.Sub(each.Time) < briefAbsence
	})
	if event.Kind != events.NodeUp || i < 0 {
		return 0
	}
	absence := event.Time.Sub(t.incidents[i].Time)
	t.incidents = slices.Delete(t.incidents, i, i+1)
	return max(absence.Round(time.Second), time.Second)
}

func (g eventGroup) describe() eventText {
	w := wordings[g.Kind]
	switch to := g.Attrs["to"]; {
	case g.Kind == events.Takeover && to == "":
		w.Severity = warning
		w.Title = "No active gateway is known"
	case g.absence > 0:
		w = eventText{neutral, "$node was away for " + g.absence.String(), "that is normal only for a reload or an upgrade"}
	case g.Kind == events.ServerState && to == string(servers.Up):
		w.Severity = good
		w.Detail = "$service"
	}
	return eventText{w.Severity, os.Expand(w.Title, g.attribute), os.Expand(w.Detail, g.attribute)}
}

func (g eventGroup) attribute(name string) string {
	switch {
	case name == "service":
		return strings.Join(slices.Sorted(slices.Values(g.services)), ", ")
	case name != "connections":
		return g.Attrs[name]
	case g.connections == 1:
		return "1 connection"
	}
	return strconv.Itoa(g.connections) + " connections"
}
