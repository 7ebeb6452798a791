package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"time"

	"sttcp/e2e/harness/lab"
)

// endure runs short connections at full rate on each way, and prints each second's count. It fails if a second has less
// than half of its way's median.
func endure(ctx context.Context, l *lab.Lab, length time.Duration) (err error) {
	for _, w := range ways {
		counts, failed := countSeconds(ctx, target{w, l.Host("client"), webPort}, length)
		if failed != nil {
			return fmt.Errorf("count short connections, %s: %w", w.name, failed)
		}
		lowest, usual := slices.Min(counts), median(counts)
		fmt.Printf("%s: median %.0f, lowest %.0f (%.2f) in second %d\n", w.name, usual, lowest, lowest/usual, slices.Index(counts, lowest)+1)
		if lowest < usual/2 {
			err = errors.Join(err, fmt.Errorf("%s: a second has less than half of the median", w.name))
		}
	}
	return err
}

// countSeconds prints and returns the number of connections in each second. wrk reports only a total. But it opens a
// connection only when another one has ended, so the client's kernel can count them.
func countSeconds(ctx context.Context, to target, length time.Duration) (counts []float64, err error) {
	const margin = 2 * time.Second // wrk's start and end lie outside the seconds that count
	ended := make(chan error, 1)
	go func() {
		_, err := wrk(ctx, to, smallPath, length+margin, shortConnections...)
		ended <- err
	}()
	time.Sleep(margin / 2)
	prev, err := openedBy(to.client)
	begin := time.Now()
	for since := begin; err == nil && since.Sub(begin) < length; {
		select {
		case err := <-ended:
			return nil, errors.Join(errors.New("wrk has ended early"), err)
		case <-time.After(time.Until(begin.Add(since.Sub(begin).Round(time.Second) + time.Second))):
		}
		var total int
		total, err = openedBy(to.client)
		counts = append(counts, float64(total-prev)/time.Since(since).Seconds())
		prev = total
		since = time.Now()
		fmt.Printf("%s, second %d: %.0f\n", to.name, len(counts), counts[len(counts)-1])
	}
	return counts, errors.Join(err, <-ended)
}

// activeOpens finds the fifth value of TCP in /proc/net/snmp.
var activeOpens = regexp.MustCompile(`Tcp:(?: -?\d+){4} (\d+)`)

// openedBy returns the number of connections that a host has opened.
func openedBy(h *lab.Host) (total int, err error) {
	err = h.Do(func() error {
		snmp, err := os.ReadFile("/proc/thread-self/net/snmp")
		m := activeOpens.FindSubmatch(snmp)
		if m == nil {
			return errors.Join(errors.New("find ActiveOpens in /proc/net/snmp"), err)
		}
		total, err = strconv.Atoi(string(m[1]))
		return err
	})
	return total, err
}
