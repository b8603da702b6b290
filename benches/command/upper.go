// The command that the benchmark runs.
package main

import (
	"bytes"
	"io"
	"log"
	"os"
)

func main() {
	input, err := io.ReadAll(os.Stdin)
	if err != nil {
		log.Fatal(err)
	}
	os.Stdout.Write(bytes.ToUpper(input))
}
