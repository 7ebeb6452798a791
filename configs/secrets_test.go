package configs

import (
	"encoding/base64"
	"encoding/hex"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestMadeUpSecretsAreNotRandom(t *testing.T) {
	for _, secret := range []string{
		"a", "sttcp-secret-2027", "9f86d081884c7d659a2feaa0", "qwertyuiopasdfghjklzxcvbnm",
		"SttcpClusterSecret2027", "MyVeryGoodPassword2027", "CorrectHorseBatteryStaple1", "Our-gateway-cluster-key-2027!",
		"PRODUCTION_Cluster_Key_01", "Sup3rSecretAdminToken2027", "ThisIsTheLongSecretOfOurGatewaysInTheFirstDataCentre1",
		"MeinGeheimesPasswort2027", "Winter2027Summer2026Go", "ChangeMeBeforeGoingLive1",
		strings.Repeat("a", 32), strings.Repeat("deadbeef", 4), strings.Repeat("1234567890", 4), strings.Repeat("Xq7", 8),
	} {
		if isRandom([]byte(secret)) {
			t.Errorf("%s passes as random", secret)
		}
	}
}

func TestRandomSecretsPass(t *testing.T) {
	random := rand.NewChaCha8([32]byte{})
	for _, size := range []int{16, 24, 32, 64} {
		raw := make([]byte, size)
		for range 2000 {
			_, _ = random.Read(raw) // it never fails
			for _, encode := range []func([]byte) string{
				hex.EncodeToString, base64.StdEncoding.EncodeToString, base64.RawURLEncoding.EncodeToString,
			} {
				if secret := encode(raw); !isRandom([]byte(secret)) {
					t.Fatalf("%s is refused", secret)
				}
			}
		}
	}
}

func TestGuessableTokenIsWarnedOf(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	for token, want := range map[string]bool{
		"a": true, "OurSecretAdminToken2027": true, "9f86d081884c7d659a2feaa0c55ad015": false, "9f86d081-884c-4d65-9a2f-eaa0c55ad015": false,
	} {
		if err := os.WriteFile(file, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := Parse("f.yaml", []byte(base+"admin: {listen: '10.9.0.1:9781', token_file: "+file+"}\n"), HostChecks{Files: true})
		if err != nil {
			t.Fatal(err)
		}
		equal(t, token, strings.Contains(strings.Join(c.Warnings, "\n"), "the token can be guessed"), want)
	}
}

// A running cluster must be able to take an upgrade before its operator has changed the secret.
func TestSecretOfWordsIsOnlyWarnedOf(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte("SttcpClusterSecret2027\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	cluster := "cluster: {join: ['10.9.0.1:7946'], voters: [g1], secret_file: " + file + "}\n"
	c, err := Parse("f.yaml", []byte(base+cluster), HostChecks{Files: true})
	if err != nil {
		t.Fatal(err)
	}
	equal(t, "warning", strings.Contains(strings.Join(c.Warnings, "\n"), "the secret can be guessed"), true)
}

func TestReadToken(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	for text, want := range map[string]string{
		"abc\n": "abc", "abc\u00a0\r\n": "abc",
		"  abc  ": "abc", "": "has 0 words", " \n": "has 0 words", "a b": "has 2 words", "a\nb\n": "has 2 words",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := ReadToken(file)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) || (err == nil) != (want == "abc") {
			t.Errorf("%q gives %q, want %q", text, got, want)
		}
	}
	if _, err := ReadToken(file + ".none"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("no file: %v", err)
	}
}

// A secret that differs from what the operator sees would split the cluster, or make a comment its key.
func TestSecretIsReadAsItLooksOrRefused(t *testing.T) {
	const secret, comment = "9f86d081884c7d659a2feaa0c55ad015", "# Secret of the Munich cluster\n"
	for text, want := range map[string]string{
		secret: "",
		comment + "\r\n " + secret + " \u00a0\r\n": "",
		"# M\xfcnchen\n" + secret + "\n":           "",
		"\ufeff" + comment + secret:                "has a byte order mark",
		secret + "\n\ufeff" + comment:              "has a byte order mark",
		inUTF16(comment+secret, true):              "has a byte order mark",
		"\u200b" + comment + secret:                ":1 has an invisible character (U+200B)",
		comment + inUTF16(secret, false):           ":2 has an invisible character (U+0000)",
	} {
		secrets, err := ReadSecrets(savedAs(t, text))
		switch {
		case want == "" && (len(secrets) != 1 || string(secrets[0]) != secret):
			t.Errorf("%q gives %q, %v", text, secrets, err)
		case want != "" && (err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), secret)):
			t.Errorf("%q gives the error %v, want %q", text, err, want)
		}
	}
	if _, err := ReadToken(savedAs(t, "\ufeff"+secret)); err == nil || !strings.Contains(err.Error(), "byte order mark") {
		t.Errorf("token with a mark: %v", err)
	}
	const raw = "\x9f\x00Secret\x81\x01\xc8 of raw bytes\xf0"
	if secrets, err := ReadSecrets(savedAs(t, raw)); err != nil || string(secrets[0]) != raw {
		t.Errorf("raw bytes give %q, %v", secrets, err)
	}
}
