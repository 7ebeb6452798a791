package intercept

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"sttcp/configs"
)

// The gateway's nftables table has a chain with rules of this form:
//
//	tcp flags syn / fin,syn,rst,ack  ip daddr . tcp dport { 10.9.0.100 . 80 }  fib daddr type local
//	    tproxy ip to 127.0.0.1:PORT  ct timeout set "syn"  counter  comment "sttcp FINGERPRINT"
//
// Destinations with termination have rules of their own, with the port of the workers' socket and without the timeout.
// The table drops nothing and sets no mark. Without the listening socket, a rule has no effect.
const (
	tableName  = "sttcp"
	chainName  = "prerouting"
	policyName = "syn"

	// chainPriority comes after conntrack, DNAT and the usual filters, so a SYN that the host's firewall redirects to another destination
	// does not match.
	chainPriority = 200

	// synTimeout is how long conntrack keeps the entry of an intercepted SYN, in seconds. Conntrack sees no later packet of the connection
	// and would keep the entry for two minutes.
	synTimeout = 2

	// perRule limits the destinations of one rule, because their netlink attribute must be below 64 KiB.
	perRule = 512

	// ruleFormat is part of the fingerprint. Increase it when the form of the rules changes, so that an upgrade
	// rewrites them.
	ruleFormat = 2
)

// policyType is the type of the timeout policy. A test replaces it with one that the kernel does not support.
var policyType = nftables.ObjTypeCtTimeout

// table is the content that the nftables table should have.
type table struct {
	mu    sync.Mutex // guards the fields below; also held while the kernel's table is written
	rules []rule     // empty: there should be no table
	// hasConntrack is true once the host has been seen to track connections. Until then, the table does not mention conntrack,
	// because that would turn it on for all packets of the host.
	hasConntrack bool
}

// rule is a TPROXY rule for destinations of one IP version, either all with termination or all without.
type rule struct {
	to       []Destination
	listener netip.AddrPort
	// ifLocal limits the rule to addresses that the host has at the moment. A standby does not have the virtual IP and may have to forward
	// the SYN, but the kernel does not forward a packet that TPROXY has assigned to a socket.
	ifLocal bool
}

// SetDestinations makes the nftables table steer SYNs to the listening sockets. virtual contains destinations with a virtual IP, routed
// those that Route brings to this host. Destinations may repeat, but must not overlap otherwise. Without destinations, it removes the
// table. If the table already has these rules, it is left alone.
//
// After an error, RestoreTable tries again. Until then, the data plane's program `steer` handles the SYNs.
func (in *Interceptor) SetDestinations(virtual, routed []Destination) error {
	var rules []rule
	for _, fd := range slices.Concat(in.listeners, in.workerListeners) {
		listener, err := localAddr(fd)
		if err != nil {
			return err
		}
		termination := slices.Contains(in.workerListeners, fd)
		rules = append(rules, newRules(withTermination(virtual, termination), listener, true)...)
		rules = append(rules, newRules(withTermination(routed, termination), listener, false)...)
	}
	in.table.mu.Lock()
	defer in.table.mu.Unlock()
	in.table.rules = rules
	if len(rules) == 0 {
		return removeTable()
	}
	in.table.noticeConntrack()
	_, err := in.table.ensure()
	return err
}

// RestoreTable writes the nftables table again if another program has removed or changed its rules, as a reload of
// the host's firewall does. restored is true in that case. RestoreTable also adapts the table when the host begins to track connections.
func (in *Interceptor) RestoreTable() (restored bool, err error) {
	in.table.mu.Lock()
	defer in.table.mu.Unlock()
	if len(in.table.rules) == 0 {
		return false, nil
	}
	restored, err = in.table.ensure()
	if err == nil && in.table.noticeConntrack() {
		_, err = in.table.ensure()
	}
	return restored, err
}

// noticeConntrack sets hasConntrack if the host tracks a connection now and reports whether that is new.
func (t *table) noticeConntrack() (isNew bool) {
	if t.hasConntrack {
		return false
	}
	count, err := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_count") // missing without the kernel module
	t.hasConntrack = err == nil && string(count) != "0\n"
	return t.hasConntrack
}

// withTermination returns the destinations that have termination, or the others.
func withTermination(all []Destination, hasTermination bool) []Destination {
	return slices.DeleteFunc(slices.Clone(all), func(d Destination) bool { return d.HasTermination != hasTermination })
}

// newRules returns the rules for those destinations that have the listener's IP version.
func newRules(all []Destination, listener netip.AddrPort, ifLocal bool) (rules []rule) {
	var to []Destination
	seen := map[Destination]bool{}
	for _, d := range all {
		if d.Address.Is4() == listener.Addr().Is4() && !seen[d] {
			to = append(to, d)
			seen[d] = true
		}
	}
	for part := range slices.Chunk(to, perRule) {
		rules = append(rules, rule{to: part, listener: listener, ifLocal: ifLocal})
	}
	return rules
}

