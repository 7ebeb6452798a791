package relay

import (
	"bytes"
	"path"
	"regexp"
	"slices"
	"strings"
)

// This file recognizes scp, rsync and SFTP, the only programs that get input on the backup after a difference.

// copier describes the server's end of scp or rsync in a command line. It is zero if the line has neither.
type copier struct {
	isRsync  bool
	receives bool // it stores files
	isLast   bool // no other command follows, which could read the rest of the input
}

func (c copier) isRsyncUpload() bool { return c.isRsync && c.receives }

var (
	// quotation matches a part of a command line in which blanks and operators have no meaning for the shell.
	quotation = regexp.MustCompile(`(?s)\\.|'[^']*'|"[^"]*"`)
	// scpMode matches the option that makes scp receive (t) or send (f), which some clients join with other options.
	scpMode = regexp.MustCompile(`^-[dprvq]*[tf][dprvq]*$`)
	// dryRun matches rsync's -n, also among other short options. An "e" ends these, and a list of features follows.
	dryRun = regexp.MustCompile(`^-[A-Za-df-z]*n|^--dry-run$`)
	// opening matches the first data of a transfer's client. It is binary, except for scp's header of a file, a directory or their
	// times, and the greeting for an rsync daemon.
	opening = regexp.MustCompile(`\x00|^[CDT]\d|^@RSYNCD:`)
)

// sftpInit is SSH_FXP_INIT without extensions, up to the last byte of the version.
var sftpInit = []byte{0, 0, 0, 5, 1, 0, 0, 0}

// beginsTransfer reports whether the client's first data belongs to scp, rsync or SFTP. The request alone does not prove that,
// because a forced command may run a shell instead. SFTP is unmistakable even without a request that names it, as with
// `sftp -s 'sudo sftp-server'`.
func (ch *channel) beginsTransfer(data []byte) bool {
	isRequested := ch.isSFTP || ch.copier.isLast
	return isRequested && opening.Match(data) || bytes.HasPrefix(data, sftpInit)
}

// copierOf finds scp or rsync in a command line. Other commands and wrappers may precede it, as in `cd x && sudo rsync --server`.
func copierOf(line string) (found copier) {
	isOperator := func(r rune) bool { return strings.ContainsRune(";&|\n", r) }
	for command := range strings.FieldsFuncSeq(quotation.ReplaceAllString(strings.TrimSpace(line), "_"), isOperator) {
		words := strings.Fields(command)
		if options := after(words, "rsync"); slices.Contains(options, "--server") {
			found = copier{isRsync: true, receives: !slices.Contains(options, "--sender") && !isDryRun(options), isLast: true}
			continue
		}
		options := after(words, "scp")
		if i := slices.IndexFunc(options, scpMode.MatchString); i >= 0 {
			found = copier{receives: strings.Contains(options[i], "t"), isLast: true}
			continue
		}
		found.isLast = false
	}
	return found
}

// after returns the words that follow a program's name, which may have a directory and a suffix, as in /opt/rsync-3.4.
func after(words []string, program string) []string {
	for i, word := range words {
		if strings.HasPrefix(path.Base(word), program) {
			return words[i+1:]
		}
	}
	return nil
}

// isDryRun reports whether the arguments of `rsync --server` have -n. The options end at ".". A word after a long option may be
// that option's value, as in `--backup-dir -n`, and then does not count.
func isDryRun(arguments []string) bool {
	mayBeValue := false
	for _, word := range arguments {
		if word == "." {
			break
		}
		if dryRun.MatchString(word) && !mayBeValue {
			return true
		}
		mayBeValue = strings.HasPrefix(word, "--") && !strings.Contains(word, "=") && word != "--server"
	}
	return false
}
