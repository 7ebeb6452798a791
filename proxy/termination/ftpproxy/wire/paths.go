package wire

import (
	"path"
	"strings"
	"unicode"
	"unicode/utf8"

	"sttcp/proxy/support/ascii"
)

// This file finds the paths that an FTP command may change, so that the gateway can detect two writes that touch the same file.
// Servers differ in how they read a name, so names are normalised lossily: two names for one file must compare equal, while
// treating two different files as the same file is harmless.

// Name returns the command's verb, and after SITE also its subcommand.
func (c Command) Name() string {
	if c.Verb == "SITE" {
		return "SITE " + c.Subcommand()
	}
	return c.Verb
}

// Paths returns the paths that a write command names, or a command that prepares a write, such as RNFR.
// Where the syntax varies or is unknown, each word may be a path.
func (c Command) Paths() []string {
	_, afterOneWord := cutWord(c.Argument)
	_, afterTwoWords := cutWord(afterOneWord)
	switch c.Name() {
	case "", "REST":
		return nil
	case "MDTM", "MFMT", "MFCT", "MFF", "SITE CPFR", "SITE CPTO", "SITE MKDIR", "SITE RMDIR":
		return []string{afterOneWord}
	case "SITE CHMOD", "SITE CHGRP":
		return []string{afterTwoWords}
	}
	if c.Verb == "SITE" {
		return append(ascii.Fields(afterOneWord), afterOneWord, afterTwoWords)
	}
	return []string{c.Argument}
}

// Resolve returns the absolute path of a file. The login directory, represented by "", is treated as the root.
func Resolve(directory, file string) string {
	if path.IsAbs(file) {
		directory = ""
	}
	return path.Join("/", directory, file)
}

// Elements splits the absolute path of a file into its folders and base name. Paths with different base names do not lead to
// the same directory entry.
func Elements(directory, file string) (folders []string, base string) {
	var all []string
	for element := range strings.SplitSeq(Resolve(directory, strings.ReplaceAll(file, `\`, "/"))[1:], "/") {
		all = append(all, simplify(element))
	}
	return all[:len(all)-1], all[len(all)-1]
}

// simplify removes whatever a server may ignore or replace in a name: case, spaces, quotes, control characters, underscores and
// Telnet commands.
func simplify(name string) string {
	var kept []byte
	isTelnet := false
	for rest := []byte(name + "\r\n"); len(rest) > 0; rest = rest[1:] {
		rest = withoutOptions(rest)
		next := rest[0]
		isTelnet = next == interpretAsCommand || isTelnet && next >= firstSignal
		switch {
		case isTelnet, next <= ' ', next == unicode.MaxASCII, next == '_', next == '"':
		case next < utf8.RuneSelf:
			kept = append(kept, byte(unicode.ToLower(rune(next))))
		default:
			kept = append(kept, next)
		}
	}
	if !utf8.Valid(kept) { // ToLower would make all letters of another encoding equal
		return string(kept)
	}
	return strings.ToLower(string(kept))
}
