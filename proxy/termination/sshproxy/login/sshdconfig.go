package login

import (
	"archive/tar"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"
)

// ArchiveCommand prints the configuration of Debian's sshd for ReadSSHDConfig.
const ArchiveCommand = "tar -chPf - /etc/ssh/sshd_config /etc/ssh/sshd_config.d"

// maxIncluded limits the number of files that ReadSSHDConfig includes, because a file can include itself.
const maxIncluded = 1000

// SSHDConfig is the configuration of a server's sshd. The zero value has sshd's defaults.
type SSHDConfig struct {
	settings    []sshdSetting // in the order in which sshd reads them
	assumedPath string        // the assumed AuthorizedKeysFile, if the server's files were not read
}

// sshdSetting is a line of sshd_config other than Match and Include.
type sshdSetting struct {
	place          string // file and line
	keyword, value string
	configBlock
}

func (s sshdSetting) is(keyword string) bool { return strings.EqualFold(s.keyword, keyword) }

// explain adds the setting's location and keyword to an error.
func (s sshdSetting) explain(err error) error {
	return fmt.Errorf("%s: %s: %w", s.place, s.keyword, err)
}

// keysFile is the AuthorizedKeysFile that applies to a set of logins.
type keysFile struct {
	criteria string // of Match; empty: all logins
	path     string // absolute, with sshd's tokens; empty: none
}

// These patterns match the subset of sshd_config's syntax that the gateway understands. The gateway rejects anything else, even
// if sshd accepts it.
var (
	settingForm      = regexp.MustCompile(`^([[:alnum:]]+)(?:[ \t]*=[ \t]*|[ \t]+)(.*?)(?:[ \t]+#.*)?$`)
	pathForm         = regexp.MustCompile(`^([-\w./@+,:]|%[huU])+$`)
	includeForm      = regexp.MustCompile(`^([-\w./@+,:]*/)?[-\w.@+,:*?]+$`)
	criteriaForm     = regexp.MustCompile(`^((?i:User|Group|LocalPort)([ \t]+|=)([-\w.@+,*?!$]+|"[-\w.@+,*?!$ ]+")([ \t]+|$))*$`)
	addressCriterion = regexp.MustCompile(`(?i)(^|[ \t])(Address|Host)[ \t=]`)
	ownBlockForm     = regexp.MustCompile(`^Address (\S+)`)
)

// AssumeSSHDConfig returns the configuration of a server on which all users have the same AuthorizedKeysFile.
func AssumeSSHDConfig(authorizedKeys string) (SSHDConfig, error) {
	isAbsolute := path.IsAbs(authorizedKeys) || strings.HasPrefix(authorizedKeys, "%h/")
	if !isAbsolute || !pathForm.MatchString(authorizedKeys) {
		return SSHDConfig{}, errors.New("must begin with / or %h/, and have no blanks, quotes or wildcards")
	}
	return SSHDConfig{assumedPath: authorizedKeys}, nil
}

// ReadSSHDConfig reads a server's configuration. input is the text of sshd_config, or a tar archive that begins with this file
// and contains all the files that it includes. Concatenated files would not work: a Match block ends with its file, and only an
// archive shows that a directory is empty.
func ReadSSHDConfig(input []byte) (SSHDConfig, error) {
	files, err := unpack(input)
	if err != nil {
		return SSHDConfig{}, fmt.Errorf("read the archive: %w; create it as root with: %s", err, ArchiveCommand)
	}
	if strings.TrimSpace(files.texts[files.first]) == "" {
		return SSHDConfig{}, errors.New("it is empty; give the server's sshd_config, or the output of: " + ArchiveCommand)
	}
	r := configReader{files: files}
	if err := r.readFile(files.first, configBlock{}); err != nil {
		return SSHDConfig{}, err
	}
	return SSHDConfig{settings: r.settings}, nil
}

// configFiles are the files of a server's configuration.
type configFiles struct {
	first       string            // the name of sshd_config
	texts       map[string]string // by absolute name
	directories map[string]bool   // directories whose files are all in texts
}

