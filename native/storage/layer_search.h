/* Searches layers for the blobs of some pages, as PageSearch does.
 *
 * This code handles the common case: pages whose blobs are entirely visible or not at all, and whose records are short
 * and do not overlap. It leaves the other pages to Python. Files are read through LayerReader, so encryption works as
 * it does there.
 *
 * A function that returns false has either set an exception, or found corruption, which the Python fallback will
 * report.
 */
#pragma once
#include "python/api.h"
#include "format/layer.h"
#include "format/page_reply.h"

enum { CHANGES_MAX = 32 * READ_PAGES_MAX };

typedef enum { WANTED, COMPLETE, UNUSUAL } State;

typedef struct Changes {
    Input records;
    struct Changes *newer;
} Changes;

typedef struct {
    State state;
    bool is_in_block;
    u64 lsn; /* of the last change */
    u64 first_lsn; /* of the oldest record in `oldest` */
    Changes *oldest;
    u64 records_size;
    Input image;
    u32 image_crc;
} Page;

typedef struct {
    u32 page, crc, size, mask;
    u64 offset, lsn;
    Input blob;
} Entry;

/* LayerReader.search_handle */
typedef struct {
    int blobs;
    PyObject *holes, *index_block, *note_hole, *read;
    PyObject *filters; /* from LayerReader.filtered_handle, or NULL */
    Input sparse;
} Layer;

typedef struct {
    u64 read_lsn, records_bytes_max, gap_bytes, read_bytes, hole_pages;
    Input annulled;
    Pages asked, wanted; /* `wanted`: the pages that are not complete yet */
    Page pages[READ_PAGES_MAX];
    Changes changes[CHANGES_MAX], spare[READ_PAGES_MAX];
    Entry blocks[READ_PAGES_MAX]; /* newest first; each has completed a page */
    int change_count, block_count;
    PyObject *kept; /* the objects that own the blobs */
} Search;

void begin_search(Search *search);

void list_wanted(Search *search);

Page *wanted_page(Search *search, u64 number);

/* Timeline.counts_all, below the read LSN. `annulled` has ascending pairs (after, up_to]. */
static inline bool all_count(const Search *search, u64 first, u64 last) {
    const u8 *ranges = search->annulled.at;
    size_t count = search->annulled.left / 16, low = 0, high = count;
    if (count && first > get64(ranges + 16 * count - 8)) low = count;
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (first > get64(ranges + 16 * middle + 8))
            low = middle + 1;
        else
            high = middle;
    }
    return last <= search->read_lsn && (low == count || last <= get64(ranges + 16 * low));
}

/* Adds records that are older than those already collected for the page. */
void add_changes(Search *search, Page *page, Input records, u64 last_lsn);

bool take_blob(Search *search, const Layer *layer, const Entry *entry);

/* Returns how many of the first entries, at least one, have blobs that are close enough to share one read. */
int count_close_blobs(const Search *search, const Entry *entries, int count);

static inline Entry entry_at(const u8 *at) {
    return (Entry){get32(at),
                   get32(at + ENTRY_CRC),
                   get32(at + ENTRY_SIZE),
                   get32(at + ENTRY_MASK),
                   get64(at + ENTRY_OFFSET),
                   get64(at + ENTRY_LSN),
                   {NULL, 0}};
}

/* Counts the items whose key is at most `key`. The keys are the first 4 or 8 bytes of each item, and ascend. */
static inline size_t count_up_to(Input items, size_t item_bytes, u64 key) {
    size_t low = 0, high = items.left / item_bytes;
    while (low < high) {
        size_t middle = (low + high) / 2;
        const u8 *item = items.at + middle * item_bytes;
        if ((item_bytes == 8 ? get64(item) : get32(item)) <= key)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Returns the page number under which the index lists a page's blob. */
static inline u32 key_of(int blobs, u32 page) { return blobs == BLOBS_BLOCKS ? page - (page - 1) % BLOCK_PAGES : page; }

typedef PyObject *(*Encode)(const Search *search, PyObject *target);

/* Returns what `encode` makes of the pages of a native_search.SearchGrant, or None to leave them to Python. */
PyObject *with_pages_found(PyObject *grant, Encode encode);
