// What a policy sees, and how its scores become a pick. You should not need to edit this file.
// A pointer that a policy receives is valid only during that call.

#pragma once

#include <math.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

// The score of an endpoint that must not get the work.
#define EXCLUDED NAN

// The most names in each list of `inputs_t`.
#define INPUT_NAMES_MAX 32

typedef struct {
    const char *name;
    const char *value;
} label_t;

typedef struct {
    label_t *items;
    size_t count;
} labels_t;

typedef struct {
    const char *name;
    // NAN stands for a value that is not finite.
    double value;
} metric_t;

typedef enum { METRIC_MISSING, METRIC_STALE, METRIC_NOT_FINITE, METRIC_FRESH } metric_state_t;

// The optional inputs that a policy asks for. The others stay empty, and cost nothing.
typedef struct {
    bool metrics;
    // The names of the work's labels and HTTP headers.
    const char *labels[INPUT_NAMES_MAX];
    const char *headers[INPUT_NAMES_MAX];
    // The number and size of the input's leading blocks to hash.
    uint32_t prefix_blocks;
    uint32_t block_bytes;
    // The names of the work's attributes: "method", "path", "caller", or "body:" and a JSON pointer.
    const char *attributes[INPUT_NAMES_MAX];
    // Those "body:" attributes that hold nothing private, and may be recorded with a decision.
    const char *recorded[INPUT_NAMES_MAX];
    // JSON pointers to the values to hash instead of the whole input, and keys to leave out of them.
    const char *prefix_fields[INPUT_NAMES_MAX];
    const char *ignored_keys[INPUT_NAMES_MAX];
} inputs_t;

// Breaks ties between endpoints.
typedef struct {
    uint64_t seed;
    uint64_t draws;
} random_t;

// One attempt of a call or a task.
typedef struct {
    bool is_task;
    // A hash of the routing key, if `has_key` is set.
    uint64_t key;
    bool has_key;
    uint32_t cost;
    // The length of the input, in bytes.
    uint64_t size;
    uint8_t priority;
    uint32_t attempt;
    // A hash for each leading block of the input. Equal hashes mean equal prefixes.
    const uint64_t *prefix;
    size_t prefix_count;
    // The node's monotonic time.
    uint64_t now_ms;

    labels_t labels;
    labels_t headers;
    labels_t entry_labels;
    labels_t attributes;

    // Without it, a tie goes to the first endpoint.
    random_t *random;
} work_t;

// An agent that can take the work.
typedef struct {
    // Valid only on this node. Decide by `id`.
    uint32_t slot;
    // Equal on all nodes and across restarts.
    uint64_t id;
    const char *name;
    uint32_t weight;
    uint32_t capacity;
    // Whether the endpoint is on the node that received the call.
    bool local;
    // The unfinished work from this node, and from all nodes.
    uint32_t in_flight;
    uint32_t total_in_flight;
    // A moving average, which is 0 before the first reply.
    uint64_t latency_us;
    uint32_t success_ppm;

    labels_t labels;
    labels_t node_labels;
    // The latest report.
    metric_t *metrics;
    size_t metric_count;
    bool stale;
    // Whether the endpoint is busy, has asked for a pause, or has been tried for this work.
    bool is_skipped;
} endpoint_t;

// These have the order of `outcome` in wit/deps/common/types.wit.
typedef enum {
    OUTCOME_OK,
    OUTCOME_ERROR,
    OUTCOME_TIMEOUT,
    OUTCOME_REFUSED,
    OUTCOME_UNUSED,
} outcome_t;

// The end of an attempt.
typedef struct {
    outcome_t outcome;
    // The time until the first byte of an HTTP response's body, or else until the end.
    uint64_t latency_us;
    uint64_t duration_us;
    // The status of an HTTP response, and the delay in its Retry-After. Each is 0 if there is none.
    uint16_t status;
    uint32_t retry_after_ms;
} observation_t;

// An endpoint or a rejection. With neither, the work waits.
typedef struct {
    const endpoint_t *endpoint;
    // The status of a rejection, or 0.
    uint16_t status;
    const char *message;
    // The delay that a rejection suggests in Retry-After, unless it is 0.
    uint32_t retry_after_ms;
} decision_t;

