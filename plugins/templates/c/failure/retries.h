// Decides when to retry, and when a silent peer is dead.

#pragma once

#include <stdbool.h>
#include <stdint.h>

// Computes the delay before the next attempt. Returns false to give up.
bool retries_delay(uint32_t attempt, uint32_t attempts_max, uint32_t left_ms, uint32_t *delay_ms);

// Returns the probability that a peer is dead, in millionths. A peer is suspect after three missed
// heartbeats, and dead after fifteen, or after 15 seconds.
uint32_t retries_suspicion(uint32_t silent_ms, uint32_t mean_ms);
