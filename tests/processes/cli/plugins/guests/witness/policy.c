// Picks the first endpoint, and saves a description of what it last saw as its state.

#include <stdio.h>

#include "routing.h"

static char seen[512];

static const char *STATES[] = {
    [METRIC_MISSING] = "missing",
    [METRIC_STALE] = "stale",
    [METRIC_NOT_FINITE] = "not-finite",
    [METRIC_FRESH] = "fresh",
};

static const char *configure(const uint8_t *config, size_t length, inputs_t *inputs) {
    if (length != 1) return "expected a number of blocks";
    inputs->prefix_blocks = config[0] - '0';
    return NULL;
}

static const endpoint_t *choose(const work_t *work, const endpoint_t **endpoints, size_t count) {
    const endpoint_t *e = endpoints[0];
    double queue = endpoint_metric(e, "queue");

    snprintf(seen, sizeof(seen),
             "%llu %u %llu %u %u %llu %s %s %s %llu %s %u %u %u %u %llu %s %s %g %s %s %s %llu %f",
             work->key, work->cost, work->size, work->priority, work->attempt,
             work->prefix[work->prefix_count - 1], work_label(work, "tier"),
             work_header(work, "X-Model"), work_entry_label(work, "zone"), e->id, e->name,
             e->weight, e->capacity, e->in_flight, e->total_in_flight, e->latency_us,
             endpoint_label(e, "zone"), endpoint_label(e, "rack"), isnan(queue) ? -1 : queue,
             STATES[endpoint_metric_state(e, "queue")], STATES[endpoint_metric_state(e, "broken")],
             STATES[endpoint_metric_state(e, "absent")], rendezvous_hash(work->key, e->id),
             rendezvous_score(work->key, e));
    return e;
}

static void observe(const endpoint_t *endpoint, const observation_t *ended) {
    if (ended->outcome != OUTCOME_TIMEOUT) return;
    snprintf(seen, sizeof(seen), "%s timeout %llu %llu", endpoint->name, ended->latency_us,
             ended->duration_us);
}

const balancer_t balancer = {
    .inputs = {.metrics = true, .labels = {"tier"}, .headers = {"X-Model"}, .block_bytes = 64},
    .choose = choose,
    .configure = configure,
    .observe = observe,
    .state = seen,
    .state_size = sizeof(seen),
};
