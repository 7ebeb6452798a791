package hangs

import (
	"fmt"
	"time"
)

// situation lets a cell's client send its requests, and returns how the last request ends. The client has been served once before.
type situation func(*cell) result

// Scripts of the servers: see execute.
const (
	quick   = "answer"
	broken  = "mislead"
	stopped = "stop"
	stuck   = "sleep 1h"
	slow    = "sleep 8s, answer"  // longer than usualLimit and the question
	slower  = "sleep 15s, answer" // longer than the default limit of a stateful service and the question
	slowest = "sleep 25s, answer" // longer than 16 times shortLimit
)

// standstill is how long a client or both servers pause. It is longer than usualLimit and the question.
const standstill = 8 * time.Second

// request returns the situation of a single request.
func request(atPrimary, atBackup string) situation {
	return func(c *cell) result { return c.ask(atPrimary, atBackup) }
}

// afterSlowResponse lets both servers respond after 7 s first, from which the gateway can learn a wait of 21 s.
func afterSlowResponse(then situation) situation {
	return func(c *cell) result {
		c.prepare("sleep 7s, answer", "sleep 7s, answer")
		return then(c)
	}
}

// besideOtherClient adds a client that sends quick requests all the time. Each of them must be served.
func besideOtherClient(then situation) situation {
	return func(c *cell) result {
		other := c.connect()
		other.prepare(quick, quick)
		isOver, last := make(chan struct{}), make(chan result, 1)
		go func() { last <- keepAsking(other, isOver) }()
		got := then(c)
		close(isOver)
		if gotOther := <-last; gotOther != served {
			c.Errorf("the other client's outcome is %q", gotOther)
		}
		return got
	}
}

func keepAsking(c *client, isOver <-chan struct{}) result {
	for {
		select {
		case <-isOver:
			return served
		case <-time.After(300 * time.Millisecond):
			if got := c.ask(quick, quick); got != served {
				return got
			}
		}
	}
}

// uploadSize exceeds the servers' receive buffers.
const uploadSize = 1_000_000

// These scripts fix the size of a connection's receive buffer.
const smallBuffer, usualBuffer, largeBuffer = "buffer 8192, answer", "buffer 65536, answer", "buffer 130000, answer"

// interruptedUpload returns the script of a server that executes a step after it has read a part of an upload.
func interruptedUpload(before int, step string) string {
	return fmt.Sprintf("read %d, %s, read %d, answer", before, step, uploadSize-before)
}

var wholeUpload = fmt.Sprintf("read %d, answer", uploadSize)

// bothPauseUpload lets both servers execute a step before they read an upload. The backup has the smaller buffer, so it alone closes
// its window. Servers that have stopped are continued.
func bothPauseUpload(step string) situation {
	return func(c *cell) result {
		c.prepare(largeBuffer, usualBuffer)
		c.upload(interruptedUpload(0, step), interruptedUpload(0, step), uploadSize)
		time.Sleep(standstill)
		c.Must(c.servers[primary].Cont(), c.servers[backup].Cont())
		return c.await()
	}
}

// backupStopsInUpload has servers that shrink their buffers after accept, so the primary's window never shows that it still reads.
func backupStopsInUpload(c *cell) result {
	c.prepare(smallBuffer, smallBuffer)
	c.upload(wholeUpload, interruptedUpload(uploadSize/4, stopped), uploadSize)
	return c.await()
}

// primaryStopsInUpload has servers with fixed buffers, because the primary's kernel could otherwise take the whole upload.
func primaryStopsInUpload(c *cell) result {
	c.prepare(usualBuffer, usualBuffer)
	c.upload(interruptedUpload(uploadSize/4, stopped), wholeUpload, uploadSize)
	return c.await()
}

// downloadSize exceeds the buffers on the way from a server to a client that does not read.
const downloadSize = 8_000_000

var wholeDownload = fmt.Sprintf("write %d", downloadSize)

// stoppedDownload is the script of a server that stops within a download.
var stoppedDownload = fmt.Sprintf("write %d, stop", downloadSize/100)

// lossyDownload has a client that receives no packets for a while.
func lossyDownload(atPrimary string) situation {
	return func(c *cell) result {
		c.send("sleep 1s, "+atPrimary+", answer", "sleep 1s, "+wholeDownload+", answer")
		c.losePackets(standstill - 2*time.Second) // the backoff of the retransmissions makes the pause longer
		return c.download(downloadSize)
	}
}

// sendsWithoutReading has a client that uploads, but ignores its download for a while. So the servers can neither write nor read.
// The primary looks worse than the backup, because it closes its window first and has sent less.
func sendsWithoutReading(atPrimary string) situation {
	return func(c *cell) result {
		c.prepare(usualBuffer, largeBuffer)
		c.upload("sleep 300ms, "+atPrimary+", "+wholeUpload, wholeDownload+", "+wholeUpload, uploadSize)
		time.Sleep(standstill)
		return c.download(downloadSize)
	}
}

// idleTimeout is the script of a server that closes an idle connection, and idleTime is how long the client leaves it idle.
const idleTimeout, idleTime = "answer, sleep 1s, close", 4 * time.Second

// afterPrimaryCloses sends a request that only the backup can answer, because the primary has closed the idle connection.
func afterPrimaryCloses(whileIdle, atBackup string) situation {
	return func(c *cell) result {
		c.prepare(idleTimeout, whileIdle)
		time.Sleep(idleTime)
		return c.ask(quick, atBackup)
	}
}

// primaryAwaitsInput sends an upload that the backup resets, because the backup has closed the idle connection.
func primaryAwaitsInput(c *cell) result {
	c.prepare(quick, idleTimeout)
	time.Sleep(idleTime)
	c.upload(wholeUpload, wholeUpload, uploadSize)
	return c.await()
}

// primaryStopsWhileIdle is like primaryAwaitsInput, but the primary has stopped.
func primaryStopsWhileIdle(c *cell) result {
	time.Sleep(idleTime) // the primary first reacts to the watch, or its silence would be no news
	c.prepare("answer, stop", idleTimeout)
	time.Sleep(idleTime)
	c.upload(wholeUpload, wholeUpload, uploadSize)
	if c.hasOneWorker { // such a backup is never asked, so only a response can show that it lives
		c.connect().send(quick, quick)
	}
	return c.await()
}

// jobSize fits into the packet of its request.
const jobSize = 1000

// backupLeavesUnread sends a job that the primary reads before it closes. The backup leaves some bytes unread, so it closes with a
// reset. It waits until its kernel has acknowledged the job.
func backupLeavesUnread(size int) situation {
	return func(c *cell) result {
		const script = "read %d, sleep 1s, close"
		c.upload(fmt.Sprintf(script, jobSize), fmt.Sprintf(script, jobSize-size), jobSize)
		return c.await()
	}
}
