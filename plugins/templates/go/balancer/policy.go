package main

// README.md lists what a policy can read and set.
var policy = Policy{
	// The optional inputs, such as `Metrics: true` or `Attributes: []string{"body:/model"}`.
	Inputs: Inputs{},
	Score:  score,
}

// The lowest score wins, and false excludes the endpoint.
func score(work *Work, endpoint *Endpoint) (float64, bool) {
	return float64(endpoint.InFlight), true
}
