package lab

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"sort"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// maxFrame is the size of a frame with offloads: 64 KiB, and the headers of Ethernet and virtio.
	maxFrame     = 64<<10 + 256
	virtioHeader = 10 // bytes before each frame
	// maxHeldFrames is the number of frames that a relay holds. It drops further frames.
	maxHeldFrames = 1 << 14
	// maxBatch is the number of frames that a relay reads before it sends again.
	maxBatch = 256
	// batchTime is how long a relay with a bottleneck rests between batches. Waking up for each frame would cost more
	// processor time than everything else in the lab.
	batchTime = 250 * time.Microsecond
	// maxBareFrame is more than the size of a frame without data, such as an ACK.
	maxBareFrame = 200
)

// relay is one direction of a Path.
type relay struct {
	Path
	from, to *os.File

	held      []frame             // sorted by their times
	busyUntil map[ports]time.Time // when the bottleneck of each connection will have sent its queue
}

type frame struct {
	data []byte
	due  time.Time
}

// ports are the two ports of a TCP header.
type ports [4]byte

func newRelay(p Path, from, to *os.File) *relay {
	return &relay{Path: p, from: from, to: to, busyUntil: map[ports]time.Time{}}
}

// run forwards frames until a socket is closed.
func (r *relay) run(firewall *tracker) {
	socket, err := r.from.SyscallConn()
	buffer := make([]byte, maxFrame)
	step := func(fd uintptr) (isBusy bool) {
		r.receive(int(fd), buffer, firewall)
		if len(r.held) == 0 {
			return false // Read waits for a frame
		}
		r.rest(int(fd))
		r.sendDue()
		return true
	}
	for err == nil {
		err = socket.Read(step)
	}
}

// receive takes the frames that have arrived.
func (r *relay) receive(fd int, buffer []byte, firewall *tracker) {
	for range maxBatch {
		n, err := unix.Read(fd, buffer)
		if errors.Is(err, unix.ENETDOWN) { // reported once when the cable is unplugged
			continue
		}
		if err != nil {
			return
		}
		if r.TracksWindows && !firewall.admit(buffer[virtioHeader:n]) {
			continue
		}
		r.hold(buffer[:n], time.Now())
	}
}

// hold queues a frame with its delivery time, or drops it if a queue is full.
func (r *relay) hold(data []byte, now time.Time) {
	if len(r.held) == maxHeldFrames {
		return
	}
	wait := r.Delay
	if r.Mbits > 0 {
		queued, fits := r.enqueue(data[virtioHeader:], now)
		if !fits {
			return
		}
		wait += queued
	}
	if len(data) > maxBareFrame && rand.IntN(100) < r.Reordering {
		wait += cmp.Or(r.ReorderedBy, reorderedBy)
	}
	due := now.Add(wait)
	if r.Batch > 0 {
		due = due.Truncate(r.Batch).Add(r.Batch)
	}
	place := sort.Search(len(r.held), func(i int) bool { return r.held[i].due.After(due) })
	r.held = slices.Insert(r.held, place, frame{bytes.Clone(data), due})
}

// enqueue returns the time that an Ethernet frame spends in the bottleneck of its connection.
func (r *relay) enqueue(data []byte, now time.Time) (wait time.Duration, fits bool) {
	connection := portsOf(data)
	wait = max(0, r.busyUntil[connection].Sub(now))
	if wait > maxQueueTime {
		return 0, false
	}
	wait += time.Duration(8*len(data)) * time.Microsecond / time.Duration(r.Mbits)
	r.busyUntil[connection] = now.Add(wait)
	return wait, true
}

// portsOf returns the ports of an Ethernet frame with TCP. It expects no IP options, and no VLAN tag. Other frames get
// arbitrary values, which only choose their queue.
func portsOf(data []byte) (p ports) {
	const ethernetHeader, ipv4Header, ipv6Header = 14, 20, 40
	offset := ethernetHeader + ipv4Header
	if binary.BigEndian.Uint16(data[ethernetHeader-2:]) == unix.ETH_P_IPV6 {
		offset = ethernetHeader + ipv6Header
	}
	copy(p[:], data[min(offset, len(data)):])
	return p
}

// rest waits until there may be something to do.
func (r *relay) rest(fd int) {
	if r.Mbits > 0 {
		time.Sleep(batchTime)
		return
	}
	// This is more exact than time.Sleep, which takes at least a millisecond in an idle process.
	timeout := unix.NsecToTimespec(max(0, time.Until(r.held[0].due).Nanoseconds()))
	_, _ = unix.Ppoll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, &timeout, nil) // a signal ends it early
}

// sendDue sends the frames whose time has come.
func (r *relay) sendDue() {
	now := time.Now()
	for len(r.held) > 0 && !r.held[0].due.After(now) {
		_, _ = r.to.Write(r.held[0].data) // an unplugged cable drops the frame
		r.held[0] = frame{}
		r.held = r.held[1:]
	}
}
