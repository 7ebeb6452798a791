package intercept

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/types/conn"
)

// This file writes the chains that enforce allow, deny and maxrate_per_client. For IPv4 and a service "web", they are:
//
//	chain arrival      SYN  ip daddr . tcp dport @arrived4
//	chain access       SYN  ip daddr . tcp dport @passed4  meta priority set JUDGED
//	                   SYN  ip daddr . tcp dport vmap @services4
//	chain service-web  ip saddr @list4-1 goto denied
//	                   ip saddr != @list4-2 goto denied
//	                   update @rate4-web { ip saddr limit rate over 5/second burst 5 packets } goto limited
//	chain denied       ip daddr . tcp dport @denied4  update @denied-clients4 { ip daddr . tcp dport . ip saddr }
//	                   reject with tcp reset
//
// The chain `limited` is like `denied`. The sets of destinations count the SYNs for each element; see counts.go. Only a SYN that opens a
// connection gets here, so neither open connections nor a takeover count towards a rate.
const (
	arrivalChain = "arrival"
	accessChain  = "access"
	arrivedSet   = "arrived"
	passedSet    = "passed"

	// The host's firewall, including conntrack, lies between these priorities. The access chain is at the input hook, so that it
	// leaves alone the SYNs that a standby forwards.
	arrivalPriority = -10000
	accessPriority  = 10000

	// A set of refused clients only supplies examples for the log.
	examplesSize    = 1024
	examplesTimeout = 3 * time.Second

	// elementRoom is more than the bytes of any set element in a transaction.
	elementRoom = 128
)

// refusalChains names the chain, and the sets, for each reason of a refusal.
var refusalChains = map[clientnet.Refusal]string{clientnet.Denied: "denied", clientnet.RateLimited: "limited"}

// ErrUnguarded means that the kernel does not enforce the services' access keys.
var ErrUnguarded = errors.New("allow, deny and maxrate_per_client cannot be enforced")

// serviceAccess is what the table knows about a service.
type serviceAccess struct {
	name  string
	to    []Destination
	lists configs.AccessLists
	rate  configs.Rate
}

func (s serviceAccess) isGuarded() bool { return s.lists.MayRefuse() || s.rate.Count > 0 }

// accessRules is the content of the chains of this file.
type accessRules struct {
	services    []serviceAccess
	fingerprint string
	size        int // the room for its sets in a transaction, in bytes
}

// listID identifies a list by its memory. Services whose keys have the same entries share an AddressSet, and then a set in the kernel.
func listID(list configs.AddressSet) *netip.Prefix {
	if len(list) == 0 {
		return nil
	}
	return &list[0]
}

func newAccessRules(services []serviceAccess) accessRules {
	a := accessRules{services: services}
	sum, numbers := sha256.New(), map[*netip.Prefix]int{}
	var text []byte
	for _, s := range services {
		fmt.Fprintln(sum, s.name, s.to, s.lists.HasAllow, s.rate)
		a.size += 8 * elementRoom * len(s.to)
		if s.isGuarded() {
			a.size += 32 * elementRoom // its chain
		}
		for _, list := range []configs.AddressSet{s.lists.Allow, s.lists.Deny} {
			if numbers[listID(list)] == 0 {
				numbers[listID(list)] = len(numbers) + 1
				a.size += elementRoom * len(list)
				for _, p := range list {
					text = append(p.AppendTo(text[:0]), ' ')
					sum.Write(text)
				}
			}
			fmt.Fprintln(sum, numbers[listID(list)])
		}
	}
	a.fingerprint = string(sum.Sum(nil))
	return a
}

func (a accessRules) hasGuards() bool {
	return slices.ContainsFunc(a.services, serviceAccess.isGuarded)
}

// accessWriter adds accessRules for one IP version to a transaction.
type accessWriter struct {
	ipVersion
	*transaction
	lists map[*netip.Prefix]*nftables.Set
}

