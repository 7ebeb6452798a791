package netdev

import (
	"fmt"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	featureSet   = 4 // ETH_SS_FEATURES
	maxFeatures  = 256
	bitsPerBlock = 32
)

// ethtool reads and switches the features of interfaces, as `ethtool -k` and `ethtool -K` do. The requests are those of
// linux/ethtool.h.
type ethtool struct {
	socket int            // any socket in the interfaces' network namespace
	bits   map[string]int // the number of each feature, which depends on the kernel's version
	blocks uint32         // how many blocks the kernel's features take
}

// knownFeatures is the first result of newEthtool. The names are those of the kernel, so they do not change.
var knownFeatures atomic.Pointer[ethtool]

// newEthtool asks the kernel for the names of its features, unless they are known. Any interface can be used for the query.
func newEthtool(socket int, device string) (ethtool, error) {
	if known := knownFeatures.Load(); known != nil {
		return ethtool{socket, known.bits, known.blocks}, nil
	}
	e := ethtool{socket: socket, bits: map[string]int{}}
	request := struct { // struct ethtool_gstrings
		command, set, count uint32
		names               [maxFeatures][32]byte
	}{command: unix.ETHTOOL_GSTRINGS, set: featureSet}
	if err := e.call(device, unsafe.Pointer(&request)); err != nil {
		return e, fmt.Errorf("list the features of %s: %w", device, err)
	}
	for bit, name := range request.names[:request.count] {
		e.bits[unix.ByteSliceToString(name[:])] = bit
	}
	e.blocks = (request.count + bitsPerBlock - 1) / bitsPerBlock
	knownFeatures.Store(&e)
	return e, nil
}

// locate returns where a feature is in a request. The mask is 0 if the kernel does not have the feature.
func (e ethtool) locate(feature string) (block int, mask uint32) {
	bit, exists := e.bits[feature]
	if !exists {
		return 0, 0
	}
	return bit / bitsPerBlock, 1 << (bit % bitsPerBlock)
}

// read reports whether a feature is on, and whether the driver forbids a change.
func (e ethtool) read(device, feature string) (isOn, isFixed bool, err error) {
	request := struct { // struct ethtool_gfeatures
		command, count uint32
		blocks         [maxFeatures / bitsPerBlock]struct{ available, _, active, _ uint32 }
	}{command: unix.ETHTOOL_GFEATURES, count: e.blocks}
	if err := e.call(device, unsafe.Pointer(&request)); err != nil {
		return false, false, fmt.Errorf("read the features of %s: %w", device, err)
	}
	block, mask := e.locate(feature)
	return request.blocks[block].active&mask != 0, request.blocks[block].available&mask == 0, nil
}

// switchOff asks the driver to switch a feature off. It is not an error if the driver refuses.
func (e ethtool) switchOff(device, feature string) error {
	request := struct { // struct ethtool_sfeatures
		command, count uint32
		blocks         [maxFeatures / bitsPerBlock]struct{ valid, _ uint32 }
	}{command: unix.ETHTOOL_SFEATURES, count: e.blocks}
	block, mask := e.locate(feature)
	request.blocks[block].valid = mask
	if err := e.call(device, unsafe.Pointer(&request)); err != nil {
		return fmt.Errorf("turn off %s on %s: %w", feature, device, err)
	}
	return nil
}

// SwitchOffTSO switches all kinds of TCP segmentation offload off. socket is any socket in the interface's network namespace.
func SwitchOffTSO(socket int, device string) error {
	request := struct{ command, _ uint32 }{command: unix.ETHTOOL_STSO} // struct ethtool_value
	return ethtool{socket: socket}.call(device, unsafe.Pointer(&request))
}

func (e ethtool) call(device string, request unsafe.Pointer) error {
	ifreq := struct {
		name [unix.IFNAMSIZ]byte
		data unsafe.Pointer
		_    [16]byte
	}{data: request}
	copy(ifreq.name[:], device)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(e.socket), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&ifreq))); errno != 0 {
		return errno
	}
	return nil
}
