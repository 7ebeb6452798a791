package cli

import (
	"context"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/proxy/operator/status"
)

// completionTime limits how long the shell waits for a node.
const completionTime = time.Second

// addCompletions makes the shell complete the names of servers and services, for cmd and the commands below it.
func addCompletions(cmd *cobra.Command) {
	path := cmd.CommandPath()
	switch {
	case strings.HasPrefix(path, "sttcp server "):
		cmd.ValidArgsFunction = firstArgument(completeServer)
		_ = cmd.RegisterFlagCompletionFunc("from", completeServer) // fails only for a flag that the command does not have
	case strings.HasPrefix(path, "sttcp service "), strings.Contains(cmd.Use, "SERVICE"):
		cmd.ValidArgsFunction = firstArgument(completeService)
	}
	_ = cmd.RegisterFlagCompletionFunc("server", completeServer)   // as above
	_ = cmd.RegisterFlagCompletionFunc("service", completeService) // as above
	for _, sub := range cmd.Commands() {
		addCompletions(sub)
	}
}

// firstArgument limits a completion to the first argument of a command.
func firstArgument(complete cobra.CompletionFunc) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return complete(cmd, args, typed)
	}
}

func completeService(cmd *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
	return matchingNames(knownServers(cmd), typed, func(s status.Server) string { return s.Service }), cobra.ShellCompDirectiveNoFileComp
}

// completeServer offers SERVICE/SERVER only if no server's own name matches, because a machine in many services would fill the screen.
func completeServer(cmd *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
	all := knownServers(cmd)
	names := matchingNames(all, typed, func(s status.Server) string { return s.Name })
	if len(names) == 0 {
		names = matchingNames(all, typed, func(s status.Server) string { return s.Service + "/" + s.Name })
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}

// matchingNames returns the names that begin with typed, sorted and without duplicates.
func matchingNames(all []status.Server, typed string, nameOf func(status.Server) string) (names []string) {
	for _, s := range all {
		if name := nameOf(s); strings.HasPrefix(name, typed) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// knownServers returns the servers of the node that the command line selects, or those of its configuration if the node does not
// respond. It reports no errors, because they would garble the line that the user is typing.
func knownServers(cmd *cobra.Command) (all []status.Server) {
	source := &configInput{flags: cmd.Flags()}
	source.file, _ = cmd.Flags().GetString("config")
	if cmd.Flag("socket") != nil {
		if all = serversOfNode(cmd, source); len(all) > 0 || cmd.Flags().Changed("socket") {
			return all
		}
	}
	cfg, err := source.read(configs.HostChecks{})
	if err != nil {
		return nil
	}
	for _, s := range cfg.Services() {
		for _, x := range s.Servers {
			all = append(all, status.Server{Service: s.Name, Name: x.Name})
		}
	}
	return all
}

// serversOfNode queries the node that cmd would act on. It returns nil after an error.
func serversOfNode(cmd *cobra.Command, source *configInput) (all []status.Server) {
	query := onNodeOf(source, new(cobra.Command), func(ctx context.Context, c *admin.Client, _ []string) (err error) {
		all, err = c.Servers(ctx)
		return err
	})
	ctx, cancel := context.WithTimeout(cmd.Context(), completionTime)
	defer cancel()
	query.SetOut(io.Discard)
	query.SetErr(io.Discard)
	query.SetArgs([]string{"--socket", cmd.Flag("socket").Value.String(), "--token-file", cmd.Flag("token-file").Value.String()})
	_ = query.ExecuteContext(ctx)
	return all
}
