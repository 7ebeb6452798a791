package termination

import (
	"os"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// vsftpd lists a name with line breaks as it is. This name has the end of the listing, and a reply to PASV.
func TestFTPNameDoesNotPassForReply(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	serveFTP(w, "pasv_min_port=40000\npasv_max_port=40000\n")
	for _, server := range []string{"s1", "s2"} {
		w.Must(os.WriteFile(w.Lab.Host(server).File("ftp")+"/pub/deep/a\n213 b\n227 (0,0,0,0,24,235)", nil, 0o644))
	}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "files", Ports: "21"}}})
	c := logInToFTP(w, false, 21)
	w.WantOutput(c.must("STAT .", 213), "short")
	w.WantOutput(c.must("EPSV", 229), "|40000|")
	c.finish(c.beginPassive("short"))
}
