/* A layer that several threads search at once. They share its verified index blocks and its Bloom filter.
 *
 * Both are built on demand, within a budget for the process, and stay until the layer is freed. So a search takes no
 * lock.
 */
#pragma once
#include "storage/shared_file.h"
#include "format/layer.h"
#include "format/page_reply.h"

typedef enum { FILTER_INCOMPLETE, FILTER_GROWING, FILTER_COMPLETE, FILTER_IMPOSSIBLE } FilterState;

/* native_reads.LayerDescription. Most searches need only the first six members. */
typedef struct {
    u64 lsn_from, first_page, last_page;
    _Atomic FilterState filter_state; /* the thread that sets FILTER_GROWING owns the next three members */
    u64 *filter;
    size_t filter_words, filtered_blocks;
    int blobs;
    u64 index_offset, block_bytes, cache_bytes;
    Input sparse;
    _Atomic(u8 *) *blocks;
    SharedFile file;
    PyObject *owner; /* of what is borrowed */
} SharedLayer;

static inline size_t block_count(const SharedLayer *layer) { return layer->sparse.left / 4; }

static inline Input entries_of(const SharedLayer *layer, const u8 *block) {
    return (Input){block, (size_t)get32(block + layer->block_bytes - INDEX_BLOCK_END) * ENTRY_BYTES};
}

/* Reads and verifies adjacent index blocks. */
bool read_index(FileReader *reader, SharedLayer *layer, size_t first, size_t count, u8 *to);

/* Reads one index block of a layer whose filter is incomplete. A miss also loads the blocks that the filter adds
 * together with it, which later searches would otherwise miss one by one. */
bool read_unfiltered_index(FileReader *reader, SharedLayer *layer, size_t number, u8 *to);

void cache_index_block(SharedLayer *layer, size_t number, const u8 *block);

/* The Bloom filter covers the whole layer. A block of four pages selects one word, and two groups of four bits in it,
 * which have a bit for each page. So a read hashes its pages once, and then tests one word for each layer. */

typedef struct {
    u32 hash;
    u8 shifts[2], mask;
} Probe;

static inline u8 bit_of_page(u32 page) { return (u8)(1 << (page - 1) % BLOCK_PAGES); }

static inline Probe probe_for(u32 page, u8 mask) {
    u64 hash = (page - 1) / BLOCK_PAGES * 0x9E3779B97F4A7C15ULL;
    hash = (hash ^ hash >> 32) * 0xD6E8FEB86659FD93ULL;
    return (Probe){(u32)(hash >> 32), {hash >> 26 & 60, hash >> 22 & 60}, mask};
}

static inline u64 *filter_word(const SharedLayer *layer, Probe probe) {
    return &layer->filter[(u64)probe.hash * layer->filter_words >> 32];
}

static inline bool filter_admits(const SharedLayer *layer, Probe probe) {
    u64 word = *filter_word(layer, probe);
    return word >> probe.shifts[0] & word >> probe.shifts[1] & probe.mask;
}

/* Adds a few index blocks to the filter, unless another thread is doing so. `scratch` has QUICK_READ_BYTES. */
void grow_filter(FileReader *reader, SharedLayer *layer, u8 *scratch);
