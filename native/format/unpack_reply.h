/* Decompresses and verifies the pages in a storage node's reply. That needs no GIL. */
#pragma once
#include "format/bytes.h"
#include "format/page_reply.h"

typedef struct {
    Pages pages;
    u8 *content;
    u64 lsns[READ_PAGES_MAX];
    bool is_found[READ_PAGES_MAX];
} Result;

static inline bool take_id(Input *input, u64 *id) { return take_key(input, KEY_ID) && take_varint(input, id); }

/* Fills `content` and `lsns` for the result's `pages`. Returns false for a corrupt or unusual reply. */
bool unpack_pages(Input message, Result *result);
