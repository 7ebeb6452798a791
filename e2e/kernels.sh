#!/bin/bash
# `make test-kernels` runs this script in virtual machines, see on-kernel.
set -e
bin=$PWD/bin
uname -r
(cd proxy/dataplane/datapath && "$bin/datapath.test" -test.v -test.run 'TestServerLost$|TestTransfer$|TestGoesOnWithoutDaemon$|TestStandbyTakesOver$|TestJoin$|TestResume$|TestOutline$|TestFullTable$|TestOneNetworkLeavesTheReserve$|TestTupleIsNotShared$|TestTicket$|TestQueue$|TestAccessLists$|TestRate$|TestServerWithoutMemory|TestShard|TestLRO|TestRouterDiscardsSumOfCard$' -test.timeout 20m)
export STTCP_SLOW=10 STTCP_BIN=$bin/sttcp
(cd e2e/scenarios/proof && "$bin/proof.test" -test.v -test.run 'TestOvertakingSegmentIsCut$' -test.timeout 20m)
cd e2e/scenarios/takeover
for lab in vlan bond; do
  STTCP_LAB=$lab "$bin/takeover.test" -test.v -test.run 'TestTakeover$/^(daemon_killed|cut_off|server_cut_off)$' -test.timeout 20m
done
