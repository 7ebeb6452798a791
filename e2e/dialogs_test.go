package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/textproto"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/e2e/rig/content"
)

// dialog is the client of a protocol, with its server. The client checks every response. The responses depend on all that
// the session contains, so the client notices a server that has joined without it.
type dialog interface {
	// serve starts the server's program on a host.
	serve(context.Context, *lab.Host) (*lab.Process, error)
	// login begins the session, and logout ends it.
	login(c *rig.Conn) error
	logout(c *rig.Conn) error
	// ask sends request number n, which counts from 1, and checks the response.
	ask(c *rig.Conn, n int) error
}

// converse begins a dialog that goes on until its end is requested. The client pauses after each response.
func (w *world) converse(c *rig.Conn, d dialog, pause time.Duration) *rig.Client {
	w.Helper()
	talk := rig.Talk(c, func(c *rig.Conn, p *rig.Progress) error {
		if err := d.login(c); err != nil {
			return fmt.Errorf("log in: %w", err)
		}
		for n, ending := 1, p.Ending(2); !ending.Over(); n++ {
			if err := errors.Join(c.SetDeadline(time.Now().Add(patience)), d.ask(c, n)); err != nil {
				return fmt.Errorf("request %d: %w", n, err)
			}
			p.Add(1)
			time.Sleep(pause)
		}
		return d.logout(c)
	})
	w.goesOn(talk)
	return talk
}

// goesOn waits until the client has the response to a request that it has not sent yet.
func (w *world) goesOn(talk *rig.Client) {
	w.Helper()
	w.Must(talk.Reach(w.Ctx, talk.Value()+2))
}

// The keys of a service for webDialog: without the number of legs, and with two.
const (
	webProtocol = "protocol: http\n" + `compare: {mask: ['(?m)^X-Server: [^\r\n]*']}`
	webKeys     = webProtocol + "\nlegs: 2"
)

// webDialog uses nginx. Each response contains the number of the request, and the client's address as the server sees it.
type webDialog struct {
	address netip.Addr // that the servers must see
	server  string     // that has given the last response
	// isNameless leaves the server's name out of the responses. Masks for each response cannot keep up with a busy client.
	isNameless bool
	directives string // further ones for nginx
}

// proxiedPort is the port on which nginx requires the PROXY header.
const proxiedPort = 81

// bulk is the content of a large download or upload.
var bulk = content.Content{Seed: 4, Size: 16 << 20}

// serve starts nginx. After a request for /brief, it closes the connection as soon as it is idle.
func (d *webDialog) serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	const config = `listen %[1]d proxy_protocol; listen [::]:%[1]d proxy_protocol;
    set_real_ip_from 0.0.0.0/0; set_real_ip_from ::/0; real_ip_header proxy_protocol;
    add_header X-Server "%[2]s" always;
    location /n { access_log %[3]s; return 200 "$arg_i $remote_addr\n"; }
    location /brief { keepalive_timeout 100ms; return 204; }
    location /up { root %[4]s; client_body_temp_path %[4]s; client_max_body_size 0; dav_methods PUT; create_full_put_path on; }`
	name := h.Name
	if d.isNameless {
		name = ""
	}
	return rig.StartNginx(ctx, h, filepath.Join(h.Lab.Dir, "site"),
		fmt.Sprintf(config, proxiedPort, name, h.File("requests"), h.File("uploads"))+d.directives)
}

func (d *webDialog) login(*rig.Conn) error  { return nil }
func (d *webDialog) logout(*rig.Conn) error { return nil }

func (d *webDialog) ask(c *rig.Conn, n int) error { return d.askWith(c, n) }

// askWith is ask with further headers.
func (d *webDialog) askWith(c *rig.Conn, n int, headers ...string) error {
	r, err := c.Get(fmt.Sprintf("/n?i=%d", n), headers...)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(r.Body)
	if want := fmt.Sprintf("%d %v\n", n, d.address); err != nil || string(body) != want {
		return fmt.Errorf("the response is %s %q (%v), want %q", r.Status, body, err, want)
	}
	d.server = r.Header.Get("X-Server")
	return nil
}

// download gets the file "bulk" of the site.
func (d *webDialog) download(c *rig.Conn) error {
	r, err := c.Get("/bulk")
	if err != nil {
		return err
	}
	return bulk.Check(r.Body)
}

