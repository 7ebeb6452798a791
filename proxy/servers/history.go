package servers

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"sttcp/proxy/types/catalog"
)

// This file defines the stale marks that gateways exchange for FTP and SSH servers. A mark records that a server missed a write.
//
// The voters order the decisions about stateful services. FTP and SSH need no majority, so two gateways can each have marks
// that the other has not seen. The gateways therefore exchange their marks and merge them (Decisions.Unite).

// MissedWriteHistory distinguishes a mark that another gateway has not learned of yet from a mark that has since been cleared
// by a copy. It is a version vector (Parker et al., 1983) with an entry for each gateway that has seen the program miss a
// write. A MissedWriteHistory is immutable.
type MissedWriteHistory struct {
	ByGateway map[string]MissedWrite `json:"by_gateway"`
}

// MissedWrite is a gateway's latest record that a program has missed a write.
type MissedWrite struct {
	Version  int64 `json:"version"` // a timestamp, so that it keeps increasing even if the gateway loses its disk
	IsCopied bool  `json:"copied,omitempty"`
}

func (m MissedWrite) isNewerThan(other MissedWrite) bool {
	return m.Version > other.Version || m.Version == other.Version && m.IsCopied && !other.IsCopied
}

// misses returns the entries of h, which may be nil.
func (h *MissedWriteHistory) misses() map[string]MissedWrite {
	if h == nil {
		return nil
	}
	return h.ByGateway
}

// with returns the union of h and entries. It returns h itself if the entries add nothing.
func (h *MissedWriteHistory) with(entries map[string]MissedWrite) *MissedWriteHistory {
	union := map[string]MissedWrite{}
	maps.Copy(union, h.misses())
	for gateway, miss := range entries {
		if miss.isNewerThan(union[gateway]) {
			union[gateway] = miss
		}
	}
	if maps.Equal(union, h.misses()) {
		return h
	}
	return &MissedWriteHistory{union}
}

// copied returns h after a copy, which repairs all missed writes known to this gateway.
func (h *MissedWriteHistory) copied() *MissedWriteHistory {
	covered := map[string]MissedWrite{}
	for gateway, miss := range h.misses() {
		covered[gateway] = MissedWrite{Version: miss.Version, IsCopied: true}
	}
	return h.with(covered)
}

// lacksCopy reports whether the program has missed a write that no copy has repaired.
func (h *MissedWriteHistory) lacksCopy() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(h.misses())), func(m MissedWrite) bool { return !m.IsCopied })
}

// StaleMarks is what gateways exchange about the programs of FTP and SSH that have ever missed a write.
type StaleMarks []StaleMark

// StaleMark is the MissedWriteHistory of the program at a location.
type StaleMark struct {
	Location catalog.Endpoints `json:"at"`
	MissedWriteHistory
}

// Encode returns the marks as JSON.
func (m StaleMarks) Encode() []byte {
	encoded, _ := json.Marshal(m) // it cannot fail for these types
	return encoded
}

// DecodeMarks decodes the output of Encode. Empty input, such as a witness sends, yields no marks.
func DecodeMarks(encoded []byte) (m StaleMarks, err error) {
	if len(encoded) == 0 {
		return nil, nil
	}
	if err := json.Unmarshal(encoded, &m); err != nil {
		return nil, fmt.Errorf("decode stale marks: %w", err)
	}
	return m, nil
}
