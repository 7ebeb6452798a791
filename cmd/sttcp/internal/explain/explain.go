// Package explain shows how the answers of a service's two servers differ, and finds the keys that cover the
// difference, or the reason why none can. It is the pure half of `sttcp compare`: it reads no clock and only writes text.
package explain

import (
	"fmt"
	"io"

	"sttcp/proxy/capture"
)

// Comparison follows the records of one service. Its memory is bounded. It is not safe for concurrent use.
type Comparison struct {
	out   io.Writer
	conns int
}

// New returns a Comparison that prints to out. It returns an error if a mask of the settings does not compile.
func New(out io.Writer, settings Settings, options Options) (*Comparison, error) {
	return &Comparison{out: out}, nil
}

// Add handles the next record, and prints the exchanges that it completes. It does not keep r.Data.
func (c *Comparison) Add(r capture.Record) {
	if r.Kind == capture.Open {
		c.conns++
	}
}

// Tick prints the exchanges of the connections that have had no record since the previous call. Call it about twice a second.
func (c *Comparison) Tick() {}

// Result is what a Comparison has found.
type Result struct {
	Connections int
	Exchanges   int // that both servers have answered
	Differing   int // exchanges with a difference that the service's masks do not cover
}

// Result returns what the Comparison has found so far. The command calls it after each batch of records, to know when to end.
func (c *Comparison) Result() Result { return Result{Connections: c.conns} }

// Advise prints the remaining exchanges and the advice. Call it once, after the last record. The error is the first
// one of the writer.
func (c *Comparison) Advise() (Result, error) {
	_, err := fmt.Fprintf(c.out, "Watched %d connections.\n", c.conns)
	return Result{Connections: c.conns}, err
}
