package mirror

import "hash/maphash"

// Download decides which bytes are sent to the client when several servers in turn send a file from its start. Each later
// server must reproduce what the client has already received, so the client never receives a mixture of two files. A Download
// must not be copied after first use.
type Download struct {
	// Hold is the maximum number of bytes that are held back until the server confirms the transfer. Until then, another server
	// can replace them entirely. This is meant for listings, which contain each server's own timestamps.
	Hold int

	held                      []byte
	delivered, repeated       int64 // bytes that the client has received, and how many of these the current server has sent
	deliveredSum, repeatedSum maphash.Hash
}

// Restart prepares for another server to send the file from its start.
func (d *Download) Restart() {
	d.held = nil
	d.repeated = 0
	d.repeatedSum.SetSeed(d.deliveredSum.Seed())
}

// Add takes the current server's next bytes and returns the bytes to send to the client. ok is false if the server has a
// different file.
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

// Finish handles the current server's confirmation and returns the last bytes for the client. ok is false if the server's file
// is shorter than what the client has received.
func (d *Download) Finish() (forClient []byte, ok bool) { return d.held, d.repeated == d.delivered }
