package conn

import "encoding/binary"

const (
	keyWords = 64
	// BlockSize is the number of bytes that share a factor in a digest.
	BlockSize = 4 * keyWords
)

// DigestKey is the secret key of the digests. Its words must be random and odd.
type DigestKey struct {
	Word [keyWords]uint64
	Seed uint64
}

// Sum returns the digest of data whose first byte has the sequence number seq, as proxy/dataplane/bpf/tc/digest.h does.
//
// The stream is divided into blocks of 256 bytes at multiples of this size. The digest is the sum of all 32-bit words, each multiplied by
// the key of its place in the block and by a factor of the block's number. It is linear: the digests of two parts add up to that of the
// whole, wherever the stream is split. Different streams have the same digest with a probability of about 2^-30. Words of 64 bits would be
// faster, but would miss changes of their top bits.
func (k *DigestKey) Sum(seq uint32, data []byte) (sum uint64) {
	for len(data) > 0 {
		skip := int(seq % BlockSize)
		n := min(len(data), BlockSize-skip)
		var block [BlockSize]byte
		copy(block[skip:], data[:n])
		sum += k.sumBlock(&block, seq)
		seq += uint32(n)
		data = data[n:]
	}
	return sum
}

func (k *DigestKey) sumBlock(block *[BlockSize]byte, seq uint32) (sum uint64) {
	for i, key := range &k.Word {
		sum += uint64(binary.NativeEndian.Uint32(block[4*i:])) * key
	}
	factor := (uint64(seq/BlockSize) + k.Seed) * 0x9e3779b97f4a7c15
	factor = (factor ^ factor>>32) * 0xd6e8feb86659fd93
	return sum * ((factor ^ factor>>32) | 1)
}

// Digest is the data plane's running digest of the bytes sent to the client, up to the sequence number At
// (proxy/dataplane/bpf/core/delivered.h). A single Sum means nothing; the difference of two is the digest of the bytes between them.
type Digest struct {
	At  uint32
	Sum uint64
}

// Add advances the digest over the bytes that follow it.
func (d *Digest) Add(key *DigestKey, data []byte) {
	d.Sum += key.Sum(d.At, data)
	d.At += uint32(len(data))
}
