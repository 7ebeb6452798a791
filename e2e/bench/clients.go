package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"time"

	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

// wrkTime is the length of one run of wrk for a figure.
const wrkTime = 2 * time.Second

// The paths of the files that wrk requests.
const (
	bulkPath    = "/bulk"
	smallPath   = "/small"
	unsizedPath = "/unsized" // the response has no length, and ends with the connection
)

// unsizedLocation makes nginx serve unsizedPath. Its filter for server-side includes removes Content-Length.
const unsizedLocation = "location = " + unsizedPath + " { ssi on; ssi_types *; chunked_transfer_encoding off; try_files " + smallPath + " =404; }"

// report is what a run of wrk has measured.
type report struct {
	p50      time.Duration // median latency
	requests int
	rate     float64 // requests per second
}

var (
	wrkOutput = regexp.MustCompile(`(?s)50% +(\S+) *\n.*\s(\d+) requests in .*Requests/sec: +(\S+)`)
	wrkErrors = regexp.MustCompile("Socket errors|Non-2xx")
)

// wrk requests a small file again and again. A request that fails is an error.
func wrk(ctx context.Context, to target, path string, length time.Duration, args ...string) (report, error) {
	scheme := "http"
	if to.port == httpsPort {
		scheme = "https"
	}
	args = append(args, "-t1", fmt.Sprintf("-d%.0fs", length.Seconds()), "--latency", fmt.Sprintf("%s://%v%s", scheme, to.at(to.port), path))
	out, err := to.client.Run(ctx, "wrk", args...)
	if err != nil {
		return report{}, err
	}
	m := wrkOutput.FindStringSubmatch(out)
	if m != nil && path == unsizedPath { // wrk counts the FIN that completes each response as a read error too
		out = strings.Replace(out, "Socket errors: connect 0, read "+m[2]+", write 0, timeout 0\n", "", 1)
	}
	if m == nil || wrkErrors.MatchString(out) {
		return report{}, fmt.Errorf("run wrk %v: %s", args, out)
	}
	p50, err1 := time.ParseDuration(m[1])
	requests, err2 := strconv.Atoi(m[2])
	rate, err3 := strconv.ParseFloat(m[3], 64)
	return report{p50, requests, rate}, errors.Join(err1, err2, err3)
}

// latency measures the median time of a single client's requests, in microseconds.
func latency(ctx context.Context, to target) ([]float64, error) {
	r, err := wrk(ctx, to, smallPath, wrkTime, "-c1")
	return []float64{microseconds(r.p50)}, err
}

// requestRate returns a measurement of the requests per second and their cost, with these arguments of wrk.
func requestRate(args ...string) measurement { return requestRateOf(smallPath, args...) }

func requestRateOf(path string, args ...string) measurement {
	return func(ctx context.Context, to target) ([]float64, error) {
		var r report
		used, err := costOf(to, func() (err error) {
			r, err = wrk(ctx, to, path, wrkTime, args...)
			return err
		})
		each := func(total time.Duration) float64 { return microseconds(total) / float64(r.requests) }
		return []float64{r.rate, each(used.proxy), each(used.programs), each(used.machine)}, err
	}
}

func microseconds(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }

// transfer returns a measurement of the large file's transfer, in Gbit/s. The client is this process, so only the machine's time
// includes it.
func transfer(move func(*rig.Conn) error) measurement {
	return func(ctx context.Context, to target) ([]float64, error) {
		c, err := rig.Dial(ctx, to.client, to.at(to.port))
		if err != nil {
			return nil, err
		}
		defer func() { _ = c.Close() }()
		if to.port == httpsPort {
			if err := c.Encrypt(site); err != nil {
				return nil, err
			}
		}
		begin := time.Now()
		used, err := costOf(to, func() error { return move(c) })
		rate := float64(large.Size) * 8 / 1e9 / time.Since(begin).Seconds()
		each := func(total time.Duration) float64 { return microseconds(total) / (float64(large.Size) / 1e6) }
		return []float64{rate, each(used.proxy), each(used.programs), each(used.machine)}, err
	}
}

// buffer holds the data of both directions. An upload sends its bytes, which are random at first.
var buffer, _ = io.ReadAll(content.Content{Seed: 3, Size: 256 << 10}.Reader())

func download(c *rig.Conn) error { return downloadFile(c, "/large", large.Size) }

func downloadFile(c *rig.Conn, path string, size int64) error {
	r, err := c.Get(path)
	if err != nil {
		return err
	}
	n, err := io.CopyBuffer(io.Discard, struct{ io.Reader }{r.Body}, buffer)
	if err == nil && n != size {
		err = fmt.Errorf("got %d bytes of %d", n, size)
	}
	return err
}

// upload sends data to a server that discards them, and waits until the server has read everything. The server's
// command "silent" is the method of an HTTP request, so that a session can follow the stream.
func upload(c *rig.Conn) error {
	if err := c.Send("silent / HTTP/1.1\r\nHost: web\r\nContent-Length: %d\r\n\r", large.Size); err != nil {
		return err
	}
	for sent := int64(0); sent < large.Size; sent += int64(len(buffer)) {
		if _, err := c.Write(buffer); err != nil {
			return err
		}
	}
	if err := c.CloseWrite(); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, c)
	return err
}
