// Command sttcp runs an ST-TCP gateway and sends orders to it.
package main

import (
	"context"
	"fmt"
	"os"

	"sttcp/cmd/sttcp/internal/cli"
	"sttcp/proxy/intercept"
	"sttcp/takeover/guard"
)

func main() {
	if len(os.Args) == 2 && os.Args[1] == intercept.HoldCommand { // a gateway has started this process to hold its listening socket
		if err := intercept.Hold(guard.Run); err != nil {
			fmt.Fprintln(os.Stderr, "sttcp:", err)
			os.Exit(1)
		}
		return
	}
	os.Exit(cli.Run(context.Background(), os.Args[1:], os.Stdout, os.Stderr))
}
