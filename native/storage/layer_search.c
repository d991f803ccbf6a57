#include "storage/layer_search.h"
#include "python/fields.h"
#include "python/page_arguments.h"
#include "format/crc32c.h"
#include "format/records.h"

void begin_search(Search *search) {
    ASSERT(search->asked.count > 0 && search->asked.count <= READ_PAGES_MAX);
    memset(search->pages, 0, (size_t)search->asked.count * sizeof(Page));
    search->change_count = search->block_count = 0;
}

void list_wanted(Search *search) {
    search->wanted.count = 0;
    for (int i = 0; i < search->asked.count; i++)
        if (search->pages[i].state == WANTED) search->wanted.numbers[search->wanted.count++] = search->asked.numbers[i];
}

Page *wanted_page(Search *search, u64 number) {
    int index = index_of(&search->asked, number);
    return index >= 0 && search->pages[index].state == WANTED ? &search->pages[index] : NULL;
}

/* Collecting a page's records and base image from blobs */

void add_changes(Search *search, Page *page, Input records, u64 last_lsn) {
    ASSERT(page->state == WANTED);
    page->records_size += records.left;
    if (records.left < RECORD_HEADER || (page->oldest && last_lsn >= page->first_lsn) ||
        page->records_size > search->records_bytes_max || search->change_count == CHANGES_MAX) {
        page->state = UNUSUAL;
        return;
    }
    if (!page->oldest) page->lsn = last_lsn;
    search->changes[search->change_count] = (Changes){records, page->oldest};
    page->oldest = &search->changes[search->change_count++];
    page->first_lsn = get64(records.at);
    if (!get64(records.at + RECORD_PAGE_PREV) || records.at[RECORD_FLAGS] & FLAG_WHOLE_PAGE) page->state = COMPLETE;
}

/* Completes the page with its base version, which is an image or is in a block. */
static void add_base(Page *page, u64 lsn) {
    ASSERT(page->state == WANTED);
    page->state = page->oldest && page->first_lsn <= lsn ? UNUSUAL : COMPLETE;
    if (!page->oldest) page->lsn = lsn;
}

static bool take_records(Search *search, Page *page, const Entry *entry) {
    Input records = entry->blob;
    if (records.left < RECORD_HEADER) return false;
    u64 first = get64(records.at), first_size = RECORD_HEADER + (u64)get32(records.at + RECORD_SIZE);
    /* If the last record comes first, it is a full-page image, and older records follow it. */
    bool has_older = first == entry->lsn && first_size < records.left;
    if (has_older) records.left = first_size;
    if (all_count(search, first, entry->lsn))
        add_changes(search, page, records, entry->lsn);
    else if (has_older || (first != entry->lsn && first <= search->read_lsn))
        page->state = UNUSUAL;
    return true;
}

static bool take_block(Search *search, const Entry *entry) {
    bool is_used = false;
    if (entry->blob.left < BLOCK_HEADER || get32(entry->blob.at) != entry->page) return false;
    for (int place = 0; place < BLOCK_PAGES; place++) {
        Page *page = entry->mask >> place & 1 ? wanted_page(search, (u64)entry->page + (u64)place) : NULL;
        if (!page) continue;
        add_base(page, get64(entry->blob.at + BLOCK_LSNS + 8 * place));
        page->is_in_block = is_used = true;
    }
    ASSERT(!is_used || search->block_count < READ_PAGES_MAX);
    if (is_used) search->blocks[search->block_count++] = *entry;
    return true;
}

bool take_blob(Search *search, const Layer *layer, const Entry *entry) {
    if (extend_checksum(0, entry->blob.at, entry->blob.left) != entry->crc) return false;
    if (layer->blobs == BLOBS_BLOCKS) return take_block(search, entry);
    Page *page = wanted_page(search, entry->page);
    if (!page) return false;
    if (layer->blobs == BLOBS_RECORDS) return take_records(search, page, entry);
    page->image = entry->blob;
    page->image_crc = entry->crc;
    add_base(page, entry->lsn);
    return true;
}

int count_close_blobs(const Search *search, const Entry *entries, int count) {
    u64 start = entries->offset, end = start + entries->size;
    int after = 1;
    for (; after < count && entries[after].offset - end <= search->gap_bytes && end - start < search->read_bytes;
         after++)
        end = entries[after].offset + entries[after].size;
    return after;
}

static bool read_blobs(Search *search, const Layer *layer, Entry *entries, int count) {
    for (int at = 0, after; at < count; at = after) {
        after = at + count_close_blobs(search, entries + at, count - at);
        u64 start = entries[at].offset, end = entries[after - 1].offset + entries[after - 1].size;
        if (start > INT64_MAX / 2) return false;
        PyObject *bytes = PyObject_CallFunction(layer->read, "KK", start, end - start);
        Input data;
        if (!append_new(search->kept, bytes) || !open_input(bytes, &data) || data.left != end - start) return false;
        for (Entry *entry = entries + at; entry < entries + after; entry++) {
            entry->blob = (Input){data.at + (entry->offset - start), entry->size};
            if (!take_blob(search, layer, entry)) return false;
        }
    }
    return true;
}

