package applications

import (
	"fmt"
	"strings"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

var webRows = []row{
	{
		name: "HTTP", server: "nginx", client: "Python's http.client",
		use: "The client downloads files on one keep-alive connection. The server or the gateway is lost in the middle of a file.",
		limits: "Both servers need the same files with the same times (`rsync -a`), because `Last-Modified` and `ETag` come " +
			"from them. With nginx's `limit_rate`, a download pauses for a long time when it [resumes](HTTP.md#limits) " +
			"on the other server.",
		config:   "applications/http.yaml",
		settings: nginxSettings, settingsIn: "`nginx.conf`",
		killed: survives, serviced: survives, gatewayLost: survives,
		script: "downloads.py", inMakeTest: true,
		prepare: writeFiles, start: startNginx,
	},
	{
		name: "HTTPS", server: "nginx", client: "Python's http.client",
		use:  "The client does the same as with HTTP. The gateway has the certificate, and terminates TLS.",
		note: "the gateway needs the key",
		limits: "The limits of [HTTP](#http) and of [TLS termination](TLS.md) apply. The test's client notices the " +
			"loss of the gateway by TCP keep-alives.",
		config:   "applications/https.yaml",
		settings: nginxSettings, settingsIn: "`nginx.conf`",
		killed: survives, serviced: survives, gatewayLost: reconnect,
		script: "downloads.py", inMakeTest: true,
		prepare: func(t *trial) {
			writeFiles(t)
			_, err := rig.NewSite(t.Lab, "www")
			t.Must(err)
		},
		start: startNginx,
	},
	{
		name: "Django admin", server: "Django, gunicorn", client: "Python's http.client",
		use: "A user logs in, adds records with a form, and reads their list, all on one keep-alive connection. " +
			"Both servers share one database and one `SECRET_KEY`. The server is killed between two requests.",
		note: "a write in progress fails with its server",
		limits: "A `POST` that is in progress when its server dies gets an error, because the gateway cannot know whether it " +
			"was executed. The gateway retries a `GET` on the other server, but cannot resume a half-sent page with a form, " +
			"because its CSRF token differs. Running each request on both servers (two legs) does not help: the database would " +
			"get each write twice, and each server would invent its own session ids and CSRF tokens. By default gunicorn closes " +
			"a connection after each request, or with threads after two idle seconds.",
		config:   "applications/django.yaml",
		settings: "threads = 2\nkeepalive = 300", settingsIn: "`gunicorn.conf.py`",
		killed: survives, serviced: survives, gatewayLost: survives,
		script:  "admin_site.py",
		prepare: createDjangoSite,
		start:   func(t *trial, h *lab.Host) { startGunicorn(t, h, t.Lab.Dir+"/site", "shop.wsgi") },
	},
	wordPressRow,
	{
		name: "Event stream", server: "gunicorn", client: "Python's http.client",
		use:  "The client follows one endless response of server-sent events (SSE). Both servers get the events from the same feed.",
		note: "two legs; both servers must send the same events",
		limits: "An event with a server's own time or id needs a `compare.mask`. Comments that each server sends by its own " +
			"timer make the streams differ. The gateway cannot add a restarted server to an open stream, or resume the stream " +
			"there. `drain --close-streams` resets it, and a browser then asks again with `Last-Event-ID`.",
		config:   "applications/event-stream.yaml",
		settings: "threads = 4", settingsIn: "`gunicorn.conf.py`",
		killed: survives, serviced: delaysDrain, gatewayLost: survives,
		script:  "events.py",
		prepare: func(t *trial) { t.write(t.Lab.Dir+"/feed", "") },
		start:   func(t *trial, h *lab.Host) { startGunicorn(t, h, "$TESTDATA", "events_server") },
	},
	{
		name: "WebSocket", server: "websocketd", client: "Python's websockets",
		use:  "The client adds numbers to a total that exists only in its session, in the calculator `bc`.",
		note: "two legs",
		limits: "The servers' streams differ if each server sends pings by its own timer, or relays other clients' " +
			"messages in its own order. The connection then cannot fail over.",
		config: "applications/websocket.yaml",
		killed: survives, serviced: delaysDrain, gatewayLost: survives,
		script: "calculator.py",
		start:  func(t *trial, h *lab.Host) { t.startScript(h, 80, "exec websocketd --port 80 bc -q") },
	},
}

const nginxSettings = `# By default nginx itself closes a connection after 75 idle seconds, 1000 requests or an hour.
keepalive_timeout 1h;
keepalive_requests 1000000;
keepalive_time 24h;`

// files returns the directory of the files that clients download.
func (t *trial) files() string { return t.Lab.Dir + "/files" }

// writeFiles writes the files "small" and "large". Their lines are numbered, so that no part equals another.
func writeFiles(t *trial) {
	for name, lines := range map[string]int{"small": 100, "large": 1 << 20} {
		var text strings.Builder
		for i := range lines {
			fmt.Fprintf(&text, "%07d\n", i)
		}
		t.write(t.files()+"/"+name, text.String())
	}
}

func startNginx(t *trial, h *lab.Host) {
	t.started(rig.StartNginx(t.Ctx, h, t.files(), t.row.settings))
}

// createDjangoSite creates a project with the users alice and bob. Both servers run it, so they share its SQLite database.
func createDjangoSite(t *trial) {
	t.run(t.s1, "sh", "-ec", `mkdir "$0"; cd "$0"
/usr/bin/python3 -m django startproject shop .
echo "ALLOWED_HOSTS = ['*']; DEBUG = False" >>shop/settings.py
/usr/bin/python3 manage.py migrate
for user in alice bob; do
  DJANGO_SUPERUSER_PASSWORD=secret /usr/bin/python3 manage.py createsuperuser --noinput --username $user --email $user@example.org
done`, t.Lab.Dir+"/site")
}

// startGunicorn serves the WSGI application of a module in dir at port 8000.
func startGunicorn(t *trial, h *lab.Host, dir, module string) {
	t.startScript(h, 8000, fmt.Sprintf(`echo "$SETTINGS" >gunicorn.conf.py
exec gunicorn --bind 0.0.0.0:8000 --preload --pythonpath "%s" %s`, dir, module))
}
