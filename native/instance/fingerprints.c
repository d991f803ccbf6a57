/* The table of volume_client/fingerprints.py, and the differences that it yields.
 *
 * The table is set-associative, and each set replaces its oldest entry. It lives in zeroed memory that Python owns:
 * a header, the sets, and the entries of one way after the other. So a table that is little used touches little memory.
 */
#include "python/module.h"
#include "python/page_arguments.h"
#include "format/packing.h"

enum { CHUNK_BYTES = 128, CHUNKS = PAGE_BYTES / CHUNK_BYTES, KEY_BYTES = 144, WAYS = 8 };
enum { SHIFT_BYTES = 8 }; /* PostgreSQL moves the rows of a page by multiples of this */
enum { LAST_LITERALS = 5, MATCH_BYTES_MIN = 4, NIBBLE_MAX = 15 }; /* lz4's block format */
enum { FILTER_SIZE = 1024 };

typedef unsigned __int128 u128;

typedef struct {
    u8 key[KEY_BYTES];
    u64 clock; /* counts the entries that were made */
} Header;

typedef struct {
    u64 pages[WAYS], times[WAYS]; /* both are 0 in a free way */
} Set;

typedef struct {
    u64 lsn, hashes[CHUNKS];
} Entry;

typedef struct {
    Header *header;
    Set *sets;
    Entry *entries;
    u64 set_count;
} Table;

/* The memory stays in place, because no Python code runs while the table is in use. */
static int parse_table(PyObject *memory, void *into) {
    Py_buffer buffer;
    if (PyObject_GetBuffer(memory, &buffer, PyBUF_WRITABLE) < 0) return false;
    Header *header = (uintptr_t)buffer.buf % sizeof(u64) ? NULL : buffer.buf;
    u64 size = (u64)buffer.len, set_bytes = sizeof(Set) + WAYS * sizeof(Entry);
    PyBuffer_Release(&buffer);
    if (!header || size < sizeof(Header) + set_bytes)
        return PyErr_Format(PyExc_ValueError, "this memory cannot hold fingerprints"), false;
    Set *sets = (Set *)(header + 1);
    u64 count = (size - sizeof(Header)) / set_bytes;
    *(Table *)into = (Table){header, sets, (Entry *)(sets + count), count};
    return true;
}

static int parse_page_number(PyObject *number, void *into) {
    u64 page = *(u64 *)into = PyLong_AsUnsignedLongLong(number);
    return !PyErr_Occurred() && (page || PyErr_Format(PyExc_ValueError, "there is no page 0"));
}

static bool is_page(Py_ssize_t size) {
    return size == PAGE_BYTES || PyErr_Format(PyExc_ValueError, "%zd bytes are no page", size);
}

/* NH (Black et al. 1999), and then a multiply-shift (Dietzfelbinger et al. 1997). Whatever two different chunks hold,
 * fewer than one key in 2**62 gives them the same hash. */
static u64 hash_chunk(const u8 *key, const u8 *chunk) {
    _Static_assert(KEY_BYTES == CHUNK_BYTES + sizeof(u128), "the key has a word for each word, and a multiplier");
    u128 sum = 0, multiplier = (u128)get64(key + CHUNK_BYTES) << 64 | get64(key + CHUNK_BYTES + 8) | 1;
    for (int at = 0; at < CHUNK_BYTES; at += 16)
        sum += (u128)(get64(chunk + at) + get64(key + at)) * (get64(chunk + at + 8) + get64(key + at + 8));
    return (u64)(sum * multiplier >> 64);
}

/* The table */

static Set *set_of(const Table *table, u64 page) { return &table->sets[page % table->set_count]; }

static Entry *entry_of(const Table *table, u64 page, int way) {
    return &table->entries[(u64)way * table->set_count + page % table->set_count];
}

/* Returns -1 if the page has no entry. It never has two. */
static int way_of(const Set *set, u64 page) {
    for (int way = 0; way < WAYS; way++)
        if (set->pages[way] == page) return way;
    return -1;
}

/* Single reads prefer the upper ways, which leaves the free ones among the lower to the others. */
static int oldest_way(const Set *set, int ways) {
    int oldest = 0;
    for (int way = 1; way < ways; way++)
        if (set->times[way] <= set->times[oldest]) oldest = way;
    return oldest;
}

static void put_entry(const Table *table, u64 page, u64 lsn, const u8 *content, int ways) {
    Set *set = set_of(table, page);
    int way = way_of(set, page);
    if (way < 0) way = oldest_way(set, ways);
    set->pages[way] = page, set->times[way] = ++table->header->clock;
    Entry *entry = entry_of(table, page, way);
    entry->lsn = lsn;
    for (int i = 0; i < CHUNKS; i++) entry->hashes[i] = hash_chunk(table->header->key, content + i * CHUNK_BYTES);
}

