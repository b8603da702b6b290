#include <assert.h>

#include "routing.h"

static const endpoint_t *pick(const endpoint_t **endpoints, size_t count) {
    work_t work = {0};
    random_t random = {0};
    return balancer_pick(&balancer, &work, endpoints, count, &random);
}

int main(void) {
    const endpoint_t busy = {.name = "busy", .in_flight = 2};
    const endpoint_t idle = {.name = "idle", .in_flight = 0};
    const endpoint_t skipped = {.name = "skipped", .is_skipped = true};

    assert(pick((const endpoint_t *[]){&busy, &idle}, 2) == &idle);
    assert(pick((const endpoint_t *[]){&busy, &skipped}, 2) == &busy);
    assert(pick((const endpoint_t *[]){&skipped}, 1) == NULL);
}
