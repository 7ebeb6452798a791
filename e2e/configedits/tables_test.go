package configedits

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/btf"

	"sttcp/configs"
)

// This file reads the data plane's pinned maps by their BTF, so a new field is part of the picture by itself.

// fields is a decoded struct.
type fields = map[string]any

// pastInTables matches the fields that the data plane or a clock sets, secrets, and IDs that addTables replaces by names.
var pastInTables = regexp.MustCompile(`\.(\w+_at|next_\w+|is_sleeping|is_reading|key|tenure|lease|leaving|paused|silence|unsettled|` +
	`padding|outage|outage_since|promised_until|is_late|longest_silence|token\.(holder|waits|waited|timeouts|has_queue|responded|is_batch))$`)

// addTables adds the services with their servers and limits, the destinations, and the addresses.
func (p *stateSnapshot) addTables(cfg *configs.Config) error {
	hasLeases := false
	for _, s := range cfg.Services() {
		hasLeases = hasLeases || s.Stateful
	}
	pins := pinReader{dir: cfg.Node.BPFDir}
	destinations := pins.read("destinations", "prefix", "__u32")
	services := pins.read("services", "__u32", "service")
	global := pins.read("global", "__u32", "globals")
	for name, entries := range map[string][]entry{
		"addresses": pins.read("addresses", "address", "__u8"), "pools": pins.read("pools", "__u32", "pool"),
	} {
		for _, e := range entries {
			p.add("table %s: %v %v", name, e.key, e.value)
		}
	}
	if pins.err != nil {
		return pins.err
	}

	names := map[uint64]string{} // a service has the name of its lowest destination
	for _, d := range destinations {
		prefix := d.key.(fields)
		id, name := d.value.(uint64), fmt.Sprintf("%v:%v", prefix["address"], prefix["port"])
		if names[id] == "" || name < names[id] {
			names[id] = name
		}
	}
	for _, d := range destinations {
		p.add("table destinations: %v leads to %s", d.key, names[d.value.(uint64)])
	}
	globals := global[0].value.(fields)
	serviceCount, serverCount := len(globals["limits"].([]any)), len(globals["server"].([]any))
	for _, s := range services {
		id, service := s.key.(uint64), s.value.(fields)
		parent := service["parent"].(uint64)
		service["parent"] = parent == id
		service["global"] = column(globals, serviceCount, id)
		list := service["server"].([]any)[:service["servers"].(uint64)]
		service["server"] = list
		active := service["global"].(fields)["active"]
		isBalanced := service["balance"] != uint64(0)                                  // it has no use for the primary, so no client shows it
		awaitsLease := hasLeases && service["global"].(fields)["standby"] != uint64(0) // it gets its primary and the states with the lease
		if isBalanced || awaitsLease {
			delete(service, "primary")
			active = nil
		}
		for _, item := range list {
			server := item.(fields)
			serverID := server["id"].(uint64)
			server["global"] = column(globals, serverCount, serverID)
			if awaitsLease {
				delete(server["global"].(fields), "server")
			}
			server["is_active"] = active == serverID+1
			delete(server, "id")
		}
		delete(service["global"].(fields), "active")
		delete(service["global"].(fields), "foreign")
		p.addTree("table services "+names[parent], service, pastInTables)
	}
	for name, value := range globals {
		if _, isArray := value.([]any); !isArray {
			p.addTree("table global."+name, value, pastInTables)
		}
	}
	p.add("table global.foreign = %v", globals["foreign"].([]any)[:globals["shares"].(uint64)])
	return nil
}

// column returns the items with one index of all arrays that have a length.
func column(arrays fields, length int, index uint64) fields {
	items := fields{}
	for name, value := range arrays {
		if array, isArray := value.([]any); isArray && len(array) == length {
			items[name] = array[index]
		}
	}
	return items
}

type entry struct{ key, value any }

// pinReader reads pinned maps, and keeps an error.
type pinReader struct {
	dir string
	err error
}

// read returns the entries of a map whose keys and values have these C types.
func (r *pinReader) read(name, keyType, valueType string) (entries []entry) {
	r.each(name, func(m *ebpf.Map, key []byte) error {
		types, err := typesOf(m)
		if err != nil {
			return err
		}
		value, lookupErr := m.LookupBytes(key)
		decodedKey, keyErr := decodeAs(types, keyType, key)
		decodedValue, valueErr := decodeAs(types, valueType, value)
		entries = append(entries, entry{decodedKey, decodedValue})
		return errors.Join(lookupErr, keyErr, valueErr)
	})
	return entries
}

// each calls do for each key of a map, unless there has been an error.
func (r *pinReader) each(name string, do func(m *ebpf.Map, key []byte) error) {
	m, err := ebpf.LoadPinnedMap(r.dir+"/map_"+name, nil)
	if err == nil {
		defer m.Close()
		var key []byte
		for key, err = m.NextKeyBytes(nil); key != nil && r.err == nil; key, err = m.NextKeyBytes(key) {
			r.err = do(m, key)
		}
	}
	if err != nil {
		r.err = fmt.Errorf("read map %s: %w", name, err)
	}
}

func typesOf(m *ebpf.Map) (*btf.Spec, error) {
	handle, err := m.Handle()
	if err != nil {
		return nil, err
	}
	defer handle.Close()
	return handle.Spec(nil)
}

func decodeAs(types *btf.Spec, name string, b []byte) (any, error) {
	named, err := types.AnyTypesByName(name)
	if err != nil || sizeOf(named[0]) != len(b) {
		return nil, errors.Join(err, fmt.Errorf("the data plane has no type %s of %d bytes", name, len(b)))
	}
	return decode(named[0], b), nil
}

// sizeOf returns 0 for a type without a size, such as a function.
func sizeOf(t btf.Type) int {
	size, _ := btf.Sizeof(t)
	return size
}

// decode returns a struct as fields, an array as []any, an address as netip.Addr, and a number as uint64.
func decode(t btf.Type, b []byte) any {
	switch t := btf.UnderlyingType(t).(type) {
	case *btf.Struct:
		if t.Name == "address" {
			return netip.AddrFrom16([16]byte(b)).Unmap()
		}
		members := fields{}
		for _, m := range t.Members {
			members[m.Name] = decode(m.Type, b[m.Offset.Bytes():][:sizeOf(m.Type)])
		}
		return members
	case *btf.Array:
		var items []any
		for item := range slices.Chunk(b, sizeOf(t.Type)) {
			items = append(items, decode(t.Type, item))
		}
		return items
	}
	var number [8]byte
	copy(number[:], b)
	if t.TypeName() == "__be16" {
		return uint64(binary.BigEndian.Uint16(b))
	}
	return binary.LittleEndian.Uint64(number[:])
}
