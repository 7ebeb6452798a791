package reload

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"sttcp/cluster"
	"sttcp/cluster/link"
	"sttcp/cmd/sttcp/internal/hostnames"
	"sttcp/cmd/sttcp/internal/node/host"
	"sttcp/cmd/sttcp/internal/node/runstate"
	"sttcp/configs"
	"sttcp/proxy/controller"
	"sttcp/proxy/termination/supervisor"
	"sttcp/takeover/announce"
	"sttcp/takeover/vip"
)

// Check returns an error if a daemon with configuration cfg cannot replace the running daemon. It changes nothing.
func Check(cfg *configs.Config, fixed []string, liveState LiveState) error {
	if err := checkFixed(cfg, fixed); err != nil {
		return err
	}
	if err := checkFiles(cfg); err != nil {
		return err
	}
	if err := CheckState(cfg); err != nil {
		return err
	}
	if err := checkDisks(cfg); err != nil {
		return fmt.Errorf("the next daemon could not write its state: %w; repair the file system, and reload again", err)
	}
	running, isGateway, err := runstate.Read(cfg.Node)
	if !isGateway {
		return err
	}
	return errors.Join(
		checkPlacements(cfg, running, liveState),
		checkAddedAddresses(cfg, running, liveState.NodesDiffer),
		checkMetrics(cfg, running),
		hostnames.CheckNew(cfg, &running.Names),
	)
}

// checkFixed returns an error if cfg changes one of the running daemon's FixedSettings. It ignores a setting that only the
// old or only the new program knows.
func checkFixed(cfg *configs.Config, fixed []string) error {
	own := map[string]string{}
	for _, line := range FixedSettings(cfg) {
		key, value, _ := strings.Cut(line, "=")
		own[key] = value
	}
	for _, line := range fixed {
		key, was, _ := strings.Cut(line, "=")
		if is, ok := own[key]; ok && is != was {
			how := "systemctl restart sttcp applies it without dropping connections"
			if key == "node.role" || strings.HasSuffix(key, "_dir") {
				how = "stop and start the node"
			}
			return fmt.Errorf("a reload cannot change %s from %s to %s: %s", key, was, is, how)
		}
	}
	return nil
}

// checkFiles checks the files that a start needs besides the configuration.
func checkFiles(cfg *configs.Config) error {
	var errs []error
	if network, _ := cfg.AdminAddr(); network != "unix" {
		_, err := configs.ReadToken(cfg.Admin.TokenFile)
		errs = append(errs, err)
	}
	if cfg.Cluster != nil {
		_, err := link.ReadCredentials(cfg)
		errs = append(errs, err)
	}
	if cfg.Node.Role != configs.RoleWitness {
		_, err := supervisor.NewSetup(cfg)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// checkDisks returns an error if a file system has failed while this daemon had its files open.
func checkDisks(cfg *configs.Config) error {
	if err := unix.Access(cfg.Node.RunDir, unix.W_OK); errors.Is(err, unix.EROFS) {
		return fmt.Errorf("%s: %w", cfg.Node.RunDir, err)
	}
	return cmp.Or(controller.CheckDisk(cfg.Node), cluster.CheckDisk(cfg.Node))
}

// checkPlacements returns an error if a reload would end connections, because they would belong to other shards.
func checkPlacements(cfg *configs.Config, running runstate.State, liveState LiveState) error {
	for name, prev := range running.Placements {
		if !liveState.mayUseVirtualIP(name) {
			continue
		}
		hasConnections := func(service string) bool { return liveState.mayUseService(name, service) }
		for _, v := range cfg.VirtualIPs {
			if change := prev.HarmfulChange(&v, hasConnections); change != "" && prev.IsContinuedBy(&v) {
				return fmt.Errorf("virtual IP %s has open connections, so a reload cannot %s: "+
					"wait until they have closed, or stop all gateways and start them again", v.Name, change)
			}
		}
	}
	return nil
}

// checkAddedAddresses returns an error if a newly configured address is already in use. It skips the search for other hosts if the nodes'
// configurations differ, because a gateway that was reloaded earlier may legitimately have the address.
func checkAddedAddresses(cfg *configs.Config, running runstate.State, doNodesDiffer bool) error {
	if cfg.Cluster != nil {
		if err := host.CheckNotForeign(cfg); err != nil || doNodesDiffer {
			return err
		}
	}
	added := slices.DeleteFunc(host.MovingAddrs(cfg), func(a vip.Addr) bool { return slices.Contains(running.Addresses, a.IP()) })
	return announce.CheckConflict(added)
}

// checkMetrics returns an error if the next daemon could not listen at a new port of admin.metrics.
func checkMetrics(cfg *configs.Config, running runstate.State) error {
	_, prev, _ := net.SplitHostPort(running.Metrics) // without metrics, the port is ""
	_, port, _ := net.SplitHostPort(cfg.Admin.Metrics)
	if port == "" || port == prev {
		return nil
	}
	listener, err := net.Listen("tcp", cfg.Admin.Metrics)
	if err != nil {
		return fmt.Errorf("admin.metrics: %w; choose a different address", err)
	}
	return listener.Close()
}
