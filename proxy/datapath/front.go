package datapath

import (
	"errors"
	"os"
)

// Tickets returns a new file for ticket.Open. The caller closes it.
func (d *Datapath) Tickets() (*os.File, error) { return nil, errors.ErrUnsupported }
