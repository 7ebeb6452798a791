package cli

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sttcp/cmd/sttcp/internal/doctor"
	"sttcp/cmd/sttcp/internal/hostnames"
	"sttcp/configs"
	"sttcp/proxy/termination/keys"
	"sttcp/proxy/termination/sshproxy/login"
)

// sshdFlags are the flags of sshd-config.
type sshdFlags struct {
	from           string
	authorizedKeys string
	exempt         bool
}

func (a *app) sshdConfigCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "sshd-config [SERVICE] [--from FILE] [-c FILE]",
		Short: "Print the lines for the sshd_config of the servers",
		Long: `Print the lines that a server of a service with "ssh" needs. Append them to the
server's /etc/ssh/sshd_config, check the file with "sshd -t", and reload sshd.
SERVICE may be left out if only one has "ssh".

With two legs, the lines switch off the message "Last login", because a terminal
keeps its backup only while both servers print the same text.

With a login key, they let the gateway log in for each key in a user's
authorized_keys, with that key's options. Passwords need no such lines.
The lines must read the same AuthorizedKeysFile as sshd, or a key may get more
rights through the gateway. Pass the server's configuration, which only root
can read in full:

  ssh SERVER ` + login.ArchiveCommand + ` |
      sttcp sshd-config --from -

Without --from, the lines assume a path, and "sttcp doctor" warns about it.`,
		Args: cobra.MaximumNArgs(1),
	}
	source := configFlags(cmd)
	var flags sshdFlags
	cmd.Flags().StringVar(&flags.from, "from", "",
		"the server's sshd_config, or a tar archive of it and the files it includes; use - as `FILE` for standard input")
	cmd.Flags().StringVar(&flags.authorizedKeys, "authorized-keys", login.DefaultAuthorizedKeys,
		"without --from, the absolute `PATH` to assume for AuthorizedKeysFile; %h is the user's home, %u the user's name")
	cmd.Flags().BoolVar(&flags.exempt, "exempt", false,
		"also exempt the gateway from PerSourcePenalties; requires --from, and OpenSSH 9.8 or newer on the server")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if flags.from != "" && cmd.Flags().Changed("authorized-keys") {
			return usagef(cmd, "--authorized-keys cannot be combined with --from")
		}
		if flags.exempt && flags.from == "" {
			return usagef(cmd, "--exempt requires --from, because sshd uses only its first PerSourcePenaltyExemptList")
		}
		sshd, err := login.AssumeSSHDConfig(flags.authorizedKeys)
		if err != nil {
			return usagef(cmd, "--authorized-keys %v", err)
		}
		cfg, err := source.load(configs.HostChecks{})
		if err != nil {
			return err
		}
		hostnames.Resolve(cmd.Context(), cfg)
		vip, service, err := findSSHService(cfg, args)
		if err != nil {
			return fmt.Errorf("%s: %w", source.file, err)
		}
		if flags.from != "" {
			if sshd, err = readSSHDConfig(flags.from, cmd.InOrStdin()); err != nil {
				return fmt.Errorf("--from %s: %w", flags.from, err)
			}
		}
		lines, err := sshdLines(service, loginSources(vip, service), sshd, flags.exempt)
		if err != nil {
			return fmt.Errorf("%s: service %s: %w", source.file, service.Name, err)
		}
		if err := sshd.CheckGreeting(); err != nil && service.Legs == 2 {
			fmt.Fprintf(a.err, "sttcp: %v\n", err)
		}
		if flags.from == "" && service.SSH.LoginKey != "" {
			fmt.Fprintf(a.err, "sttcp: these lines assume that AuthorizedKeysFile is %s for all users; a user with a different one "+
				"can gain extra privileges through the gateway; pass the server's sshd_config with --from\n", flags.authorizedKeys)
		}
		// The server's file may not end with a newline.
		fmt.Fprintf(a.out, "\n# ST-TCP gateway, service %s. Put other settings above these lines.\n%s", service.Name, lines)
		return nil
	}
	return cmd
}

// readSSHDConfig reads the file of --from.
func readSSHDConfig(file string, stdin io.Reader) (login.SSHDConfig, error) {
	var input []byte
	var err error
	if file == "-" {
		input, err = configs.ReadAll(stdin)
	} else {
		input, err = configs.ReadBytes(file)
	}
	if err != nil {
		return login.SSHDConfig{}, err
	}
	if text, err := configs.DecodeText(input); err == nil { // otherwise it is an archive
		input = text
	}
	return login.ReadSSHDConfig(input)
}

// findSSHService returns the service with ssh that args names, or the only one if args is empty.
func findSSHService(cfg *configs.Config, args []string) (vip *configs.VirtualIP, service *configs.Service, err error) {
	var names []string
	for v, s := range cfg.Services() {
		if s.SSH == nil {
			continue
		}
		if len(args) > 0 && s.Name == args[0] {
			return v, s, nil
		}
		vip = v
		service = s
		names = append(names, s.Name)
	}
	switch {
	case len(names) == 0:
		return nil, nil, errors.New("no service has ssh configured; see configs/examples/encrypted.yaml")
	case len(names) > 1 || len(args) > 0:
		return nil, nil, fmt.Errorf("specify one of the services with ssh: %s", strings.Join(names, ", "))
	}
	return vip, service, nil
}

func sshdLines(service *configs.Service, sources []netip.Addr, sshd login.SSHDConfig, exempt bool) (string, error) {
	parsed, err := keys.LoadSSH(service)
	if err != nil {
		return "", err
	}
	var lines string
	if parsed.LoginKey != nil {
		if lines, err = login.SSHDLines(sources, parsed.LoginKey.PublicKey(), sshd); err != nil {
			return "", err
		}
	}
	switch {
	case exempt && service.ServersSeeClients():
		return "", errors.New("its servers see each client's own address, so they need no exemption; omit --exempt")
	case exempt:
		exemption, err := login.ExemptionLines(sources, sshd)
		if err != nil {
			return "", err
		}
		lines += exemption
	}
	if service.Legs == 2 {
		lines += login.GreetingLines
	}
	if lines == "" {
		return "", errors.New("ssh.login_key is missing; add it for public-key logins; password logins need no change on the servers")
	}
	return lines, nil
}

// loginSources returns the addresses from which the servers see the gateway's logins: the virtual IP, and this host's own addresses, which
// doctor uses for test logins. It returns none if the logins can come from any address.
func loginSources(vip *configs.VirtualIP, service *configs.Service) (sources []netip.Addr) {
	if service.ServersSeeClients() {
		return nil
	}
	for _, a := range vip.Addresses {
		sources = append(sources, a.Address)
	}
	sources = append(sources, vip.Sources()...)
	for _, server := range service.Servers {
		if own, err := doctor.SourceTowards(server.Address); err == nil && !slices.Contains(sources, own) {
			sources = append(sources, own)
		}
	}
	return sources
}
