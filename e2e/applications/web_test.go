package applications

import (
	"fmt"
	"strings"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
)

var webRows = []row{
	{
		name: "HTTP", server: "nginx", client: "Python's http.client",
		use: "The client downloads files on one keep-alive connection. The server or the gateway is lost in the middle of a file.",
		limits: "Both servers need the same files with the same times (`rsync -a`), because `Last-Modified` and `ETag` come from " +
			"them. A response that differs between the servers depends on its primary until its end.",
		config:   "applications/http.yaml",
		settings: "keepalive_time 24h;", settingsIn: "`nginx.conf`",
		killed: survives, serviced: survives, gatewayLost: survives,
		script: "downloads.py", inMakeTest: true,
		prepare: writeFiles, start: startNginx,
	},
}

// files returns the directory of the files that clients download.
func (t *trial) files() string { return t.lab.Dir + "/files" }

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
	t.started(rig.StartNginx(t.ctx, h, t.files(), t.row.settings))
}