// Declares a policy. Set one of `score`, `choose` and `decide`. All other fields are optional.
typedef struct {
    inputs_t inputs;
    // Rates one endpoint. The lowest score wins.
    double (*score)(const work_t *work, const endpoint_t *endpoint);
    // Returns one of the endpoints, which are ordered by id, or NULL to let the work wait.
    const endpoint_t *(*choose)(const work_t *work, const endpoint_t **endpoints, size_t count);
    // Like `choose`, but also sees the skipped endpoints, and may reject the work. Both functions
    // may overwrite the array.
    decision_t (*decide)(const work_t *work, const endpoint_t **endpoints, size_t count);

    // Receives the configuration, which is JSON or empty, and may change the inputs. Returns NULL,
    // or the reason why the configuration is invalid.
    const char *(*configure)(const uint8_t *config, size_t length, inputs_t *inputs);
    // Receives the end of each attempt whose endpoint is still in the pool.
    void (*observe)(const endpoint_t *endpoint, const observation_t *observation);

    // These bytes, which must hold no pointers, are passed to the next version if its name,
    // `state_size` and `state_schema` are the same.
    void *state;
    size_t state_size;
    uint32_t state_schema;
} balancer_t;

// policy.c defines this.
extern const balancer_t balancer;

// Returns a label that `inputs.labels` names, or NULL.
const char *work_label(const work_t *work, const char *name);

// Returns an HTTP header that `inputs.headers` names, or NULL.
const char *work_header(const work_t *work, const char *name);

// Returns an attribute that `inputs.attributes` names, such as "path" or "body:/model", or NULL.
const char *work_attribute(const work_t *work, const char *name);

// Returns a label of the node that received the call, or NULL. A task has none.
const char *work_entry_label(const work_t *work, const char *name);

// Returns the agent's label, or else its node's, or NULL.
const char *endpoint_label(const endpoint_t *endpoint, const char *name);

// Returns whether a label, read as a comma-separated list, contains the item.
bool endpoint_label_has(const endpoint_t *endpoint, const char *name, const char *item);

// Returns a metric if it is fresh and finite, or else NAN. Needs `inputs.metrics`.
double endpoint_metric(const endpoint_t *endpoint, const char *name);

metric_state_t endpoint_metric_state(const endpoint_t *endpoint, const char *name);

// Hashes a key with an endpoint's `id`. Among equal weights, the highest hash owns the key.
uint64_t rendezvous_hash(uint64_t key, uint64_t id);

// Returns a score for weighted rendezvous hashing. All nodes send a key to the same endpoint, and
// when an endpoint leaves, only its own keys move. An endpoint of weight 0 is excluded.
double rendezvous_score(uint64_t key, const endpoint_t *endpoint);

// Each `select_` function passes over skipped endpoints, and returns NULL if no other qualifies.

// Returns the endpoint with the lowest score. Ties go to the least loaded, and then to a random one.
// Reorders the array.
const endpoint_t *select_lowest_score(const work_t *work, const endpoint_t **endpoints, size_t count,
                                      double (*score)(const work_t *, const endpoint_t *));

// Returns the endpoint with the least work from all nodes. Reorders the array.
const endpoint_t *select_least_loaded(const work_t *work, const endpoint_t **endpoints,
                                      size_t count);

// Returns the endpoint with the lowest `rendezvous_score`.
const endpoint_t *select_rendezvous(uint64_t key, const endpoint_t **endpoints, size_t count);

// Returns the decision to use an endpoint. If that is NULL or skipped, the work waits.
decision_t decision_endpoint(const endpoint_t *endpoint);

// Returns the decision to end a call with a status from 400 to 599. A task waits instead. The
// message is formatted as by `printf`, and is valid until the next rejection.
__attribute__((format(printf, 2, 3)))
decision_t decision_reject(uint16_t status, const char *format, ...);

// Returns the policy's decision. Overwrites the array.
decision_t balancer_decide(const balancer_t *policy, const work_t *work,
                           const endpoint_t **endpoints, size_t count, random_t *random);

// Returns the endpoint of `balancer_decide`, or NULL.
const endpoint_t *balancer_pick(const balancer_t *policy, const work_t *work,
                                const endpoint_t **endpoints, size_t count, random_t *random);
