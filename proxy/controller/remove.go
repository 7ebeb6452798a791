package controller

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"

	"sttcp/configs"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/dataplane/intercept"
	"sttcp/proxy/dataplane/ipsec"
	"sttcp/proxy/support/logsum"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/termination/supervisor"
	"sttcp/proxy/types/conn"
)

// This file removes the objects that outlive a daemon. Its functions need only a node's directories. They continue after errors and return
// a description of each object that they removed.

// numbersPath returns the path of the file that stores the IDs of services and servers.
func numbersPath(node configs.Node) string { return filepath.Join(node.RunDir, "numbers") }

// keeperPath returns the path of the socket keeper's Unix socket, see package intercept.
func keeperPath(node configs.Node) string { return filepath.Join(node.RunDir, "keeper.sock") }

// workersDir returns the directory of the workers' sockets.
func workersDir(node configs.Node) string { return filepath.Join(node.RunDir, "front") }

// AbortWorkers terminates the workers of previous daemons, which reset their clients. No Controller may be running.
func AbortWorkers(node configs.Node, log *slog.Logger) (removed []string, err error) {
	pids, err := supervisor.AbortPrev(supervisor.Config{
		Dir: workersDir(node), Log: log, Ended: func(string, conn.FinalState) {},
		MissedUpload: func(service string, _ uint16) {
			log.Warn("a server is missing part of an upload: compare the servers' files", "service", service)
		},
		Transfer: func(netip.AddrPort, uint16, uint16) {}, Request: func(*control.Request) {},
		// The stored intents tell the next daemon about interrupted writes.
		Watched: func(int) {}, Writes: func(int, map[string]*control.Writes) {}, Exited: func(int) {},
		Drift: func(service string, _ uint16, reason string) {
			log.Warn(logsum.Drifts.Message, "service", service, "reason", reason)
		},
	})
	for _, pid := range pids {
		removed = append(removed, fmt.Sprint("the worker with process ID ", pid))
	}
	return removed, err
}

// Remove removes the data plane, the interception and the routing rules of previous daemons. No Controller may be running.
func Remove(node configs.Node) (removed []string, err error) {
	return removeFromHost(node, func() ([]string, error) { return datapath.Remove(node.BPFDir) })
}

// removeFromHost is the last step of a clean stop, and of Remove.
func removeFromHost(node configs.Node, removePlane func() ([]string, error)) (removed []string, err error) {
	removed, interceptErr := intercept.Remove(keeperPath(node))
	ofPlane, planeErr := removePlane()
	removed = append(removed, ofPlane...)
	wasEnforced := ipsec.IsEnforced()
	ipsecErr := ipsec.Remove()
	if wasEnforced && ipsecErr == nil {
		removed = append(removed, "the routing rules for IPsec policies")
	}
	if err = os.Remove(numbersPath(node)); err == nil {
		removed = append(removed, numbersPath(node))
	} else if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	return removed, errors.Join(interceptErr, planeErr, ipsecErr, err)
}
