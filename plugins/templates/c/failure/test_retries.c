#include <assert.h>

#include "retries.h"

int main(void) {
    uint32_t delay_ms;
    assert(retries_delay(1, 3, 1000, &delay_ms) && delay_ms == 10);
    assert(retries_delay(2, 3, 1000, &delay_ms) && delay_ms == 20);
    assert(!retries_delay(3, 3, 1000, &delay_ms));
    assert(!retries_delay(1, 3, 10, &delay_ms));
    assert(retries_suspicion(299, 100) == 0);
    assert(retries_suspicion(300, 100) == 990000);
    assert(retries_suspicion(1500, 100) == 1000000);
}
