package operator

import (
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// checkEntrance checks what the recipe "Add HTTP/2 and routing" promises, at both gateways.
func (o *operator) checkEntrance() {
	for _, server := range []string{"s1", "s2"} {
		o.run(server, "seq 5000000 >/run/large; touch -d 2020-01-01 /run/large") // more than all buffers on the way
	}
	o.checkRequestsAtEntrance()
	active, standby := "g1", "g2"
	if !strings.Contains(o.run(active, "ip address"), "10.9.0.102/") {
		active, standby = standby, active
	}
	o.run(active, "sttcp switchover site")
	o.checkRequestsAtEntrance()

	killed, err := o.downloadAndKillServer()
	if err != nil {
		o.Fatalf("the download has not survived %s: %v", killed, err)
	}
	o.run(killed, "systemctl start nginx")

	// The control: nginx has both servers itself.
	const toServers = "s/server 10.9.0.102:8001;/server 10.9.0.11:8001; server 10.9.0.12:8001;/"
	o.run(standby, "sed -i '"+toServers+"' /etc/nginx/conf.d/site.conf; systemctl restart nginx")
	if killed, err = o.downloadAndKillServer(); err == nil {
		o.Fatalf("the download has survived %s without the gateway, so the test proves nothing", killed)
	}
	o.Logf("without the gateway: %v", err)
}

// checkRequestsAtEntrance checks HTTP/2, the routing, the redirect, and that a client cannot forge its address.
func (o *operator) checkRequestsAtEntrance() {
	const curl = `curl -sS --insecure -H 'X-Forwarded-For: 192.0.2.1' -H 'x-forwarded-for: 192.0.2.2' -w ', HTTP/%{http_version}' `
	for arguments, want := range map[string]string{
		"https://10.9.0.102/":               "shop for 10.8.0.10, HTTP/2",
		"https://10.9.0.102/api/":           "api for 10.8.0.10, HTTP/2",
		"https://10.9.0.102/ --http1.1":     "shop for 10.8.0.10, HTTP/1.1",
		"http://10.9.0.102/api/ --location": "api for 10.8.0.10, HTTP/2",
	} {
		if got := o.run("client", curl+arguments); got != want {
			o.Errorf("curl %s: got %q, want %q", arguments, got, want)
		}
	}
	for _, service := range []string{"http://10.9.0.102:8001/", "http://10.9.0.102:8002/"} {
		if got, err := o.shell("client", curl+"--connect-timeout 0.2 "+service); err == nil {
			o.Errorf("the client has bypassed nginx at %s: %s", service, got)
		}
	}
}

// downloadAndKillServer begins a download over HTTP/2, and kills the nginx that sends it. The error is that of the rest of the download.
func (o *operator) downloadAndKillServer() (killed string, err error) {
	browser := &http.Transport{
		DialContext:       o.Lab.Host("client").Dial,
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
		ForceAttemptHTTP2: true,
	}
	defer browser.CloseIdleConnections()
	request, err := http.NewRequestWithContext(o.Ctx, http.MethodGet, "https://10.9.0.102/large", nil)
	o.Must(err)
	response, err := browser.RoundTrip(request)
	o.Must(err)
	defer response.Body.Close()
	if response.ProtoMajor != 2 || response.StatusCode != http.StatusOK {
		o.Fatalf("the download begins with %s %s", response.Proto, response.Status)
	}
	sum := sha256.New()
	_, err = io.CopyN(sum, response.Body, 1<<20)
	o.Must(err)

	killed = o.serverOfDownload()
	o.run(killed, "kill -KILL -- -$(</run/nginx.unit)") // with its workers
	if _, err := io.Copy(sum, response.Body); err != nil {
		return killed, err
	}
	if want := o.run(killed, "sha256sum /run/large"); !strings.HasPrefix(want, fmt.Sprintf("%x ", sum.Sum(nil))) {
		o.Fatalf("the download has ended without an error, but differs from the file")
	}
	return killed, nil
}

// serverOfDownload returns the server whose nginx has the large file open.
func (o *operator) serverOfDownload() string {
	for _, server := range []string{"s1", "s2"} {
		openFiles := o.run(server, "for pid in $(pgrep -g $(</run/nginx.unit)); do ls -l /proc/$pid/fd || true; done")
		if strings.Contains(openFiles, "/run/large") {
			return server
		}
	}
	o.Fatal("no server is sending the file any more")
	return ""
}
