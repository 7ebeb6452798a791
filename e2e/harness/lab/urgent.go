package lab

import (
	"context"
	"errors"
	"fmt"
	"net"

	"golang.org/x/sys/unix"
)

// SendUrgent sends one byte as urgent data (RFC 9293, 3.8.5), as telnet and FTP do to interrupt a command.
func SendUrgent(c *net.TCPConn, b byte) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return fmt.Errorf("send urgent data: %w", err)
	}
	var failed error
	err = raw.Write(func(fd uintptr) (done bool) {
		failed = unix.Send(int(fd), []byte{b}, unix.MSG_OOB|unix.MSG_NOSIGNAL)
		return !errors.Is(failed, unix.EAGAIN)
	})
	if err := errors.Join(err, failed); err != nil {
		return fmt.Errorf("send urgent data: %w", err)
	}
	return nil
}

// ReceiveUrgent waits for a byte of urgent data, as long as Until does. The byte is not part of the stream, and the
// kernel discards it when the program reads data that follow it.
func ReceiveUrgent(ctx context.Context, c *net.TCPConn) (byte, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, fmt.Errorf("receive urgent data: %w", err)
	}
	var b [1]byte
	err = Until(ctx, "urgent data", func() (failed error) { // Go's poller does not report urgent data
		err := raw.Control(func(fd uintptr) { _, _, failed = unix.Recvfrom(int(fd), b[:], unix.MSG_OOB) })
		return errors.Join(err, failed)
	})
	return b[0], err
}
