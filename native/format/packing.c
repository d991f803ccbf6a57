#include "format/packing.h"
#include "format/crc32c.h"
#include "libraries.h"

#include <limits.h>

u32 compress(void *stream, const u8 *from, int size, const u8 *before, u8 *to) {
    ASSERT(stream);
    lz4.reset(stream);
    if (before) lz4.load_dictionary(stream, before, PAGE_BYTES);
    return (u32)lz4.compress(stream, from, to, size, PACKED_BYTES_MAX(size), 1);
}

bool decompress(Input packed, u8 *to, int size, const u8 *before) {
    return packed.left <= INT_MAX &&
           lz4.decompress(packed.at, to, (int)packed.left, size, before, before ? PAGE_BYTES : 0) == size;
}

bool apply_records(Input records, u32 number, u8 *page, bool has_content) {
    const u8 *header = NULL;
    u8 before[PAGE_BYTES];
    for (; records.left; has_content = true) {
        if (!(header = take(&records, RECORD_HEADER))) return false;
        Input payload = {take(&records, get32(header + RECORD_SIZE)), get32(header + RECORD_SIZE)};
        if (!payload.at || (header[RECORD_FLAGS] & FLAG_CPL && !take(&payload, COMMIT_STAMP_BYTES))) return false;
        bool is_whole = header[RECORD_FLAGS] & FLAG_WHOLE_PAGE;
        if (!is_whole) memcpy(before, has_content ? page : ZERO_PAGE, PAGE_BYTES);
        if (!decompress(payload, page, PAGE_BYTES, is_whole ? NULL : before)) return false;
    }
    if (!has_content) memset(page, 0, PAGE_BYTES);
    return !header || (get32(header + RECORD_PAGE) == number &&
                       get32(header + RECORD_CRC) == extend_checksum(0, page, PAGE_BYTES));
}
