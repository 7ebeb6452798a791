package keys

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"regexp"
	"strings"
)

// boundary matches a line that is meant to begin or end a PEM block, even if it is indented or an editor has changed its dashes.
// A block may be commented out with #.
var boundary = regexp.MustCompile(`^[^#]*---(BEGIN|END)|^[^\pL\pN#\s][^\pL\pN#]*(BEGIN|END) [A-Z]`)

// blocks returns the blocks of a PEM file, and ignores the text between them. It fails for a damaged block, which pem.Decode would skip.
func (f *File) blocks() (all []*pem.Block, err error) {
	var text []byte // of the current block
	number, firstLine := 0, 0
	for line := range bytes.Lines(f.Data) {
		number++
		isBoundary := boundary.Match(line)
		switch {
		case text == nil && isBoundary:
			text, firstLine = bytes.Clone(line), number
		case text != nil && isBoundary:
			block, _ := pem.Decode(append(text, line...))
			if block == nil {
				return nil, f.damagedBlock(firstLine)
			}
			all, text = append(all, block), nil
		case text != nil:
			text = append(text, line...)
		}
	}
	if text != nil {
		return nil, f.damagedBlock(firstLine)
	}
	return all, nil
}

func (f *File) damagedBlock(line int) error {
	return f.errorf("has a damaged or truncated PEM block on line %d; copy it again: -----BEGIN and -----END must each start a line "+
		"of their own, without indentation, and with only base64 between them (no non-breaking spaces)", line)
}

// certificateBlocks returns the certificates of a PEM file, in DER. The file may also hold a key or parameters.
func (f *File) certificateBlocks() (all [][]byte, err error) {
	blocks, err := f.blocks()
	for _, block := range blocks {
		switch block.Type {
		case "CERTIFICATE":
			all = append(all, block.Bytes)
		case "TRUSTED CERTIFICATE", "X509 CERTIFICATE", "PKCS7": // crypto/tls would leave these certificates out
			return nil, f.errorf("has a block of type %s; convert it to BEGIN CERTIFICATE with openssl x509, or openssl pkcs7 -print_certs",
				block.Type)
		}
	}
	return all, err
}

// certificates returns the certificates of a PEM file. There is at least one.
func (f *File) certificates() (all []*x509.Certificate, err error) {
	blocks, err := f.certificateBlocks()
	if err != nil {
		return nil, err
	}
	for i, der := range blocks {
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, f.unusableCertificate(i, err)
		}
		all = append(all, certificate)
	}
	if len(all) == 0 {
		return nil, f.errorf("has no certificate; use a PEM file with BEGIN CERTIFICATE (from DER: openssl x509 -inform der)")
	}
	return all, nil
}

func (f *File) unusableCertificate(index int, cause error) error {
	return f.errorf("has a certificate that cannot be used (%w); replace or remove certificate %d", cause, index+1)
}

// pool returns the CA certificates in a PEM file. It fails for a damaged certificate. It skips one that is intact but breaks a rule of
// crypto/x509, because system bundles contain such certificates, for example with a negative serial number.
func (f *File) pool() (*x509.CertPool, error) {
	blocks, err := f.certificateBlocks()
	if err != nil {
		return nil, err
	}
	pool, isEmpty := x509.NewCertPool(), true
	for i, der := range blocks {
		switch certificate, err := x509.ParseCertificate(der); {
		case err == nil:
			pool.AddCert(certificate)
			isEmpty = false
		case strings.Contains(err.Error(), "malformed") || strings.Contains(err.Error(), "trailing data"):
			return nil, f.unusableCertificate(i, err)
		}
	}
	if isEmpty {
		return nil, f.errorf("has no certificate; use a PEM file with the CA certificates")
	}
	return pool, nil
}
