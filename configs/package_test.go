package configs

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// TestPostinst checks that an upgrade explains why the old program still runs if the configuration has an error.
func TestPostinst(t *testing.T) {
	script, err := os.ReadFile("package/postinst")
	if err != nil {
		t.Fatal(err)
	}
	const fakes = `systemctl() { [ "$1" != reload ]; }; sttcp() { echo unknown key; return 1; }` + "\n"
	out, err := exec.Command("sh", "-c", fakes+strings.ReplaceAll(string(script), "/run/systemd/system", "/"), "postinst", "configure").CombinedOutput()
	for _, want := range []string{"unknown key", "the old program still runs", "systemctl reload sttcp"} {
		if err != nil || !strings.Contains(string(out), want) {
			t.Errorf("%q (%v), want %q", out, err, want)
		}
	}
}
