package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"sttcp/e2e/harness/rig"
)

// haproxyRetries makes HAProxy retry all that it can, and use its first server while that server is up.
const haproxyRetries = `  mode http
  retry-on all-retryable-errors
  balance first
`

// besideHAProxy kills a server from which two clients download: one client through HAProxy, the other through the gateway.
func (s *stage) besideHAProxy() (err error) {
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	if err := s.WaitUp(ctx); err != nil {
		return err
	}
	toGateway, service, err := s.dialWeb(ctx)
	if err != nil {
		return err
	}
	if err := errors.Join(getSmall(toGateway), s.waitProtected(ctx, toGateway)); err != nil {
		return err
	}
	primary, err := s.Gateway.Primary(ctx, service)
	if err != nil {
		return err
	}
	backup := rig.OtherServer(primary)
	host := s.Lab.Host("haproxy")
	haproxy, err := rig.StartHAProxyWith(ctx, host, haproxyRetries, []int{80}, s.Lab.Host(primary), s.Lab.Host(backup))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, haproxy.Kill()) }()
	toHAProxy, err := s.dial(ctx, netip.AddrPortFrom(host.Addr4(), 80))
	if err != nil {
		return err
	}

	fmt.Printf("Two clients download %s from %s. Both proxies also have the server %s.\n\n", mebibytes(file.Size), primary, backup)
	printBeside("", "behind HAProxy", "behind the ST-TCP gateway")
	viaHAProxy, viaGateway := startDownload(toHAProxy, plainPath), startDownload(toGateway, plainPath)
	if err := errors.Join(viaHAProxy.waitUnderWay(), viaGateway.waitUnderWay()); err != nil {
		return err
	}
	printBeside("received so far", mebibytes(viaHAProxy.received.Load()), mebibytes(viaGateway.received.Load()))
	repair, err := s.kill(primary)
	if err != nil {
		return err
	}
	fmt.Printf("  -- nginx on %s is killed with SIGKILL --\n", primary)
	errHAProxy, errGateway := <-viaHAProxy.done, <-viaGateway.done
	printBeside("received in the end", mebibytes(viaHAProxy.received.Load()), mebibytes(viaGateway.received.Load()))
	printBeside("the download", outcome(errHAProxy), outcome(errGateway))
	printBeside("longest pause", "-", fmt.Sprintf("%d ms", viaGateway.longestPause.Milliseconds()))
	fmt.Println()
	return errors.Join(errGateway, repair())
}

func printBeside(label, haproxy, gateway string) {
	fmt.Printf("  %-24s%-20s%s\n", label, haproxy, gateway)
}

func mebibytes(bytes int64) string { return fmt.Sprintf("%.1f MiB", float64(bytes)/(1<<20)) }

// outcome describes a download that has ended with err.
func outcome(err error) string {
	if err != nil {
		return "FAILED"
	}
	return "complete, every byte right"
}
