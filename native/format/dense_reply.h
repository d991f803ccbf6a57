/* A dense ReadPagesReply has only the requested pages, with their records applied. Its field `dense` holds:
 *
 *     u32      the checksum of the pages' numbers, LSNs and content
 *     varints  the LSN of each page
 *     the rest the pages, as one zstd frame
 */
#pragma once
#include "format/unpack_reply.h"

/* Replaces an ordinary reply for these pages by a dense one, and returns its size. The reply stays as it is if the
 * dense one is not shorter, or if a page is corrupt, which the client then reports. */
size_t make_dense(u8 *reply, size_t size, const Pages *pages);

/* Does the work of `unpack_pages` for the field `dense`. */
bool unpack_dense(Input dense, Result *result);
