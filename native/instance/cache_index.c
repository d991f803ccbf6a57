/* The local cache's work for the pages of a commit: reads their old versions, invalidates them, and admits the new
 * ones. local/index.py describes the index, and native_pages.py names the Python fallbacks.
 */
#include "instance/page_file.h"
#include "python/fields.h"
#include "python/module.h"
#include "python/page_arguments.h"
#include "libraries.h"

#include <sys/uio.h>

enum { RUN_PAGES_MAX = 16 };

/* places.LentCache. Its arrays cannot be resized while it is open. */
typedef struct {
    PageFile file;
    u64 slots, length; /* the slots from `length` on are unused, and not in the arrays */
    Py_buffer tags, hashes, lsns, used;
} Index;

/* Call `close_index` afterwards, also after a failure. */
static bool open_index(PyObject *tuple, Index *it) {
    *it = (Index){.slots = 0};
    if (!(PARSE_FIELD(tuple, file, parse_page_file, &it->file) && GET_FIELD(tuple, it, slots) &&
          GET_FIELD(tuple, it, tags) && GET_FIELD(tuple, it, hashes) && GET_FIELD(tuple, it, lsns) &&
          GET_FIELD(tuple, it, used)))
        return false;
    it->length = (u64)it->used.len;
    bool fits =
        it->tags.len == 4 * it->used.len && it->hashes.len == 8 * it->used.len && it->lsns.len == it->hashes.len;
    return (fits && it->slots && xxh3) ||
           PyErr_Format(PyExc_ValueError, "the index is not valid, or there is no xxhash");
}

/* Returns the result, or drops it after an exception. */
static PyObject *close_index(Index *index, PyObject *result) {
    PyBuffer_Release(&index->tags);
    PyBuffer_Release(&index->hashes);
    PyBuffer_Release(&index->lsns);
    PyBuffer_Release(&index->used);
    if (PyErr_Occurred()) Py_CLEAR(result);
    return result;
}

/* The slot of one page. The pointers are NULL if it is not in the arrays, or after an exception. */
typedef struct {
    u64 number, wanted_tag;
    u8 *tag, *hash, *lsn, *used;
} Slot;

static Slot slot_of(const Index *index, PyObject *number) {
    u64 page = PyErr_Occurred() ? 0 : PyLong_AsUnsignedLongLong(number), at = page % index->slots;
    if (PyErr_Occurred() || at >= index->length) return (Slot){.tag = NULL};
    return (Slot){
        .number = at,
        .wanted_tag = page / index->slots + 1,
        .tag = (u8 *)index->tags.buf + 4 * at,
        .hash = (u8 *)index->hashes.buf + 8 * at,
        .lsn = (u8 *)index->lsns.buf + 8 * at,
        .used = (u8 *)index->used.buf + at,
    };
}

static bool has_its_page(Slot slot) { return slot.tag && get32(slot.tag) == slot.wanted_tag; }

/* Returns the page in a slot that was read, or NULL if it is corrupt or has no LSN. */
static PyObject *verified_page(PageFile file, Slot slot, const u8 *stored) {
    u8 plain[PAGE_BYTES];
    if (file.decrypt != Py_None && !decrypt_page(file, slot.number, stored, plain)) return NULL;
    const u8 *page = file.decrypt == Py_None ? stored : plain;
    bool is_known = get64(slot.lsn) && xxh3(page, PAGE_BYTES) == get64(slot.hash);
    return is_known ? PyBytes_FromStringAndSize((const char *)page, PAGE_BYTES) : NULL;
}

/* Adds the versions of the cached pages from `first` on that lie in adjacent slots. Returns how many pages it has
 * passed. */
