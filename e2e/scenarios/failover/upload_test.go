package failover

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestBothServersPauseUpload lets both servers stop reading for longer than lag.limit, like printers without paper. Their windows do not
// close at the same byte, but neither server makes progress, so both keep their legs.
func TestBothServersPauseUpload(t *testing.T) {
	t.Parallel()
	const uploads = 8
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(sharedPort))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "9000", Extra: "legs: 2\nlag: {limit: 2s}"}}})
	job := bytes.Repeat([]byte("x"), 1<<20)
	var conns [uploads]*rig.Conn
	for i := range conns {
		conns[i] = w.Dial(lab.VIP4, sharedPort)
	}
	w.ForAll(uploads, func(i int) error {
		c := conns[i]
		sendErr := c.Send("wait 5s\nrecv %d", len(job))
		_, writeErr := c.Write(job)
		return errors.Join(sendErr, writeErr, world.WantLine(c, fmt.Sprintf("%x", sha256.Sum256(job))), w.HasLegs(c, "s1", "s2"))
	})
}
