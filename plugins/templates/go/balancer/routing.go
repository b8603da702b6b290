// What a policy sees, and how its scores become a pick. You should not need to edit this file.

package main

import (
	"cmp"
	"math"
	"slices"
	"strings"
)

// Policy declares a balancer. Set one of Score, Choose and Decide. All other fields are optional.
type Policy struct {
	Inputs Inputs
	// Score rates one endpoint. The lowest score wins, and false or NaN excludes the endpoint.
	Score func(work *Work, endpoint *Endpoint) (float64, bool)
	// Choose returns one of the endpoints, which are ordered by ID, or nil to let the work wait.
	Choose func(work *Work, endpoints []*Endpoint) *Endpoint
	// Decide is like Choose, but also sees the skipped endpoints, and may reject the work.
	Decide func(work *Work, endpoints []*Endpoint) Decision

	// Configure receives the configuration, which is JSON or empty. It may change the Inputs.
	Configure func(config []byte, inputs *Inputs) error
	// Observe receives the end of each attempt whose endpoint is still in the pool.
	Observe func(endpoint *Endpoint, observation Observation)

	// Save and Restore pass state to the next version, if its name and StateSchema are the same.
	Save        func() []byte
	Restore     func(state []byte) error
	StateSchema uint32
}

// Inputs are the optional inputs that a policy asks for. The others stay empty, and cost nothing.
type Inputs struct {
	Metrics bool
	// The names of the work's labels and HTTP headers.
	Labels  []string
	Headers []string
	// The names of the work's attributes: "method", "path", "caller", or "body:" and a JSON pointer.
	Attributes []string
	// Those "body:" attributes that hold nothing private, and may be recorded with a decision.
	Recorded []string
	// JSON pointers to the values to hash instead of the whole input, and keys to leave out of them.
	PrefixFields []string
	IgnoredKeys  []string
	// The number and size of the input's leading blocks to hash.
	PrefixBlocks uint32
	BlockBytes   uint32
}

// Work is one attempt of a call or a task.
type Work struct {
	IsTask bool
	// Key is a hash of the routing key, if HasKey is set.
	Key    uint64
	HasKey bool
	Cost   uint32
	// Size is the length of the input, in bytes.
	Size     uint64
	Priority uint8
	Attempt  uint32
	// Prefix has a hash for each leading block of the input. Equal hashes mean equal prefixes.
	Prefix []uint64
	// NowMs is the node's monotonic time.
	NowMs uint64

	Labels      map[string]string
	Headers     map[string]string
	Attributes  map[string]string
	EntryLabels map[string]string

	random *Random
}

// Label returns a label that Inputs.Labels names, or "".
func (w *Work) Label(name string) string { return w.Labels[name] }

// Header returns an HTTP header that Inputs.Headers names, or "".
func (w *Work) Header(name string) string { return w.Headers[strings.ToLower(name)] }

// Attribute returns an attribute that Inputs.Attributes names, such as "path" or "body:/model", and
// whether the work has it.
func (w *Work) Attribute(name string) (string, bool) {
	value, found := w.Attributes[name]
	return value, found
}

// EntryLabel returns a label of the node that received the call, or "". A task has none.
func (w *Work) EntryLabel(name string) string { return w.EntryLabels[name] }

// Endpoint is an agent that can take the work.
type Endpoint struct {
	// Slot is valid only on this node. Decide by ID.
	Slot uint32
	// ID is equal on all nodes and across restarts.
	ID       uint64
	Name     string
	Weight   uint32
	Capacity uint32
	// Local says whether the endpoint is on the node that received the call.
	Local bool
	// The unfinished work from this node, and from all nodes.
	InFlight      uint32
	TotalInFlight uint32
	// LatencyUs is a moving average, which is 0 before the first reply.
	LatencyUs  uint64
	SuccessPpm uint32
	// IsSkipped says whether the endpoint is busy, has asked for a pause, or has been tried for
	// this work.
	IsSkipped bool

	Labels     map[string]string
	NodeLabels map[string]string
	// Metrics is the latest report. NaN stands for a value that is not finite.
	Metrics map[string]float64
	Stale   bool
}

// Label returns the agent's label, or else its node's, or "".
func (e *Endpoint) Label(name string) string {
	if value, found := e.Labels[name]; found {
		return value
	}
	return e.NodeLabels[name]
}

// LabelHas says whether a label, read as a comma-separated list, contains the item.
func (e *Endpoint) LabelHas(name, item string) bool {
	for listed := range strings.SplitSeq(e.Label(name), ",") {
		if item != "" && listed == item {
			return true
		}
	}
	return false
}

// Metric returns a metric if it is fresh and finite, or else NaN and false. It needs Inputs.Metrics.
func (e *Endpoint) Metric(name string) (float64, bool) {
	if e.MetricState(name) != MetricFresh {
		return math.NaN(), false
	}
	return e.Metrics[name], true
}

// MetricState says whether a metric has a usable value, or why it has none.
type MetricState uint8

const (
	MetricMissing MetricState = iota
	MetricStale
	MetricNotFinite
	MetricFresh
)

func (e *Endpoint) MetricState(name string) MetricState {
	value, found := e.Metrics[name]
	switch {
	case !found:
		return MetricMissing
	case e.Stale:
		return MetricStale
	case math.IsNaN(value):
		return MetricNotFinite
	default:
		return MetricFresh
	}
}

// Outcome is the way in which an attempt ended.
type Outcome uint8

// These have the order of `outcome` in wit/deps/common/types.wit.
const (
	OutcomeOk Outcome = iota
	OutcomeError
	OutcomeTimeout
	OutcomeRefused
	OutcomeUnused
)

