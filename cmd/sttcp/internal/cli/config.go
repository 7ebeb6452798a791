package cli

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"sttcp/configs"
	"sttcp/proxy/front/keys"
)

const defaultConfig = "/etc/sttcp/sttcp.yaml"

// configInput is where a command gets its configuration: the file that -c names, and the overrides by flags and environment.
type configInput struct {
	file    string
	flags   *pflag.FlagSet
	content *configs.File // nil until it has been read, or inherited from the former daemon
}

// configFlags adds -c and the flags for overrides to a command.
func configFlags(cmd *cobra.Command) *configInput {
	s := &configInput{flags: cmd.Flags()}
	s.flags.StringVarP(&s.file, "config", "c", defaultConfig, "the configuration `FILE`")
	configs.AddFlags(s.flags)
	return s
}

// read returns the configuration, or all its errors. Later calls check the same content again.
func (s *configInput) read(host configs.Host) (*configs.Config, error) {
	if s.content == nil {
		content, err := configs.ReadFile(s.file, s.flags)
		if err != nil {
			return nil, err
		}
		s.content = content
	}
	if host.Files {
		host.Keys = keys.Check
	}
	return configs.Parse(s.file, s.content.Text, host, s.content.Overrides...)
}

// load reads the configuration for a command other than check. Of several errors, it returns the
// first one and the number of the others.
func (s *configInput) load(host configs.Host) (*configs.Config, error) {
	cfg, err := s.read(host)
	var all configs.Errors
	if errors.As(err, &all) && len(all) > 1 {
		return nil, fmt.Errorf("%s (and %d more: sttcp check -c %s)", all[0], len(all)-1, s.file)
	}
	return cfg, err
}

// arguments returns the flags that give a child or successor of this process the same source. cfg is the result of load.
// Such a process inherits the environment.
func (s *configInput) arguments(cfg *configs.Config) []string {
	args := []string{"-c", s.file}
	for _, o := range cfg.Overrides {
		if o.IsFlag() {
			args = append(args, "--set", o.Key+"="+o.Value)
		}
	}
	return args
}
