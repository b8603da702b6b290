// Picks the first endpoint, and saves a description of what it last saw as its state.
package main

import (
	"errors"
	"fmt"
	"strconv"
)

var seen string

var policy = Policy{
	Inputs: Inputs{Metrics: true, Labels: []string{"tier"}, Headers: []string{"X-Model"}, BlockBytes: 64},
	Choose: choose,
	Configure: func(config []byte, inputs *Inputs) error {
		blocks, err := strconv.ParseUint(string(config), 10, 32)
		if err != nil {
			return errors.New("expected a number of blocks")
		}
		inputs.PrefixBlocks = uint32(blocks)
		return nil
	},
	Observe: func(endpoint *Endpoint, ended Observation) {
		if ended.Outcome == OutcomeTimeout {
			seen = fmt.Sprintln(endpoint.Name, "timeout", ended.LatencyUs, ended.DurationUs)
		}
	},
	Save: func() []byte { return []byte(seen) },
	Restore: func(state []byte) error {
		seen = string(state)
		return nil
	},
}

var states = map[MetricState]string{
	MetricMissing:   "missing",
	MetricStale:     "stale",
	MetricNotFinite: "not-finite",
	MetricFresh:     "fresh",
}

func choose(work *Work, endpoints []*Endpoint) *Endpoint {
	e := endpoints[0]
	score, _ := RendezvousScore(work.Key, e)
	queue, ok := e.Metric("queue")
	if !ok {
		queue = -1
	}

	seen = fmt.Sprintln(
		work.Key, work.Cost, work.Size, work.Priority, work.Attempt, work.Prefix[len(work.Prefix)-1],
		work.Label("tier"), work.Header("X-Model"), work.EntryLabel("zone"),
		e.ID, e.Name, e.Weight, e.Capacity, e.InFlight, e.TotalInFlight, e.LatencyUs,
		e.Label("zone"), e.Label("rack"), queue,
		states[e.MetricState("queue")], states[e.MetricState("broken")], states[e.MetricState("absent")],
		RendezvousHash(work.Key, e.ID), fmt.Sprintf("%.6f", score),
	)
	return e
}
