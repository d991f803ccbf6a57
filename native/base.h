/* The types and the assertion that all of the library uses. */
#pragma once
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#if __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__
#error "the C library needs a little-endian machine"
#endif

typedef unsigned long long u64;
typedef uint32_t u32;
typedef uint8_t u8;

/* Aborts the process if an invariant is broken, also in a release: the other copies survive a crash, but not a wrong
 * acknowledgement. Input from a socket, a file or Python is checked instead, and never asserted. */
#define ASSERT(condition) (__builtin_expect(!(condition), 0) ? fail_assertion(__FILE__, __LINE__, #condition) : (void)0)

_Noreturn void fail_assertion(const char *file, int line, const char *condition);
