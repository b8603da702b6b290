package main

import "testing"

func TestRequestsAreRoutedByModel(t *testing.T) {
	busy := &Endpoint{Labels: map[string]string{"model": "small"}, TotalInFlight: 2}
	idle := &Endpoint{Labels: map[string]string{"model": "org/large,small"}}
	full := &Endpoint{Labels: map[string]string{"model": "rare"}, IsSkipped: true}

	for model, want := range map[string]Decision{
		"small":           idle,
		"org/large":       idle,
		"rare":            nil,
		"large":           Reject(404, "no server has the model large"),
		"org/large,small": Reject(404, "no server has the model org/large,small"),
		"":                Reject(404, "no server has the model "),
	} {
		work := &Work{Attributes: map[string]string{"body:/model": model}}
		if got := policy.Pick(work, []*Endpoint{busy, idle, full}, &Random{}); got != want {
			t.Errorf("decided %+v for %q, want %+v", got, model, want)
		}
	}
}

func TestRequestWithoutModelIsRejected(t *testing.T) {
	got := policy.Pick(&Work{}, []*Endpoint{{}}, &Random{})
	if got != Reject(400, "the request names no model") {
		t.Errorf("decided %+v, want a rejection with 400", got)
	}
}
