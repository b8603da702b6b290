//go:build wasip1

// An agent that converts text to upper case. Implements wit/deps/agent/working.wit.
package main

import (
	"fmt"

	wit "go.bytecodealliance.org/pkg/wit/types"
	working "wit_component/quorate_agent_working"
	types "wit_component/quorate_common_types"
	blobs "wit_component/quorate_host_blobs"
)

func Describe() working.Descriptor {
	return working.Descriptor{Name: "my-plugin", Capabilities: []string{"shout"}}
}

func Handle(work working.Work) wit.Result[working.Payload, types.Fault] {
	input := read(work.Input)
	if input.IsErr() {
		return wit.Err[working.Payload](input.Err())
	}
	text := input.Ok()
	fmt.Println("shouting", len(text), "bytes")
	return wit.Ok[working.Payload, types.Fault](working.MakePayloadInline(shout(text)))
}

// A large input arrives as a reference to a blob.
func read(payload working.Payload) wit.Result[[]byte, types.Fault] {
	if payload.Tag() == working.Payload_Inline {
		return wit.Ok[[]byte, types.Fault](payload.Inline())
	}

	opened := blobs.ReaderOpen(payload.Blob().F0)
	if opened.IsErr() {
		return wit.Err[[]byte](opened.Err())
	}
	reader := opened.Ok()
	defer reader.Drop()

	var content []byte
	for uint64(len(content)) < reader.Size() {
		part := reader.Read(1 << 20)
		if part.IsErr() {
			return part
		}
		content = append(content, part.Ok()...)
	}
	return wit.Ok[[]byte, types.Fault](content)
}
