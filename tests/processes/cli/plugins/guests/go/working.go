//go:build wasip1

// An agent that uses the standard library. The input selects what it does.
package main

import (
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"time"

	wit "go.bytecodealliance.org/pkg/wit/types"
	working "wit_component/quorate_agent_working"
	types "wit_component/quorate_common_types"
	keys "wit_component/quorate_host_keys"
)

func run(command string) any {
	switch command {
	case "print":
		fmt.Println("printed first")
		fmt.Println("printed second")
		log.Print("logged")
		return ""
	case "now":
		return time.Now().Unix()
	case "env":
		return os.Getenv("COLOUR")
	case "random":
		return rand.Uint64()
	case "goroutine":
		done := make(chan string)
		go func() {
			time.Sleep(5 * time.Millisecond)
			done <- "awake"
		}()
		return <-done
	case "keys":
		keys.Put("large", make([]byte, 60_000), keys.MakeExpectedAnything()).Ok()
		total := 0
		for range 200 {
			total += len(keys.Get("large").Ok().Some().Value)
		}
		return total
	case "fail":
		panic("out of biscuits")
	}
	return len(command)
}

func Describe() working.Descriptor {
	return working.Descriptor{Name: "probe", Capabilities: []string{"probe"}}
}

func Handle(work working.Work) wit.Result[working.Payload, types.Fault] {
	reply := fmt.Append(nil, run(string(work.Input.Inline())))
	return wit.Ok[working.Payload, types.Fault](working.MakePayloadInline(reply))
}
