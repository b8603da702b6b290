// Picks the cheapest agent in the entry node's zone whose reported queue is under 5.
package main

import "strconv"

var policy = Policy{Inputs: Inputs{Metrics: true}, Score: score}

func score(work *Work, endpoint *Endpoint) (float64, bool) {
	queue, ok := endpoint.Metric("queue")
	if !ok || queue >= 5 || endpoint.Label("zone") != work.EntryLabel("zone") {
		return 0, false
	}

	price, err := strconv.ParseFloat(endpoint.Label("price"), 64)
	return price, err == nil
}