// add adds the chains to a transaction. Each rule of the access chain has the comment, so that ensure notices a change.
func (a accessRules) add(tx *transaction, comment []byte) {
	if len(a.services) == 0 {
		return
	}
	arrival := tx.addBaseChain(arrivalChain, nftables.ChainHookPrerouting, arrivalPriority)
	access := tx.addBaseChain(accessChain, nftables.ChainHookInput, accessPriority)
	guarded := slices.DeleteFunc(slices.Clone(a.services), func(s serviceAccess) bool { return !s.isGuarded() })
	plain := slices.DeleteFunc(slices.Clone(a.services), func(s serviceAccess) bool { return s.to[0].HasTermination })
	if len(guarded) > 0 {
		for _, reason := range clientnet.Refusals {
			tx.addChain(refusalChains[reason])
		}
	}
	for _, s := range guarded {
		tx.addChain(s.chain())
	}
	for _, version := range ipVersions {
		w := accessWriter{version, tx, map[*netip.Prefix]*nftables.Set{}}
		// Unlike the TPROXY rule, this matches a SYN that also has FIN, because `steer` would admit it.
		isSYN := slices.Concat(version.matchFlags(flagSYN|flagACK), version.loadDestination())
		tx.addRule(arrival, nil, isSYN, lookUp(w.addCounters(arrivedSet, plain)))
		tx.addRule(access, comment, isSYN, lookUp(w.addCounters(passedSet, plain)), setJudged())
		if len(guarded) > 0 {
			tx.addRule(access, comment, isSYN, w.addDispatch(guarded))
			w.addRefusals(guarded)
		}
	}
	if len(guarded) > 0 {
		for _, reason := range clientnet.Refusals {
			tx.addRule(refusalChains[reason], nil, matchTCP(), []expr.Any{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}})
		}
	}
}

// ruleCount returns the number of rules that add puts into the access chain.
func (a accessRules) ruleCount() int {
	switch {
	case a.hasGuards():
		return 2 * len(ipVersions)
	case len(a.services) > 0:
		return len(ipVersions)
	}
	return 0
}

func (s serviceAccess) chain() string { return "service-" + s.name }

// destinations returns a service's destinations of this IP version as set elements.
func (v ipVersion) destinations(s serviceAccess) []nftables.SetElement {
	return elementsOf(slices.DeleteFunc(slices.Clone(s.to), func(d Destination) bool { return !v.has(d.Address) }))
}

// addCounters adds a set that counts the lookups of each destination of the services.
func (w accessWriter) addCounters(name string, services []serviceAccess) *nftables.Set {
	var all []nftables.SetElement
	for _, s := range services {
		all = append(all, w.destinations(s)...)
	}
	return w.addSet(&nftables.Set{Name: name + w.suffix, KeyType: w.destinationType(), Interval: true, Concatenation: true, Counter: true}, all)
}

// addDispatch fills the services' chains, and returns the expression that leads from a destination to its chain.
func (w accessWriter) addDispatch(guarded []serviceAccess) []expr.Any {
	var all []nftables.SetElement
	for _, s := range guarded {
		elements := w.destinations(s)
		for _, e := range elements {
			e.VerdictData = &expr.Verdict{Kind: expr.VerdictGoto, Chain: s.chain()}
			all = append(all, e)
		}
		if len(elements) > 0 {
			w.addGuards(s)
		}
	}
	set := w.addSet(&nftables.Set{
		Name: "services" + w.suffix, KeyType: w.destinationType(), Interval: true, Concatenation: true, IsMap: true, DataType: nftables.TypeVerdict,
	}, all)
	return []expr.Any{&expr.Lookup{
		SourceRegister: unix.NFT_REG_1, SetName: set.Name, SetID: set.ID, IsDestRegSet: true, DestRegister: unix.NFT_REG_VERDICT,
	}}
}

// addGuards adds the rules of a service. The lists come first, so that strangers take no room in the set of rates.
func (w accessWriter) addGuards(s serviceAccess) {
	refuseIf := func(test expr.Any, reason clientnet.Refusal) {
		verdict := &expr.Verdict{Kind: expr.VerdictGoto, Chain: refusalChains[reason]}
		w.addRule(s.chain(), nil, w.matchFamily(), []expr.Any{w.loadSource(unix.NFT_REG_1), test, verdict})
	}
	if len(s.lists.Deny) > 0 {
		set := w.addList(s.lists.Deny)
		refuseIf(&expr.Lookup{SourceRegister: unix.NFT_REG_1, SetName: set.Name, SetID: set.ID}, clientnet.Denied)
	}
	if s.lists.HasAllow {
		set := w.addList(s.lists.Allow)
		refuseIf(&expr.Lookup{SourceRegister: unix.NFT_REG_1, SetName: set.Name, SetID: set.ID, Invert: true}, clientnet.Denied)
	}
	if s.rate.Count > 0 {
		// After a period of silence a client's bucket is full again, so its element can go. If the set is full, the update fails and the
		// rule does not match: a flood from forged addresses cannot lock anybody out.
		set := w.addSet(&nftables.Set{
			Name: "rate" + w.suffix + "-" + s.name, KeyType: w.addressType,
			Dynamic: true, HasTimeout: true, Timeout: s.rate.Period, Size: clientnet.RatedClients,
		}, nil)
		refuseIf(update(set, &expr.Limit{
			Type: expr.LimitTypePkts, Over: true, Rate: uint64(s.rate.Count), Burst: uint32(s.rate.Count), Unit: expr.LimitTime(s.rate.Period.Seconds()),
		}), clientnet.RateLimited)
	}
}

