package main

import "testing"

func TestLeastBusyEndpointIsPicked(t *testing.T) {
	busy := &Endpoint{Name: "busy", InFlight: 2}
	idle := &Endpoint{Name: "idle", InFlight: 0}

	if picked := policy.Pick(&Work{}, []*Endpoint{busy, idle}, &Random{}); picked != idle {
		t.Errorf("picked %+v, want the idle endpoint", picked)
	}
}
