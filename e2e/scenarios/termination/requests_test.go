package termination

import (
	"io"
	"os"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestRequestLogOfFTP checks the lines of an upload, a refused download, and a download whose server dies.
func TestRequestLogOfFTP(t *testing.T) {
	t.Parallel()
	const size = 64 << 20 // more than all sockets buffer
	w := world.New(t, lab.Options{})
	serveFTP(w, "write_enable=YES\nanon_upload_enable=YES\n")
	for host := range w.Servers {
		dir := w.Lab.Host(host).File("ftp") + "/pub/deep"
		w.Must(os.Chmod(dir, 0o777), os.Truncate(dir+"/endless", size))
	}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "files", Ports: "21"}}, Extra: world.RequestLog})
	c := logInToFTP(w, false, 21)
	finish := func(data io.Closer) {
		w.Must(data.Close())
		_, err := c.Reply(c.control, 226)
		w.Must(err)
	}

	upload, err := c.DialData(c.control)
	w.Must(err)
	c.must("STOR new", 150)
	w.Must(upload.Send("abc"))
	finish(upload.TCPConn)

	c.must("EPSV", 229)
	c.must("RETR /missing", 550)

	download := c.beginPassive("endless")
	_, err = io.CopyN(io.Discard, download, 1)
	w.Must(err)
	first := w.PrimaryHost()
	w.Must(first.KillAll())
	_, err = io.Copy(io.Discard, download)
	w.Must(err)
	finish(download)

	w.WantRequests("files", c.control,
		"request_method=STOR uri=/pub/deep/new status=226 outcome=complete bytes_received=4 server="+first.Name,
		"request_method=RETR uri=/missing status=550 outcome=incomplete bytes_sent=0 upstream_first_byte_time= retried=",
		"uri=/pub/deep/endless status=226 bytes_sent=67108864 retried=true resumed=true server="+rig.OtherServer(first.Name))
}

func TestFailedUploadIsLogged(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	serveFTP(w, "write_enable=YES\nanon_upload_enable=YES\n")
	for host := range w.Servers {
		w.Must(os.Chmod(w.Lab.Host(host).File("ftp")+"/pub/deep", 0o777))
	}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "files", Ports: "21"}}})
	c := logInToFTP(w, false, 21)
	upload, err := c.DialData(c.control)
	w.Must(err)
	c.must("STOR private-upload", 150)
	w.Must(upload.Close())
	_, err = c.Reply(c.control, 226)
	w.Must(err)
	c.must("EPSV", 229)
	c.must("RETR private-download", 550)

	for _, file := range []string{"missing/a", "missing/b"} {
		c.must("EPSV", 229)
		c.must("STOR "+file, 553)
		w.Until("the line of "+file, func() error {
			return w.Logged("upload failed", "service=files", "file=/pub/deep/"+file, `reply="553 Could not create file."`)
		})
	}
	if w.Logged("private-") == nil {
		t.Error("the log names other transfers too")
	}
}