// addRefusals adds the rules that count a refused SYN and record its client.
func (w accessWriter) addRefusals(guarded []serviceAccess) {
	for _, reason := range clientnet.Refusals {
		name := refusalChains[reason]
		examples := w.addSet(&nftables.Set{
			Name: examplesSet(reason, w.ipVersion), KeyType: nftables.MustConcatSetType(w.addressType, nftables.TypeInetService, w.addressType),
			Dynamic: true, HasTimeout: true, Timeout: examplesTimeout, Size: examplesSize,
		}, nil)
		afterPort := unix.NFT_REG32_00 + w.length/4 + 1
		w.addRule(name, nil, w.matchFamily(), matchTCP(), w.loadDestination(), lookUp(w.addCounters(name, guarded)),
			w.loadDestination(), []expr.Any{w.loadSource(afterPort), update(examples)})
	}
}

func examplesSet(reason clientnet.Refusal, v ipVersion) string {
	return refusalChains[reason] + "-clients" + v.suffix
}

// addList returns the set with a list's prefixes of this IP version.
func (w accessWriter) addList(list configs.AddressSet) *nftables.Set {
	id := listID(list)
	if w.lists[id] == nil {
		name := fmt.Sprintf("list%s-%d", w.suffix, len(w.lists)+1)
		w.lists[id] = w.addSet(&nftables.Set{Name: name, KeyType: w.addressType, Interval: true}, w.intervals(list))
	}
	return w.lists[id]
}

// intervals returns a list's prefixes of this IP version as the kernel wants them: an element for the first address of a range, and one
// for the first address after it. It joins adjacent prefixes.
func (v ipVersion) intervals(list configs.AddressSet) (out []nftables.SetElement) {
	var after netip.Addr
	for _, p := range list {
		if !v.has(p.Addr()) {
			continue
		}
		if p.Addr() == after {
			out = out[:len(out)-1]
		} else {
			out = append(out, nftables.SetElement{Key: p.Addr().AsSlice()})
		}
		if after = lastOf(p).Next(); after.IsValid() { // a range that includes the highest address has no end
			out = append(out, nftables.SetElement{Key: after.AsSlice(), IntervalEnd: true})
		}
	}
	return out
}

// lastOf returns the highest address of a prefix.
func lastOf(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for i := p.Bits() / 8; i < len(b); i++ {
		b[i] |= 0xff >> max(0, p.Bits()-8*i)
	}
	last, _ := netip.AddrFromSlice(b)
	return last
}

// setJudged tells the data plane that the table exists. It is not a firewall mark, because IPsec policies may depend on the mark.
func setJudged() []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: unix.NFT_REG_1, Data: binaryutil.NativeEndian.PutUint32(conn.JudgedPriority)},
		&expr.Meta{Key: expr.MetaKeyPRIORITY, SourceRegister: true, Register: unix.NFT_REG_1},
	}
}

func lookUp(set *nftables.Set) []expr.Any {
	return []expr.Any{&expr.Lookup{SourceRegister: unix.NFT_REG_1, SetName: set.Name, SetID: set.ID}}
}

// update returns the expression that adds the key in the first register to a set, or renews its timeout.
func update(set *nftables.Set, perElement ...expr.Any) expr.Any {
	return &expr.Dynset{SrcRegKey: unix.NFT_REG_1, SetName: set.Name, SetID: set.ID, Operation: unix.NFT_DYNSET_OP_UPDATE, Exprs: perElement}
}
