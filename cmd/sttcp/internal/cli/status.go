package cli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/lists"
	"sttcp/cmd/sttcp/internal/page"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/support/clientnet"
)

const aboutStatus = `Show what is wrong, whether clients are served, and what they would survive.
Each service has a row, and a note explains each problem. CONNS counts the open
connections, and PROTECTED those that would survive the loss of a server now.
The last two columns say whether the service would survive the loss of a server,
and the loss of the active gateway:

  yes            open connections would continue
  safe requests  idle connections and HTTP reads would continue; writes in
                 flight would fail
  one leg        requests in flight would fail with their server, as configured
  partly         new connections would survive, but some open ones would not
  unverified     no problem is known, but the gateway has no proof yet
  no             open connections would drop
  unknown        this node cannot tell; on a standby, ask the active gateway

Scripts should use --json. For Nagios or Icinga, --check prints one line, and
exits with 0 (protected as configured), 1 (unprotected), 2 (an outage) or
3 (unknown, as on a standby, or without a response in 8 s). Without root,
--check queries the status page at admin.metrics. If that is not the default
address, and the user cannot read the configuration, specify the address with
--socket HOST:PORT.`

func (a *app) statusCmd() *cobra.Command {
	var details, check bool
	get := func(c *admin.Client, ctx context.Context) (admin.Status, error) {
		st, err := c.Status(ctx)
		if err == nil && check {
			return st, nagiosResult(page.NewCheck(st))
		}
		return st, err
	}
	text := func(w io.Writer, st admin.Status) { printStatus(a.prose(w), st, details) }
	cmd := showCmd(a, "status", "Show whether each service is working and would survive a failure", get, text)
	cmd.Long = aboutStatus
	askAdmin := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if check {
			return a.runCheck(cmd, func() error { return askAdmin(cmd, args) })
		}
		return askAdmin(cmd, args)
	}
	cmd.Flags().BoolVar(&details, "details", false, "also show all reasons, the servers, traffic and dropped packets")
	cmd.Flags().BoolVar(&check, "check", false, "print one line, and exit like a monitoring plugin")
	for _, other := range []string{"json", "watch", "details"} {
		cmd.MarkFlagsMutuallyExclusive("check", other)
	}
	return cmd
}

// printStatus prints the status in human-readable form, with an empty line between its sections.
func printStatus(out textWrapper, st admin.Status, details bool) {
	section := func(print func(textWrapper)) {
		var text strings.Builder
		print(textWrapper{&text, out.width})
		if text.Len() > 0 {
			fmt.Fprintf(out, "\n%s", &text)
		}
	}
	printVerdict(out, st)
	section(func(w textWrapper) { printServices(w, st) })
	ordinary, shards := virtualIPRows(st)
	if hasCluster := len(st.Nodes) > 0; hasCluster || details {
		section(func(w textWrapper) { table(w, "VIRTUAL IP|ACTIVE|STANDBY|NOT IN SYNC|TERM", ordinary) })
	}
	section(func(w textWrapper) { printShares(w, st.Shares) })
	section(func(w textWrapper) { table(w, "SHARD|GATEWAY|IN SYNC|NOT IN SYNC|TERM", shards) })
	section(func(w textWrapper) { printNodes(w, st.Nodes) })
	section(func(w textWrapper) { printWorkers(w, st.Workers) })
	if details {
		section(func(w textWrapper) { w.notes("", reasonsOf(st.Protection)) })
		section(func(w textWrapper) { printTraffic(w, st.Services) })
		section(func(w textWrapper) { printJoins(w, st.Services) })
		section(func(w textWrapper) { printServers(w, st.Servers) })
		section(func(w textWrapper) { printPlane(w, st.Plane) })
	}
	section(func(w textWrapper) { w.notes("note: ", notesOf(st)) })
	section(func(w textWrapper) { printFooter(w, st, details) })
}

// printVerdict prints the same headline as the status page.
func printVerdict(w textWrapper, st admin.Status) {
	title, detail := page.Headline(st)
	isNote := slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return f.Text == detail })
	if isNote {
		detail = "The notes below explain why."
	}
	w.paragraph("", title+". "+detail)
	for _, referral := range st.StandbyHints() {
		w.paragraph("  ", referral)
	}
}

