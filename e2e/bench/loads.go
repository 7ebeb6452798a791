package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

// This file has the clients of the table of costs, and their servers.

const (
	ftpPort = 21
	sshPort = 22
	hl7Port = 2575
	// The range of ports for vsftpd's data connections.
	firstPassivePort, lastPassivePort = 30000, 30099

	// loadTime is the least time for which a load runs.
	loadTime = time.Second
	// loadLimit ends a load whose client hangs.
	loadLimit = time.Minute
)

// archive is the file that SFTP and FTP download.
var archive = content.Content{Seed: 5, Size: 100e6}

const archivePath = "/archive"

// load runs clients, and returns how many units they have completed, such as requests or megabytes.
type load func(context.Context, target) (units float64, err error)

func megabytes(c content.Content) float64 { return float64(c.Size) / 1e6 }

// requests returns a load of wrk, whose requests count as some units each.
func requests(path string, units float64, length time.Duration, args ...string) load {
	return func(ctx context.Context, to target) (float64, error) {
		r, err := wrk(ctx, to, path, length, args...)
		return units * float64(r.requests), err
	}
}

// repeated returns a load whose clients repeat a step, which counts as some units.
func repeated(clients int, units float64, step func(context.Context, target) error) load {
	return func(ctx context.Context, to target) (float64, error) {
		steps, err := repeat(make([]struct{}, clients), func(struct{}) error { return step(ctx, to) })
		return units * steps, err
	}
}

// repeat lets each client repeat a step for loadTime, and returns the number of steps.
func repeat[T any](clients []T, step func(T) error) (float64, error) {
	var steps atomic.Int64
	began := time.Now()
	err := sideBySide(clients, func(client T) error {
		for time.Since(began) < loadTime {
			if err := step(client); err != nil {
				return err
			}
			steps.Add(1)
		}
		return nil
	})
	return float64(steps.Load()), err
}

// dial connects to the target's service. The connection fails after loadLimit.
func (to target) dial(ctx context.Context) (*rig.Conn, error) {
	c, err := rig.Dial(ctx, to.client, to.at(to.port))
	if err != nil {
		return nil, err
	}
	return c, c.SetDeadline(time.Now().Add(loadLimit))
}

