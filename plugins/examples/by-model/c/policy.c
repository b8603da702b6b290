// Sends a request to the least loaded server whose `model` label lists the body's model.

#include "routing.h"

static decision_t decide(const work_t *work, const endpoint_t **endpoints, size_t count) {
    const char *model = work_attribute(work, "body:/model");
    if (!model) return decision_reject(400, "the request names no model");

    size_t serving = 0;
    for (size_t i = 0; i < count; i++) {
        if (endpoint_label_has(endpoints[i], "model", model)) endpoints[serving++] = endpoints[i];
    }
    if (serving == 0) return decision_reject(404, "no server has the model %s", model);

    // If all of them are busy, the request waits.
    return decision_endpoint(select_least_loaded(work, endpoints, serving));
}

const balancer_t balancer = {
    .inputs = {.attributes = {"body:/model"}, .recorded = {"body:/model"}},
    .decide = decide,
};