func unpack(input []byte) (configFiles, error) {
	files := configFiles{texts: map[string]string{}, directories: map[string]bool{}}
	if isText := !bytes.Contains(input, []byte{0}); isText {
		files.first = "sshd_config"
		files.texts[files.first] = string(input)
		return files, nil
	}
	if end := make([]byte, 1024); !bytes.HasSuffix(input, end) { // package tar accepts an archive that ends after any file
		return files, io.ErrUnexpectedEOF
	}
	archive := tar.NewReader(bytes.NewReader(input))
	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return files, nil
		}
		if err != nil {
			return files, err
		}
		name := path.Join("/", header.Name)
		if files.first == "" {
			files.first = name
		}
		switch header.Typeflag {
		case tar.TypeDir:
			files.directories[name] = true
		case tar.TypeLink:
			files.texts[name] = files.texts[path.Join("/", header.Linkname)]
		case tar.TypeReg:
			text, err := io.ReadAll(io.LimitReader(archive, int64(len(input)))) // a sparse file can have any size
			if err != nil {
				return files, err
			}
			files.texts[name] = string(text)
		default:
			return files, fmt.Errorf("%s is not a regular file", name)
		}
	}
}

// find returns the names that an Include pattern matches, in the order of glob(3).
func (f configFiles) find(pattern string) (names []string, err error) {
	if !includeForm.MatchString(pattern) {
		return nil, errors.New("only the last part of a path can have wildcards, and only * and ?; rewrite the path accordingly")
	}
	if !path.IsAbs(pattern) {
		pattern = "/etc/ssh/" + pattern
	}
	pattern = path.Clean(pattern)
	if _, isFile := f.texts[pattern]; !isFile && !f.directories[path.Dir(pattern)] {
		return nil, fmt.Errorf("the input does not include these files; pass an archive that contains %s too, such as the output of: ssh SERVER %s",
			path.Dir(pattern), ArchiveCommand)
	}
	for _, name := range slices.Sorted(maps.Keys(f.texts)) {
		matches, _ := path.Match(pattern, name) // includeForm admits only valid patterns
		isHidden := strings.HasPrefix(path.Base(name), ".") && !strings.HasPrefix(path.Base(pattern), ".")
		if matches && !isHidden {
			names = append(names, name)
		}
	}
	return names, nil
}

// configBlock is the part of a configuration that contains a line. The zero value is the global part.
type configBlock struct {
	isMatch  bool
	criteria string // empty: all logins
}

// narrowed returns the scope of a Match line in a file that is included from b. The criteria of both must hold.
func (b configBlock) narrowed(criteria string) configBlock {
	if strings.EqualFold(criteria, "all") {
		criteria = ""
	}
	return configBlock{isMatch: true, criteria: strings.TrimSpace(b.criteria + " " + criteria)}
}

// configReader collects the settings of a file and of the files that it includes.
type configReader struct {
	files    configFiles
	included int
	settings []sshdSetting
}

// readFile collects the settings of a file. outer is the block that contains its Include line.
func (r *configReader) readFile(name string, outer configBlock) error {
	current := outer
	for i, line := range strings.Split(r.files.texts[name], "\n") {
		line = strings.Trim(line, " \t\r")
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		place := fmt.Sprintf("%s:%d", name, i+1)
		parts := settingForm.FindStringSubmatch(line)
		if parts == nil {
			return fmt.Errorf("%s: this is not a keyword with a value; correct the line", place)
		}
		s := sshdSetting{place: place, keyword: parts[1], value: parts[2], configBlock: current}
		switch {
		case s.is("Match"):
			current = outer.narrowed(s.value)
		case s.is("Include"):
			if err := r.include(s); err != nil {
				return err
			}
		default:
			r.settings = append(r.settings, s)
		}
	}
	return nil
}

// words splits a value at blanks and removes the quotes around a whole word. Any other quote stays, so that the later syntax
// check rejects it.
func words(value string) []string {
	all := strings.FieldsFunc(value, func(c rune) bool { return c == ' ' || c == '\t' })
	for i, word := range all {
		if inner := strings.Trim(word, `"`); word == `"`+inner+`"` {
			all[i] = inner
		}
	}
	return all
}

func (r *configReader) include(s sshdSetting) error {
	for _, pattern := range words(s.value) {
		names, err := r.files.find(pattern)
		if err != nil {
			return s.explain(err)
		}
		for _, name := range names {
			r.included++
			if r.included > maxIncluded {
				return s.explain(errors.New("too many files; remove the Include through which a file includes itself"))
			}
			if err := r.readFile(name, s.configBlock); err != nil {
				return err
			}
		}
	}
	return nil
}

