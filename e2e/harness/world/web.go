package world

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"path/filepath"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

// The keys of a service for WebDialog: without the number of legs, and with two.
const (
	WebProtocol = "protocol: http\n" + `compare: {mask: ['(?m)^X-Server: [^\r\n]*']}`
	WebKeys     = WebProtocol + "\nlegs: 2"
)

// WebDialog uses nginx. Each response contains the number of the request, and the client's address as the server sees it.
type WebDialog struct {
	Address netip.Addr // that the servers must see
	Server  string     // that has given the last response
	// IsNameless omits the server's name from the responses, so that they need no mask. The daemon cannot mask every response
	// of a busy client.
	IsNameless bool
	Directives string // further ones for nginx
}

// ProxiedPort is the port on which nginx requires the PROXY header.
const ProxiedPort = 81

// Bulk is the content of a large download or upload.
var Bulk = content.Content{Seed: 4, Size: 16 << 20}

// Serve starts nginx. After a request for /brief, it closes the connection as soon as it is idle.
func (d *WebDialog) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	const config = `listen %[1]d proxy_protocol; listen [::]:%[1]d proxy_protocol;
    set_real_ip_from 0.0.0.0/0; set_real_ip_from ::/0; real_ip_header proxy_protocol;
    add_header X-Server "%[2]s" always;
    location /n { access_log %[3]s; return 200 "$arg_i $remote_addr\n"; }
    location /brief { keepalive_timeout 100ms; return 204; }
    location /up { root %[4]s; client_body_temp_path %[4]s; client_max_body_size 0; dav_methods PUT; create_full_put_path on; }`
	name := h.Name
	if d.IsNameless {
		name = ""
	}
	return rig.StartNginx(ctx, h, filepath.Join(h.Lab.Dir, "site"),
		fmt.Sprintf(config, ProxiedPort, name, h.File("requests"), h.File("uploads"))+d.Directives)
}

// Login implements Dialog.
func (d *WebDialog) Login(*rig.Conn) error { return nil }

// Logout implements Dialog.
func (d *WebDialog) Logout(*rig.Conn) error { return nil }

// Ask implements Dialog.
func (d *WebDialog) Ask(c *rig.Conn, n int) error { return d.AskWith(c, n) }

// AskWith is Ask with additional request headers.
func (d *WebDialog) AskWith(c *rig.Conn, n int, headers ...string) error {
	r, err := c.Get(fmt.Sprintf("/n?i=%d", n), headers...)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(r.Body)
	if want := fmt.Sprintf("%d %v\n", n, d.Address); err != nil || string(body) != want {
		return fmt.Errorf("the response is %s %q (%v), want %q", r.Status, body, err, want)
	}
	d.Server = r.Header.Get("X-Server")
	return nil
}

// Download gets the file "bulk" of the site.
func (d *WebDialog) Download(c *rig.Conn) error {
	r, err := c.Get("/bulk")
	if err != nil {
		return err
	}
	return Bulk.Check(r.Body)
}

// Upload stores bulk under a new name.
func (d *WebDialog) Upload(c *rig.Conn, name string) error {
	if err := c.Send("PUT /up/%s HTTP/1.1\r\nHost: web\r\nContent-Length: %d\r\n\r", name, Bulk.Size); err != nil {
		return err
	}
	if _, err := io.Copy(c, Bulk.Reader()); err != nil {
		return err
	}
	r, err := http.ReadResponse(c.Reader, nil)
	if err == nil && r.StatusCode != http.StatusCreated {
		err = fmt.Errorf("the response to the upload is %s", r.Status)
	}
	return err
}

// PlainServers are the servers of a service whose port 443 leads to plaintext.
var PlainServers = []string{"s1:80", "s2:80"}

// FetchIndex requests the page /, and reads the response.
func FetchIndex(c *rig.Conn) error {
	response, err := c.Get("/")
	if err == nil {
		_, err = io.Copy(io.Discard, response.Body)
	}
	return err
}

// Submit sends a request with a body to serveShop, and reads the response.
func (w *World) Submit(c *rig.Conn, method, body string) {
	w.Helper()
	_, err := fmt.Fprintf(c, "%s /order HTTP/1.1\r\nHost: shop\r\nContent-Length: %d\r\n\r\n%s", method, len(body), body)
	w.Must(err)
	response, err := http.ReadResponse(c.Reader, &http.Request{Method: method})
	w.Must(err)
	_, err = io.Copy(io.Discard, response.Body)
	w.Must(err)
}
