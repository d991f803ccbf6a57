/* Verifies the frames of a message, and sorts their records for a layer. native_log.py names the Python
 * fallbacks.
 *
 * Corrupt or unusual input yields None. The fallback then decodes it, and reports any error.
 */
#include "python/module.h"
#include "format/frames.h"
#include "format/layer.h"
#include "format/records.h"

/* Consumes the next frame. Returns NULL unless it is valid. */
static const u8 *take_frame(Input *input, u64 body_bytes_max) {
    const u8 *frame = take(input, FRAME_HEADER);
    if (!frame || memcmp(frame, FRAME_BEGIN, sizeof FRAME_BEGIN)) return NULL;
    u64 body_size = get32(frame + FRAME_BODY_SIZE), first = get64(frame + FRAME_FIRST);
    if (!body_size || body_size > body_bytes_max || !take(input, body_size)) return NULL;
    if (get64(frame + FRAME_PREV) >= first || first > get64(frame + FRAME_LAST)) return NULL;
    return frame_checksum(frame) == get32(frame + FRAME_CRC) ? frame : NULL;
}

PyObject *read_log(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *message;
    u64 body_bytes_max, vdl, read_floor;
    Input input, rest;
    if (!PyArg_ParseTuple(args, "SK", &message, &body_bytes_max) || !open_input(message, &input)) return NULL;
    if (!parse_append(input, &vdl, &read_floor, &rest) || !rest.left) return Py_NewRef(Py_None);
    PyObject *frames = PyList_New(0);
    while (frames && rest.left) {
        const u8 *frame = take_frame(&rest, body_bytes_max);
        if (!frame || !append_new(frames, PyBytes_FromStringAndSize((const char *)frame, rest.at - frame)))
            Py_CLEAR(frames);
    }
    if (frames) return Py_BuildValue("(NKK)", frames, vdl, read_floor);
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

/* Multiplies two polynomials modulo that of CRC-32C. The highest bit stands for x^0. */
static u32 multiply(u32 left, u32 right) {
    u32 product = 0;
    for (; left; left <<= 1, right = right >> 1 ^ (-(right & 1) & 0x82F63B78)) product ^= -(left >> 31) & right;
    return product;
}

/* Given the XOR of two checksums, returns their XOR after both were extended over the same `size` bytes. */
static u32 difference_after(u32 difference, size_t size) {
    for (u32 power = 1u << (31 - 8); size; size >>= 1, power = multiply(power, power))
        if (size & 1) difference = multiply(difference, power);
    return difference;
}

/* Extends a checksum over a valid frame. The frame's own checksum covers its body, so this reads only its header. */
PyObject *extend_over_frame(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *frame;
    u32 before;
    Input body;
    if (!PyArg_ParseTuple(args, "IS", &before, &frame) || !open_input(frame, &body)) return NULL;
    const u8 *header = take(&body, FRAME_HEADER);
    if (!header || get32(header + FRAME_BODY_SIZE) != body.left) return Py_NewRef(Py_None);
    u32 difference = extend_checksum(before, header, FRAME_HEADER) ^ extend_checksum(0, header, FRAME_CRC);
    return PyLong_FromUnsignedLong(get32(header + FRAME_CRC) ^ difference_after(difference, body.left));
}

typedef struct {
    const u8 *bytes;
    size_t size;
    u64 offset; /* in the bulk file; 0 if the file lacks the record */
    u32 page;
} Record;

typedef struct {
    Record *items;
    size_t count, capacity;
    size_t taken; /* by `next_blobs` */
    u64 commit_lsn, commit_us; /* of the last commit that ends among them */
    PyObject *frames; /* a tuple, which keeps their bytes alive */
} Records;

static const char RECORDS_CAPSULE[] = "sorted records";

static bool add_record(Records *records, Record record) {
    if (records->count == records->capacity) {
        Record *items = PyMem_Realloc(records->items, (2 * records->capacity + 1024) * sizeof *items);
        if (!items) return PyErr_NoMemory();
        records->items = items, records->capacity = 2 * records->capacity + 1024;
    }
    records->items[records->count++] = record;
    return true;
}

/* Lists the records of a frame. Returns false, without an exception, if its body is malformed. */
static bool list_records(PyObject *frame, u64 start, Records *records) {
    Input input;
    const u8 *begin = open_input(frame, &input) ? take(&input, FRAME_HEADER) : NULL;
    if (!begin) return false;
    while (input.left) {
        const u8 *header = take(&input, RECORD_HEADER);
        if (!header || !take(&input, get32(header + RECORD_SIZE))) return false;
        if (header[RECORD_FLAGS] & FLAG_CPL && get32(header + RECORD_SIZE) < COMMIT_STAMP_BYTES) return false;
        if (header[RECORD_FLAGS] & FLAG_CPL && get64(header) > records->commit_lsn)
            records->commit_lsn = get64(header), records->commit_us = get64(header + RECORD_HEADER);
        u64 offset = start ? start + (u64)(header - begin) : 0;
        Record record = {header, (size_t)(input.at - header), offset, get32(header + RECORD_PAGE)};
        if (!add_record(records, record)) return false;
    }
    return true;
}

/* Sorts by page, and keeps the order of each page's records (radix sort). */
static bool sort_by_page(Records *records) {
    enum { BITS = 11, DIGITS = 1 << BITS };
    Record *spare = PyMem_Malloc(records->count * sizeof *spare);
    if (!spare) return PyErr_NoMemory();
    for (int shift = 0; shift < 32; shift += BITS) {
        size_t starts[DIGITS + 1] = {0};
        Record *items = records->items;
        for (size_t i = 0; i < records->count; i++) starts[(items[i].page >> shift) % DIGITS + 1]++;
        for (int i = 0; i < DIGITS; i++) starts[i + 1] += starts[i];
        for (size_t i = 0; i < records->count; i++) spare[starts[(items[i].page >> shift) % DIGITS]++] = items[i];
        records->items = spare, records->capacity = records->count;
        spare = items;
    }
    PyMem_Free(spare);
    return true;
}

/* Lists the records of the frames by page. `starts` has the frames' offsets in a bulk file, or is None. */
static bool list_by_page(Records *records, PyObject *starts) {
    for (Py_ssize_t i = 0; i < PyTuple_Size(records->frames); i++) {
        PyObject *number = starts == Py_None ? NULL : PyList_GetItem(starts, i);
        u64 start = number ? PyLong_AsUnsignedLongLong(number) : 0;
        if (PyErr_Occurred() || !list_records(PyTuple_GetItem(records->frames, i), start, records)) return false;
    }
    return records->count && sort_by_page(records);
}

/* The records of one page, which form one blob of the layer. */
typedef struct {
    const Record *first;
    size_t count, size;
    bool stays; /* the blob is already in the bulk file */
} Blob;

static Blob blob_at(const Records *records, size_t at) {
    ASSERT(at < records->count);
    Blob blob = {.first = &records->items[at]};
    while (at + blob.count < records->count && blob.first[blob.count].page == blob.first->page)
        blob.size += blob.first[blob.count++].size;
    blob.stays = blob.count == 1 && blob.first->offset;
    return blob;
}

static void free_records(PyObject *capsule) {
    Records *records = PyCapsule_GetPointer(capsule, RECORDS_CAPSULE);
    Py_XDECREF(records->frames);
    PyMem_Free(records->items);
    PyMem_Free(records);
}

/* Returns a capsule for `next_blobs`, the size of the blobs that stay, and the last commit. A page with `chain_max`
 * records is unusual. */
PyObject *sort_frames(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *frames, *starts;
    u64 chain_max, used_bytes = 0;
    if (!PyArg_ParseTuple(args, "O!OK", &PyList_Type, &frames, &starts, &chain_max)) return NULL;
    Records *records = PyMem_Calloc(1, sizeof *records);
    PyObject *capsule = records ? PyCapsule_New(records, RECORDS_CAPSULE, free_records) : PyErr_NoMemory();
    if (!capsule) return PyMem_Free(records), NULL;
    bool is_usual = (records->frames = PyList_AsTuple(frames)) && list_by_page(records, starts);
    for (size_t at = 0; is_usual && at < records->count;) {
        Blob blob = blob_at(records, at);
        at += blob.count, used_bytes += blob.stays ? blob.size : 0;
        is_usual = blob.count < chain_max;
    }
    if (is_usual) return Py_BuildValue("(NK(KK))", capsule, used_bytes, records->commit_lsn, records->commit_us);
    Py_DECREF(capsule);
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

/* Where the next blob and its index entry go. */
typedef struct {
    u8 *blob, *entry;
    u64 offset, emptied;
    Input packed_zeros;
} Output;

static void put_blob(Output *out, Blob blob) {
    const u8 *bytes = blob.stays ? blob.first->bytes : out->blob;
    u64 offset = blob.stays ? blob.first->offset : out->offset;
    for (const Record *each = blob.first; !blob.stays && each < blob.first + blob.count; each++) {
        memcpy(out->blob, each->bytes, each->size);
        out->blob += each->size, out->offset += each->size;
    }
    u8 *to = put64(put32(put32(out->entry, blob.first->page), extend_checksum(0, bytes, blob.size)), offset);
    out->entry = put32(put32(put64(to, get64(blob.first[blob.count - 1].bytes)), (u32)blob.size), 0);
    Input zeros = out->packed_zeros;
    out->emptied += blob.size >= zeros.left && !memcmp(bytes + blob.size - zeros.left, zeros.at, zeros.left);
}

/* Takes pages until their new blobs have `wanted_bytes`. Returns a layer_file.IndexedBlobs, or None after the last
 * page. */
PyObject *next_blobs(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *capsule, *packed_zeros;
    u64 wanted_bytes, size = 0, pages = 0;
    Output out = {.emptied = 0};
    if (!PyArg_ParseTuple(args, "OKKS", &capsule, &out.offset, &wanted_bytes, &packed_zeros)) return NULL;
    Records *records = PyCapsule_GetPointer(capsule, RECORDS_CAPSULE);
    if (!records || !open_input(packed_zeros, &out.packed_zeros)) return NULL;
    for (size_t at = records->taken; at < records->count && (!pages || size < wanted_bytes); pages++) {
        Blob blob = blob_at(records, at);
        at += blob.count, size += blob.stays ? 0 : blob.size;
    }
    if (!pages) return Py_NewRef(Py_None);
    PyObject *blobs = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)size);
    PyObject *entries = blobs ? PyBytes_FromStringAndSize(NULL, (Py_ssize_t)(pages * ENTRY_BYTES)) : NULL;
    if (!entries) return Py_XDECREF(blobs), NULL;
    out.blob = (u8 *)PyBytes_AsString(blobs), out.entry = (u8 *)PyBytes_AsString(entries);
    for (u64 i = 0; i < pages; i++) {
        Blob blob = blob_at(records, records->taken);
        records->taken += blob.count;
        put_blob(&out, blob);
    }
    return Py_BuildValue("(NNKK)", blobs, entries, pages, out.emptied);
}
