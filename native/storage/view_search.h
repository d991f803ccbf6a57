/* Searches a view for pages, without the GIL. The result is a Search (layer_search.h).
 *
 * A function that returns false leaves the read to Python. Once the reader `would_wait`, the result is void, and the
 * search continues only to start the disk reads that its repetition will need.
 */
#pragma once
#include "storage/layer_search.h"
#include "storage/view_table.h"

enum { BLOBS_BYTES_MAX = 4 << 20, PROBES_MAX = 5 };

typedef struct {
    u8 *blobs; /* of one read */
    size_t blobs_size;
    Probe probes[PROBES_MAX]; /* for the wanted pages; none if they are too many, because the index is then cheaper */
    int probe_count;
    SharedLayer *unfiltered; /* the first layer whose filter was needed, but is not complete */
    u64 near_start, near_end; /* in the current layer: the wanted blobs, and those that a miss should load too */
    u64 extra_reads; /* the disk reads that it has started, and that an image would have saved */
    bool awaits_base; /* a blob that probably ends the search is being loaded */
    u8 index_block[INDEX_BLOCK_BYTES_MAX];
    FileReader reader;
    Search search;
} ViewSearch;

/* Searches for the pages in `search.asked`. The result is valid while the view is held. */
bool search_view(ViewSearch *it, const View *view, u64 read_lsn, bool may_wait);