// keysFiles returns the AuthorizedKeysFile settings in order of precedence. The last entry matches every login. It fails if
// SSHDLines cannot work with this configuration.
func (c SSHDConfig) keysFiles(sources []netip.Addr) ([]keysFile, error) {
	var matched, global []keysFile
	for _, s := range c.settings {
		switch {
		case s.is("AuthorizedKeysCommand"):
			if err := s.checkCommand(sources); err != nil {
				return nil, s.explain(err)
			}
		case s.is("AuthorizedKeysFile"):
			file, err := s.keysFile()
			if err != nil {
				return nil, s.explain(err)
			}
			if s.isMatch {
				matched = append(matched, file)
			} else {
				global = append(global, file)
			}
		}
	}
	// Each Match block takes precedence over the global settings, and otherwise the first value wins.
	all := slices.Concat(matched, global, []keysFile{{path: cmp.Or(c.assumedPath, DefaultAuthorizedKeys)}})
	last := slices.IndexFunc(all, func(file keysFile) bool { return file.criteria == "" })
	return all[:last+1], nil
}

// checkAddressRules rejects sshd rules that depend on the client's address, because the server sees only the gateway's addresses in
// sources. With empty sources, the server sees the real client, and such rules are allowed.
func (c SSHDConfig) checkAddressRules(sources []netip.Addr) error {
	if len(sources) == 0 {
		return nil
	}
	for _, s := range c.settings {
		isOwn := strings.Contains(s.criteria, probeUser) || s.is("AuthorizedKeysCommand") || s.is("AuthorizedKeysCommandUser")
		listsHosts := (s.is("AllowUsers") || s.is("DenyUsers")) && strings.Contains(s.value, "@")
		if listsHosts || addressCriterion.MatchString(s.criteria) && !isOwn {
			return s.explain(errors.New("it depends on the client's address, but the server sees only the gateway's; " +
				"set source: client on the service, or remove the rule"))
		}
	}
	return nil
}

// exemptions returns the effective PerSourcePenaltyExemptList, or nil.
func (c SSHDConfig) exemptions() []string {
	for _, s := range c.settings {
		if s.is("PerSourcePenaltyExemptList") {
			return strings.Split(strings.Trim(s.value, `"`), ",")
		}
	}
	return nil
}

func (s sshdSetting) keysFile() (keysFile, error) {
	if !criteriaForm.MatchString(s.criteria) {
		return keysFile{}, fmt.Errorf("it depends on \"Match %s\", which may choose a different file for the gateway than for its client; "+
			"match only plain names with User, Group or LocalPort", s.criteria)
	}
	only, err := onlyPath(words(s.value))
	return keysFile{criteria: s.criteria, path: only}, err
}

// onlyPath returns the absolute path of the one file that AuthorizedKeysFile names, or "" for none. For sshd's default list, it
// returns the first file. It rejects other lists: sshd skips a file that others can write, but the command of SSHDLines does
// not, so sshd could accept a key from one file while the command takes its rights from another.
func onlyPath(paths []string) (string, error) {
	if len(paths) == 1 && strings.EqualFold(paths[0], "none") {
		return "", nil
	}
	var absolute []string
	for _, p := range paths {
		if !pathForm.MatchString(p) {
			return "", fmt.Errorf("the gateway's lines cannot name %q; use a path without blanks, quotes, wildcards or ~", p)
		}
		if !path.IsAbs(p) && !strings.HasPrefix(p, "%h") {
			p = "%h/" + p
		}
		absolute = append(absolute, p)
	}
	isDefault := slices.Equal(absolute, []string{DefaultAuthorizedKeys, DefaultAuthorizedKeys + "2"})
	if len(absolute) != 1 && !isDefault {
		return "", errors.New("the gateway's lines read one file for each user; name only one, and give other users theirs in Match blocks")
	}
	return absolute[0], nil
}

// checkCommand rejects an existing AuthorizedKeysCommand that conflicts with the command in SSHDLines, because sshd runs only
// one such command.
func (s sshdSetting) checkCommand(sources []netip.Addr) error {
	if strings.EqualFold(s.value, "none") && !s.isMatch {
		return nil
	}
	prev := ownBlockForm.FindStringSubmatch(s.criteria)
	if prev == nil || !strings.HasPrefix(s.value, keysCommand) {
		return errors.New("sshd runs only one such command, and the gateway needs it; keep the keys in files, " +
			"or remove ssh.login_key and use passwords")
	}
	addresses := strings.Split(prev[1], ",")
	isCovered := func(source netip.Addr) bool { return slices.Contains(addresses, source.String()) }
	coversAll := prev[1] == "*"
	if coversAll || len(sources) == 0 || slices.ContainsFunc(sources, isCovered) {
		return errors.New("the gateway's previous lines would take precedence; remove them first")
	}
	return nil
}
