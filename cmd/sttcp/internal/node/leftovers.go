package node

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"sttcp/cluster"
	"sttcp/cmd/sttcp/internal/node/runstate"
	"sttcp/configs"
	"sttcp/proxy/controller"
	"sttcp/takeover/notify"
	"sttcp/takeover/vip"
)

// CleanUp removes what a gateway left on this host when its daemon exited without a clean stop. It returns a description of
// each removed object and continues after errors. It removes nothing while a gateway is running. It uses only node.RunDir and
// node.BPFDir, which must be absolute paths.
func CleanUp(node configs.Node, log *slog.Logger) (removed []string, err error) {
	unlock, err := lockHost()
	if errors.Is(err, errHostLocked) {
		return nil, errors.New("a gateway runs on this host; stop it, and it will clean up automatically")
	} else if err != nil {
		return nil, err
	}
	defer unlock()
	if _, err := os.Stat(node.RunDir); !errors.Is(err, fs.ErrNotExist) {
		dir, err := lockDir(node.RunDir)
		if errors.Is(err, ErrLocked) {
			return nil, fmt.Errorf("a node is running with directory %s; stop it, and it will clean up automatically", node.RunDir)
		} else if err != nil {
			return nil, err
		}
		defer dir.Close()
	}
	// The order is the same as in a clean stop. The workers go first, because they need the virtual IPs to reset their
	// clients. The virtual IPs go before the data plane, or the kernel would reset the connections that another gateway is
	// taking over.
	collect := func(more []string, failure error) { removed, err = append(removed, more...), errors.Join(err, failure) }
	collect(controller.AbortWorkers(node, log))
	collect(removeAllAddresses())
	collect(controller.Remove(node))
	collect(removeRunFiles(node.RunDir))
	return removed, err
}

// removeAllAddresses removes the addresses that any gateway has added to this host.
func removeAllAddresses() (removed []string, err error) {
	addrs, err := vip.RemoveOthers(nil)
	for _, a := range addrs {
		removed = append(removed, "the virtual IP "+a.String())
	}
	return removed, err
}

// removeRunFiles removes the files that would keep the next start from resolving host names and running notify commands.
func removeRunFiles(runDir string) (removed []string, err error) {
	files, _ := os.ReadDir(runDir) // it may not exist; otherwise CleanUp has opened it
	for _, file := range files {
		if file.Name() != runstate.FileName && !strings.HasPrefix(file.Name(), notify.FilePrefix) {
			continue
		}
		path := filepath.Join(runDir, file.Name())
		failure := os.Remove(path)
		if err = errors.Join(err, failure); failure == nil {
			removed = append(removed, path)
		}
	}
	return removed, err
}

// removePrevFiles removes the files in run_dir that belong to virtual IPs, notify commands or a cluster that are no longer
// configured. Otherwise a virtual IP that is added again later would start with an outdated election term, or skip its notify
// command.
func removePrevFiles(cfg *configs.Config, log *slog.Logger) {
	isNeeded := map[string]bool{}
	for _, v := range cfg.Shards() {
		isNeeded[cluster.TermFilePrefix+v.Name] = cfg.Cluster != nil
		isNeeded[notify.FilePrefix+v.Name] = v.Notify != nil
	}
	files, err := os.ReadDir(cfg.Node.RunDir)
	for _, file := range files {
		name := file.Name()
		isOfVirtualIP := strings.HasPrefix(name, cluster.TermFilePrefix) || strings.HasPrefix(name, notify.FilePrefix)
		if isOfVirtualIP && file.Type().IsRegular() && !isNeeded[name] {
			err = errors.Join(err, os.Remove(filepath.Join(cfg.Node.RunDir, name)))
		}
	}
	if err != nil {
		log.Warn("cannot remove files left by a previous configuration", "error", err)
	}
}
