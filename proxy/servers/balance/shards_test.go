package balance

import (
	"hash/crc32"
	"net/netip"
	"testing"

	"sttcp/configs"
)

func shardsAt(prefixes ...string) []*configs.Shard {
	v := configs.VirtualIP{Spread: true, Addresses: make([]configs.VIPAddress, 1)}
	for _, p := range prefixes {
		v.SourceAddresses = append(v.SourceAddresses, netip.MustParsePrefix(p))
	}
	return v.Shards()
}

// Gateways of different builds meet during an upgrade, so these numbers must never change.
func TestHashNeverChanges(t *testing.T) {
	dealt := Deal(shardsAt("10.6.1.0/29"))
	got := [...]int{
		Bucket(netip.MustParseAddrPort("192.0.2.7:40000")), Bucket(netip.MustParseAddrPort("[2001:db8::7]:40000")),
		int(crc32.ChecksumIEEE(dealt[:])),
	}
	if want := [...]int{2105, 1777, 3086327508}; got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

// Each shard gets about the same part, and a further one takes no more than that.
func TestDeal(t *testing.T) {
	before := Deal(shardsAt("10.6.1.0/29"))
	var parts [9]int
	for bucket, shard := range Deal(shardsAt("10.6.1.0/29", "10.6.1.8/32")) {
		parts[shard]++
		if shard != before[bucket] && shard != 8 {
			t.Fatalf("bucket %d has moved from shard %d to %d", bucket, before[bucket], shard)
		}
	}
	for shard, part := range parts {
		if even := Buckets / len(parts); part < even*85/100 || part > even*115/100 {
			t.Errorf("shard %d has %d buckets, want about %d", shard, part, even)
		}
	}
}