// upload stores bulk under a new name.
func (d *webDialog) upload(c *rig.Conn, name string) error {
	if err := c.Send("PUT /up/%s HTTP/1.1\r\nHost: web\r\nContent-Length: %d\r\n\r", name, bulk.Size); err != nil {
		return err
	}
	if _, err := io.Copy(c, bulk.Reader()); err != nil {
		return err
	}
	r, err := http.ReadResponse(c.Reader, nil)
	if err == nil && r.StatusCode != http.StatusCreated {
		err = fmt.Errorf("the response to the upload is %s", r.Status)
	}
	return err
}

var loggedRequest = regexp.MustCompile(`GET /n\?i=(\d+)`)

// executed returns the numbers of the requests of a webDialog that the servers on these hosts have logged.
func (w *world) executed(hosts ...string) (numbers []int) {
	w.Helper()
	for _, host := range hosts {
		log, err := os.ReadFile(w.Lab.Host(host).File("requests"))
		w.Must(err)
		for _, match := range loggedRequest.FindAllSubmatch(log, -1) {
			n, err := strconv.Atoi(string(match[1]))
			w.Must(err)
			numbers = append(numbers, n)
		}
	}
	return numbers
}

// ftpDialog downloads a file from vsftpd again and again. Its session is the login, the directory and the binary type.
type ftpDialog struct{ w *world }

var ftpFile = content.Content{Seed: 5, Size: 20 << 10}

func (d ftpDialog) serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	root := h.File("ftp")
	if err := ftpFile.WriteFile(root + "/pub/deep/file"); err != nil {
		return nil, err
	}
	return rig.StartVsftpd(ctx, h, root)
}

// command sends a command, and returns the text of the reply, which must have this code.
func (d ftpDialog) command(c *rig.Conn, command string, code int) (string, error) {
	if err := c.Send("%s\r", command); err != nil {
		return "", err
	}
	return d.reply(c, code)
}

func (d ftpDialog) reply(c *rig.Conn, code int) (string, error) {
	_, text, err := textproto.NewReader(c.Reader).ReadResponse(code)
	if err != nil {
		return "", fmt.Errorf("wait for reply %d: %w", code, err)
	}
	return text, nil
}

func (d ftpDialog) login(c *rig.Conn) error {
	if _, err := d.reply(c, 220); err != nil {
		return err
	}
	for _, step := range []struct {
		command string
		code    int
	}{{"USER anonymous", 331}, {"PASS guest", 230}, {"CWD pub", 250}, {"CWD deep", 250}, {"TYPE I", 200}} {
		if _, err := d.command(c, step.command, step.code); err != nil {
			return err
		}
	}
	return nil
}

func (d ftpDialog) logout(c *rig.Conn) error {
	_, err := d.command(c, "QUIT", 221)
	return err
}

func (d ftpDialog) ask(c *rig.Conn, _ int) error {
	data, err := d.dialData(c)
	if err != nil {
		return err
	}
	defer func() { _ = data.Close() }()
	text, err := d.command(c, "RETR file", 150)
	if err != nil {
		return err
	}
	if !strings.Contains(text, "BINARY") {
		return fmt.Errorf("the server has another type: %s", text)
	}
	if err := errors.Join(ftpFile.Check(data), data.HangUp()); err != nil {
		return fmt.Errorf("download: %w", err)
	}
	_, err = d.reply(c, 226)
	return err
}

// dialData opens a data connection in passive mode.
func (d ftpDialog) dialData(c *rig.Conn) (*rig.Conn, error) {
	text, err := d.command(c, "PASV", 227)
	if err != nil {
		return nil, err
	}
	var ip [4]byte
	var high, low uint16
	if _, err := fmt.Sscanf(text, "Entering Passive Mode (%d,%d,%d,%d,%d,%d)", &ip[0], &ip[1], &ip[2], &ip[3], &high, &low); err != nil {
		return nil, fmt.Errorf("read %q: %w", text, err)
	}
	data, err := rig.Dial(d.w.Ctx, d.w.Lab.Host(client), netip.AddrPortFrom(netip.AddrFrom4(ip), high<<8|low))
	if err != nil {
		return nil, err
	}
	return data, data.SetDeadline(time.Now().Add(patience))
}

