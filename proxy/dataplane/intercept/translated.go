package intercept

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// The data plane gets packets before the host's DNAT, so it does not serve a client that reaches a service only through DNAT. A second
// chain of the table counts the SYNs of these clients, for each rule without termination:
//
//	ct status dnat  iif != lo  tcp flags syn / fin,syn,rst,ack  ip daddr . tcp dport { 10.9.0.100 . 80 }  counter
const translatedChain = "translated"

const (
	statusDNAT = 1 << 5 // IPS_DST_NAT in linux/netfilter/nf_conntrack_common.h
	loopback   = 1      // index of lo in every network namespace
)

// countTranslated returns the expressions that count translated SYNs to a destination in set. The host's own connections are
// translated before the data plane gets them on lo.
func (r rule) countTranslated(set *nftables.Set) []expr.Any {
	const value = unix.NFT_REG_1
	number := binaryutil.NativeEndian.PutUint32
	return slices.Concat([]expr.Any{
		&expr.Ct{Key: expr.CtKeySTATUS, Register: value},
		&expr.Bitwise{SourceRegister: value, DestRegister: value, Len: 4, Mask: number(statusDNAT), Xor: number(0)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: value, Data: number(0)},
		&expr.Meta{Key: expr.MetaKeyIIF, Register: value},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: value, Data: number(loopback)},
	}, r.match(set), []expr.Any{&expr.Counter{}})
}

// CountTranslated returns the number of SYNs that the host's DNAT has redirected to services since the table was written. It returns 0 if
// it cannot read the table; RestoreTable reports why.
func CountTranslated() (syns uint64) {
	conn, err := nftables.New()
	if err != nil {
		return 0
	}
	rules, _ := conn.GetRules(newTable(), &nftables.Chain{Name: translatedChain})
	for _, r := range rules {
		for _, e := range r.Exprs {
			if counter, isCounter := e.(*expr.Counter); isCounter {
				syns += counter.Packets
			}
		}
	}
	return syns
}
