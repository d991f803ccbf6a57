/* Compresses and decompresses whole zstd frames. Any thread may do that, without the GIL. */
#pragma once
#include "format/bytes.h"

/* Returns the size of the frame; 0 if it does not fit into `capacity`, or zstd is not bound. */
size_t zstd_compress(Input content, u8 *to, size_t capacity);

/* Returns false unless the frame holds exactly `size` bytes. It never writes more. */
bool zstd_decompress(Input frame, u8 *to, size_t size);
