/* Clocks. */
#pragma once

#include <time.h>

static inline long long clock_us(clockid_t clock) {
    struct timespec now;
    clock_gettime(clock, &now);
    return now.tv_sec * 1000000LL + now.tv_nsec / 1000;
}

static inline long long now_us(void) { return clock_us(CLOCK_MONOTONIC); }
