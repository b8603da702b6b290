//go:build wasip1

// Implements wit/balancing.wit. The algorithm is in fewest.go.
package main

import (
	"runtime"

	wit "go.bytecodealliance.org/pkg/wit/types"
	balancing "wit_component/quorate_balancer_balancing"
	types "wit_component/quorate_common_types"
)

func Describe() balancing.Descriptor {
	return balancing.Descriptor{
		Name:         "my-plugin",
		StateSchema:  1,
		ReadsSchemas: []uint32{1},
		Features:     []string{"in-flight"},
		MaxBatch:     1024,
	}
}

type Pool struct {
	fewest fewest

	// The generated bindings use these two fields.
	pinner runtime.Pinner
	handle int32
}

func PoolOpen(config []byte, seed uint64) wit.Result[*Pool, types.Fault] {
	if len(config) > 0 {
		return wit.Err[*Pool](types.MakeFaultInvalid("there is nothing to configure"))
	}
	return wit.Ok[*Pool, types.Fault](&Pool{})
}

func PoolRestore(config []byte, seed uint64, prior types.Snapshot) wit.Result[*Pool, types.Fault] {
	return PoolOpen(config, seed)
}

func (p *Pool) Replace(revision uint64, slots []uint32, columns []int64) wit.Result[wit.Unit, types.Fault] {
	p.fewest = fewest{slots, columns}
	return wit.Ok[wit.Unit, types.Fault](wit.Unit{})
}

func (p *Pool) Patch(feature uint32, slots []uint32, values []int64) wit.Result[wit.Unit, types.Fault] {
	for i, slot := range slots {
		p.fewest.update(slot, values[i])
	}
	return wit.Ok[wit.Unit, types.Fault](wit.Unit{})
}

func (p *Pool) Pick(key uint64, cost uint32) wit.Option[uint32] {
	if slot, found := p.fewest.pick(); found {
		return wit.Some(slot)
	}
	return wit.None[uint32]()
}

func (p *Pool) PickBatch(firstKey uint64, count uint32) []uint32 {
	picks := make([]uint32, 0, count)
	for range count {
		if slot, found := p.fewest.pick(); found {
			picks = append(picks, slot)
		}
	}
	return picks
}

func (p *Pool) Observe(slots []uint32, latencyUs []uint64, outcomes []types.Outcome) {
	for _, slot := range slots {
		p.fewest.ended(slot)
	}
}

// Save returns an empty snapshot, because the node sends the in-flight counts again.
func (p *Pool) Save() wit.Result[types.Snapshot, types.Fault] {
	return wit.Ok[types.Snapshot, types.Fault](types.Snapshot{Schema: 1})
}

func (p *Pool) OnDrop() {}
