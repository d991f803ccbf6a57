#include "instance/device.h"
#include "format/bytes.h"
#include "format/fuse_messages.h"
#include "io.h"

#include <errno.h>

void answer_with(int device, u8 *message, u64 unique, size_t size) {
    put64(put32(put32(message, (u32)(ANSWER_HEADER + size)), 0), unique);
    while (io->write(device, message, ANSWER_HEADER + size) < 0 && errno == EINTR) {
    }
}
