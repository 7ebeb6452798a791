package main

import (
	"context"
	"fmt"
	"slices"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// This file has the way whose responses all differ in masked text. Its gateways are a cluster, because masked text passes only
// after the standby has confirmed the connection's record.

// maskedPort is the port at which the servers add a random header to each response.
const maskedPort = 81

// The hosts of this build's cluster, and of the former build's.
var (
	pair     = [2]lab.Spec{gatewayHost("pair1", 23), gatewayHost("pair2", 24)}
	prevPair = [2]lab.Spec{gatewayHost("former1", 25), gatewayHost("former2", 26)}
)

func gatewayHost(name string, number int) lab.Spec {
	return lab.Spec{Name: name, Number: number, Networks: []int{lab.LAN}, Router: true}
}

var maskedWay = way{
	name: "mask, cluster", host: pair[0].Name, peer: pair[1].Name, addr: lab.IPv4(lab.LAN, 103), offset: 12000,
	keys: "legs: 2\n" + `compare: {mask: ['\r\nX-Request-Id: (?P<masked>\w+)\r\n']}`,
}

func (w way) isMasked() bool { return w.peer != "" }

// maskedServer returns the last directives for rig.StartNginx. They end its server block, and begin another for maskedPort.
func maskedServer(root string) string {
	return fmt.Sprintf("} server { listen %d backlog=1024; root %s; sendfile on; add_header X-Request-Id $request_id; %s",
		maskedPort, root, unsizedLocation)
}

// startClusters starts the cluster of maskedWay, if that way is measured. If former names another build, it also adds a
// matching way through a cluster of that build.
func startClusters(ctx context.Context, l *lab.Lab, prev string) error {
	i := slices.IndexFunc(ways, way.isMasked)
	if i < 0 {
		return nil
	}
	if err := ways[i].startCluster(ctx, l, ""); err != nil || prev == "" {
		return err
	}
	before := ways[i]
	before.name += " before"
	before.host, before.peer, before.addr = prevPair[0].Name, prevPair[1].Name, lab.IPv4(lab.LAN, 104)
	ways = slices.Insert(ways, i+1, before)
	return before.startCluster(ctx, l, prev)
}

func (w way) startCluster(ctx context.Context, l *lab.Lab, program string) error {
	scene := rig.Scene{Lab: l}
	return scene.Start(ctx, rig.Config{VIP: w.addr, Voters: []string{w.host, w.peer}, Services: w.services(), Program: program})
}
