// Decides when to retry, and when a silent peer is dead.

// Returns the delay before the next attempt, or null to give up.
export function delayMs(attempt, attemptsMax, leftMs) {
  const delay = 5 << (attempt < 7 ? attempt : 7);
  return attempt < attemptsMax && delay < leftMs ? delay : null;
}

// Returns the probability that a peer is dead, in millionths. A peer is suspect after three missed
// heartbeats, and dead after fifteen, or after 15 seconds.
export function suspicion(silentMs, meanMs) {
  if (silentMs >= 15 * meanMs || silentMs >= 15_000) return 1_000_000;
  return silentMs >= 3 * meanMs ? 990_000 : 0;
}
