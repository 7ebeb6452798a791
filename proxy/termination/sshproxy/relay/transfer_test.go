package relay

import "testing"

func TestCopierOf(t *testing.T) {
	for want, lines := range map[copier][]string{
		{}:                              {"", "ls -t", "which scp && ls -t", "rsync -a x y; tool --server", "echo 'scp -t .'", "scp a b"},
		{receives: true, isLast: true}:  {"scp -t .", "/bin/scp -v -rt -- a", "cd x && sudo scp -t 'a;b'\n", "scp -t -- -f"},
		{receives: true}:                {"scp -t .; bash", "scp -t . | sh"},
		{isLast: true}:                  {"scp -f t", "scp -pf -- -t"},
		{isRsync: true, receives: true}: {"rsync --server . x\nbash"},
		{isRsync: true, receives: true, isLast: true}: {
			`rsync --server -logDtpre.iLsfxCIvu . a\ b\;c`,
			"mkdir -p x && sudo /opt/rsync-3.4 --fake-super --server -r . x",
			"rsync --server -re.n . -n",
			"rsync --server -br --suffix=n --backup-dir -n . x",
			`rsync --server -br --suffix=a\ -n . x`,
			"nice -n 19 rsync --server -r . x",
			"rsync --server -r --numeric-ids . x",
		},
		{isRsync: true, isLast: true}: {
			"rsync --server --sender -logDtpre.iLsfxCIvu . x",
			"rsync --server -vnlogDtpre.iLsfxCIvu --delete . x",
			"rsync --server -snre.iLsfxCIvu",
			"rsync --server -n . x",
			"rsync --server -g -l -n -r . x",
			"sudo rsync --server -r --dry-run . x",
		},
	} {
		for _, line := range lines {
			if got := copierOf(line); got != want {
				t.Errorf("%q: got %+v, want %+v", line, got, want)
			}
		}
	}
}