// shellDialog uses a shell under telnetd. Its session is the working directory, and a variable that counts the requests.
type shellDialog struct{}

// Commands of telnet (RFC 854).
const (
	telnetWill, telnetWont, telnetDo, telnetDont = 251, 252, 253, 254
	telnetCommand                                = 255
)

func (shellDialog) serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartTelnetd(ctx, h)
}

func (d shellDialog) login(c *rig.Conn) error {
	if _, err := d.readToPrompt(c); err != nil {
		return err
	}
	return d.run(c, "cd /usr/share; pwd", "/usr/share")
}

func (shellDialog) logout(*rig.Conn) error { return nil }

func (d shellDialog) ask(c *rig.Conn, n int) error {
	return d.run(c, "echo $((n += 1)) $PWD", fmt.Sprintf("%d /usr/share", n))
}

// run executes a command that prints one line.
func (d shellDialog) run(c *rig.Conn, command, line string) error {
	if err := c.Send("%s\r", command); err != nil {
		return err
	}
	got, err := d.readToPrompt(c)
	if want := command + "\r\n" + line + "\r\n# "; err == nil && got != want {
		err = fmt.Errorf("the terminal shows %q, want %q", got, want)
	}
	return err
}

// readToPrompt returns the text up to the next prompt, including it.
func (d shellDialog) readToPrompt(c *rig.Conn) (string, error) {
	var text []byte
	for !bytes.HasSuffix(text, []byte("# ")) {
		b, err := c.Reader.ReadByte()
		if b == telnetCommand {
			err = d.negotiate(c)
		} else {
			text = append(text, b)
		}
		if err != nil {
			return "", fmt.Errorf("after %q: %w", text, err)
		}
	}
	return string(text), nil
}

// negotiate reads the rest of a command about an option, and answers it. Only the server's echo is accepted.
func (shellDialog) negotiate(c *rig.Conn) error {
	const echo, suppressGoAhead = 1, 3
	var command [2]byte
	if _, err := io.ReadFull(c.Reader, command[:]); err != nil {
		return err
	}
	verb, option := command[0], command[1]
	switch {
	case verb == telnetDo:
		verb = telnetWont
	case verb == telnetWill && (option == echo || option == suppressGoAhead):
		verb = telnetDo
	case verb == telnetWill:
		verb = telnetDont
	default:
		return nil
	}
	_, err := c.Write([]byte{telnetCommand, verb, option})
	return err
}

// redisDialog increases counters. Its session is the login, and a database that changes now and then.
type redisDialog struct {
	database int
	counts   [4]int // for each database
}

func (d *redisDialog) serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartRedisWith(ctx, h, "--user", "app", "on", ">secret", "~*", "+@all")
}

func (d *redisDialog) login(c *rig.Conn) error { return c.Ask(resp("AUTH", "app", "secret"), "+OK") }
func (d *redisDialog) logout(*rig.Conn) error  { return nil }

func (d *redisDialog) ask(c *rig.Conn, n int) error {
	if n%50 == 1 {
		d.database = d.database%3 + 1
		if err := c.Ask(resp("SELECT", strconv.Itoa(d.database)), "+OK"); err != nil {
			return err
		}
	}
	d.counts[d.database]++
	if err := c.Ask(resp("INCR", "n"), fmt.Sprintf(":%d", d.counts[d.database])); err != nil {
		return err
	}
	return wantString(c, resp("ACL", "WHOAMI"), "app")
}

// resp returns a command of Redis without its last byte, which Conn.Send adds.
func resp(words ...string) string {
	command := fmt.Sprintf("*%d\r\n", len(words))
	for _, word := range words {
		command += fmt.Sprintf("$%d\r\n%s\r\n", len(word), word)
	}
	return strings.TrimSuffix(command, "\n")
}

// wantString sends a command whose response is a bulk string.
func wantString(c *rig.Conn, command, want string) error {
	if err := c.Ask(command, fmt.Sprintf("$%d", len(want))); err != nil {
		return err
	}
	return wantLine(c, want)
}

// localAddress returns the client's own address.
func localAddress(c *rig.Conn) netip.Addr { return c.LocalAddr().(*net.TCPAddr).AddrPort().Addr() }
