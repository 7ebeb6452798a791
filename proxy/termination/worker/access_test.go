package worker

import (
	"net/netip"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/support/clientnet"
)

func TestClientRates(t *testing.T) {
	var rates clientRates
	rate, now := configs.Rate{Count: 3, Period: time.Minute}, time.Now()
	expect := func(client netip.Addr, want int) {
		t.Helper()
		got := 0
		for range 10 {
			if rates.take(rate, client, now) {
				got++
			}
		}
		if got != want {
			t.Fatalf("%v got %d of 10 connections, want %d", client, got, want)
		}
	}
	first, late := netip.MustParseAddr("10.0.0.0"), netip.MustParseAddr("192.0.2.1")
	expect(first, 3)
	now = now.Add(20 * time.Second)
	expect(first, 1) // its refused connections have not counted
	for client := first.Next(); len(rates.fullAt) < clientnet.RatedClients; client = client.Next() {
		expect(client, 3)
	}
	expect(late, 10) // a full table locks nobody out
	expect(first, 0)
	now = now.Add(time.Minute)
	expect(late, 3)
}