// Observation is the end of an attempt.
type Observation struct {
	Outcome Outcome
	// LatencyUs is the time until the first byte of an HTTP response's body, or else until the end.
	LatencyUs  uint64
	DurationUs uint64
	// The status of an HTTP response, and the delay in its Retry-After. Each is 0 if there is none.
	Status       uint16
	RetryAfterMs uint32
}

// Decision is an *Endpoint, a Rejection, or nil to let the work wait.
type Decision interface{ isDecision() }

func (*Endpoint) isDecision() {}
func (Rejection) isDecision() {}

// Rejection is an error for the caller.
type Rejection struct {
	Status  uint16
	Message string
	// RetryAfterMs is the delay to suggest in Retry-After, unless it is 0.
	RetryAfterMs uint32
}

// Reject returns the decision to end a call with a status from 400 to 599. A task waits instead.
func Reject(status uint16, message string) Rejection {
	return Rejection{Status: status, Message: message}
}

// WithRetryAfterMs returns the rejection with a delay to suggest in Retry-After.
func (r Rejection) WithRetryAfterMs(delay uint32) Rejection {
	r.RetryAfterMs = delay
	return r
}

// splitMix returns the first output of SplitMix64 for a seed.
func splitMix(seed uint64) uint64 {
	bits := seed + 0x9e3779b97f4a7c15
	bits = (bits ^ bits>>30) * 0xbf58476d1ce4e5b9
	bits = (bits ^ bits>>27) * 0x94d049bb133111eb
	return bits ^ bits>>31
}

// RendezvousHash hashes a key with an endpoint's ID. Among equal weights, the highest hash owns
// the key.
func RendezvousHash(key, id uint64) uint64 {
	return splitMix(splitMix(key) ^ id)
}

// RendezvousScore returns a score for weighted rendezvous hashing. All nodes send a key to the same
// endpoint, and when an endpoint leaves, only its own keys move. An endpoint of weight 0 is excluded.
func RendezvousScore(key uint64, endpoint *Endpoint) (float64, bool) {
	uniform := float64(RendezvousHash(key, endpoint.ID)>>11+1) / (1 << 53)
	return -math.Log(uniform) / float64(endpoint.Weight), endpoint.Weight > 0
}

// Random breaks ties between endpoints.
type Random struct {
	seed  uint64
	draws uint64
}

func (r *Random) below(count int) uint64 {
	// A test may call a helper with a Work that has not passed through Pick.
	if r == nil {
		return 0
	}

	r.draws++
	return splitMix(splitMix(r.seed)+r.draws) % uint64(count)
}

// The total lags behind this node's own picks, so those break its ties.
func compareLoad(a, b *Endpoint) int {
	return cmp.Or(cmp.Compare(a.TotalInFlight, b.TotalInFlight), cmp.Compare(a.InFlight, b.InFlight))
}

func (w *Work) bestScored(endpoints []*Endpoint, rate func(*Work, *Endpoint) (float64, bool)) *Endpoint {
	var best []*Endpoint
	var bestScore float64
	for _, endpoint := range endpoints {
		if endpoint.IsSkipped {
			continue
		}

		score, ok := rate(w, endpoint)
		if !ok || math.IsNaN(score) || (len(best) > 0 && score > bestScore) {
			continue
		}

		if len(best) == 0 || score < bestScore || compareLoad(endpoint, best[0]) < 0 {
			best = append(best[:0], endpoint)
			bestScore = score
		} else if compareLoad(endpoint, best[0]) == 0 {
			best = append(best, endpoint)
		}
	}

	switch len(best) {
	case 0:
		return nil
	case 1:
		return best[0]
	default:
		return best[w.random.below(len(best))]
	}
}

// LowestScore returns the endpoint with the lowest score among those that are not skipped, or nil.
// A score of false or NaN excludes an endpoint. Ties go to the least loaded, and then to a random one.
func LowestScore(work *Work, endpoints []*Endpoint, score func(*Endpoint) (float64, bool)) *Endpoint {
	return work.bestScored(endpoints, func(_ *Work, e *Endpoint) (float64, bool) { return score(e) })
}

// LeastLoaded returns the endpoint with the least work from all nodes, among those that are not
// skipped, or nil.
func LeastLoaded(work *Work, endpoints []*Endpoint) *Endpoint {
	return work.bestScored(endpoints, func(*Work, *Endpoint) (float64, bool) { return 0, true })
}

// Rendezvous returns the endpoint with the lowest RendezvousScore among those that are not skipped,
// or nil.
func Rendezvous(key uint64, endpoints []*Endpoint) *Endpoint {
	var best *Endpoint
	bestScore := math.Inf(1)

	for _, endpoint := range endpoints {
		score, ok := RendezvousScore(key, endpoint)
		if ok && !endpoint.IsSkipped && score < bestScore {
			best = endpoint
			bestScore = score
		}
	}
	return best
}

// Pick returns the policy's decision.
func (p *Policy) Pick(work *Work, endpoints []*Endpoint, random *Random) Decision {
	work.random = random

	var decision Decision
	switch {
	case p.Decide != nil:
		// The policy gets a copy, which it may sort.
		decision = p.Decide(work, slices.Clone(endpoints))
	case p.Choose != nil:
		isSkipped := func(endpoint *Endpoint) bool { return endpoint.IsSkipped }
		if available := slices.DeleteFunc(slices.Clone(endpoints), isSkipped); len(available) > 0 {
			decision = p.Choose(work, available)
		}
	default:
		decision = work.bestScored(endpoints, p.Score)
	}

	// A Decision that holds a nil *Endpoint is not itself nil.
	if endpoint, ok := decision.(*Endpoint); ok && (endpoint == nil || endpoint.IsSkipped) {
		return nil
	}
	return decision
}
