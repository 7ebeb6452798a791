package cli

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// examples holds the examples for each command's help and manual page. TestHelp checks that they parse.
var examples = map[string][]string{
	"sttcp":     {"sttcp check     # what will the configuration do?", "sttcp status    # what would survive a failure now?"},
	"sttcp run": {"sttcp run -c cluster.yaml --node-name g2 --set log.level=debug"},
	"sttcp try": {"sttcp try 10.9.0.11:4949 10.9.0.12:4949", "sttcp try web1:8080 web2:8080 -- curl http://127.0.0.1:8080/",
		"sttcp try -c new.yaml --service munin    # tests this service's masks"},
	"sttcp check": {"sttcp check", "sttcp check --no-host -c new.yaml    # a file for another machine"},

	"sttcp doctor":      {"sttcp doctor | grep -v '^ok'    # only the problems"},
	"sttcp reload":      {"sttcp check && sttcp reload"},
	"sttcp cleanup":     {"sttcp cleanup    # after a gateway's container was killed"},
	"sttcp sshd-config": {"sttcp sshd-config files --from sshd_config    # for the service \"files\""},
	"sttcp version":     {"sttcp version"},

	"sttcp status":      {"sttcp status --watch", "sttcp status --details", "sttcp status --json | jq .findings"},
	"sttcp servers":     {"sttcp servers --watch"},
	"sttcp events":      {"sttcp events | tail", "sttcp events --watch"},
	"sttcp compare":     {"sttcp compare web", "sttcp compare web --client 10.8.0.10"},
	"sttcp trace":       {"sttcp trace --client 10.8.0.10", "sttcp trace --service web --for 1m --save web.trace", "sttcp trace --read web.trace"},
	"sttcp connections": {"sttcp connections --service web --client 10.8.0.0/24"},

	"sttcp connections kill":     {"sttcp connections kill 10.8.0.10:51234", "sttcp connections kill --service web --yes"},
	"sttcp connections failover": {"sttcp connections failover 10.8.0.10:51234"},

	"sttcp server":         {"sttcp server drain s1 --close-streams", "ssh s1 systemctl restart nginx", "sttcp server ready s1"},
	"sttcp server drain":   {"sttcp server drain s1 --timeout 5m", "sttcp server drain web/s1    # only in the service \"web\""},
	"sttcp server maint":   {"sttcp server maint s1"},
	"sttcp server ready":   {"sttcp server ready s1", "sttcp server ready s2 --copied --from s1    # after a copy during a freeze"},
	"sttcp server promote": {"sttcp server promote s2 --yes    # gives up the writes that s2 has missed"},

	"sttcp service":        {"sttcp service freeze mail    # then copy the data", "sttcp service thaw mail"},
	"sttcp service freeze": {"sttcp service freeze mail --for 30s"},
	"sttcp service thaw":   {"sttcp service thaw mail"},
	"sttcp resync":         {"sttcp resync mail --copy \"/usr/share/sttcp/copy-tree /var/mail\""},
	"sttcp switchover":     {"sttcp switchover front --to g2"},
}

// addExamples gives cmd and all commands below it their examples.
func addExamples(cmd *cobra.Command) {
	cmd.Example = "  " + strings.Join(examples[cmd.CommandPath()], "\n  ")
	for _, sub := range cmd.Commands() {
		addExamples(sub)
	}
}

// addSection adds commands that the help lists under one title.
func addSection(root *cobra.Command, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: title, Title: title})
	for _, cmd := range commands {
		cmd.GroupID = title
	}
	root.AddCommand(commands...)
}

// wrapFlags makes the help of all commands wrap the descriptions of flags at 80 columns.
func wrapFlags(root *cobra.Command) {
	cobra.AddTemplateFunc("flagUsages", func(flags *pflag.FlagSet) string { return FlagUsages(flags, 80) })
	root.SetUsageTemplate(strings.ReplaceAll(root.UsageTemplate(), ".FlagUsages ", " | flagUsages "))
}

// FlagUsages describes flags in lines of at most the given width, or of any length if that is 0. It shows a switch by its name alone,
// where pflag would add "[=true|false]".
func FlagUsages(flags *pflag.FlagSet, width int) string {
	shown := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.VisitAll(func(flag *pflag.Flag) {
		plain := *flag
		if flag.Value.Type() == "bool" {
			plain.Value = plainSwitch{flag.Value}
		}
		shown.AddFlag(&plain)
	})
	return shown.FlagUsagesWrapped(width)
}

// plainSwitch hides the optional method by which pflag recognizes a switch.
type plainSwitch struct{ pflag.Value }
