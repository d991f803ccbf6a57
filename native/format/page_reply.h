/* Definitions that both sides of a read share: the fields of ReadPagesReply (proto/storage.proto), and the formats in
 * it. */
#pragma once
#include "base.h"

enum { READ_PAGES_MAX = 256 }; /* volume/limits.py */

enum {
    KEY_ID = 4 << 3,
    KEY_PAGE_LSN = 6 << 3 | 2,
    KEY_IMAGE_SIZE = 7 << 3 | 2,
    KEY_IMAGE_CRC = 8 << 3 | 2,
    KEY_RECORDS_SIZE = 9 << 3 | 2,
    KEY_PARTS = 10 << 3 | 2,
    KEY_PAGE = 11 << 3 | 2,
    KEY_BLOCK = 12 << 3 | 2,
    KEY_BLOCK_CRC = 13 << 3 | 2,
    KEY_DENSE = 14 << 3 | 2,
};

/* The field numbers of ReadPagesRequest */
enum {
    ASK_VOLUME = 1,
    ASK_EPOCH,
    ASK_GROUP,
    ASK_READ_LSN,
    ASK_REQUIRED,
    ASK_PAGES,
    ASK_ID,
    ASK_TIMELINE_EPOCH,
    ASK_TAKES_BLOCKS,
    ASK_WANTS_DENSE,
    ASK_FIELDS
};

/* volume/page_block.py */
enum { BLOCK_PAGES = 4, BLOCK_EMPTIED = 4, BLOCK_LSNS = 5, BLOCK_HEADER = 37 };

/* The pages of a request, ascending. */
typedef struct {
    u32 numbers[READ_PAGES_MAX];
    int count;
} Pages;

/* Returns the index of the first page that is not below `number`, or `count` if there is none. */
static inline int first_from(const Pages *pages, u64 number) {
    int low = 0, high = pages->count;
    while (low < high) {
        int middle = (low + high) / 2;
        if (pages->numbers[middle] < number)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Returns the index of the page, or -1 if it was not requested. */
static inline int index_of(const Pages *pages, u64 number) {
    int index = first_from(pages, number);
    return index < pages->count && pages->numbers[index] == number ? index : -1;
}
