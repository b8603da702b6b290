package main

import "bytes"

func shout(text []byte) []byte {
	return bytes.ToUpper(text)
}
