package main

import "testing"

func TestDelayDoublesUntilAttemptsRunOut(t *testing.T) {
	for attempt, want := range map[uint32]uint32{1: 10, 2: 20, 3: 40} {
		if delay, retry := delayMs(attempt, 3, 1000); delay != want || retry != (attempt < 3) {
			t.Errorf("attempt %d: got %d ms and %t", attempt, delay, retry)
		}
	}
}

func TestSuspicionGrowsWithSilence(t *testing.T) {
	for silentMs, want := range map[uint32]uint32{299: 0, 300: 990_000, 1500: 1_000_000} {
		if got := suspicion(silentMs, 100); got != want {
			t.Errorf("after %d ms: got %d, want %d", silentMs, got, want)
		}
	}
}
