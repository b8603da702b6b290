// Selects with the helper that the path names, or rejects with a description of its inputs.

#include <string.h>

#include "routing.h"

static observation_t observed;

static bool has_path(const work_t *work, const char *expected) {
    const char *path = work_attribute(work, "path");
    return path && strcmp(path, expected) == 0;
}

static double slot_score(const work_t *work, const endpoint_t *endpoint) {
    return endpoint->slot;
}

static decision_t decide(const work_t *work, const endpoint_t **endpoints, size_t count) {
    if (has_path(work, "/first")) return decision_endpoint(endpoints[0]);
    if (has_path(work, "/least-loaded")) {
        return decision_endpoint(select_least_loaded(work, endpoints, count));
    }
    if (has_path(work, "/lowest-score")) {
        return decision_endpoint(select_lowest_score(work, endpoints, count, slot_score));
    }
    if (has_path(work, "/rendezvous")) {
        return decision_endpoint(select_rendezvous(work->key, endpoints, count));
    }

    size_t skipped = 0;
    for (size_t i = 0; i < count; i++) skipped += endpoints[i]->is_skipped;

    const char *model = work_attribute(work, "body:/model");
    decision_t rejection = decision_reject(429, "%zu of %zu %u %u %s", skipped, count,
                                           observed.status, observed.retry_after_ms, model);
    rejection.retry_after_ms = 2000;
    return rejection;
}

static void observe(const endpoint_t *endpoint, const observation_t *ended) {
    observed = *ended;
}

const balancer_t balancer = {
    .inputs = {
        .attributes = {"path", "body:/model"},
        .recorded = {"body:/model"},
        .prefix_fields = {"/tools", "/messages"},
        .ignored_keys = {"cache_control"},
    },
    .decide = decide,
    .observe = observe,
};