/* The index of a layer */

/* The same as LayerReader.may_have. Returns -1 with an exception set. */
static int may_have(PyObject *holes, u32 first, u32 last) {
    Py_buffer buffer;
    if (PyObject_GetBuffer(holes, &buffer, PyBUF_SIMPLE) < 0) return -1;
    Input ends = {buffer.buf, (size_t)buffer.len};
    size_t at = count_up_to(ends, 8, first);
    bool found = !(at & 1) || at >= ends.left / 8 || last >= get64(ends.at + 8 * at);
    PyBuffer_Release(&buffer);
    return found;
}

/* Adds the entry for a wanted page to `found`, if block `number` of the index has one. Otherwise records the hole. */
static bool find_entry(Search *search, const Layer *layer, Input entries, size_t number, u32 page, Entry *found,
                       int *count) {
    u32 key = key_of(layer->blobs, page);
    size_t place = count_up_to(entries, ENTRY_BYTES, key);
    if (!place) return false;
    const u8 *at = entries.at + (place - 1) * ENTRY_BYTES;
    if (get32(at) == key) {
        Entry entry = entry_at(at);
        bool has_page = layer->blobs != BLOBS_BLOCKS || entry.mask >> (page - key) & 1;
        if (has_page && !(*count && found[*count - 1].page == key)) found[(*count)++] = entry;
        return true;
    }
    bool is_last = place == entries.left / ENTRY_BYTES;
    if (is_last && number + 1 == layer->sparse.left / 4) return true;
    u32 first = get32(at) + 1, after = get32(is_last ? layer->sparse.at + 4 * (number + 1) : at + ENTRY_BYTES);
    if (after - first < search->hole_pages) return true;
    int is_new = may_have(layer->holes, first, first);
    if (is_new <= 0) return is_new == 0;
    PyObject *result = PyObject_CallFunction(layer->note_hole, "II", first, after);
    Py_XDECREF(result);
    return result != NULL;
}

/* The Bloom filter of an index block has one hash function, and is built when the block is first read. Its last byte
 * says so. */
enum { FILTER_BYTES = 256, FILTER_BITS = 2039 };

static u8 *filter_of(const Layer *layer, size_t number) {
    bool has = layer->filters && layer->blobs == BLOBS_RECORDS &&
               number < (size_t)PyByteArray_Size(layer->filters) / FILTER_BYTES;
    return has ? (u8 *)PyByteArray_AsString(layer->filters) + number * FILTER_BYTES : NULL;
}

static bool excludes(const u8 *filter, u32 page) {
    u32 bit = page % FILTER_BITS;
    return filter && filter[FILTER_BYTES - 1] && !(filter[bit / 8] >> bit % 8 & 1);
}

static void build_filter(u8 *filter, Input entries) {
    if (!filter || filter[FILTER_BYTES - 1]) return;
    for (const u8 *entry; (entry = take(&entries, ENTRY_BYTES));) {
        u32 bit = get32(entry) % FILTER_BITS;
        filter[bit / 8] |= (u8)(1 << bit % 8);
    }
    filter[FILTER_BYTES - 1] = 1;
}

static bool find_entries(Search *search, const Layer *layer, Entry *found, int *count) {
    const Pages *wanted = &search->wanted;
    for (int i = 0; i < wanted->count;) {
        size_t after = count_up_to(layer->sparse, 4, key_of(layer->blobs, wanted->numbers[i]));
        u64 end = after < layer->sparse.left / 4 ? get32(layer->sparse.at + 4 * after) : 1ULL << 32;
        if (!after || excludes(filter_of(layer, after - 1), wanted->numbers[i])) {
            i++;
            continue;
        }
        PyObject *bytes = PyObject_CallFunction(layer->index_block, "n", (Py_ssize_t)after - 1);
        Input entries = {NULL, 0};
        bool is_ok = bytes && open_input(bytes, &entries);
        if (is_ok) build_filter(filter_of(layer, after - 1), entries);
        do is_ok = is_ok && find_entry(search, layer, entries, after - 1, wanted->numbers[i], found, count);
        while (++i < wanted->count && key_of(layer->blobs, wanted->numbers[i]) < end);
        Py_XDECREF(bytes);
        if (!is_ok) return false;
    }
    return true;
}

static bool parse_handle(PyObject *handle, Layer *it) {
    if (!(GET_FIELD(handle, it, blobs) && GET_FIELD(handle, it, sparse) && GET_FIELD(handle, it, index_block) &&
          GET_FIELD(handle, it, note_hole) && GET_FIELD(handle, it, read) && GET_FIELD(handle, it, filters)))
        return false;
    if (!PyByteArray_Check(it->filters)) it->filters = NULL;
    return true;
}

