package configs

import (
	"encoding/base64"
	"encoding/hex"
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
