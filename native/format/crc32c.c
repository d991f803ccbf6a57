#include "format/crc32c.h"
#include "format/bytes.h"

#if defined(__x86_64__)
#include <cpuid.h>
#include <nmmintrin.h>
#if __clang_major__ >= 14
#define CRC_TARGET __attribute__((target("sse4.2,crc32")))
#else
#define CRC_TARGET __attribute__((target("sse4.2")))
#endif
/* With Zig's compiler, `__builtin_cpu_supports` does not find it. */
#define HAS_CRC_INSTRUCTION()                                      \
    ({                                                             \
        u32 eax, ebx, ecx, edx;                                    \
        __get_cpuid(1, &eax, &ebx, &ecx, &edx) && ecx &bit_SSE4_2; \
    })
#define CRC_OF_WORD(crc, word) (u32) _mm_crc32_u64(crc, word)
#define CRC_OF_BYTE(crc, byte) _mm_crc32_u8(crc, byte)
#elif defined(__aarch64__)
#include <arm_acle.h>
#include <sys/auxv.h>
#define CRC_TARGET __attribute__((target("+crc")))
#define HAS_CRC_INSTRUCTION() (getauxval(AT_HWCAP) & HWCAP_CRC32)
#define CRC_OF_WORD(crc, word) __crc32cd(crc, word)
#define CRC_OF_BYTE(crc, byte) __crc32cb(crc, byte)
#else
#error "the C library needs x86-64 or arm64"
#endif

/* The CRC instruction has a latency of three cycles, but three can be in flight. Long input is therefore split into
 * three lanes. */
enum { LANE_BYTES = 224 };
static u32 lane_shift[4][256]; /* for each byte of a CRC: its value after LANE_BYTES zero bytes */

static inline u32 after_lane(u32 crc) {
    return lane_shift[0][crc & 255] ^ lane_shift[1][crc >> 8 & 255] ^ lane_shift[2][crc >> 16 & 255] ^
           lane_shift[3][crc >> 24];
}

CRC_TARGET static void fill_lane_shift(void) {
    for (u32 i = 0; i < 4 * 256; i++) {
        u32 crc = i % 256 << i / 256 * 8;
        for (int at = 0; at < LANE_BYTES; at += 8) crc = CRC_OF_WORD(crc, 0);
        lane_shift[i / 256][i % 256] = crc;
    }
}

CRC_TARGET u32 extend_checksum(u32 before, const u8 *data, size_t size) {
    u32 crc = ~before;
    for (; size >= 3 * LANE_BYTES; size -= 3 * LANE_BYTES, data += 3 * LANE_BYTES) {
        u32 second = 0, third = 0;
        for (int at = 0; at < LANE_BYTES; at += 8) {
            crc = CRC_OF_WORD(crc, get64(data + at));
            second = CRC_OF_WORD(second, get64(data + LANE_BYTES + at));
            third = CRC_OF_WORD(third, get64(data + 2 * LANE_BYTES + at));
        }
        crc = after_lane(after_lane(crc) ^ second) ^ third;
    }
    for (; size >= 8; size -= 8, data += 8) crc = CRC_OF_WORD(crc, get64(data));
    for (; size; size--) crc = CRC_OF_BYTE(crc, *data++);
    return ~crc;
}

bool prepare_checksums(void) {
    if (!HAS_CRC_INSTRUCTION()) return false;
    fill_lane_shift();
    return true;
}
