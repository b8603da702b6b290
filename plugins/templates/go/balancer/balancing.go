//go:build wasip1

// Implements wit/balancing.wit for policy.go. You should not need to edit this file.
package main

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"runtime"
	"slices"
	"strings"

	wit "go.bytecodealliance.org/pkg/wit/types"
	balancing "wit_component/quorate_balancer_balancing"
	types "wit_component/quorate_common_types"
)

const policyName = "my-plugin"

// A snapshot has this header, the number of random draws as 8 bytes, and the policy's state.
const snapshotHeader = policyName + "\x00"

func stateSchema() uint32 { return max(policy.StateSchema, 1) }

func Describe() balancing.Descriptor {
	functions := 0
	for _, isSet := range []bool{policy.Score != nil, policy.Choose != nil, policy.Decide != nil} {
		if isSet {
			functions++
		}
	}
	if functions != 1 {
		panic("the policy must set exactly one of Score, Choose and Decide")
	}

	return balancing.Descriptor{
		Name:         policyName,
		StateSchema:  stateSchema(),
		ReadsSchemas: []uint32{stateSchema()},
	}
}

type Pool struct {
	inputs Inputs
	bySlot map[uint32]*Endpoint
	// Ordered by ID, so that all nodes show a policy the same list.
	endpoints   []*Endpoint
	entryLabels map[string]string
	random      Random

	// The generated bindings use these two fields.
	pinner runtime.Pinner
	handle int32
}

func invalidPool(reason string) wit.Result[*Pool, types.Fault] {
	return wit.Err[*Pool](types.MakeFaultInvalid(reason))
}

func PoolOpen(config []byte, seed uint64) wit.Result[*Pool, types.Fault] {
	pool := &Pool{inputs: policy.Inputs, bySlot: map[uint32]*Endpoint{}, random: Random{seed: seed}}

	if policy.Configure != nil {
		if err := policy.Configure(config, &pool.inputs); err != nil {
			return invalidPool(err.Error())
		}
	} else if len(config) > 0 {
		return invalidPool("there is nothing to configure")
	}

	return wit.Ok[*Pool, types.Fault](pool)
}

func PoolRestore(config []byte, seed uint64, prior types.Snapshot) wit.Result[*Pool, types.Fault] {
	if prior.Schema != stateSchema() {
		return wit.Err[*Pool](types.MakeFaultUnsupportedSchema(prior.Schema))
	}
	// Unrelated policies may use the same schema number.
	body, isOwn := bytes.CutPrefix(prior.Body, []byte(snapshotHeader))
	if !isOwn || len(body) < 8 {
		return invalidPool("cannot restore the snapshot: another policy saved it")
	}

	opened := PoolOpen(config, seed)
	if opened.IsErr() {
		return opened
	}

	opened.Ok().random.draws = binary.LittleEndian.Uint64(body)
	if state := body[8:]; len(state) > 0 && policy.Restore != nil {
		if err := policy.Restore(state); err != nil {
			return invalidPool("cannot restore the snapshot: " + err.Error())
		}
	}
	return opened
}

func (p *Pool) Save() wit.Result[types.Snapshot, types.Fault] {
	body := binary.LittleEndian.AppendUint64([]byte(snapshotHeader), p.random.draws)
	if policy.Save != nil {
		body = append(body, policy.Save()...)
	}
	return wit.Ok[types.Snapshot, types.Fault](types.Snapshot{Schema: stateSchema(), Body: body})
}

func (p *Pool) WantedInputs() balancing.Inputs {
	return balancing.Inputs(p.inputs)
}

func (p *Pool) SetEntryLabels(labels []wit.Tuple2[string, string]) {
	p.entryLabels = labelMap(labels)
}

func (p *Pool) Put(records []balancing.Endpoint) {
	for _, record := range records {
		endpoint := &Endpoint{
			Slot:       record.Slot,
			ID:         record.Id,
			Name:       record.Name,
			Weight:     record.Weight,
			Capacity:   record.Capacity,
			Local:      record.Local,
			Labels:     labelMap(record.Labels),
			NodeLabels: labelMap(record.NodeLabels),
		}
		endpoint.setLoad(record.Load)
		if record.Metrics.IsSome() {
			endpoint.setReport(record.Metrics.Some())
		}

		p.forget(endpoint.Slot)
		p.bySlot[endpoint.Slot] = endpoint
		p.endpoints = slices.Insert(p.endpoints, p.position(endpoint), endpoint)
	}
}

