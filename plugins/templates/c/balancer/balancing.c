// Implements wit/balancing.wit for policy.c. You should not need to edit this file.
// The build generates policy.h. This code frees its arguments, and the host owns its results.

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "policy.h"
#include "routing.h"

// A snapshot has this name with its terminator, the number of random draws, and the policy's state.
static const char NAME[] = "my-plugin";
#define STATE_OFFSET (sizeof(NAME) + sizeof(uint64_t))

struct exports_balancing_pool_t {
    inputs_t inputs;
    labels_t entry_labels;
    random_t random;

    // Two orders of the same endpoints. A policy sees them by id, which is equal on all nodes.
    endpoint_t **by_slot;
    endpoint_t **by_id;
    // A copy of `by_id` for one pick, which may overwrite it.
    const endpoint_t **candidates;
    size_t count;
    size_t capacity;
};

typedef exports_balancing_pool_t pool_t;

static void *resize(void *block, size_t count, size_t size) {
    if (count == 0) return NULL;

    block = realloc(block, count * size);
    assert(block && "out of memory");
    return block;
}

// WIT strings have no terminator.
static char *copy_string(policy_string_t string) {
    char *copy = resize(NULL, string.len + 1, 1);
    memcpy(copy, string.ptr, string.len);
    copy[string.len] = '\0';
    return copy;
}

static labels_t copy_labels(exports_balancing_labels_t pairs) {
    labels_t labels = {resize(NULL, pairs.len, sizeof(label_t)), 0};
    for (size_t i = 0; i < pairs.len; i++) {
        policy_string_t name = pairs.ptr[i].f0;
        policy_string_t value = pairs.ptr[i].f1;
        // A JSON string may hold a NUL. The policy must not see a shorter value than the server.
        if (memchr(value.ptr, '\0', value.len)) continue;

        labels.items[labels.count++] = (label_t){copy_string(name), copy_string(value)};
    }
    return labels;
}

static void free_labels(labels_t labels) {
    for (size_t i = 0; i < labels.count; i++) {
        free((char *)labels.items[i].name);
        free((char *)labels.items[i].value);
    }
    free(labels.items);
}

static void set_load(endpoint_t *endpoint, exports_balancing_load_t load) {
    endpoint->in_flight = load.in_flight;
    endpoint->total_in_flight = load.total_in_flight;
    endpoint->latency_us = load.latency_us;
    endpoint->success_ppm = load.success_ppm;
}

static void set_report(endpoint_t *endpoint, exports_balancing_report_t report) {
    endpoint->stale = report.stale;
    endpoint->metric_count = report.values.len;
    endpoint->metrics = resize(NULL, report.values.len, sizeof(metric_t));

    for (size_t i = 0; i < report.values.len; i++) {
        policy_option_f64_t value = report.values.ptr[i].f1;
        endpoint->metrics[i].name = copy_string(report.values.ptr[i].f0);
        endpoint->metrics[i].value = value.is_some ? value.val : NAN;
    }
}

static endpoint_t *copy_endpoint(const exports_balancing_endpoint_t *record) {
    endpoint_t *endpoint = resize(NULL, 1, sizeof(endpoint_t));
    *endpoint = (endpoint_t){
        .slot = record->slot,
        .id = record->id,
        .name = copy_string(record->name),
        .weight = record->weight,
        .capacity = record->capacity,
        .local = record->local,
        .labels = copy_labels(record->labels),
        .node_labels = copy_labels(record->node_labels),
    };

    set_load(endpoint, record->load);
    if (record->metrics.is_some) set_report(endpoint, record->metrics.val);
    return endpoint;
}

static void free_endpoint(endpoint_t *endpoint) {
    for (size_t i = 0; i < endpoint->metric_count; i++) free((char *)endpoint->metrics[i].name);
    free(endpoint->metrics);
    free_labels(endpoint->labels);
    free_labels(endpoint->node_labels);
    free((char *)endpoint->name);
    free(endpoint);
}

typedef bool (*order_t)(const endpoint_t *, const endpoint_t *);

