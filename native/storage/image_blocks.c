/* Searches layers for some pages, and packs them as the blocks of an image. layers/native_search.py describes the
 * arguments.
 *
 * The Python fallback is _write_blocks in compaction/image_writing.py, which produces the same bytes.
 */
#include "python/module.h"
#include "storage/layer_search.h"
#include "format/crc32c.h"
#include "format/packing.h"
#include "libraries.h"

enum { BLOCK_BYTES = BLOCK_PAGES * PAGE_BYTES, BLOB_BYTES_MAX = BLOCK_HEADER + PACKED_BYTES_MAX(BLOCK_BYTES) };

/* The requested pages of one block: their indexes in the search, and which places of the block they have. */
typedef struct {
    u32 first, mask;
    int from, until;
} Wanted;

static Wanted wanted_from(const Search *search, int from) {
    Wanted it = {.first = key_of(BLOBS_BLOCKS, search->asked.numbers[from]), .from = from};
    it.until = first_from(&search->asked, (u64)it.first + BLOCK_PAGES);
    for (int i = from; i < it.until; i++) it.mask |= 1u << (search->asked.numbers[i] - it.first);
    return it;
}

/* Returns the newest block that was found if it has exactly the wanted pages, all current and none empty. */
static const Entry *unchanged_block(const Search *search, Wanted wanted) {
    for (int i = wanted.from; i < wanted.until; i++)
        if (!search->pages[i].is_in_block || search->pages[i].oldest) return NULL;
    for (const Entry *block = search->blocks; block < search->blocks + search->block_count; block++)
        if (block->page == wanted.first)
            return block->mask == wanted.mask && !block->blob.at[BLOCK_EMPTIED] && block->size <= BLOB_BYTES_MAX ? block
                                                                                                                 : NULL;
    return NULL;
}

/* Unpacks the blocks that were found, oldest first, so that each place of `pages` has its newest version among them. */
static bool unpack_bases(const Search *search, u32 first, u8 *pages) {
    for (int i = search->block_count; i--;) {
        const Entry *block = &search->blocks[i];
        if (block->page != first) continue;
        u8 content[BLOCK_BYTES], *from = content;
        Input packed = {block->blob.at + BLOCK_HEADER, block->blob.left - BLOCK_HEADER};
        if (!decompress(packed, content, __builtin_popcount(block->mask & 15) * PAGE_BYTES, NULL)) return false;
        for (int place = 0; place < BLOCK_PAGES; place++) {
            if (!(block->mask >> place & 1)) continue;
            memcpy(pages + place * PAGE_BYTES, from, PAGE_BYTES);
            from += PAGE_BYTES;
        }
    }
    return true;
}

/* Applies the page's image and records to `content`, which holds its version from a block, if it has one. */
static bool assemble(const Page *page, u32 number, u8 *content) {
    if (!page->is_in_block) memset(content, 0, PAGE_BYTES);
    if (page->image.left && (extend_checksum(0, page->image.at, page->image.left) != page->image_crc ||
                             !decompress(page->image, content, PAGE_BYTES, NULL)))
        return false;
    for (const Changes *changes = page->oldest; changes; changes = changes->newer)
        if (!apply_records(changes->records, number, content, true)) return false;
    return true;
}

/* Packs one block. Returns its size, which is 0 if it keeps no page; -1 for corruption.
 * Even an image that omits empty pages keeps its first one, because a layer needs a page. */
static int pack_block(const Search *search, Wanted wanted, bool omits_empty, bool has_pages, u8 *to) {
    const Entry *same = unchanged_block(search, wanted);
    if (same) return memcpy(to, same->blob.at, same->size), (int)same->size;
    u8 pages[BLOCK_BYTES], *end = pages;
    if (!unpack_bases(search, wanted.first, pages)) return -1;
    memset(put32(to, wanted.first), 0, BLOCK_HEADER - 4);
    for (int i = wanted.from; i < wanted.until; i++) {
        u32 place = search->asked.numbers[i] - wanted.first;
        u8 *page = pages + place * PAGE_BYTES;
        if (!assemble(&search->pages[i], search->asked.numbers[i], page)) return -1;
        bool is_empty = !memcmp(page, ZERO_PAGE, PAGE_BYTES);
        if (!search->pages[i].lsn || (is_empty && omits_empty && (has_pages || end > pages))) continue;
        put64(to + BLOCK_LSNS + 8 * place, search->pages[i].lsn);
        to[BLOCK_EMPTIED] += is_empty;
        if (end != page) memcpy(end, page, PAGE_BYTES);
        end += PAGE_BYTES;
    }
    if (end == pages) return 0;
    return BLOCK_HEADER + (int)compress(lz4.stream, pages, (int)(end - pages), NULL, to + BLOCK_HEADER);
}

/* Writes the index entry of a packed block, and returns the number of its pages. */
static int put_entry(u8 *entry, const u8 *blob, int size, u64 offset) {
    u64 newest = 0;
    u32 mask = 0;
    for (int place = 0; place < BLOCK_PAGES; place++) {
        u64 lsn = get64(blob + BLOCK_LSNS + 8 * place);
        mask |= (u32)(lsn != 0) << place;
        if (lsn > newest) newest = lsn;
    }
    entry = put32(put32(entry, get32(blob)), extend_checksum(0, blob, (size_t)size));
    put32(put32(put64(put64(entry, offset), newest), (u32)size), mask);
    return __builtin_popcount(mask);
}

/* Builds a layer_file.IndexedBlobs. */
static PyObject *encode_blocks(const Search *search, PyObject *target) {
    u64 offset, pages = 0, emptied = 0;
    int omits_empty, has_pages, size = 0;
    if (!PyArg_ParseTuple(target, "Kpp", &offset, &omits_empty, &has_pages) || !lz4.stream) return NULL;
    u8 entries[READ_PAGES_MAX * ENTRY_BYTES], *entry = entries;
    u8 *blobs = PyMem_Malloc((size_t)search->asked.count * BLOB_BYTES_MAX), *to = blobs;
    if (!blobs) return PyErr_NoMemory();
    for (int from = 0; from < search->asked.count && size >= 0;) {
        Wanted wanted = wanted_from(search, from);
        from = wanted.until;
        if ((size = pack_block(search, wanted, omits_empty, has_pages || pages, to)) <= 0) continue;
        pages += (u64)put_entry(entry, to, size, offset + (u64)(to - blobs));
        emptied += to[BLOCK_EMPTIED];
        entry += ENTRY_BYTES;
        to += size;
    }
    PyObject *result =
        size < 0 ? NULL : Py_BuildValue("(y#y#KK)", blobs, to - blobs, entries, entry - entries, pages, emptied);
    PyMem_Free(blobs);
    return result;
}

PyObject *pack_blocks(PyObject *Py_UNUSED(module), PyObject *grant) { return with_pages_found(grant, encode_blocks); }
