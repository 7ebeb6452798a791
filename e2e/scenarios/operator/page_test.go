package operator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

const pageURL = "http://127.0.0.1:9780/"

// survivesServer is the page's headline while both servers are up.
const survivesServer = "server fails, the services would survive. For api, only requests such as GET are retried."

// The widths of a laptop and of a small phone, in CSS pixels.
const laptop, phone = 1200, 360

// TestStatusPage watches the page of a cluster's active gateway in Chromium while a server fails and returns, and while the
// gateways fail. With STTCP_PICTURES=DIRECTORY it takes pictures on the way.
func TestStatusPage(t *testing.T) {
	w := world.New(t, lab.Options{}, "g2", "w1")
	w.T = labtest.Limit(t, 4*world.Patience)
	standby, witness := startPageCluster(w)
	v := openPage(w, w.Gateway.Host)
	v.awaitAllProtection("web", "Survives", "Survives")
	v.awaitAllProtection("api", "10.9.0.100:8080", "1 leg", "HTTP OPTIONS /", "requests saved", "Safe requests survive")
	v.awaitAllProtection("shop", "Survives", "Does not survive", "TLS")
	v.await("#summary", "Clients are being served", survivesServer, "gateway fails, 2 of 3 services would survive")
	v.await("#gateways", standby.Host.Name, "standby, in sync", "witness")
	v.await("#connections", "10.8.0.10:")
	v.await("#responses", "5xx", "web", "≤", "web/s1", "shop", "≤", "api", "≤", "api/s2")
	v.checkKeyboard()
	v.run(`getSelection().selectAllChildren(document.querySelector("#timeline li:last-child .claim"))`)
	const reader = `document.activeElement.outerHTML.split(">")[0] + getSelection() + scrollY`
	v.run(`scrollTo(0, 0)`)
	before := v.run(reader)

	primary, err := w.Gateway.Primary(w.Ctx, "web")
	w.Must(err)
	v.run(`var shownAt; new MutationObserver(() => { if (timeline.textContent.includes("failed over")) shownAt ??= Date.now() })
		.observe(timeline, {childList: true, subtree: true})`)
	killed := time.Now()
	w.Must(w.Servers[primary].Kill())
	v.await("#timeline", "failed over")
	const loggedAt = `Date.parse([...timeline.querySelectorAll("li")].find(e => e.innerText.includes("failed over")).lastChild.dateTime)`
	afterKill := func(at string) string { return v.run(fmt.Sprint(at, " - ", killed.UnixMilli())) + " ms" }
	t.Logf("after the kill, the gateway logged the failover in %s, and the page showed it in %s", afterKill(loggedAt), afterKill("shownAt"))
	v.awaitAllProtection("web", "Does not survive", primary+" is down", "repair "+primary)
	v.await("#summary", primary+" is down; all 3 services are being served", "may not survive the loss of a server")
	v.await("#states li:first-child", primary+" down")
	v.checkFirstScreen("#states")
	v.takePictures("failed")
	v.checkFits(phone)

	serveIndex(w, primary)
	v.await("#timeline", primary+" joined")
	v.await("#summary", survivesServer)
	if after := v.run(reader); after != before {
		t.Errorf("updates have changed the focus, the selection or the position from %q to %q", before, after)
	}
	v.takePictures("status")
	v.checkHostileTexts()
	v.checkQuiet()

	w.Must(witness.Host.KillAll())
	v.await("#gateways", "silent or stopped")
	v.awaitAllProtection("web", "Survives", "Survives") // stateless services need no majority

	// A gateway that hangs does not even refuse the page's requests.
	w.Must(w.Gateway.Stop())
	v.await("#summary", "lost contact")
	if text := v.run(`document.querySelector("main").innerText`); strings.Contains(strings.ToLower(text), "survive") {
		t.Errorf("the page still promises something: %s", text)
	}
	v.takePictures("lost")
	w.Must(w.Gateway.Cont())
	v.await("#contact", "Live")

	w.Must(w.WaitActive(w.Ctx))
	if w.Gateway != standby { // it may have taken over meanwhile
		w.Operate("switchover", "front4", "--yes")
	}
	v.awaitAllProtection("web", "Unknown", "only the active gateway, "+standby.Host.Name)
	v.await("#timeline", standby.Host.Name+" became active", "failed over")
	v.takePictures("standby")
}

// TestPageCountsRefusedClients lets first the servers refuse a client, and then the gateway.
func TestPageCountsRefusedClients(t *testing.T) {
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "web", Ports: "80", Extra: "legs: 1\nhealth: {port: 7}"}}})
	v := openPage(w, w.Gateway.Host)
	beRefused := func() {
		if err := visitOnce(w); !errors.Is(err, unix.ECONNREFUSED) {
			t.Fatalf("the client was not refused: %v", err)
		}
	}
	beRefused()
	v.awaitAllProtection("web", "1 connection refused by the servers")
	w.Operate("server", "maint", "s1", "--yes")
	w.Operate("server", "maint", "s2", "--yes")
	beRefused()
	v.await("#traffic", "This gateway has refused 1 connection (no_server).")
}

