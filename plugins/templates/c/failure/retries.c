#include "retries.h"

bool retries_delay(uint32_t attempt, uint32_t attempts_max, uint32_t left_ms, uint32_t *delay_ms) {
    *delay_ms = 5u << (attempt < 7 ? attempt : 7);
    return attempt < attempts_max && *delay_ms < left_ms;
}

uint32_t retries_suspicion(uint32_t silent_ms, uint32_t mean_ms) {
    uint32_t missed = silent_ms / (mean_ms > 0 ? mean_ms : 1);
    if (missed >= 15 || silent_ms >= 15000) return 1000000;
    return missed >= 3 ? 990000 : 0;
}