static bool slot_order(const endpoint_t *a, const endpoint_t *b) {
    return a->slot < b->slot;
}

static bool id_order(const endpoint_t *a, const endpoint_t *b) {
    return a->id < b->id || (a->id == b->id && a->slot < b->slot);
}

// Returns the index that an endpoint has, or would have, in an ordered list.
static size_t position(endpoint_t **list, size_t count, order_t is_before, const endpoint_t *of) {
    size_t low = 0;
    size_t high = count;

    while (low < high) {
        size_t middle = (low + high) / 2;
        if (is_before(list[middle], of)) low = middle + 1;
        else high = middle;
    }
    return low;
}

static void list_insert(endpoint_t **list, size_t count, order_t order, endpoint_t *endpoint) {
    size_t at = position(list, count, order, endpoint);
    memmove(list + at + 1, list + at, (count - at) * sizeof(*list));
    list[at] = endpoint;
}

static void list_remove(endpoint_t **list, size_t count, order_t order, endpoint_t *endpoint) {
    size_t at = position(list, count, order, endpoint);
    memmove(list + at, list + at + 1, (count - at - 1) * sizeof(*list));
}

static endpoint_t *find(pool_t *pool, uint32_t slot) {
    size_t at = position(pool->by_slot, pool->count, slot_order, &(endpoint_t){.slot = slot});
    return at < pool->count && pool->by_slot[at]->slot == slot ? pool->by_slot[at] : NULL;
}

static void add(pool_t *pool, endpoint_t *endpoint) {
    if (pool->count == pool->capacity) {
        pool->capacity = 2 * pool->capacity + 16;
        pool->by_slot = resize(pool->by_slot, pool->capacity, sizeof(endpoint_t *));
        pool->by_id = resize(pool->by_id, pool->capacity, sizeof(endpoint_t *));
        pool->candidates = resize(pool->candidates, pool->capacity, sizeof(endpoint_t *));
    }

    list_insert(pool->by_slot, pool->count, slot_order, endpoint);
    list_insert(pool->by_id, pool->count, id_order, endpoint);
    pool->count++;
}

static void forget(pool_t *pool, uint32_t slot) {
    endpoint_t *endpoint = find(pool, slot);
    if (!endpoint) return;

    list_remove(pool->by_slot, pool->count, slot_order, endpoint);
    list_remove(pool->by_id, pool->count, id_order, endpoint);
    pool->count--;
    free_endpoint(endpoint);
}

static uint32_t state_schema(void) {
    return balancer.state_schema > 0 ? balancer.state_schema : 1;
}

void exports_balancing_describe(exports_balancing_descriptor_t *ret) {
    int functions = (balancer.score != NULL) + (balancer.choose != NULL) + (balancer.decide != NULL);
    assert(functions == 1 && "the policy must set exactly one of score, choose and decide");

    policy_string_dup(&ret->name, NAME);
    ret->state_schema = state_schema();
    ret->reads_schemas = (policy_list_u32_t){resize(NULL, 1, sizeof(uint32_t)), 1};
    ret->reads_schemas.ptr[0] = state_schema();
}

static bool invalid(exports_balancing_fault_t *err, const char *reason) {
    err->tag = TYPES_FAULT_INVALID;
    policy_string_dup(&err->val.invalid, reason);
    return false;
}

static bool open_pool(policy_list_u8_t config, random_t random, exports_balancing_own_pool_t *ret,
                      exports_balancing_fault_t *err) {
    inputs_t inputs = balancer.inputs;
    if (balancer.configure) {
        const char *reason = balancer.configure(config.ptr, config.len, &inputs);
        if (reason) return invalid(err, reason);
    } else if (config.len > 0) {
        return invalid(err, "there is nothing to configure");
    }

    pool_t *pool = resize(NULL, 1, sizeof(pool_t));
    *pool = (pool_t){.inputs = inputs, .random = random};
    *ret = exports_balancing_pool_new(pool);
    return true;
}

