// Implements routing.h. You should not need to edit this file.

#include "routing.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

// The node cuts a rejection's message to this many bytes.
#define MESSAGE_BYTES_MAX 512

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

const char *work_attribute(const work_t *work, const char *name) {
    return find_label(work->attributes, name, strcmp);
}

const char *work_entry_label(const work_t *work, const char *name) {
    return find_label(work->entry_labels, name, strcmp);
}

const char *endpoint_label(const endpoint_t *endpoint, const char *name) {
    const char *own = find_label(endpoint->labels, name, strcmp);
    return own ? own : find_label(endpoint->node_labels, name, strcmp);
}

bool endpoint_label_has(const endpoint_t *endpoint, const char *name, const char *item) {
    const char *rest = endpoint_label(endpoint, name);
    if (!rest || !item || !*item) return false;

    size_t item_length = strlen(item);
    while (*rest) {
        size_t length = strcspn(rest, ",");
        if (length == item_length && memcmp(rest, item, length) == 0) return true;

        rest += length;
        if (*rest == ',') rest++;
    }
    return false;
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

const endpoint_t *select_lowest_score(const work_t *work, const endpoint_t **endpoints, size_t count,
                                      double (*score)(const work_t *, const endpoint_t *)) {
    // The best endpoints so far are swapped to the front of the array.
    size_t tied = 0;
    double best_score = 0;

    for (size_t i = 0; i < count; i++) {
        const endpoint_t *endpoint = endpoints[i];
        if (endpoint->is_skipped) continue;

        double value = score(work, endpoint);
        if (isnan(value) || (tied > 0 && value > best_score)) continue;

        uint64_t load = load_of(endpoint);
        if (tied == 0 || value < best_score || load < load_of(endpoints[0])) {
            tied = 0;
            best_score = value;
        } else if (load > load_of(endpoints[0])) {
            continue;
        }

        endpoints[i] = endpoints[tied];
        endpoints[tied++] = endpoint;
    }

    if (tied == 0) return NULL;
    return endpoints[tied > 1 && work->random ? random_below(work->random, tied) : 0];
}

static double equal_score(const work_t *work, const endpoint_t *endpoint) {
    return 0;
}

const endpoint_t *select_least_loaded(const work_t *work, const endpoint_t **endpoints,
                                      size_t count) {
    return select_lowest_score(work, endpoints, count, equal_score);
}

const endpoint_t *select_rendezvous(uint64_t key, const endpoint_t **endpoints, size_t count) {
    const endpoint_t *best = NULL;
    double best_score = INFINITY;

    for (size_t i = 0; i < count; i++) {
        if (endpoints[i]->is_skipped) continue;

        // EXCLUDED is not less than any score.
        double score = rendezvous_score(key, endpoints[i]);
        if (score < best_score) {
            best = endpoints[i];
            best_score = score;
        }
    }
    return best;
}

decision_t decision_endpoint(const endpoint_t *endpoint) {
    return (decision_t){.endpoint = endpoint};
}

decision_t decision_reject(uint16_t status, const char *format, ...) {
    // The byte after the limit shows whether the cut would split a character.
    static char message[MESSAGE_BYTES_MAX + 2];

    va_list arguments;
    va_start(arguments, format);
    int length = vsnprintf(message, sizeof(message), format, arguments);
    va_end(arguments);

    // A WIT string that is not UTF-8 would trap, so cut before a character's first byte.
    if (length > MESSAGE_BYTES_MAX) {
        size_t end = MESSAGE_BYTES_MAX;
        while (end > 0 && (message[end] & 0xc0) == 0x80) end--;
        message[end] = '\0';
    }
    return (decision_t){.status = status, .message = message};
}

static const endpoint_t *choose_available(const balancer_t *policy, const work_t *work,
                                          const endpoint_t **endpoints, size_t count) {
    size_t available = 0;
    for (size_t i = 0; i < count; i++) {
        if (!endpoints[i]->is_skipped) endpoints[available++] = endpoints[i];
    }
    return available > 0 ? policy->choose(work, endpoints, available) : NULL;
}

decision_t balancer_decide(const balancer_t *policy, const work_t *work,
                           const endpoint_t **endpoints, size_t count, random_t *random) {
    work_t own = *work;
    own.random = random;

    decision_t decision = {0};
    if (policy->decide) {
        decision = policy->decide(&own, endpoints, count);
    } else if (policy->choose) {
        decision.endpoint = choose_available(policy, &own, endpoints, count);
    } else {
        decision.endpoint = select_lowest_score(&own, endpoints, count, policy->score);
    }

    if (decision.endpoint && decision.endpoint->is_skipped) decision.endpoint = NULL;
    return decision;
}

const endpoint_t *balancer_pick(const balancer_t *policy, const work_t *work,
                                const endpoint_t **endpoints, size_t count, random_t *random) {
    return balancer_decide(policy, work, endpoints, count, random).endpoint;
}
