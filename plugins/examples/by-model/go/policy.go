// Sends a request to the least loaded server whose `model` label lists the body's model.
package main

import "slices"

var policy = Policy{
	Inputs: Inputs{Attributes: []string{"body:/model"}, Recorded: []string{"body:/model"}},
	Decide: decide,
}

func decide(work *Work, endpoints []*Endpoint) Decision {
	model, ok := work.Attribute("body:/model")
	if !ok {
		return Reject(400, "the request names no model")
	}

	lacksModel := func(endpoint *Endpoint) bool { return !endpoint.LabelHas("model", model) }
	serving := slices.DeleteFunc(endpoints, lacksModel)
	if len(serving) == 0 {
		return Reject(404, "no server has the model "+model)
	}

	// If all of them are busy, the request waits.
	return LeastLoaded(work, serving)
}
