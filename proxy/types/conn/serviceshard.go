package conn

// ServiceShard identifies the connections of one service in one shard. They move between gateways together. Without `spread` a
// service has only shard 0, whose ServiceShard equals the service's ID (service_shard_in in table.h).
type ServiceShard uint16

// serviceBits is the number of bits in a service's number.
const serviceBits = 10

// ServiceShardIn returns the service shard of a service in the shard with the given number.
func ServiceShardIn(service uint16, shard uint8) ServiceShard {
	return ServiceShard(shard)<<serviceBits | ServiceShard(service)
}

// Service returns the service ID.
func (s ServiceShard) Service() uint16 { return uint16(s % (1 << serviceBits)) }

// Shard returns the shard number.
func (s ServiceShard) Shard() uint8 { return uint8(s >> serviceBits) }

// Part returns the service shard to which the connection belongs.
func (e *RawEntry) Part() ServiceShard { return ServiceShardIn(e.Service, e.Shard) }