func (p *Pool) Update(loads []wit.Tuple2[uint32, balancing.Load]) {
	for _, load := range loads {
		p.bySlot[load.F0].setLoad(load.F1)
	}
}

func (p *Pool) Remove(slots []uint32) {
	for _, slot := range slots {
		p.forget(slot)
	}
}

func (p *Pool) Pick(record balancing.Work) balancing.Decision {
	work := &Work{
		IsTask:      record.Kind == balancing.WorkKind_Task,
		HasKey:      record.Key.IsSome(),
		Cost:        record.Cost,
		Size:        record.Size,
		Priority:    record.Priority,
		Attempt:     record.Attempt,
		Prefix:      record.Prefix,
		NowMs:       record.NowMs,
		Labels:      labelMap(record.Labels),
		Headers:     labelMap(record.Headers),
		Attributes:  labelMap(record.Attributes),
		EntryLabels: p.entryLabels,
	}
	if work.HasKey {
		work.Key = record.Key.Some()
	}

	p.setSkipped(record.Skip, true)
	decision := policy.Pick(work, p.endpoints, &p.random)
	p.setSkipped(record.Skip, false)

	switch decision := decision.(type) {
	case nil:
		return balancing.MakeDecisionWait()
	case *Endpoint:
		return balancing.MakeDecisionEndpoint(decision.Slot)
	case Rejection:
		return balancing.MakeDecisionReject(decision.record())
	default:
		panic("Decide must return an *Endpoint, a Rejection, or nil")
	}
}

func (p *Pool) Observe(ended []balancing.Observation) {
	if policy.Observe == nil {
		return
	}

	for _, record := range ended {
		endpoint, found := p.bySlot[record.Slot]
		if !found {
			continue
		}

		observation := Observation{
			Outcome:    Outcome(record.Outcome),
			LatencyUs:  record.LatencyUs,
			DurationUs: record.DurationUs,
		}
		if record.Status.IsSome() {
			observation.Status = record.Status.Some()
		}
		if record.RetryAfterMs.IsSome() {
			observation.RetryAfterMs = record.RetryAfterMs.Some()
		}
		policy.Observe(endpoint, observation)
	}
}

func (p *Pool) OnDrop() {}

func (p *Pool) setSkipped(slots []uint32, isSkipped bool) {
	for _, slot := range slots {
		// An endpoint that the work has tried may have left the pool.
		if endpoint, found := p.bySlot[slot]; found {
			endpoint.IsSkipped = isSkipped
		}
	}
}

func (p *Pool) forget(slot uint32) {
	if endpoint, found := p.bySlot[slot]; found {
		at := p.position(endpoint)
		p.endpoints = slices.Delete(p.endpoints, at, at+1)
		delete(p.bySlot, slot)
	}
}

// position returns the index that an endpoint has, or would have, in the ordered list.
func (p *Pool) position(endpoint *Endpoint) int {
	at, _ := slices.BinarySearchFunc(p.endpoints, endpoint, func(a, b *Endpoint) int {
		return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Slot, b.Slot))
	})
	return at
}

func (e *Endpoint) setLoad(load balancing.Load) {
	e.InFlight = load.InFlight
	e.TotalInFlight = load.TotalInFlight
	e.LatencyUs = load.LatencyUs
	e.SuccessPpm = load.SuccessPpm
}

func (e *Endpoint) setReport(report balancing.Report) {
	e.Stale = report.Stale
	e.Metrics = make(map[string]float64, len(report.Values))

	for _, metric := range report.Values {
		value := math.NaN()
		if metric.F1.IsSome() {
			value = metric.F1.Some()
		}
		e.Metrics[metric.F0] = value
	}
}

func (r Rejection) record() balancing.Rejection {
	// A WIT string that is not UTF-8 would trap.
	record := balancing.Rejection{Status: r.Status, Message: strings.ToValidUTF8(r.Message, "")}
	if r.RetryAfterMs > 0 {
		record.RetryAfterMs = wit.Some(r.RetryAfterMs)
	}
	return record
}

func labelMap(pairs []wit.Tuple2[string, string]) map[string]string {
	if len(pairs) == 0 {
		return nil
	}

	labels := make(map[string]string, len(pairs))
	for _, pair := range pairs {
		labels[pair.F0] = pair.F1
	}
	return labels
}
