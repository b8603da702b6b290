// The policy. routing.h declares what it can read and set.

#include "routing.h"

// The lowest score wins, and EXCLUDED excludes the endpoint.
static double score(const work_t *work, const endpoint_t *endpoint) {
    return endpoint->in_flight;
}

const balancer_t balancer = {
    // The optional inputs, such as `.metrics = true` or `.attributes = {"body:/model"}`.
    .inputs = {.metrics = false},
    .score = score,
};
