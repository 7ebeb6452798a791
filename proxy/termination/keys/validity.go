package keys

import (
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"sttcp/configs"
)

// RenewalTime is how long before a certificate's expiry the gateway begins to warn. A working ACME client renews a 90-day
// certificate much earlier.
const RenewalTime = 7 * 24 * time.Hour

// Validity is the validity period of a certificate file.
type Validity struct {
	Service   string    `json:"service"`
	Key       string    `json:"key"` // configuration key that names the file, such as "tls.cert"
	Path      string    `json:"path"`
	Subject   string    `json:"subject"` // of the certificate that determines NotAfter
	NotBefore time.Time `json:"not_before"`
	NotAfter  time.Time `json:"not_after"`

	hash [sha256.Size]byte // of the file's certificates
}

// ReadValidities returns the validity period of every certificate file in cfg. It skips a service whose files cannot be read.
// It returns nil on a witness, which serves no clients.
func ReadValidities(cfg *configs.Config) (all []Validity) {
	if cfg.Node.Role == configs.RoleWitness {
		return nil
	}
	for _, service := range cfg.Services() {
		if files, err := Read(service); err == nil {
			all = append(all, files.validities(service.Name)...)
		}
	}
	return all
}

// HashCertificates returns a hexadecimal hash that is equal on all gateways whose services have the same certificates and CAs.
// It returns "" if there are none.
func HashCertificates(cfg *configs.Config) string {
	var all []byte
	for _, v := range ReadValidities(cfg) {
		all = append(all, v.hash[:]...)
	}
	if all == nil {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256(all))
}

// validities returns the validity period of each file. A chain expires as soon as any of its certificates does. A CA bundle
// expires only when all of its certificates have.
func (f *Files) validities(service string) (all []Validity) {
	type chooser = func([]*x509.Certificate, func(a, b *x509.Certificate) int) *x509.Certificate
	add := func(file *File, choose chooser) {
		certificates, err := file.certificates()
		if err != nil { // a CA bundle that can be parsed only in part
			return
		}
		deciding := choose(certificates, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		all = append(all, Validity{
			service, file.Key, file.Path, deciding.Subject.String(), deciding.NotBefore, deciding.NotAfter, hashOf(certificates),
		})
	}
	for _, pair := range f.Certificates {
		add(&pair.Cert, slices.MinFunc)
	}
	for _, authorities := range []*File{f.ClientCAs, f.ServerCAs} {
		if authorities != nil {
			add(authorities, slices.MaxFunc)
		}
	}
	return all
}

func hashOf(certificates []*x509.Certificate) [sha256.Size]byte {
	var all []byte
	for _, c := range certificates {
		all = append(all, c.Raw...)
	}
	return sha256.Sum256(all)
}

// IsValid reports whether the file can be used at the given time.
func (v Validity) IsValid(now time.Time) bool {
	return !now.Before(v.NotBefore) && !now.After(v.NotAfter)
}

// Problem describes what is wrong at the given time and how to fix it, or "" if the file stays valid for more than RenewalTime.
func (v Validity) Problem(now time.Time) string {
	const renew = "renew it, then run sttcp reload"
	describe := func(what string, at time.Time, remedy string) string {
		return fmt.Sprintf("service %s: the certificate %q in %s (%s) %s %s UTC: %s",
			v.Service, v.Subject, v.Path, v.Key, what, at.UTC().Format(time.DateTime), remedy)
	}
	switch {
	case now.After(v.NotAfter):
		return describe("has expired on", v.NotAfter, renew)
	case now.Before(v.NotBefore):
		return describe("is not valid before", v.NotBefore, "correct this host's clock, or use the previous certificate until then")
	case v.NotAfter.Sub(now) <= RenewalTime:
		return describe("expires soon, on", v.NotAfter, renew)
	}
	return ""
}
