// Implements wit/handling.wit. The arithmetic is in retries.c.
// The build generates failure_policy.h. This code frees its arguments, and the host owns its
// results.

#include <stdlib.h>

#include "failure_policy.h"
#include "retries.h"

// Set this to true to report every failure without a retry.
static const bool GIVE_UP_AT_ONCE = false;

// The policy has no state. Put any state that you add here, and into the snapshot.
struct exports_handling_handler_t {
    char unused;
};

void exports_handling_describe(exports_handling_descriptor_t *ret) {
    failure_policy_string_dup(&ret->name, "my-plugin");
    ret->state_schema = 1;
    ret->reads_schemas = (failure_policy_list_u32_t){malloc(sizeof(uint32_t)), 1};
    ret->reads_schemas.ptr[0] = 1;
}

bool exports_handling_static_handler_open(failure_policy_list_u8_t *config, uint64_t seed,
                                          exports_handling_own_handler_t *ret,
                                          exports_handling_fault_t *err) {
    if (config->len > 0) {
        failure_policy_list_u8_free(config);
        err->tag = TYPES_FAULT_INVALID;
        failure_policy_string_dup(&err->val.invalid, "there is nothing to configure");
        return false;
    }
    *ret = exports_handling_handler_new(calloc(1, sizeof(exports_handling_handler_t)));
    return true;
}

bool exports_handling_static_handler_restore(failure_policy_list_u8_t *config, uint64_t seed,
                                             exports_handling_snapshot_t *prior,
                                             exports_handling_own_handler_t *ret,
                                             exports_handling_fault_t *err) {
    exports_handling_snapshot_free(prior);
    return exports_handling_static_handler_open(config, seed, ret, err);
}

void exports_handling_handler_destructor(exports_handling_handler_t *self) {
    free(self);
}

void exports_handling_method_handler_assess(exports_handling_handler_t *self,
                                            exports_handling_list_heartbeat_stats_t *peers,
                                            failure_policy_list_u32_t *ret) {
    *ret = (failure_policy_list_u32_t){NULL, peers->len};
    if (peers->len > 0) ret->ptr = malloc(peers->len * sizeof(uint32_t));
    for (size_t i = 0; i < peers->len; i++) {
        ret->ptr[i] = retries_suspicion(peers->ptr[i].silent_ms, peers->ptr[i].mean_ms);
    }
    exports_handling_list_heartbeat_stats_free(peers);
}

// The node refuses a retry of a call that is not idempotent and may have run.
void exports_handling_method_handler_plan(exports_handling_handler_t *self,
                                          exports_handling_failure_t *failure,
                                          exports_handling_list_action_t *ret) {
    exports_handling_action_t *action = malloc(sizeof(exports_handling_action_t));
    *ret = (exports_handling_list_action_t){action, 1};
    action->tag = EXPORTS_HANDLING_ACTION_GIVE_UP;
    if (GIVE_UP_AT_ONCE) return;
    uint32_t delay_ms;
    if (retries_delay(failure->attempt, failure->attempts_max, failure->left_ms, &delay_ms)) {
        action->tag = EXPORTS_HANDLING_ACTION_RETRY;
        action->val.retry = (exports_handling_retry_t){.after_ms = delay_ms, .elsewhere = true};
    }
}

void exports_handling_method_handler_succeeded(exports_handling_handler_t *self, uint64_t now_ms,
                                               exports_handling_list_successes_t *batch) {
    exports_handling_list_successes_free(batch);
}

bool exports_handling_method_handler_save(exports_handling_handler_t *self,
                                          exports_handling_snapshot_t *ret,
                                          exports_handling_fault_t *err) {
    *ret = (exports_handling_snapshot_t){.schema = 1};
    return true;
}
