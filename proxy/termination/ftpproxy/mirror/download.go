package mirror

import "hash/maphash"

// Download decides which bytes a client gets, if several servers in turn send a file from its start. A later server must repeat
// what the client has got, so the client never gets a mixture of two files. A Download must not be copied after its first use.
type Download struct {
	// Hold is the length up to which the bytes wait for the server's confirmation. Another server can then replace them as a
	// whole. That suits listings, which have each server's own times.
	Hold int

	held                      []byte
	delivered, repeated       int64 // bytes that the client has got, and how many of these the current server has sent
	deliveredSum, repeatedSum maphash.Hash
}

// Restart announces the bytes of the next server.
func (d *Download) Restart() {
	d.held = nil
	d.repeated = 0
	d.repeatedSum.SetSeed(d.deliveredSum.Seed())
}

// Add takes the current server's next bytes, and returns those for the client. ok is false if the server has another file.
func (d *Download) Add(data []byte) (forClient []byte, ok bool) {
	if d.repeated < d.delivered {
		known := min(int64(len(data)), d.delivered-d.repeated)
		_, _ = d.repeatedSum.Write(data[:known]) // it never fails
		d.repeated += known
		data = data[known:]
		if d.repeated == d.delivered && d.repeatedSum.Sum64() != d.deliveredSum.Sum64() {
			return nil, false
		}
	}
	if d.delivered == 0 && d.Hold > 0 {
		d.held = append(d.held, data...)
		if len(d.held) <= d.Hold {
			return nil, true
		}
		data, d.held = d.held, nil
	}
	_, _ = d.deliveredSum.Write(data)
	d.delivered += int64(len(data))
	d.repeated += int64(len(data))
	return data, true
}

// Finish takes the current server's confirmation, and returns the last bytes for the client. ok is false if the server's file is
// shorter than what the client has got.
func (d *Download) Finish() (forClient []byte, ok bool) { return d.held, d.repeated == d.delivered }
