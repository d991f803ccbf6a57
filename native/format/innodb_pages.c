#include "format/innodb_pages.h"
#include "format/bytes.h"

bool innodb_index_of(u64 offset, const u8 *data, u64 size, u64 *newest) {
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
