package main

import "testing"

func TestConvertsToUpperCase(t *testing.T) {
	if got := string(shout([]byte("hello"))); got != "HELLO" {
		t.Errorf("got %q", got)
	}
}