// comment returns the rule's comment, which contains a fingerprint of the rule. The library does not read all
// expressions back, so only the comment shows whether the kernel has this rule.
func (r rule) comment(hasConntrack bool) []byte {
	text := fmt.Appendln(nil, ruleFormat, r.listener, r.ifLocal, r.to, hasConntrack)
	sum := sha256.Sum256(text)
	return userdata.AppendString(nil, userdata.TypeComment, fmt.Sprintf("sttcp %x", sum[:8]))
}

// ensure writes the kernel's table unless it has exactly this content.
func (t *table) ensure() (written bool, err error) {
	has, exists, err := readTable()
	if err != nil {
		return false, err
	}
	isSame := func(h *nftables.Rule, r rule) bool { return bytes.Equal(h.UserData, r.comment(t.hasConntrack)) }
	if exists && slices.EqualFunc(has, t.rules, isSame) {
		return false, nil
	}
	err = writeTable(t, t.hasConntrack)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EOPNOTSUPP) { // the kernel may be missing CONFIG_NF_CONNTRACK_TIMEOUT
		err = writeTable(t, false)
	}
	if err != nil {
		err = fmt.Errorf("write nftables table inet %s (it needs the kernel modules nft_tproxy and nft_fib_inet): %w", tableName, err)
		return false, errors.Join(err, removeTable()) // old rules may intercept ports that no longer belong to a service
	}
	return true, nil
}

func newTable() *nftables.Table {
	return &nftables.Table{Name: tableName, Family: nftables.TableFamilyINet}
}

// readTable returns the rules in the kernel's table, and whether that table exists.
func readTable() (rules []*nftables.Rule, exists bool, err error) {
	conn, err := nftables.New()
	if err == nil {
		_, err = conn.ListTableOfFamily(tableName, nftables.TableFamilyINet)
	}
	noNftables := errors.Is(err, unix.EPROTONOSUPPORT) || errors.Is(err, unix.EINVAL)
	if noNftables || errors.Is(err, unix.ENOENT) {
		return nil, false, nil
	}
	if err == nil {
		rules, err = conn.GetRules(newTable(), &nftables.Chain{Name: chainName})
	}
	if err != nil {
		return nil, false, fmt.Errorf("read nftables table inet %s: %w", tableName, err)
	}
	return rules, true, nil
}

func hasTable() bool {
	_, exists, _ := readTable() // removeTable reports the error
	return exists
}

// removeTable removes the table, if there is one.
func removeTable() error {
	_, exists, err := readTable()
	if !exists {
		return err
	}
	conn, err := nftables.New()
	if err == nil {
		conn.DelTable(newTable())
		err = unless(conn.Flush(), unix.ENOENT)
	}
	if err != nil {
		return fmt.Errorf("remove nftables table inet %s: %w", tableName, err)
	}
	return nil
}

// writeTable replaces the table in one transaction. withConntrack adds what needs conntrack: the timeout policy,
// and the chain that counts translated SYNs.
func writeTable(content *table, withConntrack bool) error {
	conn, err := nftables.New(nftables.WithSockOptions(enlargeBuffers))
	if err != nil {
		return err
	}
	t := newTable()
	conn.DelTable(conn.AddTable(t)) // a deletion alone fails if there is no table
	conn.AddTable(t)
	addChain := func(name string) *nftables.Chain {
		return conn.AddChain(&nftables.Chain{
			Name:     name,
			Table:    t,
			Type:     nftables.ChainTypeFilter,
			Hooknum:  nftables.ChainHookPrerouting,
			Priority: nftables.ChainPriorityRef(chainPriority),
		})
	}
	chain := addChain(chainName)
	var setTimeout []expr.Any
	var translated *nftables.Chain
	if withConntrack {
		conn.AddObj(&nftables.NamedObj{Table: t, Name: policyName, Type: policyType, Obj: &expr.CtTimeout{
			L3Proto: unix.NFPROTO_INET, L4Proto: unix.IPPROTO_TCP, Policy: expr.CtStatePolicyTimeout{expr.CtStateTCPSYNSENT: synTimeout},
		}})
		setTimeout = []expr.Any{&expr.Objref{Type: int(policyType), Name: policyName}}
		translated = addChain(translatedChain)
	}
	for i, r := range content.rules {
		set, err := r.addSet(conn, t, 2*i+1)
		if err != nil {
			return err
		}
		all := slices.Concat(r.match(set), r.tproxy())
		if withConntrack && !r.to[0].HasTermination { // conntrack sees the whole connection to the worker
			all = append(all, setTimeout...)
			if set, err = r.addSet(conn, t, 2*i+2); err != nil {
				return err
			}
			conn.AddRule(&nftables.Rule{Table: t, Chain: translated, Exprs: r.countTranslated(set)})
		}
		all = append(all, &expr.Counter{})
		conn.AddRule(&nftables.Rule{Table: t, Chain: chain, Exprs: all, UserData: r.comment(content.hasConntrack)})
	}
	return conn.Flush()
}

