package conn

// Part identifies the connections of one service in one shard. They move between gateways together. Without `spread` a
// service has only shard 0, whose Part equals the service's ID (part_in in table.h).
type Part uint16

// serviceBits is the number of bits in a service's number.
const serviceBits = 10

// PartIn returns the part of a service in the shard with a number.
func PartIn(service uint16, shard uint8) Part { return Part(shard)<<serviceBits | Part(service) }

// Service returns the ID of the part's service.
func (p Part) Service() uint16 { return uint16(p % (1 << serviceBits)) }

// Shard returns the number of the part's shard.
func (p Part) Shard() uint8 { return uint8(p >> serviceBits) }

// Part returns the part to which the connection belongs.
func (e *RawEntry) Part() Part { return PartIn(e.Service, e.Shard) }