bool exports_balancing_static_pool_open(policy_list_u8_t *config, uint64_t seed,
                                        exports_balancing_own_pool_t *ret,
                                        exports_balancing_fault_t *err) {
    bool is_open = open_pool(*config, (random_t){.seed = seed}, ret, err);
    policy_list_u8_free(config);
    return is_open;
}

static bool restore_pool(policy_list_u8_t config, uint64_t seed, exports_balancing_snapshot_t prior,
                         exports_balancing_own_pool_t *ret, exports_balancing_fault_t *err) {
    if (prior.schema != state_schema()) {
        err->tag = TYPES_FAULT_UNSUPPORTED_SCHEMA;
        err->val.unsupported_schema = prior.schema;
        return false;
    }
    // Unrelated policies may use the same schema number.
    if (prior.body.len != STATE_OFFSET + balancer.state_size ||
        memcmp(prior.body.ptr, NAME, sizeof(NAME)) != 0) {
        return invalid(err, "cannot restore the snapshot: another policy saved it");
    }

    random_t random = {.seed = seed};
    memcpy(&random.draws, prior.body.ptr + sizeof(NAME), sizeof(random.draws));
    if (!open_pool(config, random, ret, err)) return false;

    if (balancer.state) memcpy(balancer.state, prior.body.ptr + STATE_OFFSET, balancer.state_size);
    return true;
}

bool exports_balancing_static_pool_restore(policy_list_u8_t *config, uint64_t seed,
                                           exports_balancing_snapshot_t *prior,
                                           exports_balancing_own_pool_t *ret,
                                           exports_balancing_fault_t *err) {
    bool is_open = restore_pool(*config, seed, *prior, ret, err);
    policy_list_u8_free(config);
    exports_balancing_snapshot_free(prior);
    return is_open;
}

bool exports_balancing_method_pool_save(pool_t *self, exports_balancing_snapshot_t *ret,
                                        exports_balancing_fault_t *err) {
    size_t length = STATE_OFFSET + balancer.state_size;
    uint8_t *body = resize(NULL, length, 1);

    memcpy(body, NAME, sizeof(NAME));
    memcpy(body + sizeof(NAME), &self->random.draws, sizeof(self->random.draws));
    if (balancer.state) memcpy(body + STATE_OFFSET, balancer.state, balancer.state_size);

    *ret = (exports_balancing_snapshot_t){.schema = state_schema(), .body = {body, length}};
    return true;
}

void exports_balancing_pool_destructor(pool_t *self) {
    for (size_t i = 0; i < self->count; i++) free_endpoint(self->by_slot[i]);
    free(self->by_slot);
    free(self->by_id);
    free(self->candidates);
    free_labels(self->entry_labels);
    free(self);
}

static policy_list_string_t copy_names(const char *names[INPUT_NAMES_MAX]) {
    size_t count = 0;
    while (count < INPUT_NAMES_MAX && names[count]) count++;

    policy_list_string_t list = {resize(NULL, count, sizeof(policy_string_t)), count};
    for (size_t i = 0; i < count; i++) policy_string_dup(&list.ptr[i], names[i]);
    return list;
}

void exports_balancing_method_pool_wanted_inputs(pool_t *self, exports_balancing_inputs_t *ret) {
    *ret = (exports_balancing_inputs_t){
        .metrics = self->inputs.metrics,
        .labels = copy_names(self->inputs.labels),
        .headers = copy_names(self->inputs.headers),
        .attributes = copy_names(self->inputs.attributes),
        .recorded = copy_names(self->inputs.recorded),
        .prefix_fields = copy_names(self->inputs.prefix_fields),
        .ignored_keys = copy_names(self->inputs.ignored_keys),
        .prefix_blocks = self->inputs.prefix_blocks,
        .block_bytes = self->inputs.block_bytes,
    };
}

void exports_balancing_method_pool_set_entry_labels(pool_t *self,
                                                    exports_balancing_labels_t *labels) {
    free_labels(self->entry_labels);
    self->entry_labels = copy_labels(*labels);
    exports_balancing_labels_free(labels);
}

