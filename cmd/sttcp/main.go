// Command sttcp runs an ST-TCP gateway and sends commands to it.
package main

import (
	"context"
	"fmt"
	"os"

	"sttcp/cmd/sttcp/internal/cli"
	"sttcp/proxy/dataplane/intercept"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/termination/worker"
	"sttcp/takeover/guard"
)

// children maps a command-line argument to the main function of a child process. The daemon starts its children by running
// this binary with that single argument.
var children = map[string]func() error{
	intercept.KeeperCommand: func() error { return intercept.RunKeeper(guard.Run) },
	control.Command:         func() error { return worker.Run(worker.Handlers) },
}

func main() {
	if len(os.Args) == 2 && children[os.Args[1]] != nil {
		if err := children[os.Args[1]](); err != nil {
			fmt.Fprintln(os.Stderr, "sttcp:", err)
			os.Exit(1)
		}
		return
	}
	os.Exit(cli.Run(context.Background(), os.Args[1:], os.Stdout, os.Stderr))
}
