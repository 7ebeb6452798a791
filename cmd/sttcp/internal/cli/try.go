package cli

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"sttcp/cmd/sttcp/internal/explain"
	"sttcp/cmd/sttcp/internal/try"
	"sttcp/configs"
)

const aboutTry = `Find out whether a service can have two legs. This requires no root, no gateway
and no configuration.

The command is a small proxy in front of two servers, each given as HOST:PORT.
Both servers execute each request. Point the real client at the proxy, use it
as at least two different users, and press Ctrl-C. The command then shows the
differences, a verdict, and the service's YAML. With -- COMMAND, it runs
the client itself and exits with it. The output contains the clients' data.

The exit status is 0 if two legs work, 4 if you must decide, 5 if they cannot
work, and 6 if the gateway must terminate TLS, SSH or FTP.`

// verdictError makes `sttcp try` exit with the status for a verdict that has already been printed.
type verdictError struct{ explain.Verdict }

func (e verdictError) Error() string { return e.String() }

var verdictStatus = map[explain.Verdict]int{explain.NeedsMasks: 4, explain.Unsure: 4, explain.CannotWork: 5, explain.NeedsTermination: 6}

// tryRun is one run of the try command.
type tryRun struct {
	service  explain.Service
	header   configs.ProxyProtocol
	listen   string
	command  []string
	showsAll bool
}

func (a *app) tryCmd() *cobra.Command {
	var t tryRun
	cmd := &cobra.Command{Use: "try SERVER SERVER [-- COMMAND]", Short: "Find out whether a service can have two legs", Long: aboutTry}
	flags := cmd.Flags()
	flags.StringVar(&t.listen, "listen", "", "accept clients on `ADDRESS:PORT` (default: 127.0.0.1, if possible at the first server's port)")
	flags.BoolVar(&t.showsAll, "all", false, "show all differences, and every occurrence of each")
	protocol := flags.String("protocol", "", "compare using the profile with this `NAME` (default: detected from the first bytes)")
	service := flags.String("service", "", "take the servers, protocol and masks from the service with this `NAME`")
	input := configFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if dash := cmd.ArgsLenAtDash(); dash >= 0 {
			args, t.command = args[:dash], args[dash:]
		}
		switch {
		case *protocol != "" && !slices.Contains(configs.Protocols(), *protocol):
			return usagef(cmd, "--protocol %s has no profile; omit the flag, or use one of: %s", *protocol, strings.Join(configs.Protocols(), ", "))
		case *service != "" && len(args) == 0:
			err = t.readService(input, *service)
		case *service == "" && len(args) == 2 && !flags.Changed("config"):
			err = t.parseServers(cmd, args)
		default:
			return usagef(cmd, "specify either two servers as HOST:PORT, or --service NAME from a configuration")
		}
		if err != nil {
			return err
		}
		if *protocol != "" {
			t.service.Protocol = configs.Protocol(*protocol)
		}
		return a.try(cmd.Context(), t)
	}
	return cmd
}

var notInName = regexp.MustCompile(`[^\w.-]`)

// parseServers names each server after its address, so that a name means the same machine in the YAML of all trials.
func (t *tryRun) parseServers(cmd *cobra.Command, args []string) error {
	t.service = explain.Service{Name: "app", Protocol: configs.ProtocolAuto}
	for i, address := range args {
		host, digits, _ := net.SplitHostPort(address)
		port, err := strconv.ParseUint(digits, 10, 16)
		if err != nil || host == "" {
			return usagef(cmd, "specify server %q as HOST:PORT, such as 10.9.0.11:4949 or [2001:db8::11]:4949", address)
		}
		t.service.Servers[i] = explain.Server{Name: notInName.ReplaceAllString(host, "-"), Host: host, Port: uint16(port)}
	}
	if servers := &t.service.Servers; servers[0].Name == servers[1].Name {
		for i, server := range servers {
			servers[i].Name = fmt.Sprintf("%s-%d", server.Name, server.Port)
		}
	}
	return nil
}

// readService takes the first two servers of a service.
func (t *tryRun) readService(input *configInput, name string) error {
	cfg, err := input.load(configs.HostChecks{})
	if err != nil {
		return err
	}
	s := cfg.Service(name)
	switch {
	case s == nil:
		return fmt.Errorf("%s has no service %q", input.file, name)
	case len(s.Servers) < 2:
		return fmt.Errorf("service %s has only one server, so there is nothing to compare", name)
	case s.HasServerTLS() || s.SSH != nil || s.IsFTP():
		return fmt.Errorf("the servers of service %s speak TLS, SSH or FTP, which only a running gateway can compare", name)
	}
	t.service = explain.Service{Name: name, Protocol: s.Protocol, Masks: s.OwnMasks(), IsConfigured: true}
	t.header = s.ProxyProtocol
	for i, server := range s.Servers[:2] {
		t.service.Servers[i] = explain.Server{Name: server.Name, Host: server.Host, Port: s.ServerAddr(server).Port()}
	}
	return nil
}

// openListener listens at --listen. By default it takes the first server's port, or else that port plus 10000, or else any port.
func (t *tryRun) openListener() (listener net.Listener, err error) {
	if t.listen != "" {
		return net.Listen("tcp", t.listen)
	}
	usual := int(t.service.Servers[0].Port)
	for _, port := range []int{usual, usual + 10000, 0} {
		if listener, err = net.Listen("tcp", "127.0.0.1:"+strconv.Itoa(port)); err == nil {
			break
		}
	}
	return listener, err
}

func (a *app) try(ctx context.Context, t tryRun) error {
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	proxy, err := try.New(ctx, t.service, t.header, a.out)
	if err != nil {
		return err
	}
	listener, err := t.openListener()
	if err != nil {
		return fmt.Errorf("%w; choose another address with --listen", err)
	}
	fmt.Fprintf(a.out, "Both servers will execute each request, and the output will contain the clients' data.\n"+
		"Point your client at %s and use it as usual, at least twice and as different users.\n", listener.Addr())
	served := make(chan *explain.Trial)
	go func() { served <- proxy.Serve(ctx, listener.(*net.TCPListener)) }()
	err = a.runClient(ctx, t.command)
	stop()
	evidence := <-served
	if errors.As(err, new(*exec.ExitError)) {
		evidence.Doubt(fmt.Sprintf("The client has failed (%v), so the exchange may be incomplete.", err))
	} else if err != nil {
		return fmt.Errorf("run the client: %w", err)
	}
	report, verdict := evidence.Report(t.showsAll)
	fmt.Fprint(a.out, "\n", report)
	if verdict != explain.Works {
		return verdictError{verdict}
	}
	return nil
}

// runClient runs the client command and returns when it exits or ctx ends.
func (a *app) runClient(ctx context.Context, command []string) error {
	if len(command) == 0 {
		fmt.Fprintln(a.err, "Then press Ctrl-C.")
		<-ctx.Done()
		return nil
	}
	client := exec.CommandContext(ctx, command[0], command[1:]...)
	client.Stdin = os.Stdin
	client.Stdout = a.err // standard output is reserved for the report
	client.Stderr = a.err
	if err := client.Run(); ctx.Err() == nil {
		return err
	}
	return nil
}
