//go:build wasip1

// Implements wit/handling.wit. The arithmetic is in retries.go.
package main

import (
	"runtime"

	wit "go.bytecodealliance.org/pkg/wit/types"
	types "wit_component/quorate_common_types"
	handling "wit_component/quorate_failure_handling"
)

// Set this to true to report every failure without a retry.
const giveUpAtOnce = false

func Describe() handling.Descriptor {
	return handling.Descriptor{Name: "my-plugin", StateSchema: 1, ReadsSchemas: []uint32{1}}
}

// Handler has no state. Put any state that you add here, and into the snapshot.
type Handler struct {
	// The generated bindings use these two fields.
	pinner runtime.Pinner
	handle int32
}

func HandlerOpen(config []byte, seed uint64) wit.Result[*Handler, types.Fault] {
	if len(config) > 0 {
		return wit.Err[*Handler](types.MakeFaultInvalid("there is nothing to configure"))
	}
	return wit.Ok[*Handler, types.Fault](&Handler{})
}

func HandlerRestore(config []byte, seed uint64, prior types.Snapshot) wit.Result[*Handler, types.Fault] {
	return HandlerOpen(config, seed)
}

func (h *Handler) Assess(peers []handling.HeartbeatStats) []uint32 {
	suspicions := make([]uint32, len(peers))
	for i, peer := range peers {
		suspicions[i] = suspicion(peer.SilentMs, peer.MeanMs)
	}
	return suspicions
}

// Plan may always ask for a retry. The node refuses one if the call is not idempotent and may have run.
func (h *Handler) Plan(failure handling.Failure) []handling.Action {
	afterMs, retry := delayMs(failure.Attempt, failure.AttemptsMax, failure.LeftMs)
	if giveUpAtOnce || !retry {
		return []handling.Action{handling.MakeActionGiveUp()}
	}
	return []handling.Action{handling.MakeActionRetry(handling.Retry{AfterMs: afterMs, Elsewhere: true})}
}

func (h *Handler) Succeeded(nowMs uint64, batch []handling.Successes) {}

func (h *Handler) Save() wit.Result[types.Snapshot, types.Fault] {
	return wit.Ok[types.Snapshot, types.Fault](types.Snapshot{Schema: 1})
}

func (h *Handler) OnDrop() {}
