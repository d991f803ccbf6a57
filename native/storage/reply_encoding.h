/* Encodes the result of a search as a ReadPagesReply, in two passes: the first has no buffer, and only measures the
 * size. */
#pragma once
#include "storage/layer_search.h"

#include <sys/uio.h>

enum { PARTS_MAX = 1024, PART_BYTES_MIN = 1024 };

typedef struct {
    u8 *data;
    size_t size;
    /* If there are `parts`, they describe the reply, and large pieces stay where they are. The caller provides the
     * first part. */
    struct iovec *parts;
    size_t part_count;
} Output;

void emit_reply(Output *output, const Search *search, u64 id);