// printServices prints a row for each service. The table fits in 80 columns if no name has more than 16 characters.
func printServices(w textWrapper, st admin.Status) {
	var rows [][]any
	for _, s := range st.Services {
		p := lists.Find(st.Protection, func(p status.ServiceProtection) bool { return p.Service == s.Name })
		rows = append(rows, []any{
			s.Name, s.Connections, s.ProtectedConnections, formatServersUp(st.Servers, s.Name),
			formatSurvival(p.Server.Survives), formatSurvival(p.Gateway.Survives),
		})
	}
	table(w, "SERVICE|CONNS|PROTECTED|SERVERS|WOULD SURVIVE A SERVER|A GATEWAY", rows)
	if names := serversNotUp(st.Servers); len(names) > 0 {
		w.paragraph("  ", "servers that are not up: "+strings.Join(names, ", "))
	}
	for _, s := range st.Services {
		if s.Queued > 0 {
			fmt.Fprintf(w, "clients in the queue of %s: %d\n", s.Name, s.Queued)
		}
		if denied, limited := s.Refused[string(clientnet.Denied)], s.Refused[string(clientnet.RateLimited)]; denied+limited > 0 {
			w.paragraph("  ", fmt.Sprintf("connections that %s has refused: %d by allow or deny, %d by maxrate_per_client", s.Name, denied, limited))
		}
		if s.IsLagLimitRaised {
			w.paragraph("  ", fmt.Sprintf("lag.limit of %s: %v, raised by a slow response", s.Name, lagLimitOf(s)))
		}
	}
}

// lagLimitOf returns the lag.limit in effect.
func lagLimitOf(s status.Service) time.Duration {
	return time.Duration(s.LagLimitSeconds * float64(time.Second)).Round(time.Millisecond)
}

// formatServersUp returns how many servers of a service are up, such as "1/2 up".
func formatServersUp(all []status.Server, service string) string {
	var up, total int
	for _, s := range all {
		if s.Service != service {
			continue
		}
		total++
		if s.State == servers.Up {
			up++
		}
	}
	return fmt.Sprintf("%d/%d up", up, total)
}

// serversNotUp returns items such as "s2 (down)". A server that has the same state in several services appears once.
func serversNotUp(all []status.Server) (names []string) {
	for _, s := range all {
		if s.State != servers.Up {
			names = append(names, fmt.Sprintf("%s (%s)", s.Name, s.State))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func formatSurvival(s status.ProtectionLevel) string { return strings.ReplaceAll(string(s), "_", " ") }

// reasonsOf explains each answer in the table of services that is not "yes".
func reasonsOf(protections []status.ServiceProtection) []string {
	var ofServer, ofGateway []string
	for _, p := range protections {
		if p.Server.Survives != status.SurvivalYes {
			ofServer = append(ofServer, fmt.Sprintf("service %s: if a server fails: %s", p.Service, p.Server.Reason))
		}
		if p.Gateway.Survives != status.SurvivalYes {
			ofGateway = append(ofGateway, fmt.Sprintf("service %s: if the gateway fails: %s", p.Service, p.Gateway.Reason))
		}
	}
	return slices.Concat(ofServer, ofGateway)
}

// notesOf returns the current problems first, and then the permanent notes about the configuration.
func notesOf(st admin.Status) []string {
	var current, permanent []string
	for _, f := range st.Findings {
		if f.Kind.Severity() == status.SeverityPermanent {
			permanent = append(permanent, f.TextWithClient())
		} else {
			current = append(current, f.TextWithClient())
		}
	}
	for _, p := range st.Protection { // no finding covers a standby that is in sync but may be unable to take over
		isServedHere := p.Server.Survives != status.SurvivalUnknown
		if isServedHere && p.Gateway.Survives == status.SurvivalUnknown {
			current = append(current, fmt.Sprintf("service %s may not survive the loss of the gateway: %s", p.Service, withHelp(p.Gateway)))
		}
	}
	return slices.Concat(current, permanent)
}

func withHelp(p status.Protection) string {
	if p.Help == "" {
		return p.Reason
	}
	return p.Reason + ". To fix it: " + p.Help
}

// printFooter prints which node answered and where to find more information.
func printFooter(w textWrapper, st admin.Status, details bool) {
	node := fmt.Sprintf("node %s (%s), %s, process %d since %s", st.Node, st.Role, st.Version, st.PID, formatTime(st.Started))
	if st.Starting {
		node += ", starting"
	}
	w.paragraph("  ", node)
	if len(st.Shares) > 0 {
		w.paragraph("  ", "with spread, service and server statistics cover all gateways; workers and data plane are this node's")
	}
	if st.Page != "" {
		fmt.Fprintf(w, "status page: %s\n", st.Page)
	}
	if !details && len(st.Services) > 0 {
		w.paragraph("  ", "more: sttcp status --details, sttcp servers, sttcp connections")
	}
}
