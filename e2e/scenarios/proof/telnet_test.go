package proof

import (
	"os"
	"regexp"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestTelnetBackupGetsNoInputAfterDifference lets a script type at once after a response that differs between the servers. Only the
// primary may execute that command, even if the backup has yet to send its response.
func TestTelnetBackupGetsNoInputAfterDifference(t *testing.T) {
	t.Parallel()
	for name, backupsPause := range map[string]string{"prompt": ":", "late": "read -r line"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			var shell world.ShellDialog
			w.Serve(shell.Serve)
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "shell", Ports: "23", Extra: "protocol: telnet"}}})
			c, shared := w.Dial(lab.VIP4, 23), t.TempDir()
			w.Must(shell.Login(c))
			w.Must(c.Send("cd %s; ip address | grep -q %v/ && %s; echo shell=$$\r", shared, w.Lab.Host("s2").Addr4(), backupsPause))
			primary := readValue(w, c, "shell")
			w.Must(c.Send("\r\ntouch by.$$; echo done=$?\r"))
			readValue(w, c, "done")
			w.WaitLegs(c, "s1")
			files, err := os.ReadDir(shared)
			w.Must(err)
			if len(files) != 1 || files[0].Name() != "by."+primary {
				t.Errorf("the primary's shell is %s, and the servers have made %v", primary, files)
			}
		})
	}
}

// readValue reads up to a line that ends with NAME=NUMBER, and returns the number.
func readValue(w *world.World, c *rig.Conn, name string) string {
	w.Helper()
	assignment := regexp.MustCompile(name + `=(\d+)\s*$`)
	for {
		line, err := c.ReadLine()
		w.Must(err)
		if match := assignment.FindStringSubmatch(line); match != nil {
			return match[1]
		}
	}
}
