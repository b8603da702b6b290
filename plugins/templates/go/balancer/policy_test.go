package main

import "testing"

func TestLeastBusyEndpointIsPicked(t *testing.T) {
	busy := &Endpoint{Name: "busy", InFlight: 2}
	idle := &Endpoint{Name: "idle", InFlight: 0}

	if picked := policy.Pick(&Work{}, []*Endpoint{busy, idle}, &Random{}); picked != idle {
		t.Errorf("picked %+v, want the idle endpoint", picked)
	}
}

func TestSkippedEndpointIsNotPicked(t *testing.T) {
	busy := &Endpoint{Name: "busy", InFlight: 2}
	skipped := &Endpoint{Name: "skipped", IsSkipped: true}

	if picked := policy.Pick(&Work{}, []*Endpoint{busy, skipped}, &Random{}); picked != busy {
		t.Errorf("picked %+v, want the busy endpoint", picked)
	}
	if picked := policy.Pick(&Work{}, []*Endpoint{skipped}, &Random{}); picked != nil {
		t.Errorf("picked %+v, want the work to wait", picked)
	}
}