void exports_balancing_method_pool_put(pool_t *self, exports_balancing_list_endpoint_t *endpoints) {
    for (size_t i = 0; i < endpoints->len; i++) {
        forget(self, endpoints->ptr[i].slot);
        add(self, copy_endpoint(&endpoints->ptr[i]));
    }
    exports_balancing_list_endpoint_free(endpoints);
}

void exports_balancing_method_pool_update(pool_t *self,
                                          exports_balancing_list_tuple2_slot_load_t *loads) {
    for (size_t i = 0; i < loads->len; i++) {
        endpoint_t *endpoint = find(self, loads->ptr[i].f0);
        if (endpoint) set_load(endpoint, loads->ptr[i].f1);
    }
    exports_balancing_list_tuple2_slot_load_free(loads);
}

void exports_balancing_method_pool_remove(pool_t *self, exports_balancing_list_slot_t *slots) {
    for (size_t i = 0; i < slots->len; i++) forget(self, slots->ptr[i]);
    exports_balancing_list_slot_free(slots);
}

static void set_skipped(pool_t *pool, exports_balancing_list_slot_t slots, bool is_skipped) {
    for (size_t i = 0; i < slots.len; i++) {
        // An endpoint that the work has tried may have left the pool.
        endpoint_t *endpoint = find(pool, slots.ptr[i]);
        if (endpoint) endpoint->is_skipped = is_skipped;
    }
}

static void set_decision(exports_balancing_decision_t *ret, decision_t decision) {
    if (decision.status != 0) {
        ret->tag = EXPORTS_BALANCING_DECISION_REJECT;
        ret->val.reject.status = decision.status;
        policy_string_dup(&ret->val.reject.message, decision.message ? decision.message : "");
        ret->val.reject.retry_after_ms.is_some = decision.retry_after_ms > 0;
        ret->val.reject.retry_after_ms.val = decision.retry_after_ms;
    } else if (decision.endpoint) {
        ret->tag = EXPORTS_BALANCING_DECISION_ENDPOINT;
        ret->val.endpoint = decision.endpoint->slot;
    } else {
        ret->tag = EXPORTS_BALANCING_DECISION_WAIT;
    }
}

void exports_balancing_method_pool_pick(pool_t *self, exports_balancing_work_t *record,
                                        exports_balancing_decision_t *ret) {
    work_t work = {
        .is_task = record->kind == EXPORTS_BALANCING_WORK_KIND_TASK,
        .key = record->key.is_some ? record->key.val : 0,
        .has_key = record->key.is_some,
        .cost = record->cost,
        .size = record->size,
        .priority = record->priority,
        .attempt = record->attempt,
        .prefix = record->prefix.ptr,
        .prefix_count = record->prefix.len,
        .now_ms = record->now_ms,
        .labels = copy_labels(record->labels),
        .headers = copy_labels(record->headers),
        .attributes = copy_labels(record->attributes),
        .entry_labels = self->entry_labels,
    };

    for (size_t i = 0; i < self->count; i++) self->candidates[i] = self->by_id[i];

    set_skipped(self, record->skip, true);
    decision_t decision =
        balancer_decide(&balancer, &work, self->candidates, self->count, &self->random);
    set_skipped(self, record->skip, false);
    set_decision(ret, decision);

    free_labels(work.labels);
    free_labels(work.headers);
    free_labels(work.attributes);
    exports_balancing_work_free(record);
}

void exports_balancing_method_pool_observe(pool_t *self,
                                           exports_balancing_list_observation_t *ended) {
    for (size_t i = 0; balancer.observe && i < ended->len; i++) {
        exports_balancing_observation_t record = ended->ptr[i];
        observation_t observation = {
            .outcome = record.outcome,
            .latency_us = record.latency_us,
            .duration_us = record.duration_us,
            .status = record.status.is_some ? record.status.val : 0,
            .retry_after_ms = record.retry_after_ms.is_some ? record.retry_after_ms.val : 0,
        };

        const endpoint_t *endpoint = find(self, record.slot);
        if (endpoint) balancer.observe(endpoint, &observation);
    }
    exports_balancing_list_observation_free(ended);
}