// transactionSize is the room for the largest table in a netlink socket, in bytes. A destination is an element of two sets.
const transactionSize = 2 * 256 * configs.MaxPortBlocks

// enlargeBuffers makes room for a transaction, which must be one message, and for the kernel's replies. In a user namespace the
// kernel permits only net.core.wmem_max, which is enough for a smaller table.
func enlargeBuffers(conn *netlink.Conn) error {
	_ = conn.SetWriteBuffer(transactionSize)
	_ = conn.SetReadBuffer(transactionSize)
	return nil
}

// addSet adds a set with the rule's destinations, which one rule of the kernel can use. Without an ID, the library would take
// one from a global variable that has no lock.
func (r rule) addSet(conn *nftables.Conn, t *nftables.Table, id int) (*nftables.Set, error) {
	set := &nftables.Set{
		ID: uint32(id), Name: "__set%d", Table: t, Anonymous: true, Constant: true, Interval: true, Concatenation: true,
		KeyType: nftables.MustConcatSetType(r.version().addressType, nftables.TypeInetService),
	}
	return set, conn.AddSet(set, r.elements())
}

// ipVersion contains what differs between the rules for IPv4 and IPv6.
type ipVersion struct {
	family         byte
	addressType    nftables.SetDatatype
	offset, length uint32 // location of the destination address in the IP header, in bytes
}

func (r rule) version() ipVersion {
	if r.listener.Addr().Is4() {
		return ipVersion{family: unix.NFPROTO_IPV4, addressType: nftables.TypeIPAddr, offset: 16, length: 4}
	}
	return ipVersion{family: unix.NFPROTO_IPV6, addressType: nftables.TypeIP6Addr, offset: 24, length: 16}
}

// elements returns the rule's destinations as ranges of keys. A key is an address and a port, which is padded to 4 bytes.
func (r rule) elements() (out []nftables.SetElement) {
	key := func(a netip.Addr, port uint16) []byte {
		return slices.Concat(a.AsSlice(), binaryutil.BigEndian.PutUint16(port), []byte{0, 0})
	}
	for _, d := range r.to {
		out = append(out, nftables.SetElement{Key: key(d.Address, d.Ports.First), KeyEnd: key(d.Address, d.Ports.Last)})
	}
	return out
}

// Offsets in the TCP header, and TCP's flags (RFC 9293, section 3.1).
const (
	portOffset  = 2
	flagsOffset = 13

	flagFIN = 0x01
	flagSYN = 0x02
	flagRST = 0x04
	flagACK = 0x10
)

// match returns the expressions that match only a SYN to a destination in set.
func (r rule) match(set *nftables.Set) []expr.Any {
	const value = unix.NFT_REG_1
	equals := func(data ...byte) expr.Any { return &expr.Cmp{Op: expr.CmpOpEq, Register: value, Data: data} }
	v := r.version()
	afterAddress := unix.NFT_REG32_00 + v.length/4
	all := []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: value}, equals(v.family),
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: value}, equals(unix.IPPROTO_TCP),
		&expr.Payload{DestRegister: value, Base: expr.PayloadBaseTransportHeader, Offset: flagsOffset, Len: 1},
		&expr.Bitwise{
			SourceRegister: value,
			DestRegister:   value,
			Len:            1,
			Mask:           []byte{flagFIN | flagSYN | flagRST | flagACK},
			Xor:            []byte{0},
		},
		equals(flagSYN),
		&expr.Payload{DestRegister: value, Base: expr.PayloadBaseNetworkHeader, Offset: v.offset, Len: v.length},
		&expr.Payload{DestRegister: afterAddress, Base: expr.PayloadBaseTransportHeader, Offset: portOffset, Len: 2},
		&expr.Lookup{SourceRegister: value, SetName: set.Name, SetID: set.ID},
	}
	if r.ifLocal {
		all = append(all, &expr.Fib{Register: value, FlagDADDR: true, ResultADDRTYPE: true},
			equals(binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL)...))
	}
	return all
}

// tproxy returns the expressions that assign a packet to the listening socket. They end the rule if there is no such socket.
func (r rule) tproxy() []expr.Any {
	const address, port = unix.NFT_REG_1, unix.NFT_REG_2
	return []expr.Any{
		&expr.Immediate{Register: address, Data: r.listener.Addr().AsSlice()},
		&expr.Immediate{Register: port, Data: binaryutil.BigEndian.PutUint16(r.listener.Port())},
		&expr.TProxy{Family: r.version().family, TableFamily: unix.NFPROTO_INET, RegAddr: address, RegPort: port},
	}
}