static int read_run(const Index *index, PyObject *pages, Py_ssize_t first, PyObject *found) {
    Slot slots[RUN_PAGES_MAX];
    int count = 0;
    for (; count < RUN_PAGES_MAX && first + count < PyTuple_Size(pages); count++) {
        slots[count] = slot_of(index, PyTuple_GetItem(pages, first + count));
        if (!has_its_page(slots[count]) || slots[count].number != slots[0].number + (u64)count) break;
    }
    u8 stored[RUN_PAGES_MAX * SLOT_BYTES_MAX];
    if (!count || !read_slots(index->file, slots[0].number, count, stored, RWF_NOWAIT)) return count ?: 1;
    for (int i = 0; i < count && !PyErr_Occurred(); i++) {
        PyObject *page = verified_page(index->file, slots[i], stored + (u64)i * index->file.slot_bytes);
        PyObject *version = page ? Py_BuildValue("(KN)", get64(slots[i].lsn), page) : NULL;
        if (version) PyDict_SetItem(found, PyTuple_GetItem(pages, first + i), version);
        Py_XDECREF(version);
    }
    return count;
}

PyObject *read_versions(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *lent, *pages;
    if (!PyArg_ParseTuple(args, "OO!", &lent, &PyTuple_Type, &pages)) return NULL;
    Index index;
    PyObject *found = open_index(lent, &index) ? PyDict_New() : NULL;
    for (Py_ssize_t at = 0; !PyErr_Occurred() && at < PyTuple_Size(pages);) at += read_run(&index, pages, at, found);
    return close_index(&index, found);
}

PyObject *forget_pages(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *lent, *pages;
    if (!PyArg_ParseTuple(args, "OO!", &lent, &PyTuple_Type, &pages)) return NULL;
    Index index;
    PyObject *cached = open_index(lent, &index) ? PyList_New(0) : NULL;
    for (Py_ssize_t at = 0; !PyErr_Occurred() && at < PyTuple_Size(pages); at++) {
        Slot slot = slot_of(&index, PyTuple_GetItem(pages, at));
        if (!has_its_page(slot)) continue;
        put32(slot.tag, *slot.used = 0);
        PyList_Append(cached, PyTuple_GetItem(pages, at));
    }
    return close_index(&index, cached);
}

/* Returns whether a page gets its slot. A recently used page keeps it against one other. */
static bool wins(Slot slot, bool may_grow) {
    if (!get32(slot.tag)) return may_grow || get64(slot.hash);
    bool is_defended = *slot.used && !has_its_page(slot);
    if (is_defended) *slot.used = 0;
    return !is_defended;
}

/* Enters a Version into its slot, and returns the piece that must be written. */
static PyObject *enter_version(Slot slot, PyObject *version) {
    u64 lsn;
    PyObject *data;
    Input page;
    if (!parse_version(version, &lsn, &data) || !open_input(data, &page)) return NULL;
    if (page.left != PAGE_BYTES || slot.wanted_tag > UINT32_MAX)
        return PyErr_Format(PyExc_ValueError, "the page does not fit slot %llu", slot.number);
    put32(slot.tag, (u32)slot.wanted_tag);
    put64(slot.hash, xxh3(page.at, PAGE_BYTES));
    put64(slot.lsn, lsn);
    *slot.used = 1;
    return Py_BuildValue("(KO)", slot.number * PAGE_BYTES, data);
}

PyObject *admit_pages(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *lent, *versions, *page, *version;
    int may_grow;
    if (!PyArg_ParseTuple(args, "OO!p", &lent, &PyDict_Type, &versions, &may_grow)) return NULL;
    Index index;
    PyObject *pieces = open_index(lent, &index) ? PyList_New(0) : NULL;
    u64 added = 0;
    for (Py_ssize_t at = 0; !PyErr_Occurred() && PyDict_Next(versions, &at, &page, &version);) {
        Slot slot = slot_of(&index, page);
        if (!slot.tag || !wins(slot, may_grow)) continue;
        added += !get32(slot.tag);
        append_new(pieces, enter_version(slot, version));
    }
    return close_index(&index, pieces) ? Py_BuildValue("(NK)", pieces, added) : NULL;
}
