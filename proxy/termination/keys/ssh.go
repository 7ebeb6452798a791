package keys

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/crypto/ssh"

	"sttcp/configs"
)

// SSH contains the parsed files of a service with `ssh`.
type SSH struct {
	HostKeys []ssh.Signer // the plain keys, followed by the certified keys
	LoginKey ssh.Signer   // if nil, public key logins are disabled
	// ServerKeys returns the host keys that a server may present, or nil for an unknown server. It finds the server by
	// hostName, or by address if hostName is empty.
	ServerKeys func(address netip.AddrPort, hostName string) []ssh.PublicKey

	LegacyAlgorithms bool // see configs.SSH
}

// KnownServer contains the keys that ssh.known_hosts lists for a server.
type KnownServer struct {
	HostName string // "" if the configuration gives an IP address
	Address  netip.Addr
	Port     uint16   // 0 means every port of the service
	Keys     [][]byte // in the format of RFC 4253, 6.6
}

// LoadSSH reads and parses the files of a service with `ssh`.
func LoadSSH(service *configs.Service) (*SSH, error) {
	files, err := Read(service)
	if err != nil {
		return nil, err
	}
	return files.SSH()
}

func (f *Files) readSSH(service *configs.Service) error {
	f.LegacyAlgorithms = service.SSH.LegacyAlgorithms
	var r fileReader
	readPrivate := func(key, path string) *File {
		file := r.read(key, path)
		if r.err == nil && configs.IsPublic(path) { // sshd refuses such a key too
			r.err = file.publicError()
		}
		return file
	}
	for i, path := range service.SSH.HostKeys {
		f.HostKeys = append(f.HostKeys, *readPrivate(fmt.Sprintf("ssh.host_keys[%d]", i), path))
	}
	for i, path := range service.SSH.HostCertificates {
		f.HostCertificates = append(f.HostCertificates, *r.read(fmt.Sprintf("ssh.host_certificates[%d]", i), path))
	}
	if path := service.SSH.LoginKey; path != "" {
		f.LoginKey = readPrivate("ssh.login_key", path)
	}
	if r.err != nil {
		return r.err
	}
	_, err := f.SSH()
	if err != nil {
		return err
	}
	if path := service.SSH.KnownHosts; path != "" {
		file := r.read("ssh.known_hosts", path)
		if r.err != nil {
			return r.err
		}
		f.Known, err = knownServers(file, service)
	}
	return err
}

// SSH parses the files of a service with `ssh`.
func (f *Files) SSH() (*SSH, error) {
	parsed := &SSH{LegacyAlgorithms: f.LegacyAlgorithms}
	var own []ssh.PublicKey
	for _, file := range f.HostKeys {
		signer, err := file.signer()
		if err != nil {
			return nil, err
		}
		parsed.HostKeys = append(parsed.HostKeys, signer)
		own = append(own, signer.PublicKey())
	}
	for _, file := range f.HostCertificates {
		signer, err := file.certifiedSigner(parsed.HostKeys)
		if err != nil {
			return nil, err
		}
		parsed.HostKeys = append(parsed.HostKeys, signer)
	}
	if f.LoginKey != nil {
		var err error
		if parsed.LoginKey, err = f.LoginKey.signer(); err != nil {
			return nil, err
		}
		if containsKey(own, parsed.LoginKey.PublicKey()) {
			return nil, f.LoginKey.errorf("is a host key, so each server could log in to the other; generate a new key: %s", makeKey)
		}
	}
	if f.Known == nil {
		parsed.ServerKeys = func(netip.AddrPort, string) []ssh.PublicKey { return own }
	} else {
		parsed.ServerKeys = f.knownKeys
	}
	return parsed, nil
}

const makeKey = "ssh-keygen -t ed25519 -N '' -f FILE"

func (f *File) signer() (ssh.Signer, error) {
	if _, err := f.blocks(); err != nil {
		return nil, err
	}
	signer, err := ssh.ParsePrivateKey(f.Data)
	var encrypted *ssh.PassphraseMissingError
	switch {
	case errors.As(err, &encrypted):
		return nil, f.errorf("has a passphrase; remove it: ssh-keygen -p -N '' -f %s", f.Path)
	case err != nil:
		return nil, f.errorf("has no private key (%w); give the file without .pub, or generate a key: %s", err, makeKey)
	}
	return signer, nil
}

// certifiedSigner parses the host certificate in f and pairs it with the matching private key from hostKeys.
func (f *File) certifiedSigner(hostKeys []ssh.Signer) (ssh.Signer, error) {
	key, _, _, _, _ := ssh.ParseAuthorizedKey(f.Data) // after an error, key is not a certificate
	certificate, ok := key.(*ssh.Certificate)
	if !ok || certificate.CertType != ssh.HostCert {
		return nil, f.errorf("has no host certificate; give the file that sshd's HostCertificate names, which ends with -cert.pub")
	}
	for _, hostKey := range hostKeys {
		if signer, err := ssh.NewCertSigner(certificate, hostKey); err == nil { // it fails if the key does not match
			return signer, nil
		}
	}
	return nil, f.errorf("is for the key %s; add this key to ssh.host_keys", ssh.FingerprintSHA256(certificate.Key))
}

func containsKey(all []ssh.PublicKey, key ssh.PublicKey) bool {
	return slices.ContainsFunc(all, func(other ssh.PublicKey) bool { return bytes.Equal(other.Marshal(), key.Marshal()) })
}

func (f *Files) knownKeys(address netip.AddrPort, hostName string) (all []ssh.PublicKey) {
	for _, server := range f.Known {
		hasPort := server.Port == 0 || server.Port == address.Port()
		isHost := server.Address == address.Addr()
		if hostName != "" { // the name may resolve to another address by now
			isHost = server.HostName == hostName
		}
		if !isHost || !hasPort {
			continue
		}
		for _, encoded := range server.Keys {
			if key, err := ssh.ParsePublicKey(encoded); err == nil { // knownServers encoded it
				all = append(all, key)
			}
		}
	}
	return all
}