func uploadLarge(ctx context.Context, to target) error {
	c, err := to.dial(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	return upload(c)
}

// shakeHands makes a full TLS handshake and one request. wrk cannot do that, because it resumes its sessions.
func shakeHands(ctx context.Context, to target) error {
	c, err := to.dial(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	config := site.Client()
	config.CurvePreferences = []tls.CurveID{tls.X25519} // or only those proxies that know ML-KEM would pay for it
	secure := tls.Client(c.TCPConn, config)
	if _, err := fmt.Fprintf(secure, "GET %s HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n", smallPath); err != nil {
		return err
	}
	r, err := http.ReadResponse(bufio.NewReader(secure), nil)
	if err != nil {
		return err
	}
	return small.Check(r.Body)
}

// sshKeys are the keys of the SSH servers, and of the gateways that terminate SSH.
var sshKeys *rig.SSHKeys

func startSFTPServer(ctx context.Context, h *lab.Host) error {
	_, err := rig.StartSSHD(ctx, h, sshKeys, "")
	return errors.Join(err, archive.WriteFile(rig.SSHHome(h)+archivePath))
}

// downloadBySFTP uses OpenSSH's client with its default ciphers.
func downloadBySFTP(ctx context.Context, to target) error {
	args := append(sshKeys.ClientOptions(), "-P", fmt.Sprint(to.at(to.port).Port()), fmt.Sprintf("%v:.%s", to.addr, archivePath))
	return downloadArchive(ctx, to.client, "sftp", args...)
}

func startFTPServer(ctx context.Context, h *lab.Host) error {
	root := h.File("ftp")
	if err := archive.WriteFile(root + archivePath); err != nil {
		return err
	}
	_, err := rig.StartVsftpdWith(ctx, h, root, fmt.Sprintf("pasv_min_port=%d\npasv_max_port=%d\n", firstPassivePort, lastPassivePort))
	return err
}

func downloadByFTP(ctx context.Context, to target) error {
	url := fmt.Sprintf("ftp://%v%s", to.at(to.port), archivePath)
	return downloadArchive(ctx, to.client, "curl", "--silent", "--show-error", "--noproxy", "*", url, "--output")
}

// downloadArchive runs a program that writes the archive to the file in its last argument. It removes the file at once, so that the
// kernel does not write it to the disk, which could take time on the proxy's processor.
func downloadArchive(ctx context.Context, client *lab.Host, program string, args ...string) error {
	file := client.File("archive")
	if _, err := client.Run(ctx, program, append(args, file)...); err != nil {
		return err
	}
	info, err := os.Stat(file)
	if err == nil && info.Size() != archive.Size {
		err = fmt.Errorf("%s has received %d bytes of %d", program, info.Size(), archive.Size)
	}
	return errors.Join(err, os.Remove(file))
}

var hl7Message = "\x0bMSH|^~\\&|ADT|H|LAB|H|20270105120000||ADT^A01|1|P|2.5\r" +
	strings.Repeat("OBX|1|NM|1554-5||182|mg/dl\r", 20) + "\x1c\r"

// hl7Ack is the format of an acknowledgement. The gateway masks its control id, which differs between the servers.
const hl7Ack = "\x0bMSH|^~\\&|LAB|H|ADT|H|20270105120000||ACK^A01|%09d|P|2.5\rMSA|AA|1\r\x1c\r"

var hl7AckPattern = regexp.MustCompile("^" + strings.Replace(regexp.QuoteMeta(hl7Ack), "%09d", `\d{9}`, 1) + "$")

// readHL7 reads a message in the framing of MLLP.
func readHL7(r *bufio.Reader) (string, error) {
	message, err := r.ReadString('\x1c')
	if err != nil {
		return "", err
	}
	end, err := r.ReadByte()
	return message + string(end), err
}

// startHL7Server acknowledges each message with a random control id. It runs in this process, until ctx ends.
func startHL7Server(ctx context.Context, h *lab.Host) error {
	var listener net.Listener
	err := h.Do(func() (err error) {
		config := net.ListenConfig{}
		config.SetMultipathTCP(false)
		listener, err = config.Listen(ctx, "tcp", fmt.Sprint(":", hl7Port))
		return err
	})
	if err != nil {
		return fmt.Errorf("start the HL7 server in %s: %w", h.Name, err)
	}
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	go func() {
		for c, err := listener.Accept(); err == nil; c, err = listener.Accept() {
			go acknowledgeHL7(c)
		}
	}()
	return nil
}

func acknowledgeHL7(c net.Conn) {
	defer c.Close()
	for r := bufio.NewReader(c); ; {
		if _, err := readHL7(r); err != nil {
			return
		}
		fmt.Fprintf(c, hl7Ack, rand.IntN(1e9)) // after an error, the next read fails too
	}
}

// hl7Messages returns a load whose clients each send their next message when the last one is acknowledged.
func hl7Messages(clients int) load {
	return func(ctx context.Context, to target) (float64, error) {
		var conns []*rig.Conn
		for range clients {
			c, err := to.dial(ctx)
			if err != nil {
				return 0, err
			}
			defer c.Close()
			conns = append(conns, c)
		}
		return repeat(conns, sendHL7)
	}
}

func sendHL7(c *rig.Conn) error {
	if _, err := io.WriteString(c, hl7Message); err != nil {
		return err
	}
	ack, err := readHL7(c.Reader)
	if err == nil && !hl7AckPattern.MatchString(ack) {
		err = fmt.Errorf("%w acknowledgement: %q", content.ErrWrong, ack)
	}
	return err
}
