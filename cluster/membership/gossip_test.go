package membership

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
)

const secret = "5d1c0e7b9a3f48e2b6c47f0a91d83e25"

// node gossips on the loopback interface.
type node struct {
	*Gossip
	events chan string // calls of Up and Down, and lines of the log
}

func (n node) Write(line []byte) (int, error) { n.events <- string(line); return len(line), nil }

// Address returns the address at which the node gossips, as host:port.
func (n node) Address() string { return n.list.Load().LocalNode().Address() }

func start(t *testing.T, name, secret string, join ...string) node {
	t.Helper()
	return startWith(t, newConfig(t, name, secret, join...))
}

func newConfig(t *testing.T, name, secret string, join ...string) *configs.Config {
	t.Helper()
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return &configs.Config{
		Node: configs.Node{Name: name, Role: configs.RoleWitness, StateDir: t.TempDir()},
		Cluster: &configs.Cluster{
			Gossip: netip.MustParseAddrPort("127.0.0.1:0"), Join: join, Voters: []string{"w1", "w2"}, SecretFile: file,
			Timing: configs.Timing{Heartbeat: 200 * time.Millisecond, Lease: time.Second},
		},
	}
}

func startWith(t *testing.T, cfg *configs.Config) node {
	t.Helper()
	n := node{events: make(chan string, 1000)}
	var err error
	n.Gossip, err = Start(t.Context(), cfg, Options{
		Link: netip.MustParseAddrPort("0.0.0.0:7947"), Log: slog.New(slog.NewTextHandler(n, nil)),
		Up:   func(other Node) { n.events <- "up " + other.Name + " " + string(other.Role) + " " + other.Link },
		Down: func(name string) { n.events <- "down " + name },
	})
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func (n node) leave(t *testing.T) {
	if err := n.Leave(); err != nil {
		t.Error(err)
	}
}

func (n node) expect(t *testing.T, want string) {
	t.Helper()
	select {
	case event := <-n.events:
		if !strings.Contains(event, want) {
			t.Errorf("%q, want %q", event, want)
		}
	case <-time.After(30 * time.Second):
		t.Errorf("no %q", want)
	}
}

// TestUpAndDown checks that a node learns where another one accepts streams, and still lists it after it has left.
func TestUpAndDown(t *testing.T) {
	first := start(t, "w1", secret)
	defer first.leave(t)
	second := start(t, "w2", secret, first.Address())
	first.expect(t, "up w2 witness 127.0.0.1:7947")
	second.leave(t)
	first.expect(t, "down w2")
	if nodes := first.Nodes(); len(nodes) != 2 || !nodes[0].Alive || nodes[1].Alive {
		t.Errorf("nodes: %+v", nodes)
	}
}

// TestSameName checks that a node names the address of another one with its name.
func TestSameName(t *testing.T) {
	first := start(t, "w1", secret)
	defer first.leave(t)
	second := start(t, "w1", secret, first.Address())
	defer second.leave(t)
	first.expect(t, "two nodes have the same name")
	if nodes := first.Nodes(); len(nodes) != 1 || nodes[0].Namesake != second.Address() {
		t.Errorf("nodes: %+v", nodes)
	}
}

// TestOtherSecret checks that the log reports a node with another secret.
func TestOtherSecret(t *testing.T) {
	first := start(t, "w1", secret)
	defer first.leave(t)
	defer start(t, "w2", "c83a61f4d09b27e5a1f6304c7be9d852", first.Address()).leave(t)
	first.expect(t, "another node has a different secret")
}

// TestStrangersTakeNoMemory checks that a node does not read a large message of a stranger.
// Memberlist alone would buffer 20 MB of it.
func TestStrangersTakeNoMemory(t *testing.T) {
	n := start(t, "w1", secret)
	defer n.leave(t)
	c, err := net.Dial("tcp", n.Address())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	const encrypted = 10 // memberlist's type of encrypted messages
	if taken, err := c.Write(slices.Concat([]byte{encrypted, 1, 0, 0, 0}, make([]byte, 16<<20-1))); err == nil {
		t.Errorf("the node has taken %d bytes", taken)
	}
}

func TestMetaOfLaterBuild(t *testing.T) {
	meta, err := proto.Marshal(&Meta{Link: "10.0.0.1:7947"})
	if err != nil {
		t.Fatal(err)
	}
	meta = protowire.AppendVarint(protowire.AppendTag(meta, 99, protowire.VarintType), 1)
	if node, _, err := decodeNode("g1", meta, ""); err != nil || node.Link != "10.0.0.1:7947" {
		t.Errorf("%+v, %v", node, err)
	}
}

// FuzzMeta checks that only a node with the address of a link is accepted.
func FuzzMeta(f *testing.F) {
	valid, err := proto.Marshal(&Meta{Daemon: 1, Link: "10.0.0.1:7947", Role: "gateway"})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(valid)
	f.Add([]byte{})
	f.Add([]byte(`{"p":"1","l":"10.0.0.1:7947","r":"gateway"}`))
	f.Fuzz(func(t *testing.T, meta []byte) {
		node, _, err := decodeNode("g1", meta, "")
		if node.Name != "g1" || (err == nil) != (node.Link != "") {
			t.Errorf("%+v, %v", node, err)
		}
	})
}

// TestAlteredVersionIsIgnored replays a node's message with another version of the encryption, which is not authenticated.
// Memberlist alone would take the message's last byte for the length of a padding, and panic.
func TestAlteredVersionIsIgnored(t *testing.T) {
	first := start(t, "w1", secret)
	defer first.leave(t)
	send := func(network string, message []byte) {
		c, err := net.Dial(network, first.Address())
		labtest.Must(t, err)
		defer c.Close()
		_, err = c.Write(message)
		labtest.Must(t, err)
	}
	keys, err := keyring(first.cfg.Cluster.SecretFile)
	labtest.Must(t, err)
	block, err := aes.NewCipher(keys.GetPrimaryKey())
	labtest.Must(t, err)
	gcm, err := cipher.NewGCM(block)
	labtest.Must(t, err)
	altered := func(header []byte) []byte {
		nonce := make([]byte, gcm.NonceSize())
		return slices.Concat(header, []byte{0}, nonce, gcm.Seal(nil, nonce, bytes.Repeat([]byte{255}, 32), header))
	}
	send("udp", altered(nil))
	send("tcp", altered([]byte{10, 0, 0, 0, byte(len(altered(nil)))}))
	defer start(t, "w2", secret, first.Address()).leave(t)
	first.expect(t, "up w2")
}

// TestClaims checks that another node learns claims, also if there are more than fit.
func TestClaims(t *testing.T) {
	first := start(t, "w1", secret)
	defer first.leave(t)
	second := start(t, "w2", secret, first.Address())
	defer second.leave(t)
	first.expect(t, "up w2")
	var claims []ActiveClaim
	for i := range configs.MaxVirtualIPs {
		claims = append(claims, ActiveClaim{Shard: fmt.Sprint("front", i), Term: uint64(i), IsActive: i%2 == 0})
	}
	second.SetClaims(claims)
	first.expect(t, "up w2")
	for _, want := range claims[:60] {
		if got, _ := first.ClaimOf("w2", want.Shard); got != want {
			t.Errorf("%+v, want %+v", got, want)
		}
	}
}