// startPageCluster starts two gateways and a witness with three services and their clients. The active gateway becomes w.Gateway.
func startPageCluster(w *world.World) (standby, witness *rig.Gateway) {
	w.Helper()
	site, err := rig.NewSite(w.Lab, "shop")
	w.Must(err)
	w.Must(os.WriteFile(filepath.Join(w.Lab.Dir, "index.html"), make([]byte, 24<<10), 0o644))
	serveIndex(w, "s1")
	serveIndex(w, "s2")
	config := rig.Config{Voters: []string{"g1", "g2", "w1"}, Timing: "{heartbeat: 1s, lease: 10s}", Services: []rig.Service{
		{Name: "web", Ports: "80", Extra: "protocol: http\nlegs: 2"},
		{Name: "shop", Ports: "443", Servers: []string{"s1:80", "s2:80"}, Extra: "protocol: http\nlegs: 2\n" + site.Termination()},
		{Name: "api", Ports: "8080", Servers: []string{"s1:80", "s2:80"}, Extra: "protocol: http"},
	}}
	w.MustStart(config)
	for port, clients := range map[int]int{80: 12, 443: 5, 8080: 3} {
		for range clients {
			c := w.Dial(lab.VIP4, port)
			w.Must(c.SetDeadline(time.Time{}))
			if port == 443 {
				w.Must(c.Encrypt(site))
			}
			go browse(w.Context(), func() error { return world.FetchIndex(c) })
		}
	}
	if os.Getenv("STTCP_PICTURES") != "" {
		go browse(w.Context(), func() error { return visitOnce(w) })
	}
	return w.Standby(), w.Node("w1")
}

func serveIndex(w *world.World, host string) {
	w.Helper()
	w.ServeOn(host, func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartNginx(ctx, h, w.Lab.Dir, "")
	})
}

// browse repeats a request at a rate that rises and falls, until it fails or ctx ends. Other tests check what clients get.
func browse(ctx context.Context, request func() error) {
	for ctx.Err() == nil && request() == nil {
		now := float64(time.Now().UnixMilli()) / 1000
		time.Sleep(time.Duration(200+50*math.Sin(now/5)+25*math.Sin(now/1.3)) * time.Millisecond)
	}
}

// visitOnce makes one request on a new connection.
func visitOnce(w *world.World) error {
	c, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, 80))
	if err != nil {
		return err
	}
	defer c.Close()
	return world.FetchIndex(c)
}

// viewer is a browser that shows the status page. Its methods end the test after an unexpected error.
type viewer struct {
	*world.World
	browser *rig.Browser
}

// openPage opens the page of the node on a host.
func openPage(w *world.World, h *lab.Host) *viewer {
	w.Helper()
	browser, err := rig.StartBrowser(w.Ctx, h)
	w.Must(err)
	w.Cleanup(browser.Close)
	v := &viewer{w, browser}
	for _, domain := range []string{"Log", "Runtime", "Network"} {
		v.call(domain+".enable", rig.Params{})
	}
	v.resize(laptop)
	v.call("Page.navigate", rig.Params{"url": pageURL})
	return v
}

func (v *viewer) call(method string, params rig.Params) {
	v.Helper()
	v.Must(v.browser.Call(method, params, nil))
}

func (v *viewer) run(expression string) string {
	v.Helper()
	value, err := v.browser.Evaluate(expression)
	v.Must(err)
	return value
}

func (v *viewer) resize(width int) {
	v.Helper()
	v.call("Emulation.setDeviceMetricsOverride", rig.Params{"width": width, "height": 800, "deviceScaleFactor": 0, "mobile": false})
}

// await waits until the visible text of an element contains all parts, in this order.
func (v *viewer) await(selector string, parts ...string) {
	v.Helper()
	v.Until(fmt.Sprintf("%q in %s", parts, selector), func() error {
		text, err := v.browser.Evaluate(fmt.Sprintf("document.querySelector(%q)?.innerText", selector))
		rest := text
		for _, part := range parts {
			var found bool
			if _, rest, found = strings.Cut(rest, part); !found {
				return errors.Join(err, fmt.Errorf("it has %q", text))
			}
		}
		return err
	})
}

func (v *viewer) awaitAllProtection(service string, parts ...string) {
	v.Helper()
	v.await(fmt.Sprintf("#services [data-key=%s]", service), parts...)
}

// checkFits checks that neither the page nor one of its parts scrolls sideways at a width.
func (v *viewer) checkFits(width int) {
	v.Helper()
	v.resize(width)
	defer v.resize(laptop)
	const tooWide = `[...document.querySelectorAll("html, .card")].filter(e => e.scrollWidth > e.clientWidth).map(e => e.innerText).join()`
	if found := v.run(tooWide); found != "" {
		v.Errorf("too wide for %d pixels: %s", width, found)
	}
}

