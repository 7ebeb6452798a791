package access

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// removingAfterCheck returns a program that runs the gateway, and empties a directory after each check before a reload.
func removingAfterCheck(w *world.World, dir string) string {
	w.Helper()
	gateway, err := rig.Program()
	w.Must(err)
	const script = "#!/bin/bash\n[ $1 = check ] || exec -a $0 %[1]s \"$@\"\n%[1]s \"$@\" && rm %[2]s/*\n"
	program := filepath.Join(w.Lab.Dir, "sttcp")
	w.Must(os.WriteFile(program, fmt.Appendf(nil, script, gateway, dir), 0o700))
	return program
}

// TestReloadReadsListsFirst removes a list's file before the old daemon exits. Neither the next daemon nor a rollback may need it.
func TestReloadReadsListsFirst(t *testing.T) {
	t.Parallel()
	w, friend, other := newWorld(t)
	dir, to := filepath.Join(w.Lab.Dir, "removed"), at(lab.VIP4, 7)
	w.Must(os.Mkdir(dir, 0o700))
	file := filepath.Join(dir, "banned")
	config := rig.Config{Program: removingAfterCheck(w, dir), Services: []rig.Service{echo("svc", 7, "deny: ["+file+"]")}}
	writeList(w, file, friend.Addr4())
	w.MustStart(config)
	writeList(w, file, other.Addr4())
	w.Operate("reload")
	w.Must(ask(w, friend, to, ""))
	wantReset(w, "the newly banned client", ask(w, other, to, ""))

	site := w.NewSite("removed/site") // the next daemon cannot start without it
	config.Services = append(config.Services, echo("tls", 443, site.Termination()))
	writeList(w, file, friend.Addr4())
	w.Must(w.Gateway.Configure(config))
	w.Refused("the next daemon could not start", "reload")
	w.Must(ask(w, friend, to, ""))
	wantReset(w, "the banned client after the rollback", ask(w, other, to, ""))
}
