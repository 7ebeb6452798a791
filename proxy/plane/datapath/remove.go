package datapath

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"

	"sttcp/proxy/plane/datapath/attach"
	"sttcp/proxy/plane/datapath/bpffs"
)

// Remove removes the data plane and all its connections from the kernel.
func (d *Datapath) Remove() error {
	_, err := attach.RemoveAll(d.net, d.pins)
	if err = errors.Join(err, d.Close(), d.pins.Remove()); err != nil {
		return fmt.Errorf("remove datapath: %w", err)
	}
	return nil
}

// Remove removes the data plane that a former daemon of any version has left, and describes each removed object. dir is that
// daemon's Config.Dir. A directory without the data plane's pins stays.
func Remove(dir string) (removed []string, err error) {
	removed, err = attach.RemoveAll(&netlink.Handle{}, bpffs.Dir(dir))
	pins, pinErr := bpffs.Dir(dir).List()
	if len(pins) > 0 {
		if pinErr = bpffs.Dir(dir).Remove(); pinErr == nil {
			removed = append(removed, "the pinned maps in "+dir)
		}
	}
	if err = errors.Join(err, pinErr); err != nil {
		return removed, fmt.Errorf("remove datapath: %w", err)
	}
	return removed, nil
}