/* keep_fingerprints(table, versions, in_half). Skips the versions whose LSN is unknown. */
PyObject *keep_fingerprints(PyObject *Py_UNUSED(module), PyObject *args) {
    Table table;
    PyObject *versions, *number, *version, *data;
    int in_half;
    if (!PyArg_ParseTuple(args, "O&O!p", parse_table, &table, &PyDict_Type, &versions, &in_half)) return NULL;
    for (Py_ssize_t at = 0; !PyErr_Occurred() && PyDict_Next(versions, &at, &number, &version);) {
        u64 page, lsn;
        Py_buffer content;
        if (!parse_page_number(number, &page) || !parse_version(version, &lsn, &data) ||
            PyObject_GetBuffer(data, &content, PyBUF_SIMPLE) < 0)
            return NULL;
        if (is_page(content.len) && lsn) put_entry(&table, page, lsn, content.buf, in_half ? WAYS / 2 : WAYS);
        PyBuffer_Release(&content);
    }
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

/* forget_fingerprints(table, pages) */
PyObject *forget_fingerprints(PyObject *Py_UNUSED(module), PyObject *args) {
    Table table;
    PyObject *pages;
    if (!PyArg_ParseTuple(args, "O&O!", parse_table, &table, &PyTuple_Type, &pages)) return NULL;
    for (Py_ssize_t at = 0; table.header->clock && at < PyTuple_Size(pages); at++) {
        u64 page;
        if (!parse_page_number(PyTuple_GetItem(pages, at), &page)) return NULL;
        Set *set = set_of(&table, page);
        int way = way_of(set, page);
        if (way >= 0) set->pages[way] = set->times[way] = 0;
    }
    return Py_NewRef(Py_None);
}

/* Differences: lz4 blocks whose matches all lie in the old page, which is their dictionary */

static u8 *put_length(u8 *to, int length) {
    if (length < NIBBLE_MAX) return to;
    for (length -= NIBBLE_MAX; length >= 255; length -= 255) *to++ = 255;
    *to++ = (u8)length;
    return to;
}

static int nibble_of(int length) { return length < NIBBLE_MAX ? length : NIBBLE_MAX; }

/* The last sequence of a block has no match. */
static u8 *put_sequence(u8 *to, const u8 *literals, int count, int distance, int match_bytes) {
    int extra = match_bytes ? match_bytes - MATCH_BYTES_MIN : 0;
    *to++ = (u8)(nibble_of(count) << 4 | nibble_of(extra));
    to = mempcpy(put_length(to, count), literals, (size_t)count);
    if (!match_bytes) return to;
    *to++ = (u8)distance, *to++ = (u8)(distance >> 8);
    return put_length(to, extra);
}

/* Returns an old chunk with this hash, if possible the `likely` one, or -1. */
static int chunk_with(const Entry *old, u64 hash, int likely) {
    if (old->hashes[likely] == hash) return likely;
    for (int i = 0; i < CHUNKS; i++)
        if (old->hashes[i] == hash) return i;
    return -1;
}

static size_t put_difference(const u8 *key, const Entry *old, const u8 *page, u8 *packed) {
    bool may_match[FILTER_SIZE] = {false};
    for (int i = 0; i < CHUNKS; i++) may_match[old->hashes[i] % FILTER_SIZE] = true;
    u8 *to = packed;
    int done = 0;
    for (int at = 0; at + CHUNK_BYTES <= PAGE_BYTES;) {
        u64 hash = hash_chunk(key, page + at);
        int first = may_match[hash % FILTER_SIZE] ? chunk_with(old, hash, at / CHUNK_BYTES) : -1;
        if (first < 0) {
            at += SHIFT_BYTES;
            continue;
        }
        int end = at + CHUNK_BYTES;
        for (int next = first + 1; next < CHUNKS && end + CHUNK_BYTES <= PAGE_BYTES; next++, end += CHUNK_BYTES)
            if (hash_chunk(key, page + end) != old->hashes[next]) break;
        if (end > PAGE_BYTES - LAST_LITERALS) end = PAGE_BYTES - LAST_LITERALS;
        to = put_sequence(to, page + done, at - done, PAGE_BYTES + at - first * CHUNK_BYTES, end - at);
        done = at = end;
    }
    return (size_t)(put_sequence(to, page + done, PAGE_BYTES - done, 0, 0) - packed);
}

/* find_difference(table, page, content). Returns the old version's LSN and the packed change, or None. */
PyObject *find_difference(PyObject *Py_UNUSED(module), PyObject *args) {
    Table table;
    u64 page;
    const u8 *content;
    Py_ssize_t size;
    if (!PyArg_ParseTuple(args, "O&O&y#", parse_table, &table, parse_page_number, &page, &content, &size) ||
        !is_page(size))
        return NULL;
    int way = table.header->clock ? way_of(set_of(&table, page), page) : -1;
    if (way < 0) return Py_NewRef(Py_None);
    const Entry *old = entry_of(&table, page, way);
    u8 packed[PACKED_BYTES_MAX(PAGE_BYTES)];
    size_t packed_size = put_difference(table.header->key, old, content, packed);
    return Py_BuildValue("(Ky#)", old->lsn, packed, (Py_ssize_t)packed_size);
}
