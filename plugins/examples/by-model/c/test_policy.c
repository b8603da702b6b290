#include <assert.h>

#include "routing.h"

static label_t small = {"model", "small"};
static label_t both = {"model", "org/large,small"};
static label_t rare = {"model", "rare"};

static const endpoint_t busy = {.labels = {&small, 1}, .total_in_flight = 2};
static const endpoint_t idle = {.labels = {&both, 1}};
static const endpoint_t full = {.labels = {&rare, 1}, .is_skipped = true};

static decision_t route(const char *model) {
    label_t attribute = {"body:/model", model};
    work_t work = {.attributes = {&attribute, model ? 1 : 0}};
    const endpoint_t *endpoints[] = {&busy, &idle, &full};
    random_t random = {0};

    return balancer_decide(&balancer, &work, endpoints, 3, &random);
}

int main(void) {
    assert(route("small").endpoint == &idle);
    assert(route("org/large").endpoint == &idle);

    // A request waits while the model's servers are busy.
    assert(route("rare").endpoint == NULL && route("rare").status == 0);

    assert(route("large").status == 404);
    assert(route("org/large,small").status == 404);
    assert(route("").status == 404);
    assert(route(NULL).status == 400);
}
