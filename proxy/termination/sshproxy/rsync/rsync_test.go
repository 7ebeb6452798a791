package rsync

import (
	"bytes"
	"os/exec"
	"slices"
	"testing"
)

// upload lets rsync update a directory, and prints the receiver's output. $0 are further options.
const upload = `mkdir from; for f in equal longer missing touched; do seq 999 >from/$f; done; ln -s equal from/link
cp -a from to; echo >>from/longer; rm to/missing to/link; touch -d 2021-01-01 to/touched to/surplus; ln from/equal from/same
echo 'shift; "$@" | tee output' >remote
rsync -aH $0 -e 'sh remote' from/ host:to >&2; cat output`

func TestRealReceiver(t *testing.T) {
	if _, err := exec.LookPath("rsync"); err != nil {
		t.Skip(err)
	}
	for options, version := range map[string]byte{
		"": 31, "-vvzX --delete --stats": 31, "--checksum-choice=md5 --fuzzy": 31, "--protocol=30": 30, "--protocol=29 -v --delete": 29,
	} {
		cmd := exec.Command("sh", "-ec", upload, options)
		cmd.Dir = t.TempDir()
		output, err := cmd.Output()
		if err != nil {
			t.Fatalf("run rsync %s: %v", options, err)
		}
		got, ok := Read(bytes.NewReader(output), func() byte { return version })
		got = slices.DeleteFunc(got, func(n requestReason) bool { return n == notRequested })
		if want := (FileRequests{differs, differs, mayDiffer}); !ok || !slices.Equal(got, want) {
			t.Errorf("rsync %s: got %v, %v, want %v", options, got, ok, want)
		}
	}
}

func TestLacksFile(t *testing.T) {
	for _, c := range []struct {
		backup, primary FileRequests
		want            bool
	}{
		{FileRequests{mayDiffer}, nil, false},
		{FileRequests{differs}, nil, true},
		{FileRequests{differs}, FileRequests{mayDiffer}, false},
		{FileRequests{differs}, FileRequests{notRequested, differs}, true},
		{FileRequests{repeated}, FileRequests{differs}, true},
		{FileRequests{repeated}, FileRequests{repeated}, false},
	} {
		if c.backup.LacksFile(c.primary) != c.want {
			t.Errorf("wrong result for %+v", c)
		}
	}
}

func FuzzRead(f *testing.F) {
	f.Add([]byte("\x20\x00\x00\x00\x81\xff\x08md5 noneseed\x04\x00\x00\x07\x03\x00\x60\x00"), byte(32))
	f.Fuzz(func(_ *testing.T, output []byte, version byte) {
		Read(bytes.NewReader(output), func() byte { return version })
	})
}
