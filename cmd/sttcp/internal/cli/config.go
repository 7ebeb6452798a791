package cli

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"sttcp/cmd/sttcp/internal/doctor"
	"sttcp/configs"
	"sttcp/proxy/termination/keys"
	"sttcp/takeover/vip"
)

const defaultConfig = "/etc/sttcp/sttcp.yaml"

// configInput is where a command gets its configuration: the file that -c names, its drop-in files, and the overrides by flags and
// environment.
type configInput struct {
	file    string
	flags   *pflag.FlagSet
	content *configs.File // nil until it has been read, or inherited from the previous daemon
}

// configFlags adds -c and the flags for overrides to a command.
func configFlags(cmd *cobra.Command) *configInput {
	s := &configInput{flags: cmd.Flags()}
	s.flags.StringVarP(&s.file, "config", "c", defaultConfig, "the configuration `FILE`")
	configs.AddFlags(s.flags)
	return s
}

// readOnce sets s.content. It does not read the file again, which may have changed or may be a pipe.
func (i *configInput) readOnce() error {
	if i.content != nil {
		return nil
	}
	content, err := configs.ReadFile(i.file, i.flags)
	if err != nil {
		return err
	}
	i.content = content
	return nil
}

// read returns the configuration, or all its errors. Later calls check the same content again.
func (i *configInput) read(host configs.HostChecks) (*configs.Config, error) {
	if err := i.readOnce(); err != nil {
		return nil, err
	}
	if host.Files {
		host.Keys = keys.Check
		host.Addresses = vip.OfHost
		host.FindSSHD = doctor.FindSSHD
	}
	return i.content.Parse(i.file, host)
}

// load reads the configuration for a command other than check. If there are several errors, it returns the first one and the number of the
// others.
func (i *configInput) load(host configs.HostChecks) (*configs.Config, error) {
	cfg, err := i.read(host)
	var all configs.Errors
	if errors.As(err, &all) && len(all) > 1 {
		return nil, fmt.Errorf("%s (and %d more: sttcp check -c %s)", all[0], len(all)-1, i.file)
	}
	return cfg, err
}

// findAdmin returns the address and the token file of the node's admin interface. An error elsewhere in the configuration is only a
// warning, because the node still runs with the configuration that it loaded earlier.
func (i *configInput) findAdmin(warnings io.Writer) (address, tokenFile string, err error) {
	cfg, err := i.load(configs.HostChecks{})
	if err == nil {
		_, address = cfg.AdminAddr()
		return address, cfg.Admin.TokenFile, nil
	}
	if errors.Is(err, fs.ErrNotExist) && !i.flags.Changed("config") {
		return "", "", fmt.Errorf("%s does not exist: select a node with -c FILE (its configuration) or --socket PATH "+
			"(its admin socket)", i.file)
	}
	if i.content != nil {
		if address, tokenFile, ok := i.content.FindAdmin(); ok {
			fmt.Fprintf(warnings, "sttcp: warning: %s has an error (see sttcp check); querying the node at %s\n", i.fileWith(err), address)
			return address, tokenFile, nil
		}
	}
	return "", "", fmt.Errorf("%w; to reach a running node without this file, "+
		"use --socket PATH (usually --socket /run/sttcp/admin.sock)", err)
}

// fileWith returns the file that has an error of load: a drop-in file if the error begins with its path, or else the main file.
func (i *configInput) fileWith(err error) string {
	for _, file := range i.content.DropIns {
		if path := file.Path(i.file); strings.HasPrefix(err.Error(), path+":") {
			return path
		}
	}
	return i.file
}

// findPage returns admin.metrics. A user who may not read the configuration gets the default, unless a flag or a variable overrides it.
func (i *configInput) findPage() (address string, err error) {
	cfg, err := i.load(configs.HostChecks{})
	if errors.Is(err, fs.ErrPermission) {
		return configs.MetricsAddressWithoutFile(i.flags)
	}
	if err == nil {
		return cfg.Admin.Metrics, nil
	}
	if i.content != nil { // the user may be unable to read only a drop-in file
		if address, ok := i.content.FindMetrics(); ok {
			return address, nil
		}
	}
	return "", err
}

// arguments returns the flags that give a child or successor of this process the same source. cfg is the result of load.
// Such a process inherits the environment.
func (i *configInput) arguments(cfg *configs.Config) []string {
	args := []string{"-c", i.file}
	for _, o := range cfg.Overrides {
		if o.IsFlag() {
			args = append(args, "--set", o.Key+"="+o.Value)
		}
	}
	return args
}