// checkFirstScreen checks that a phone shows an element without scrolling.
func (v *viewer) checkFirstScreen(selector string) {
	v.Helper()
	v.resize(phone)
	defer v.resize(laptop)
	if v.run(fmt.Sprintf("document.querySelector(%q).getBoundingClientRect().bottom + scrollY < 600", selector)) != "true" {
		v.Errorf("%s is not on the first screen", selector)
	}
}

// checkKeyboard checks that the Tab key reaches each link and each part that scrolls, with a visible focus.
func (v *viewer) checkKeyboard() {
	v.Helper()
	const stops = `document.querySelectorAll("a, .scrolls")`
	for i := 0; v.run(fmt.Sprintf("%d < %s.length", i, stops)) == "true"; i++ {
		v.call("Input.dispatchKeyEvent", rig.Params{"type": "keyDown", "key": "Tab", "windowsVirtualKeyCode": 9})
		isShown := fmt.Sprintf(`document.activeElement === %s[%d] && getComputedStyle(document.activeElement).outlineStyle`, stops, i)
		if v.run(isShown) != "solid" {
			v.Errorf("Tab number %d leads to %s", i+1, v.run("document.activeElement.outerHTML"))
		}
	}
}

// checkHostileTexts adds markup to each text of the status. The configuration refuses such names, but reasons can quote
// other hosts. The page must show the markup as it is, and must still fit a phone.
func (v *viewer) checkHostileTexts() {
	v.Helper()
	const markup = `"><img id=hostile src=//example.org/WWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWW>`
	v.run(fmt.Sprintf(`var decode = Response.prototype.json;
		Response.prototype.json = async function () {
			const isText = (key, value) => typeof value === "string" && !["survives", "tone", "time", "started"].includes(key);
			return JSON.parse(await this.text(), (key, value) => isText(key, value) ? value + %q : value);
		}`, markup))
	for _, part := range []string{"#summary", "#services", "#gateways", "#servers", "#connections", "#timeline"} {
		v.await(part, markup)
	}
	if v.run(`document.querySelector("#hostile") === null`) != "true" {
		v.Error("a text has become an element")
	}
	v.checkFits(phone)
	v.run(`Response.prototype.json = decode`)
}

// checkQuiet checks that the page has logged nothing, and has requested nothing from another address.
func (v *viewer) checkQuiet() {
	v.Helper()
	for _, event := range v.browser.Events {
		switch event.Method {
		case "Log.entryAdded", "Runtime.exceptionThrown", "Runtime.consoleAPICalled":
			v.Errorf("the browser's console has %s", event.Params)
		case "Network.requestWillBeSent":
			var sent struct{ Request struct{ URL string } }
			v.Must(json.Unmarshal(event.Params, &sent))
			if !strings.HasPrefix(sent.Request.URL, pageURL) {
				v.Errorf("the page has requested %s", sent.Request.URL)
			}
		}
	}
}

// takePictures writes NAME-light.png and NAME-dark.png, which end above the connections, and the full page on a phone as
// NAME-phone-light.png and NAME-phone-dark.png. It does nothing without STTCP_PICTURES.
func (v *viewer) takePictures(name string) {
	v.Helper()
	directory := os.Getenv("STTCP_PICTURES")
	if directory == "" {
		return
	}
	if name == "status" {
		time.Sleep(time.Minute) // fills the graphs
		v.run(`getSelection().empty(); document.activeElement.blur()`)
		v.await("#summary", survivesServer)
	}
	// A picture can take so long that the page would lose contact. So its requests wait, which keeps it as it is.
	v.run(`var send = fetch, {promise: taken, resolve: goOn} = Promise.withResolvers();
		new Promise(waits => { fetch = (...request) => { waits(); return taken.then(() => send(...request)) } })`)
	defer v.run(`fetch = send; goOn()`)
	defer v.resize(laptop)
	for _, screen := range []struct {
		suffix, end string
		width       int
	}{{"", "#connections", laptop}, {"-phone", "footer", phone}} {
		v.resize(screen.width)
		for _, theme := range []string{"light", "dark"} {
			v.call("Emulation.setEmulatedMedia", rig.Params{"features": []rig.Params{
				{"name": "prefers-color-scheme", "value": theme}, {"name": "prefers-reduced-motion", "value": "reduce"},
			}})
			height := json.Number(v.run(fmt.Sprintf("document.querySelector(%q).offsetTop", screen.end)))
			clip := rig.Params{"x": 0, "y": 0, "width": screen.width, "height": height, "scale": 1.5}
			var picture struct{ Data []byte }
			v.Must(v.browser.Call("Page.captureScreenshot", rig.Params{"clip": clip, "captureBeyondViewport": true}, &picture))
			v.Must(os.WriteFile(filepath.Join(directory, name+screen.suffix+"-"+theme+".png"), picture.Data, 0o644))
		}
	}
}
