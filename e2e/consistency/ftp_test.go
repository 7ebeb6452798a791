package consistency

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

// ftpStore keeps each value in a file. It cannot swap.
var ftpStore = store{"ftp", 21, "", rig.StartWritableVsftpd,
	func(from *lab.Host, c *rig.Conn) (database, error) {
		db := ftp{Conn: c, from: from}
		_, err := db.reply()
		for _, command := range []string{"USER anonymous", "PASS none", "TYPE I", "CWD /up"} {
			if err == nil {
				_, err = db.command(command)
			}
		}
		return db, err
	}}

// ftp is a control connection.
type ftp struct {
	*rig.Conn
	from *lab.Host
}

// reply reads a reply of one line.
func (f ftp) reply() (string, error) {
	line, err := f.ReadLine()
	if strings.HasPrefix(line, "4") || strings.HasPrefix(line, "5") {
		return "", fmt.Errorf("%w %s", errRefused, line)
	}
	return line, err
}

func isMissingFile(err error) bool {
	return errors.Is(err, errRefused) && strings.Contains(err.Error(), " 550 ")
}

func (f ftp) command(line string) (reply string, err error) {
	if err := f.Send("%s\r", line); err != nil {
		return "", err
	}
	return f.reply()
}

// transfer sends a command, and calls use with its data connection.
func (f ftp) transfer(command string, use func(data *rig.Conn) error) error {
	reply, err := f.command("EPSV")
	if err != nil {
		return err
	}
	_, number, _ := strings.Cut(reply, "|||")
	number, _, _ = strings.Cut(number, "|")
	port, err := strconv.ParseUint(number, 10, 16)
	if err != nil {
		return fmt.Errorf("%w reply to EPSV: %s", content.ErrWrong, reply)
	}
	ctx, cancel := context.WithTimeout(context.Background(), clientTimeout)
	defer cancel()
	server := netip.MustParseAddrPort(f.RemoteAddr().String()).Addr()
	data, err := rig.Dial(ctx, f.from, netip.AddrPortFrom(server, uint16(port)))
	if err != nil {
		return fmt.Errorf("%w to no data connection: %w", errRefused, err)
	}
	defer data.Close()
	if _, err := f.command(command); err != nil {
		return err
	}
	if err := errors.Join(data.SetDeadline(time.Now().Add(clientTimeout)), use(data), data.Close()); err != nil {
		return fmt.Errorf("%w to a broken data connection: %w", errRefused, err)
	}
	_, err = f.reply()
	return err
}

func (f ftp) download(command string) (text string, err error) {
	err = f.transfer(command, func(data *rig.Conn) error {
		all, err := io.ReadAll(data)
		text = string(all)
		return err
	})
	return text, err
}

func (f ftp) execute(req request) (string, error) {
	if req.verb == read {
		return f.download("RETR " + req.key)
	}
	return "", f.transfer("STOR "+req.key, func(data *rig.Conn) error {
		half := len(req.value) / 2
		_, firstErr := io.WriteString(data, req.value[:half])
		time.Sleep(req.takes)
		_, err := io.WriteString(data, req.value[half:])
		return errors.Join(firstErr, err)
	})
}

func (f ftp) rename(from, to string) error {
	if _, err := f.command("RNFR " + from); err != nil {
		return err
	}
	_, err := f.command("RNTO " + to)
	return err
}

func (ftp) checkIdle() error { return nil }

func (f ftp) dump() (string, error) {
	names, err := f.download("NLST")
	if err != nil {
		return "", err
	}
	var words []string
	for name := range strings.FieldsSeq(names) {
		value, err := f.download("RETR " + name)
		if err != nil {
			return "", err
		}
		if value != "" {
			words = append(words, name, value)
		}
	}
	return strings.Join(words, " "), nil
}

// load replaces files by new files, as rsync does. It cannot write in place, because a server that was cut off during an
// upload still has that file locked (docs/GUARANTEES.md). load leaves the files that the dump lacks.
func (f ftp) load(dump string) error {
	for key, value := range valuesOf(dump) {
		if _, err := f.command("DELE " + key); err != nil && !errors.Is(err, errRefused) { // the file may be missing
			return err
		}
		if _, err := f.execute(request{verb: write, key: key, value: value}); err != nil {
			return err
		}
	}
	return nil
}

// TestCopyAfterInterruptedUpload cuts a server off during an upload, so that the server never learns of the upload's end. The
// recipe for a stale server must bring the server back.
func TestCopyAfterInterruptedUpload(t *testing.T) {
	t.Parallel()
	o := newOperator(t, subjects[slices.IndexFunc(subjects, func(s subject) bool { return s.store.name == ftpStore.name })], nil, nil)
	victim := o.hosts[1]
	db, err := ftpStore.connect(o.Lab.Host(clientHost), lab.VIP4, clientTimeout)
	o.Must(err)
	var repair rig.Repair
	o.Must(db.(ftp).transfer("STOR interrupted", func(data *rig.Conn) error {
		o.Until("the file at "+victim.Name, func() error {
			_, err := os.Stat(victim.File("ftp/up/interrupted"))
			return err
		})
		repair, err = rig.CutOff.Begin(o.Ctx, &o.Scene, victim)
		return errors.Join(err, data.Send("1"))
	}))
	o.Must(db.Close(), o.Gateway.WaitStates(o.Ctx, "a up, b stale"), repair())
	o.repair()
}
