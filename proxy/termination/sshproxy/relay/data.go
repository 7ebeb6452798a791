package relay

import (
	"bytes"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/proxy/termination/sshproxy/sftp"
	"sttcp/proxy/termination/sshproxy/tee"
)

// Sizes of a reader's buffer, in bytes.
const (
	minBuffer = 128
	maxBuffer = 64 << 10
)

// adaptiveReader adapts its buffer to the size of the last read. The SSH library needs a buffer while it waits for data, so a fixed
// large buffer would waste memory on idle channels.
type adaptiveReader struct {
	from   io.Reader
	buffer []byte
	last   int
}

// next returns bytes that are valid until the next call, or nil at the end.
func (r *adaptiveReader) next() []byte {
	want := min(max(4*r.last, minBuffer), maxBuffer)
	isTooSmall, isTooLarge := r.last == len(r.buffer) && want > r.last, want <= len(r.buffer)/4
	if isTooSmall || isTooLarge {
		r.buffer = make([]byte, want)
	}
	r.last, _ = r.from.Read(r.buffer)
	if r.last == 0 { // the library returns 0 only with an error
		return nil
	}
	return r.buffer[:r.last]
}

// inputBuffer holds a long piece of the client's data until all servers have it. Without reuse, an upload would keep the garbage
// collector busy.
type inputBuffer [maxBuffer]byte

var inputBuffers = sync.Pool{New: func() any { return new(inputBuffer) }}

// copyInput returns a copy of data, and a function that each leg calls when it has sent the copy. If the tee drops a leg first, the
// garbage collector frees the copy.
func copyInput(data []byte, legs int) (copied []byte, release func()) {
	if len(data) < maxBuffer/2 { // the tee's queue limit counts only the data, and not the buffer
		return bytes.Clone(data), func() {}
	}
	buffer := inputBuffers.Get().(*inputBuffer)
	var sent atomic.Int32
	return append(buffer[:0], data...), func() {
		if int(sent.Add(1)) == legs {
			inputBuffers.Put(buffer)
		}
	}
}

// readInput queues the client's data, its end, and the close of the channel.
func (ch *channel) readInput() {
	from := adaptiveReader{from: ch.client}
	for data := from.next(); data != nil; data = from.next() {
		ch.addData(data)
	}
	ch.update(func(now time.Time) {
		end := ch.dataInput(0, func(_ int, to ssh.Channel) { _ = to.CloseWrite() })
		end.Ends = true
		ch.tee.Add(now, end)
		ch.inputEnded = true
	})
}

func (ch *channel) addData(data []byte) {
	c := ch.conn
	data, release := copyInput(data, len(c.legs))
	in := ch.dataInput(len(data), func(i int, to ssh.Channel) {
		defer release()
		if ch.isSFTP {
			c.locked(func() { ch.upload.writes[i].Request(data) })
		}
		_, _ = to.Write(data)
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	for !ch.tee.HasRoom(tee.Data) {
		ch.changed.Wait()
	}
	now := time.Now()
	if !ch.tee.HasData() {
		ch.upload.firstByte = data[0]
		if ch.beginsTransfer(data) {
			ch.tee.SetTransfer()
		}
	}
	ch.repeatDrift()
	c.fromClient += uint64(len(data))
	c.activeAt = now
	ch.tee.Add(now, in)
	ch.advance()
	c.watchSoon(now)
}

// dataInput wraps send in an input that expects no reply. send may ignore errors, because determineEnd notices a failed server.
func (ch *channel) dataInput(size int, send func(i int, to ssh.Channel)) *tee.Input {
	return &tee.Input{InputQueue: tee.Data, Size: size, Send: func(i int) tee.Reply {
		if to := ch.sides[i].channel; to != nil {
			send(i, to)
		}
		return tee.NoReply
	}}
}

// queueClose queues the close of the channel for the servers, behind the client's last input. It does nothing if the
// primary's program has ended normally, so that the backup's program can finish too.
func (ch *channel) queueClose(now time.Time) {
	isCutShort := ch.tee.Result() != tee.Open && ch.tee.Result() != tee.Complete
	if !isCutShort || !ch.inputEnded || ch.closeQueued {
		return
	}
	ch.closeQueued = true
	in := ch.dataInput(0, func(_ int, to ssh.Channel) { _ = to.Close() })
	in.Closes = true
	ch.tee.Add(now, in)
	ch.tee.Advance(now)
}

// readOutput offers one stream of a server to the tee, until it ends.
func (ch *channel) readOutput(i int, stream tee.Stream, isSFTP, isRsync bool) {
	s := &ch.sides[i]
	from := adaptiveReader{from: s.channel}
	if stream == tee.Stderr {
		from.from = s.channel.Stderr()
	} else if isSFTP {
		ch.readReplies(i)
	} else if isRsync {
		ch.readRequests(i)
	}
	for data := from.next(); data != nil; data = from.next() {
		ch.offer(i, stream, tee.OutputChunk{Data: data})
	}
	var isFirst bool
	ch.update(func(time.Time) {
		ch.tee.Drain(i, stream)
		isFirst = !s.determiningEnd
		s.determiningEnd = true
	})
	if isFirst {
		ch.determineEnd(i)
	}
}

// readReplies offers a server's SFTP replies, until its output ends or turns out to be something else.
func (ch *channel) readReplies(i int) {
	var checksummer sftp.Checksummer
	for replies := sftp.NewReader(ch.sides[i].channel); ; {
		reply, err := replies.Next()
		if errors.Is(err, sftp.ErrNotSFTP) {
			ch.offer(i, tee.Stdout, tee.OutputChunk{Data: reply})
		}
		if err != nil {
			return
		}
		ch.conn.locked(func() { ch.upload.writes[i].Reply(reply) })
		key, unordered := checksummer.Checksum(reply)
		ch.offer(i, tee.Stdout, tee.OutputChunk{Data: reply, Key: key, Unordered: unordered})
	}
}

// offer passes a piece of output to the tee, and returns once the piece has been compared or sent to the client.
func (ch *channel) offer(i int, stream tee.Stream, piece tee.OutputChunk) {
	if data := ch.awaitVerdict(i, stream, piece); data != nil {
		ch.write(stream, data)
		ch.update(func(time.Time) { ch.tee.Written(stream) })
	}
}

// awaitVerdict offers a piece of a server's output to the tee, and waits until the tee has used it. It returns the bytes to
// send to the client, or nil.
func (ch *channel) awaitVerdict(i int, stream tee.Stream, piece tee.OutputChunk) []byte {
	c := ch.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.legs[i].missed = 0 // the reply to a probe may be queued behind a lot of output
	ch.tee.Offer(i, stream, piece)
	ch.advance()
	c.watchSoon(now)
	for ; ch.tee.Holds(i, stream); ch.changed.Wait() {
		now = time.Now()
		if data := ch.tee.NextOutput(now, i, stream); data != nil {
			c.toClient += uint64(len(data))
			c.activeAt = now
			ch.advance()
			return data
		}
	}
	return nil
}

// write writes to the client. It can ignore errors, because serve notices that the client has disconnected.
func (ch *channel) write(stream tee.Stream, data []byte) {
	if stream == tee.Stdout {
		_, _ = ch.client.Write(data)
		return
	}
	ch.stderr.Lock()
	defer ch.stderr.Unlock()
	_, _ = ch.client.Stderr().Write(data)
}
