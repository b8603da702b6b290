package main

// delayMs returns the delay before the next attempt, and whether to make that attempt.
func delayMs(attempt, attemptsMax, leftMs uint32) (delay uint32, retry bool) {
	delay = 5 << min(attempt, 7)
	return delay, attempt < attemptsMax && delay < leftMs
}

// suspicion returns the probability that a peer is dead, in millionths. A peer is suspect after
// three missed heartbeats, and dead after fifteen, or after 15 seconds.
func suspicion(silentMs, meanMs uint32) uint32 {
	switch {
	case silentMs/15 >= meanMs || silentMs >= 15_000:
		return 1_000_000
	case silentMs/3 >= meanMs:
		return 990_000
	}
	return 0
}
