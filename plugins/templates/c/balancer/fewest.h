// Picks the endpoint with the fewest requests in flight.

#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

// A pool's slots in ascending order, with their in-flight counts.
typedef struct {
    size_t length;
    uint32_t *slots;
    int64_t *in_flight;
} fewest_t;

// Picks a slot, preferring the lowest on ties. Returns false if the pool is empty.
bool fewest_pick(fewest_t *pool, uint32_t *slot);

// Returns a pointer to a slot's count, or NULL if the slot has left the pool.
int64_t *fewest_of(fewest_t *pool, uint32_t slot);
