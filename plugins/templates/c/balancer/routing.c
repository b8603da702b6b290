// Implements routing.h. You should not need to edit this file.

#include "routing.h"

#include <string.h>
#include <strings.h>

static const char *find_label(labels_t labels, const char *name,
                              int (*compare)(const char *, const char *)) {
    for (size_t i = 0; i < labels.count; i++) {
        if (compare(labels.items[i].name, name) == 0) return labels.items[i].value;
    }
    return NULL;
}

const char *work_label(const work_t *work, const char *name) {
    return find_label(work->labels, name, strcmp);
}

const char *work_header(const work_t *work, const char *name) {
    return find_label(work->headers, name, strcasecmp);
}

const char *work_entry_label(const work_t *work, const char *name) {
    return find_label(work->entry_labels, name, strcmp);
}

const char *endpoint_label(const endpoint_t *endpoint, const char *name) {
    const char *own = find_label(endpoint->labels, name, strcmp);
    return own ? own : find_label(endpoint->node_labels, name, strcmp);
}

static const metric_t *find_metric(const endpoint_t *endpoint, const char *name) {
    for (size_t i = 0; i < endpoint->metric_count; i++) {
        if (strcmp(endpoint->metrics[i].name, name) == 0) return &endpoint->metrics[i];
    }
    return NULL;
}

double endpoint_metric(const endpoint_t *endpoint, const char *name) {
    const metric_t *metric = find_metric(endpoint, name);
    return metric && !endpoint->stale ? metric->value : NAN;
}

metric_state_t endpoint_metric_state(const endpoint_t *endpoint, const char *name) {
    const metric_t *metric = find_metric(endpoint, name);
    if (!metric) return METRIC_MISSING;
    if (endpoint->stale) return METRIC_STALE;
    return isnan(metric->value) ? METRIC_NOT_FINITE : METRIC_FRESH;
}

// Returns the first output of SplitMix64 for a seed.
static uint64_t split_mix(uint64_t seed) {
    uint64_t bits = seed + 0x9e3779b97f4a7c15;
    bits = (bits ^ (bits >> 30)) * 0xbf58476d1ce4e5b9;
    bits = (bits ^ (bits >> 27)) * 0x94d049bb133111eb;
    return bits ^ (bits >> 31);
}

uint64_t rendezvous_hash(uint64_t key, uint64_t id) {
    return split_mix(split_mix(key) ^ id);
}

double rendezvous_score(uint64_t key, const endpoint_t *endpoint) {
    if (endpoint->weight == 0) return EXCLUDED;

    double uniform = (double)((rendezvous_hash(key, endpoint->id) >> 11) + 1) * 0x1p-53;
    return -log(uniform) / endpoint->weight;
}

// The total lags behind this node's own picks, so those break its ties.
static uint64_t load_of(const endpoint_t *endpoint) {
    return (uint64_t)endpoint->total_in_flight << 32 | endpoint->in_flight;
}

static size_t random_below(random_t *random, size_t count) {
    random->draws++;
    return split_mix(split_mix(random->seed) + random->draws) % count;
}

const endpoint_t *balancer_pick(const balancer_t *policy, const work_t *work,
                                const endpoint_t **endpoints, size_t count, random_t *random) {
    if (count == 0) return NULL;
    if (policy->choose) return policy->choose(work, endpoints, count);

    // The best endpoints so far are moved to the front of the array.
    size_t tied = 0;
    double best_score = 0;

    for (size_t i = 0; i < count; i++) {
        const endpoint_t *endpoint = endpoints[i];
        double score = policy->score(work, endpoint);
        if (isnan(score) || (tied > 0 && score > best_score)) continue;

        uint64_t load = load_of(endpoint);
        if (tied == 0 || score < best_score || load < load_of(endpoints[0])) {
            endpoints[0] = endpoint;
            tied = 1;
            best_score = score;
        } else if (load == load_of(endpoints[0])) {
            endpoints[tied++] = endpoint;
        }
    }

    if (tied == 0) return NULL;
    return endpoints[tied > 1 ? random_below(random, tied) : 0];
}
