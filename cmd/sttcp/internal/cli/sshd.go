package cli

import (
	"errors"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sttcp/cmd/sttcp/internal/doctor"
	"sttcp/cmd/sttcp/internal/names"
	"sttcp/configs"
	"sttcp/proxy/front/keys"
	"sttcp/proxy/front/sshfront/login"
)

func (a *app) sshdConfigCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "sshd-config [SERVICE] [-c FILE]",
		Short: "Print the lines for the servers' sshd_config that allow logins by public key",
		Long: `Print the lines with which the servers of a service with "ssh" accept its login key.
Append them to /etc/ssh/sshd_config on each server, check the file with "sshd -t", and
reload sshd. The gateway can then log in for each key in a user's authorized_keys, with
that key's options. Passwords need no change. SERVICE may be left out if only one has "ssh".`,
		Args: cobra.MaximumNArgs(1),
	}
	source := configFlags(cmd)
	authorizedKeys := cmd.Flags().String("authorized-keys", login.DefaultAuthorizedKeys,
		"the servers' AuthorizedKeysFile, as an absolute `PATH`; %h is the user's home, %u the user's name")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		isAbsolute := path.IsAbs(*authorizedKeys) || strings.HasPrefix(*authorizedKeys, "%h/")
		if !isAbsolute {
			return usagef(cmd, "--authorized-keys must begin with / or %%h/")
		}
		cfg, err := source.load(configs.Host{})
		if err != nil {
			return err
		}
		names.Resolve(cmd.Context(), cfg)
		vip, service, err := findSSHService(cfg, args)
		if err != nil {
			return fmt.Errorf("%s: %w", source.file, err)
		}
		lines, err := sshdLines(vip, service, *authorizedKeys)
		if err != nil {
			return fmt.Errorf("%s: service %s: %w", source.file, service.Name, err)
		}
		fmt.Fprintf(a.out, "# ST-TCP gateway, service %s. These lines must be the last ones of sshd_config.\n%s", service.Name, lines)
		return nil
	}
	return cmd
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
		return nil, nil, errors.New("no service has the key ssh; see configs/encrypted.yaml")
	case len(names) > 1 || len(args) > 0:
		return nil, nil, fmt.Errorf("name one of the services with ssh: %s", strings.Join(names, ", "))
	}
	return vip, service, nil
}

func sshdLines(vip *configs.VirtualIP, service *configs.Service, authorizedKeys string) (string, error) {
	parsed, err := keys.LoadSSH(service)
	if err != nil {
		return "", err
	}
	if parsed.LoginKey == nil {
		return "", errors.New("ssh.login_key is missing; passwords need no change of the servers, for public keys add it")
	}
	return login.SSHDLines(loginSources(vip, service), parsed.LoginKey.PublicKey(), authorizedKeys), nil
}

// loginSources returns the addresses from which the servers see the gateway's logins: the virtual IP, and those of this host
// for the trials of doctor. It returns none if the logins can come from any address.
func loginSources(vip *configs.VirtualIP, service *configs.Service) (sources []netip.Addr) {
	if service.Source == configs.SourceClient || service.ProxyProtocol != configs.ProxyNone {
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
