#include "storage/shared_layer.h"
#include "python/fields.h"
#include "python/module.h"
#include "format/crc32c.h"

#include <stdatomic.h>
#include <unistd.h>

enum { ALL_FILTERS_BYTES = 16 << 20 };
enum {
    FILTER_WORDS_PER_BLOCK = 32,
    FILTERED_BLOCKS_MAX = 2048,
    FILTER_STEP_BLOCKS = QUICK_READ_BYTES / INDEX_BLOCK_BYTES_MAX
};

static atomic_size_t index_cache_used, filters_used;

/* Returns zeroed memory, or NULL if `used` would exceed the budget. */
static void *allocate_within(atomic_size_t *used, size_t budget, size_t size) {
    void *memory = atomic_fetch_add(used, size) + size <= budget ? calloc(1, size) : NULL;
    if (!memory) *used -= size;
    return memory;
}

static void free_within(atomic_size_t *used, void *memory, size_t size) {
    if (memory) *used -= size;
    free(memory);
}

static void free_layer(PyObject *capsule) {
    SharedLayer *layer = PyCapsule_GetPointer(capsule, "layer");
    for (size_t i = 0; layer->blocks && i < block_count(layer); i++)
        free_within(&index_cache_used, layer->blocks[i], layer->block_bytes);
    free_within(&filters_used, layer->filter, 8 * layer->filter_words);
    if (layer->file.fd >= 0) close(layer->file.fd);
    Py_DECREF(layer->owner);
    free(layer->blocks);
    free(layer);
}

static bool parse_layer(PyObject *tuple, SharedLayer *layer) {
    struct {
        PyObject *content, *chunks;
    } given;
    if (!GET_FIELD(tuple, layer, lsn_from) || !GET_FIELD(tuple, layer, first_page) ||
        !GET_FIELD(tuple, layer, last_page) || !GET_FIELD(tuple, layer, blobs) ||
        !GET_FIELD(tuple, layer, index_offset) || !GET_FIELD(tuple, layer, block_bytes) ||
        !GET_FIELD(tuple, layer, cache_bytes) || !GET_FIELD(tuple, layer, sparse) ||
        !GET_FIELD(tuple, &given, content) || !GET_FIELD(tuple, &given, chunks))
        return false;
    if (layer->blobs == BLOBS_UNKNOWN || !block_count(layer) || layer->block_bytes < INDEX_BLOCK_END ||
        layer->block_bytes > INDEX_BLOCK_BYTES_MAX)
        return PyErr_Format(PyExc_OSError, "C cannot search this kind of layer");
    if (!(layer->blocks = calloc(block_count(layer), sizeof *layer->blocks))) return PyErr_NoMemory();
    layer->filter_state = block_count(layer) <= FILTERED_BLOCKS_MAX ? FILTER_INCOMPLETE : FILTER_IMPOSSIBLE;
    layer->filter_words = FILTER_WORDS_PER_BLOCK * block_count(layer) * (layer->blobs == BLOBS_BLOCKS ? 2 : 1);
    return open_shared_file(&layer->file, given.content, given.chunks);
}

/* Raises OSError if only Python can read the layer. */
PyObject *share_layer(PyObject *Py_UNUSED(module), PyObject *description) {
    SharedLayer *layer = calloc(1, sizeof *layer);
    PyObject *capsule = layer ? PyCapsule_New(layer, "layer", free_layer) : PyErr_NoMemory();
    if (!capsule) return free(layer), NULL;
    layer->file.fd = -1;
    layer->owner = Py_NewRef(description);
    if (!parse_layer(description, layer)) Py_CLEAR(capsule);
    return capsule;
}

/* The index */

bool read_index(FileReader *reader, SharedLayer *layer, size_t first, size_t count, u8 *to) {
    ASSERT(first + count <= block_count(layer));
    size_t size = layer->block_bytes;
    if (!read_content(reader, &layer->file, layer->index_offset + first * size, count * size, to)) return false;
    for (const u8 *block = to; count--; block += size)
        if (get32(block + size - 4) != extend_checksum(0, block, size - 4) ||
            entries_of(layer, block).left > size - INDEX_BLOCK_END)
            return false;
    return true;
}

bool read_unfiltered_index(FileReader *reader, SharedLayer *layer, size_t number, u8 *to) {
    size_t first = number - number % FILTER_STEP_BLOCKS, end = first + FILTER_STEP_BLOCKS;
    reader->bytes_before = (number - first) * layer->block_bytes;
    reader->bytes_after = ((end < block_count(layer) ? end : block_count(layer)) - number - 1) * layer->block_bytes;
    bool is_read = read_index(reader, layer, number, 1, to);
    reader->bytes_before = reader->bytes_after = 0;
    return is_read;
}

void cache_index_block(SharedLayer *layer, size_t number, const u8 *block) {
    /* Almost every read ends in an image, so deltas may not fill the whole cache. */
    size_t budget = layer->blobs == BLOBS_RECORDS ? layer->cache_bytes / 4 * 3 : layer->cache_bytes;
    u8 *copy = allocate_within(&index_cache_used, budget, layer->block_bytes), *none = NULL;
    if (!copy) return;
    memcpy(copy, block, layer->block_bytes);
    if (!atomic_compare_exchange_strong(&layer->blocks[number], &none, copy))
        free_within(&index_cache_used, copy, layer->block_bytes);
}

static void add_to_filter(SharedLayer *layer, Input entries) {
    for (const u8 *entry; (entry = take(&entries, ENTRY_BYTES));) {
        Probe probe =
            probe_for(get32(entry), layer->blobs == BLOBS_BLOCKS ? entry[ENTRY_MASK] : bit_of_page(get32(entry)));
        *filter_word(layer, probe) |= (u64)probe.mask << probe.shifts[0] | (u64)probe.mask << probe.shifts[1];
    }
}

static FilterState filter_more_blocks(FileReader *reader, SharedLayer *layer, u8 *scratch) {
    ASSERT(layer->filter_state == FILTER_GROWING);
    size_t left = block_count(layer) - layer->filtered_blocks,
           count = left < FILTER_STEP_BLOCKS ? left : FILTER_STEP_BLOCKS;
    if (!layer->filter && !(layer->filter = allocate_within(&filters_used, ALL_FILTERS_BYTES, 8 * layer->filter_words)))
        return FILTER_IMPOSSIBLE;
    reader->may_wait = reader->would_wait = false;
    if (!read_index(reader, layer, layer->filtered_blocks, count, scratch))
        return reader->would_wait ? FILTER_INCOMPLETE : FILTER_IMPOSSIBLE;
    for (size_t i = 0; i < count; i++) add_to_filter(layer, entries_of(layer, scratch + i * layer->block_bytes));
    layer->filtered_blocks += count;
    return count == left ? FILTER_COMPLETE : FILTER_INCOMPLETE;
}

void grow_filter(FileReader *reader, SharedLayer *layer, u8 *scratch) {
    FilterState expected = FILTER_INCOMPLETE;
    if (atomic_compare_exchange_strong(&layer->filter_state, &expected, FILTER_GROWING))
        layer->filter_state = filter_more_blocks(reader, layer, scratch);
}
