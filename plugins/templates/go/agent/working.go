//go:build wasip1

// An agent that converts text to upper case. Implements wit/deps/agent/working.wit.
package main

import (
	"fmt"

	wit "go.bytecodealliance.org/pkg/wit/types"
	working "wit_component/quorate_agent_working"
	types "wit_component/quorate_common_types"
)

func Describe() working.Descriptor {
	return working.Descriptor{Name: "my-plugin", Capabilities: []string{"shout"}}
}

func Handle(work working.Work) wit.Result[working.Payload, types.Fault] {
	if work.Input.Tag() != working.Payload_Inline {
		return wit.Err[working.Payload](types.MakeFaultInvalid("send the text inline"))
	}
	text := work.Input.Inline()
	fmt.Println("shouting", len(text), "bytes")
	return wit.Ok[working.Payload, types.Fault](working.MakePayloadInline(shout(text)))
}
