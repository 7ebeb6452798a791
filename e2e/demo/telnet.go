package main

import (
	"context"
	"fmt"
	"net/netip"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

const telnetIntro = `TELNET (protocol: telnet, legs: 2, stateful: false). A user's shell runs on both servers.

`

var telnet world.ShellDialog

// showTelnet shows a shell that survives its server.
func showTelnet(ctx context.Context) error {
	fmt.Print(telnetIntro)
	service := rig.Service{Name: "terminal", Ports: "23", Extra: "protocol: telnet\nlegs: 2\nstateful: false"}
	return showApart(ctx, service, telnet.Serve, (*stage).keepTerminal)
}

// keepTerminal counts in a variable of a shell, and kills the shell's server in between.
func (s *stage) keepTerminal() error {
	c, err := s.dial(s.ctx, netip.AddrPortFrom(lab.VIP4, 23))
	if err != nil {
		return err
	}
	if err := telnet.Login(c); err != nil {
		return err
	}
	if err := telnet.Ask(c, 1); err != nil {
		return err
	}
	primary, err := s.killPrimary("terminal")
	if err != nil {
		return err
	}
	fmt.Printf("  -- telnetd and the shell on the primary %s are killed --\n", primary)
	if err := telnet.Ask(c, 2); err != nil {
		return err
	}
	fmt.Print("The session has continued, and the shell has kept its directory and its variables.\n\n")
	return nil
}
