package reload

import (
	"errors"
	"fmt"

	"sttcp/cluster"
	"sttcp/cmd/sttcp/internal/node/runstate"
	"sttcp/configs"
	"sttcp/proxy/controller"
	"sttcp/takeover/notify"
)

// CheckState returns an error if this program cannot read the state that earlier daemons left on this host. It reads with the same code as
// a real start and changes nothing. It skips the event history, whose loss is not a reason to refuse a reload.
func CheckState(cfg *configs.Config) error {
	if err := CheckRequiredState(cfg); err != nil {
		return fmt.Errorf("this program cannot start with the state on this host: %w", err)
	}
	if cfg.Node.Role == configs.RoleWitness {
		return nil
	}
	if err := checkConnections(cfg.Node); err != nil {
		return fmt.Errorf("this program cannot take over the gateway's connections: %w; "+
			"stop the node (if its daemon is dead, run sttcp cleanup), and start it again", err)
	}
	return nil
}

func checkConnections(node configs.Node) error {
	prev, _, err := runstate.Read(node)
	if err != nil {
		return err
	}
	return controller.CheckConnections(node, prev.Formats)
}

// CheckRequiredState returns an error if a state file that the daemon needs is unreadable. Every start begins with this check, so that a
// failed upgrade changes nothing, and the previous version can still run.
func CheckRequiredState(cfg *configs.Config) error {
	errs := []error{cluster.CheckState(cfg)}
	if cfg.Node.Role != configs.RoleWitness {
		errs = append(errs, controller.CheckDecisions(cfg.Node))
		for _, shard := range cfg.Shards() {
			errs = append(errs, notify.CheckState(cfg.Node, &shard.VirtualIP))
		}
	}
	return errors.Join(errs...)
}
