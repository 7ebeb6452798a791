package tee

import (
	"bytes"
	"hash/maphash"
	"time"
)

const (
	// recentLimit is how many of the latest bytes of an output the tee keeps.
	recentLimit = 4 << 10
	// endingLength is the number of last bytes, such as "$ " or ": ", by which the tee tells one kind of prompt from another.
	endingLength = 2
)

// Stream is an output of a channel.
type Stream uint8

// The outputs of a channel.
const (
	Stdout Stream = iota
	Stderr
	Streams
)

// OutputChunk is a part of a server's output. It is not empty.
type OutputChunk struct {
	Data []byte
	// Key, if not nil, is compared instead of Data, and the client receives either all of Data or none of it. All keys have the same
	// length.
	Key []byte
	// Unordered is a checksum of content whose order does not matter, such as the names in a directory. The tee compares the
	// sums over all pieces.
	Unordered uint64
}

// output is one stream of one leg.
type output struct {
	count     int64 // bytes of data and keys forwarded or compared
	sum       maphash.Hash
	unordered uint64
	held      OutputChunk // offered by the caller, but not consumed yet
	drained   bool
	// recent holds the bytes just before count. Checksums cannot tell whether a shorter output is different or only late, so
	// without these bytes each shorter prompt would cost a wait of lag.limit.
	recent []byte
}

// outputPosition identifies the output so far, by its length and checksum.
type outputPosition struct {
	count int64
	sum   uint64
}

// Offer hands the tee a piece of a server's output. While Holds is true, the caller must keep the piece unchanged and must not
// offer another piece for this stream.
func (t *Tee) Offer(leg int, s Stream, piece OutputChunk) {
	if l := &t.legs[leg]; l.live {
		l.outputs[s].held = piece
	}
}

// Holds reports whether the tee still needs the piece from Offer.
func (t *Tee) Holds(leg int, s Stream) bool { return t.legs[leg].outputs[s].holds() }

// NextOutput returns what the caller must now write to the client from a leg's piece, or nil. The caller then calls Written.
func (t *Tee) NextOutput(now time.Time, leg int, s Stream) []byte {
	l := &t.legs[leg]
	out := &l.outputs[s]
	isForClient := leg == t.primary && t.result == Open
	if !isForClient || t.writing[s] || !out.holds() {
		return nil
	}
	data := out.held.Data
	out.consume(len(out.compared()))
	t.writing[s] = true
	l.readAt = now
	return data
}

// Written reports that the data from NextOutput has been written.
func (t *Tee) Written(s Stream) { t.writing[s] = false }

// Drain reports that no more pieces will follow on a stream, for whatever reason.
func (t *Tee) Drain(leg int, s Stream) { t.legs[leg].outputs[s].drained = true }

// compare consumes the backup's pieces up to the primary's position. If the next input depends on the comparison, it stops at
// the position of that input, because checksums can be compared only at the same length.
func (t *Tee) compare() {
	primary, backup := t.roles()
	beforeInput := t.comparesAtInput(backup)
	for s := range backup.outputs {
		out, goal := &backup.outputs[s], primary.outputs[s].position()
		if beforeInput {
			goal = backup.paced[0].seen[s]
		}
		if missing := min(goal.count-out.count, int64(len(out.compared()))); missing > 0 {
			if primary.outputs[s].contradicts(out.compared()[:missing], out.count+missing) {
				t.recordDifference()
			}
			out.consume(int(missing))
			backup.readAt = t.now
			backup.progressAt = t.now
		}
		isOther := out.count == goal.count && out.position() != goal
		isShorter := out.count < goal.count && out.drained && backup.eof
		hasPrimaryEnded := t.eof || primary.hasExited() && primary.isDrained()
		isLonger := hasPrimaryEnded && out.count >= primary.outputs[s].count && out.holds()
		switch hasOtherLength := isShorter || isLonger; {
		case isOther, hasOtherLength && !t.isUnread:
			t.recordDifference()
		case hasOtherLength:
			t.differs = true // equal programs stop at different bytes, so this says nothing about the servers' data
		}
		// With turns, the backup keeps what it has sent beyond the client's position, until the next input.
		isUseless := t.differs && (t.comparison != byTurns || beforeInput)
		isOver := t.result != Open && !beforeInput
		if isUseless || isOver {
			backup.discard(t.now, Stream(s))
		}
	}
}

