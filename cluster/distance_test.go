package cluster

import (
	"context"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/cluster/role"
	"sttcp/configs"
)

const never = time.Hour // the round trip to a host that does not reply

// distantStandby is a gateway that hears no other node, and whose checks get their replies after a time.
type distantStandby struct {
	*ShardElection
	toAddress, toOthers atomic.Int64
}

func newDistantStandby(t *testing.T, toAddress, toOthers time.Duration) *distantStandby {
	s := &distantStandby{ShardElection: newStandby(t, "g1", "g1", "g2")}
	s.node.cfg.Cluster.Timing = configs.Timing{Heartbeat: 200 * time.Millisecond, Lease: time.Second}
	s.toAddress.Store(int64(toAddress))
	s.toOthers.Store(int64(toOthers))
	s.node.ask = func(ctx context.Context, addr netip.AddrPort, timeout time.Duration) bool {
		roundTrip := time.Duration(s.toOthers.Load())
		if addr.Addr() == s.cfg.Addresses[0].Address {
			roundTrip = time.Duration(s.toAddress.Load())
		}
		select {
		case <-ctx.Done():
		case <-time.After(min(roundTrip, timeout)):
		}
		return roundTrip < timeout
	}
	s.node.askService = s.node.ask
	s.forgetDistance("")
	return s
}

// timeToTakeOver runs the checks for more than two measurements, and returns how long the gateway has remained standby, or never.
func (s *distantStandby) timeToTakeOver() time.Duration {
	for began := time.Now(); time.Since(began) < 12*time.Second; time.Sleep(minCheckTimeout) {
		s.measureDistances()
		s.node.checkAll()
		if query(s.ShardElection, func(machine *role.StateMachine) bool { return machine.State().Active }) {
			return time.Since(began)
		}
	}
	return never
}

// TestAnyDistance checks that a standby leaves a living gateway alone, does not take over while it is isolated, and replaces a dead gateway.
func TestAnyDistance(t *testing.T) {
	const ms = time.Millisecond
	distances := []time.Duration{ms, 30 * ms, 110 * ms, 200 * ms, 400 * ms, 700 * ms}
	for _, toAddress := range distances {
		for _, toServers := range distances {
			synctest.Test(t, func(t *testing.T) {
				s := newDistantStandby(t, toAddress, toServers)
				livingGateway := s.timeToTakeOver()
				s.toAddress.Store(int64(never))
				s.toOthers.Store(int64(never))
				isolated := s.timeToTakeOver()
				s.toOthers.Store(int64(toServers))
				if deadGateway := s.timeToTakeOver(); livingGateway != never || isolated != never || deadGateway == never {
					t.Errorf("gateway at %v, servers at %v: takeovers after %v, %v and %v", toAddress, toServers, livingGateway, isolated, deadGateway)
				}
			})
		}
	}
}

// TestSlowSampleDelaysNothing checks that one late reply on a LAN, as after a stall, does not lengthen the checks.
func TestSlowSampleDelaysNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newDistantStandby(t, time.Second/2, time.Millisecond)
		s.measureDistances()
		synctest.Wait()
		s.toAddress.Store(int64(time.Millisecond))
		time.Sleep(time.Second)
		s.toAddress.Store(int64(never))
		if took := s.timeToTakeOver(); took > 3*minCheckTimeout {
			t.Errorf("the takeover takes %v", took)
		}
	})
}

// TestDistantVoter checks that a gateway does not count on a voter whose grants would expire on their way.
func TestDistantVoter(t *testing.T) {
	for roundTrip, want := range map[time.Duration]bool{400 * time.Millisecond: true, 650 * time.Millisecond: false} {
		synctest.Test(t, func(t *testing.T) {
			l := newDistantStandby(t, never, roundTrip).node
			l.peers["g2"], l.receivers["g2"] = &peer{Link: "10.0.0.2:7947"}, &incomingStream{}
			if l.measureVoters(); l.canGetVote("g2") != want {
				t.Errorf("a voter at %v counts: %t", roundTrip, !want)
			}
		})
	}
}
