/* The FUSE requests that the fast paths serve, and their answers. mount/protocol.py describes them. */
#pragma once
#include "fast_path.h"

enum { PAGE = 4096 };
enum { FUSE_GETATTR = 3, FUSE_READ = 15, FUSE_WRITE = 16, FUSE_FSYNC = 20, FSYNC_DATA_ONLY = 1 };
enum { REQUEST_OPERATION = 4, REQUEST_UNIQUE = 8, REQUEST_NODE = 16, REQUEST_HEADER = 40 };
enum { REQUEST_OFFSET = 48, REQUEST_FSYNC_FLAGS = 48, REQUEST_SIZE = 56, REQUEST_DATA = 80 };
enum { ANSWER_HEADER = 16, ATTRIBUTES_BYTES = 104, ATTRIBUTES_SIZE_AT = 24 };

/* The result of serving a request. */
typedef enum { REFUSED, DONE, DONE_AND_STOP } Outcome;

/* Sends an answer whose payload of this size follows the room for its header in `message`.
 * The kernel refuses it only if the program was killed or the mount is gone. The next read reports the latter. */
static inline void answer_with(int device, u8 *message, u64 unique, size_t size) {
    put64(put32(put32(message, (u32)(ANSWER_HEADER + size)), 0), unique);
    while (write(device, message, ANSWER_HEADER + size) < 0 && errno == EINTR) {
    }
}