// comparesAtInput reports whether a leg's output must still be compared before its next input, even if the client has left.
func (t *Tee) comparesAtInput(l *leg) bool { return len(l.paced) > 0 && t.comparison != asStream }

func (t *Tee) recordDifference() {
	t.differs = true
	t.hasDiffered = true
}

// isBehind reports whether the client has received more than the backup has sent.
func (t *Tee) isBehind() bool {
	primary, backup := t.roles()
	return backup.outputs[Stdout].count < primary.outputs[Stdout].count ||
		backup.outputs[Stderr].count < primary.outputs[Stderr].count
}

// backupHasExtraOutput reports whether the backup has sent output that the primary has not begun to send. The backup may only be
// ahead, or it may be reporting that a `cd` has failed which succeeded silently on the primary. At a terminal, the next prompt
// reveals that difference. A primary that has failed will send no more, and the backup needs its input to take over.
func (t *Tee) backupHasExtraOutput() bool {
	primary, backup := t.roles()
	if t.terminal || primary.hasFailed() {
		return false
	}
	for s := range Streams {
		primaryHasMore := primary.outputs[s].count > backup.outputs[s].count || primary.outputs[s].holds() || t.writing[s]
		if backup.outputs[s].holds() && !primaryHasMore {
			return true
		}
	}
	return false
}

// backupEndsLike reports whether each output of the backup has reached a position of the client, or ends with the same bytes.
func (t *Tee) backupEndsLike(seen [Streams]outputPosition) bool {
	primary, backup := t.roles()
	for s, position := range seen {
		out := &backup.outputs[s]
		ending := lastBytes(primary.outputs[s].recentBefore(position.count), endingLength)
		endsAlike := len(ending) == endingLength && bytes.HasSuffix(out.recent, ending)
		if out.count < position.count && !endsAlike {
			return false
		}
	}
	return true
}

func (t *Tee) isWriting() bool { return t.writing[Stdout] || t.writing[Stderr] }

func (l *leg) hasReached(goal [Streams]outputPosition) bool {
	return l.outputs[Stdout].count >= goal[Stdout].count && l.outputs[Stderr].count >= goal[Stderr].count
}

func (l *leg) holdsOutput() bool { return l.outputs[Stdout].holds() || l.outputs[Stderr].holds() }

func (l *leg) isDrained() bool { return l.outputs[Stdout].drained && l.outputs[Stderr].drained }

func (l *leg) discard(now time.Time, s Stream) {
	if out := &l.outputs[s]; out.holds() {
		out.consume(len(out.compared()))
		l.readAt = now
	}
}

func (o *output) holds() bool { return len(o.held.Data) > 0 }

func (o *output) position() outputPosition { return outputPosition{o.count, o.sum.Sum64()} }

// recentBefore returns the recent bytes that precede an earlier count of this output.
func (o *output) recentBefore(count int64) []byte {
	return o.recent[:max(int64(len(o.recent))-(o.count-count), 0)]
}

// contradicts reports whether the recent bytes prove that this output has not had data just before count.
func (o *output) contradicts(data []byte, count int64) bool {
	own := o.recentBefore(count)
	return !bytes.HasSuffix(own, lastBytes(data, len(own)))
}

func lastBytes(data []byte, limit int) []byte { return data[max(len(data)-limit, 0):] }

// compared returns the bytes of the held piece that are compared.
func (o *output) compared() []byte {
	if o.held.Key != nil {
		return o.held.Key
	}
	return o.held.Data
}

// consume adds the first n compared bytes of the held piece to the checksum.
func (o *output) consume(n int) {
	compared := o.compared()
	_, _ = o.sum.Write(compared[:n]) // never fails
	o.count += int64(n)
	added := lastBytes(compared[:n], recentLimit)
	kept := lastBytes(o.recent, recentLimit-len(added))
	o.recent = append(append(o.recent[:0], kept...), added...) // in place, or each download would keep the garbage collector busy
	o.unordered += o.held.Unordered
	if o.held.Key != nil || n == len(compared) {
		o.held = OutputChunk{} // a part of a key remains only if the outputs differ
	} else {
		o.held = OutputChunk{Data: compared[n:]}
	}
}
