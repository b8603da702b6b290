#include <assert.h>

#include "routing.h"

int main(void) {
    const endpoint_t busy = {.name = "busy", .in_flight = 2};
    const endpoint_t idle = {.name = "idle", .in_flight = 0};
    const endpoint_t *endpoints[] = {&busy, &idle};
    work_t work = {0};
    random_t random = {0};

    assert(balancer_pick(&balancer, &work, endpoints, 2, &random) == &idle);
}
