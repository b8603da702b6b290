// Selects with the helper that the path names, or rejects with a description of its inputs.
package main

import "fmt"

var observed Observation

var policy = Policy{
	Inputs: Inputs{
		Attributes:   []string{"path", "body:/model"},
		Recorded:     []string{"body:/model"},
		PrefixFields: []string{"/tools", "/messages"},
		IgnoredKeys:  []string{"cache_control"},
	},
	Decide:  decide,
	Observe: func(endpoint *Endpoint, ended Observation) { observed = ended },
}

func decide(work *Work, endpoints []*Endpoint) Decision {
	switch path, _ := work.Attribute("path"); path {
	case "/first":
		return endpoints[0]
	case "/least-loaded":
		return LeastLoaded(work, endpoints)
	case "/lowest-score":
		return LowestScore(work, endpoints, func(e *Endpoint) (float64, bool) { return float64(e.Slot), true })
	case "/rendezvous":
		return Rendezvous(work.Key, endpoints)
	}

	skipped := 0
	for _, endpoint := range endpoints {
		if endpoint.IsSkipped {
			skipped++
		}
	}

	model, _ := work.Attribute("body:/model")
	message := fmt.Sprintf("%d of %d %d %d %s", skipped, len(endpoints), observed.Status, observed.RetryAfterMs, model)
	return Reject(429, message).WithRetryAfterMs(2000)
}
