// Implements wit/balancing.wit. The algorithm is in fewest.c.
// The build generates policy.h. This code frees its arguments, and the host owns its results.

#include <stdlib.h>

#include "fewest.h"
#include "policy.h"

struct exports_balancing_pool_t {
    fewest_t fewest;
};

void exports_balancing_describe(exports_balancing_descriptor_t *ret) {
    policy_string_dup(&ret->name, "my-plugin");
    ret->state_schema = 1;
    ret->reads_schemas = (policy_list_u32_t){malloc(sizeof(uint32_t)), 1};
    ret->reads_schemas.ptr[0] = 1;
    ret->features = (policy_list_string_t){malloc(sizeof(policy_string_t)), 1};
    policy_string_dup(&ret->features.ptr[0], "in-flight");
    ret->max_batch = 1024;
}

bool exports_balancing_static_pool_open(policy_list_u8_t *config, uint64_t seed,
                                        exports_balancing_own_pool_t *ret,
                                        exports_balancing_fault_t *err) {
    if (config->len > 0) {
        policy_list_u8_free(config);
        err->tag = TYPES_FAULT_INVALID;
        policy_string_dup(&err->val.invalid, "there is nothing to configure");
        return false;
    }
    *ret = exports_balancing_pool_new(calloc(1, sizeof(exports_balancing_pool_t)));
    return true;
}

bool exports_balancing_static_pool_restore(policy_list_u8_t *config, uint64_t seed,
                                           exports_balancing_snapshot_t *prior,
                                           exports_balancing_own_pool_t *ret,
                                           exports_balancing_fault_t *err) {
    exports_balancing_snapshot_free(prior);
    return exports_balancing_static_pool_open(config, seed, ret, err);
}

static void clear(fewest_t *fewest) {
    if (fewest->length == 0) return;
    free(fewest->slots);
    free(fewest->in_flight);
    fewest->length = 0;
}

void exports_balancing_pool_destructor(exports_balancing_pool_t *self) {
    clear(&self->fewest);
    free(self);
}

bool exports_balancing_method_pool_replace(exports_balancing_pool_t *self, uint64_t revision,
                                           exports_balancing_list_slot_t *slots,
                                           policy_list_s64_t *columns,
                                           exports_balancing_fault_t *err) {
    clear(&self->fewest);
    self->fewest = (fewest_t){slots->len, slots->ptr, columns->ptr};
    return true;
}

bool exports_balancing_method_pool_patch(exports_balancing_pool_t *self, uint32_t feature,
                                         exports_balancing_list_slot_t *slots,
                                         policy_list_s64_t *values,
                                         exports_balancing_fault_t *err) {
    for (size_t i = 0; i < slots->len; i++) {
        int64_t *in_flight = fewest_of(&self->fewest, slots->ptr[i]);
        if (in_flight) *in_flight = values->ptr[i];
    }
    exports_balancing_list_slot_free(slots);
    policy_list_s64_free(values);
    return true;
}

bool exports_balancing_method_pool_pick(exports_balancing_pool_t *self, uint64_t key,
                                        uint32_t cost, exports_balancing_slot_t *ret) {
    return fewest_pick(&self->fewest, ret);
}

void exports_balancing_method_pool_pick_batch(exports_balancing_pool_t *self, uint64_t first_key,
                                              uint32_t count, exports_balancing_list_slot_t *ret) {
    *ret = (exports_balancing_list_slot_t){NULL, 0};
    if (count == 0 || self->fewest.length == 0) return;
    ret->ptr = malloc(count * sizeof(uint32_t));
    while (ret->len < count) fewest_pick(&self->fewest, &ret->ptr[ret->len++]);
}

void exports_balancing_method_pool_observe(exports_balancing_pool_t *self,
                                           exports_balancing_list_slot_t *slots,
                                           policy_list_u64_t *latency_us,
                                           exports_balancing_list_outcome_t *outcomes) {
    for (size_t i = 0; i < slots->len; i++) {
        int64_t *in_flight = fewest_of(&self->fewest, slots->ptr[i]);
        if (in_flight && *in_flight > 0) --*in_flight;
    }
    exports_balancing_list_slot_free(slots);
    policy_list_u64_free(latency_us);
    exports_balancing_list_outcome_free(outcomes);
}

// The snapshot is empty, because the node sends the in-flight counts again.
bool exports_balancing_method_pool_save(exports_balancing_pool_t *self,
                                        exports_balancing_snapshot_t *ret,
                                        exports_balancing_fault_t *err) {
    *ret = (exports_balancing_snapshot_t){.schema = 1};
    return true;
}