static bool look_in(Search *search, PyObject *handle) {
    Layer layer;
    const Pages *wanted = &search->wanted;
    /* Most layers have none of the pages. This test is enough for all kinds of blobs, and comes before any other work.
     */
    int is_near = GET_FIELD(handle, &layer, holes) ? may_have(layer.holes, key_of(BLOBS_BLOCKS, wanted->numbers[0]),
                                                              wanted->numbers[wanted->count - 1])
                                                   : -1;
    if (is_near <= 0) return is_near == 0;
    if (!parse_handle(handle, &layer) || layer.blobs == BLOBS_UNKNOWN) return false;
    Entry entries[READ_PAGES_MAX];
    int count = 0;
    if (!find_entries(search, &layer, entries, &count) || !read_blobs(search, &layer, entries, count)) return false;
    if (count) list_wanted(search);
    return true;
}

static bool look_in_all(Search *search, PyObject *handles) {
    bool is_ok = PyIter_Check(handles);
    for (PyObject *handle; is_ok && search->wanted.count && (handle = PyIter_Next(handles)); Py_DECREF(handle))
        is_ok = look_in(search, handle);
    return is_ok && !PyErr_Occurred();
}

/* Results that come from Python */

/* Adds the changes that are in memory. `newer` maps pages to PageChanges. */
static bool begin_with(Search *search, PyObject *newer) {
    PyObject *number, *changes, *bytes;
    for (Py_ssize_t at = 0; PyDict_Next(newer, &at, &number, &changes);) {
        u64 last_lsn;
        Input records;
        if (!get_u64(changes, INTERNED("last_lsn"), &last_lsn) || !get_object(changes, INTERNED("data"), &bytes) ||
            !open_input(bytes, &records))
            return false;
        Page *page = wanted_page(search, PyLong_AsUnsignedLongLong(number));
        if (!page || PyList_Append(search->kept, bytes) < 0) return false;
        add_changes(search, page, records, last_lsn);
    }
    return true;
}

/* Completes the pages in `known`, which maps them to PageParts. */
static bool complete_with(Search *search, PyObject *known) {
    PyObject *number, *parts;
    Changes *spare = search->spare;
    for (Py_ssize_t at = 0; PyDict_Next(known, &at, &number, &parts);) {
        int index = index_of(&search->asked, PyLong_AsUnsignedLongLong(number));
        if (index < 0) return false;
        Page *page = &search->pages[index];
        *page = (Page){.state = COMPLETE, .oldest = &spare[index]};
        spare[index].newer = NULL;
        if (!(GET_FIELD(parts, page, lsn) && GET_FIELD(parts, page, image) && GET_FIELD(parts, page, image_crc) &&
              GET_FIELD(parts, &spare[index], records)) ||
            PyList_Append(search->kept, parts) < 0)
            return false;
        page->records_size = spare[index].records.left;
    }
    return true;
}

static bool complete_unusual(Search *search, PyObject *read_singly) {
    PyObject *numbers = PyList_New(0);
    bool is_ok = numbers != NULL;
    for (int i = 0; is_ok && i < search->asked.count; i++)
        if (search->pages[i].state == UNUSUAL)
            is_ok = append_new(numbers, PyLong_FromUnsignedLong(search->asked.numbers[i]));
    if (is_ok && PyList_Size(numbers)) {
        PyObject *known = PyObject_CallFunctionObjArgs(read_singly, numbers, NULL);
        is_ok =
            known && PyDict_Check(known) && PyDict_Size(known) == PyList_Size(numbers) && complete_with(search, known);
        Py_XDECREF(known);
    }
    Py_XDECREF(numbers);
    return is_ok;
}

/* Searching */

static PyObject *search_and_encode(Search *search, PyObject *grant, Encode encode) {
    struct {
        PyObject *target, *pages, *known, *newer, *layers, *read_singly;
    } it;
    if (!(GET_FIELD(grant, &it, target) && GET_LIST(grant, &it, pages) && GET_DICT(grant, &it, known) &&
          GET_DICT(grant, &it, newer) && GET_FIELD(grant, &it, layers) && GET_FIELD(grant, &it, read_singly) &&
          GET_FIELD(grant, search, read_lsn) && GET_FIELD(grant, search, annulled) &&
          GET_FIELD(grant, search, records_bytes_max) && GET_FIELD(grant, search, gap_bytes) &&
          GET_FIELD(grant, search, read_bytes) && GET_FIELD(grant, search, hole_pages) &&
          parse_pages(it.pages, &search->asked)))
        return NULL;
    begin_search(search);
    if (!complete_with(search, it.known) || !begin_with(search, it.newer)) return NULL;
    list_wanted(search);
    return look_in_all(search, it.layers) && complete_unusual(search, it.read_singly) ? encode(search, it.target)
                                                                                      : NULL;
}

PyObject *with_pages_found(PyObject *grant, Encode encode) {
    Search *search = PyMem_Malloc(sizeof *search);
    if (!search) return PyErr_NoMemory();
    PyObject *result = (search->kept = PyList_New(0)) ? search_and_encode(search, grant, encode) : NULL;
    Py_XDECREF(search->kept);
    PyMem_Free(search);
    return result || PyErr_Occurred() ? result : Py_NewRef(Py_None);
}
