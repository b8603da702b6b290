//go:build wasip1

// An order as a durable workflow: charges, ships each item in a child task, and awaits approval.
package main

import (
	"fmt"
	"strings"

	wit "go.bytecodealliance.org/pkg/wit/types"
	working "wit_component/quorate_agent_working"
	types "wit_component/quorate_common_types"
	journal "wit_component/quorate_workflow_journal"
)

const dayMs = 86_400_000

func Describe() working.Descriptor {
	return working.Descriptor{Name: "order", Capabilities: []string{"order", "ship"}}
}

func Handle(work working.Work) wit.Result[working.Payload, types.Fault] {
	if work.Input.Tag() != working.Payload_Inline {
		return wit.Err[working.Payload](types.MakeFaultInvalid("send the items inline"))
	}
	text := string(work.Input.Inline())
	result := "shipped " + text
	if work.Capability == "order" {
		var fault *types.Fault
		if result, fault = order(text); fault != nil {
			return wit.Err[working.Payload](*fault)
		}
	}
	return wit.Ok[working.Payload, types.Fault](working.MakePayloadInline([]byte(result)))
}

func order(items string) (string, *types.Fault) {
	if fault := pay("charge"); fault != nil {
		return "", fault
	}
	var parts, lines []string
	for i, item := range strings.Split(items, ",") {
		parts = append(parts, fmt.Sprint("ship/", i))
		spawned := journal.Spawn(parts[i], "ship", []byte(item), wit.None[journal.ChildOptions]())
		if _, fault := split(spawned); fault != nil {
			return "", fault
		}
	}
	outcomes, fault := split(journal.All(parts))
	if fault != nil {
		return "", fault
	}
	for _, outcome := range outcomes {
		if outcome.Tag() == journal.Outcome_Failed {
			failure := types.MakeFaultInvalid(outcome.Failed())
			return "", &failure
		}
		lines = append(lines, string(outcome.Succeeded()))
	}
	approval, fault := split(journal.Signal("approval", wit.Some[uint64](dayMs)))
	if fault != nil {
		return "", fault
	}
	if approval.IsNone() {
		return "refunded", pay("refund")
	}
	_, fault = split(journal.Sleep("cool-off", 100))
	return strings.Join(lines, "\n"), fault
}

// A step that stands in for a request to a payment service.
func pay(name string) *types.Fault {
	recorded, fault := split(journal.BeginStep(name))
	if fault != nil || recorded.IsSome() {
		return fault
	}
	fmt.Println("paying with key", journal.Key(name).Ok())
	_, fault = split(journal.EndStep(name, journal.MakeOutcomeSucceeded([]byte("paid"))))
	return fault
}

// Returns the value or the fault of a host function.
func split[T any](result wit.Result[T, types.Fault]) (value T, fault *types.Fault) {
	if result.IsErr() {
		failure := result.Err()
		return value, &failure
	}
	return result.Ok(), nil
}
