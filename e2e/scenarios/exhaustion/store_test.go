package exhaustion

import (
	"errors"
	"fmt"
	"io"
	"os"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/support/clientnet"
)

var storeByPrimary, storeByBackup = storeWithSlower("s2"), storeWithSlower("s1")

func storeWithSlower(server string) resource {
	return resource{
		name: "store with a slower " + server, nodeKeys: "max_connections: 4000", service: serviceWith(world.Stateful),
		finding: status.Full, words: clientnet.Store.Problem,
		exhaust: func(s *fixture) {
			s.deafenStranger()
			s.stallResponses(1500, server)
			s.WaitFinding(status.Full, clientnet.Store.Problem)
			file := content.Content{Seed: 1, Size: 8 << 20}
			c, progress := s.Dial(lab.VIP4, statefulPort), rig.NewProgress()
			s.Must(c.Send("send %d 0s %d", file.Size, file.Seed), world.ReadChecked(c.Reader, progress, file))
			labtest.Within(s, "the longest pause of a download", progress.Stall(time.Time{}), time.Second)
		},
	}
}

// deafenStranger drops all long segments to the stranger, who thus never acknowledges them.
func (fi *fixture) deafenStranger() (repair func() error) {
	repair, err := fi.Lab.Host(strangerHost).DropArriving("meta length > 200")
	fi.Must(err)
	return repair
}

// The sizes of a stalled response's parts. Together they fit into a server's initial congestion window.
const firstPart, secondPart = 1000, 12000

// stallResponses opens connections of the deaf stranger on which only one server sends the second part of a response. By the time
// that the slower server has that part, it waits for an acknowledgement of the first part.
func (fi *fixture) stallResponses(connections int, slower string) (all []*rig.Conn) {
	for range connections {
		c := fi.mustDialAsStranger(strangerPort)
		fi.Must(c.Send("send %d 0s 1\n@%s wait 1s\nsend %d 0s 1", firstPart, slower, secondPart))
		all = append(all, c)
	}
	return all
}

func readContent(c *rig.Conn, size int64) error {
	_, err := io.CopyN(content.Content{Seed: 1, Size: size}.Checker(), c.Reader, size)
	return err
}

// The daemon frees the pages of stalled connections. If their client goes on after all, it gets each byte from both servers.
func TestEvictedBytesAreRepeated(t *testing.T) {
	s := newFixture(t, storeByPrimary)
	repair := s.deafenStranger()
	stalled := s.stallResponses(600, "s2")
	s.WaitFinding(status.Full, clientnet.Store.Problem)
	s.Must(s.Gateway.Until(s.Ctx, "an eviction", func(st admin.Status) error {
		if 5*st.Plane.StoreUsed > 2*st.Plane.StoreSize {
			return fmt.Errorf("%d of %d bytes are in use", st.Plane.StoreUsed, st.Plane.StoreSize)
		}
		return nil
	}))
	s.Must(repair())
	for _, c := range stalled {
		s.Must(readContent(c, firstPart), readContent(c, secondPart))
	}
	s.WaitLegs(stalled[0], "s1", "s2")
}

// A backup that waits for the stranger is not late, so the connections of other clients must still begin with a closed gate.
func TestStrangerOpensOnlyItsOwnGate(t *testing.T) {
	const hold = 2 * time.Second
	s := newFixture(t, resource{service: serviceWith(fmt.Sprintf("lag: {hold: %v}", hold))})
	const closeWindow = "add table ip t; add chain ip t c { type filter hook output priority 0; }; " +
		"add rule ip t c tcp flags & syn == 0 ip length < 60 tcp window set 0"
	_, err := s.Lab.Host(strangerHost).Run(s.Ctx, "nft", closeWindow)
	s.Must(err)
	stranger := s.mustDialAsStranger(strangerPort)
	s.Must(stranger.Send("@s2 wait 1s\nsend %d 0s 1", secondPart))
	s.Must(s.Gateway.Until(s.Ctx, "the primary's response", func(st admin.Status) error {
		if st.Plane.StoreUsed == 0 && st.Services[0].BytesOut == 0 {
			return errors.New("the store is empty")
		}
		return nil
	}))
	s.Must(stranger.Send("echo")) // short enough to close the window
	for began := time.Now(); time.Since(began) < 2*hold; {
		c := s.Dial(lab.VIP4, strangerPort)
		s.Must(c.SetReadDeadline(time.Now().Add(hold/10)), c.Send("@s2 silent\nsend 1 0s 1"))
		if err := readContent(c, 1); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("another client's response has not waited for the backup: %v", err)
		}
		s.Must(c.SetLinger(0), c.Close())
	}
}
