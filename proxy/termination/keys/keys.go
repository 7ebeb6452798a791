// Package keys reads and checks the certificates and keys of a service with TLS or SSH termination.
//
// The worker cannot open files, so the daemon calls Read and passes the Files to the worker, which parses them. Each error is a
// *configs.FileError, which names the configuration key, the file and the remedy.
package keys

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"

	"sttcp/configs"
)

// Files contains the files that a service names. It can be encoded as JSON. It holds private keys, so it must not be logged.
type Files struct {
	Certificates  []KeyPair // tls.cert first, then those of tls.sni
	ClientCAs     *File
	ClientsVerify configs.VerifyMode
	ServerCAs     *File
	ServerName    string

	HostKeys         []File
	HostCertificates []File
	LoginKey         *File
	Known            []KnownServer // nil: the servers must have one of HostKeys

	LegacyAlgorithms bool // the configuration key of that name, under tls or ssh
}

// File is a file with its content.
type File struct {
	Key  string // the configuration key that names the file, such as "tls.sni[0].cert"
	Path string
	Data []byte // decoded by configs.ReadText
}

// KeyPair is a certificate with its private key.
type KeyPair struct{ Cert, Key File }

// Read reads the files of a service, and checks that they can be parsed and belong together. The result is empty
// for a service without TLS or SSH termination.
func Read(service *configs.Service) (*Files, error) {
	files := &Files{}
	var err error
	switch {
	case service.TLS != nil:
		err = files.readTLS(service.TLS)
	case service.SSH != nil:
		err = files.readSSH(service)
	}
	if err != nil {
		return nil, err
	}
	return files, nil
}

// Check verifies that Read and ForHealthChecks succeed; it serves as configs.HostChecks.Keys. A world-readable TLS key is only a
// warning, because nginx and HAProxy accept such a file.
func Check(service *configs.Service) (warnings []string, err error) {
	files, err := Read(service)
	if err != nil {
		return nil, err
	}
	if _, err := ForHealthChecks(service); err != nil {
		return nil, err
	}
	for _, pair := range files.Certificates {
		if configs.IsPublic(pair.Key.Path) {
			warnings = append(warnings, fmt.Sprintf("service %s: %v", service.Name, pair.Key.publicError()))
		}
	}
	return warnings, nil
}

func (f *File) publicError() error {
	return f.errorf("can be read by all users; chmod 600 %s, and replace the key if others have accounts here", f.Path)
}

// lineEnd matches the line ends other than LF. The parsers would take a file with only CR for one line.
var lineEnd = regexp.MustCompile(`\r\n?`)

// fileReader reads files and keeps the first error.
type fileReader struct{ err error }

func (r *fileReader) read(key, path string) *File {
	file := &File{Key: key, Path: path}
	if r.err != nil {
		return file
	}
	text, err := configs.ReadText(path)
	file.Data = lineEnd.ReplaceAll(text, []byte("\n"))
	switch {
	case path == "":
		r.err = &configs.FileError{Key: key, Err: errors.New("is empty; give the path of a file")}
	case errors.Is(err, fs.ErrNotExist):
		r.err = file.errorf("does not exist; create the file or correct the path")
	case errors.Is(err, fs.ErrPermission):
		r.err = file.errorf("cannot be read: %w; use a file owned by the gateway's user (systemd: root, outside /home and /root)",
			errors.Unwrap(err))
	case errors.Is(err, configs.ErrNotText):
		r.err = file.errorf("cannot be read: %w, or convert it to PEM (from DER: openssl x509 -inform der; from PKCS #12: openssl pkcs12 -nodes)",
			errors.Unwrap(err))
	case err != nil:
		r.err = file.errorf("cannot be read: %w", errors.Unwrap(err))
	}
	return file
}

// errorf returns an error whose text begins with the file's path.
func (f *File) errorf(format string, args ...any) error {
	return &configs.FileError{Key: f.Key, Err: fmt.Errorf("%s %w", f.Path, fmt.Errorf(format, args...))}
}
