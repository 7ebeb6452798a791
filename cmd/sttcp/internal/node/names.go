package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"sttcp/cmd/sttcp/internal/names"
	"sttcp/configs"
	"sttcp/takeover/store"
)

// knownNames contains the addresses of the servers' host names. A file in run_dir carries them to the next daemon, which
// then needs no name server.
type knownNames struct {
	addresses configs.Addresses // those of this daemon
	file      *store.Store
}

// namesSize is the size of a slot in the file, in bytes. It fits all servers with the longest names and addresses.
const namesSize = 512 * configs.MaxServers

func (k *knownNames) write(addresses configs.Addresses) error {
	content, err := json.Marshal(addresses)
	if err == nil {
		err = k.file.Write(content)
	}
	if err != nil {
		return fmt.Errorf("store the addresses of host names: %w", err)
	}
	return nil
}

// namesFile is the file in node.run_dir with the addresses of host names.
const namesFile = "names"

// resolveNames gives the servers with host names their addresses. It asks the resolver only if the former daemon has not
// known all names, because a name server that hangs would delay each reload.
func (g *gateway) resolveNames() (err error) {
	all, path := g.cfg.HostNames(), filepath.Join(g.cfg.Node.RunDir, namesFile)
	if len(all) == 0 {
		return nil
	}
	g.names = &knownNames{}
	if g.names.file, err = store.OpenSized(path, namesSize); err != nil {
		return err
	}
	g.done.add("close the file of host names", func(context.Context) error {
		if g.detached {
			return g.names.file.Close()
		}
		return errors.Join(g.names.file.Close(), os.Remove(path)) // the next start may come much later
	})
	var former configs.Addresses
	_ = json.Unmarshal(g.names.file.Content(), &former) // a new file is empty
	var answers names.Answers
	if slices.ContainsFunc(all, func(name string) bool { return !former[name].IsValid() }) {
		answers = names.Lookup(g.starting, g.cfg)
	}
	g.names.addresses = names.Choose(g.cfg, former, answers)
	g.cfg.SetAddresses(g.names.addresses)
	return g.names.write(g.names.addresses)
}

// watchNames starts to look up the host names regularly.
func (g *gateway) watchNames() error {
	if g.names == nil {
		return nil
	}
	ctx, cancel := context.WithCancel(g.starting)
	var ended sync.WaitGroup
	ended.Go(func() { g.followNames(ctx) })
	g.done.add("stop looking up host names", func(context.Context) error {
		cancel()
		ended.Wait()
		return nil
	})
	return nil
}

// followNames replaces the daemon when a server needs another address. It logs an error only if it differs from the last one.
func (g *gateway) followNames(ctx context.Context) {
	watcher := names.NewWatcher(g.cfg, g.names.addresses)
	for lastError := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(names.Interval):
		}
		answers := names.Lookup(ctx, g.cfg)
		next := watcher.Step(time.Now(), answers, g.failingNames())
		if next == nil || ctx.Err() != nil {
			continue
		}
		if err := g.changeAddresses(next); err != nil && err.Error() != lastError {
			lastError = err.Error()
			g.log.Error("servers cannot follow their host names", "error", err)
		}
	}
}

// failingNames returns the host names that have a server which fails its checks.
func (g *gateway) failingNames() map[string]bool {
	isFailing := map[string]bool{}
	for _, server := range g.proxy.Servers() {
		isFailing[server.HostName] = isFailing[server.HostName] || !server.Healthy
	}
	return isFailing
}

func (g *gateway) changeAddresses(next configs.Addresses) error {
	if err := g.names.write(next); err != nil {
		return err
	}
	if err := g.replaceBy(&g.opt.Again); err != nil {
		return err
	}
	for _, name := range g.cfg.HostNames() {
		if was := g.names.addresses[name]; next[name] != was {
			g.log.Info("host name has another address", "name", name, "from", was, "to", next[name])
		}
	}
	return nil
}
