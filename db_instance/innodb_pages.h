/* Tells to which index an InnoDB page belongs. `_index_of` in engines/mysql/files/file_names.py is the twin. */
#pragma once
#include "native.h"

enum { INNODB_PAGE = 16384, INNODB_NUMBER_AT = 4, INNODB_TYPE_AT = 24, INNODB_INDEX_AT = 66, INNODB_INDEX_BITS = 48 };
enum { INNODB_UNDO_LOG = 2, INNODB_SYSTEM = 6, INNODB_INDEX = 17855 };

/* FileNames.index_of. Returns false instead of None. */
static bool innodb_index_of(u64 offset, const u8 *data, u64 size, u64 *newest) {
    if (offset % INNODB_PAGE || size % INNODB_PAGE) return false;
    *newest = 0;
    for (u64 at = 0; at < size; at += INNODB_PAGE) {
        const u8 *page = data + at;
        int type = page[INNODB_TYPE_AT] << 8 | page[INNODB_TYPE_AT + 1];
        if (__builtin_bswap32(get32(page + INNODB_NUMBER_AT)) != (offset + at) / INNODB_PAGE) return false;
        if (type != INNODB_INDEX && type != INNODB_UNDO_LOG && type != INNODB_SYSTEM) return false;
        u64 index = type == INNODB_INDEX ? __builtin_bswap64(get64(page + INNODB_INDEX_AT)) : 0;
        if (index > *newest) *newest = index;
    }
    return !(*newest >> INNODB_INDEX_BITS);
}
