/* Encodes the pages of a commit as log frames. writing/commit_framing.py names the Python fallback, which produces the
 * same bytes. */
#include "python/fields.h"
#include "python/module.h"
#include "python/page_arguments.h"
#include "format/frames.h"
#include "format/packing.h"
#include "libraries.h"

enum { RECORD_BYTES_MAX = RECORD_HEADER + COMMIT_STAMP_BYTES + PACKED_BYTES_MAX(PAGE_BYTES) };

/* A changed page. Its LSN is the commit's first LSN plus its index. */
typedef struct {
    u64 page, group, page_prev_lsn;
    const u8 *before, *after; /* `before` is NULL if the old version is not at hand */
    Input difference; /* the packed change in that case; without one, the record is a full-page image */
    bool is_framed;
} Change;

typedef struct {
    u64 volume, epoch, pages_per_group, first_lsn, vdl;
    u64 whole_one_in, large_change_bytes, body_bytes_max;
    PyObject *pages, *versions, *differences, *next_stamp, *chain_of; /* borrowed */
    bool releases_gil;
    PyThreadState *thread; /* while the GIL is released */
    void *lz4_stream;
    Input stamp;
    Change *changes;
    Py_ssize_t count;
    u8 *frame; /* space for one frame and one more record */
    PyObject *frames;
} Commit;

static void release_gil(Commit *commit) {
    if (commit->releases_gil) commit->thread = PyEval_SaveThread();
}

static void take_gil(const Commit *commit) {
    if (commit->releases_gil) PyEval_RestoreThread(commit->thread);
}

static const u8 *content_of(PyObject *bytes) {
    Input input;
    if (!open_input(bytes, &input)) return NULL;
    return input.left == PAGE_BYTES ? input.at
                                    : (const u8 *)PyErr_Format(PyExc_ValueError, "%zu bytes are no page", input.left);
}

/* Describes the change of one page. `version` is None or a Version. */
static bool parse_change(PyObject *page, PyObject *content, PyObject *version, Change *change) {
    *change = (Change){.page = PyLong_AsUnsignedLongLong(page)};
    if (PyErr_Occurred() || !version || !(change->after = content_of(content))) return false;
    if (!change->page) return PyErr_Format(PyExc_ValueError, "there is no page 0");
    if (version == Py_None) return true;
    if (!parse_version(version, &change->page_prev_lsn, &content)) return false;
    return !change->page_prev_lsn || (change->before = content_of(content));
}

static bool parse_difference(const Commit *commit, PyObject *page, Change *change) {
    PyObject *difference = PyDict_GetItemWithError(commit->differences, page), *packed;
    if (!difference) return !PyErr_Occurred();
    if (!parse_version(difference, &change->page_prev_lsn, &packed) || !open_input(packed, &change->difference))
        return false;
    bool fits = change->difference.left && change->difference.left < PAGE_BYTES;
    return (fits && change->page_prev_lsn) || PyErr_Format(PyExc_ValueError, "a difference is not valid");
}

/* Fills `commit->changes`, and appends their page numbers to `changed`. */
static bool find_changes(Commit *commit, PyObject *changed) {
    PyObject *page, *content;
    for (Py_ssize_t position = 0, i = 0; PyDict_Next(commit->pages, &position, &page, &content); i++) {
        Change *change = &commit->changes[commit->count];
        if (!parse_change(page, content, PyList_GetItem(commit->versions, i), change)) return false;
        if (!change->before && !parse_difference(commit, page, change)) return false;
        if (change->before && !memcmp(change->before, change->after, PAGE_BYTES)) continue;
        change->group = (change->page - 1) / commit->pages_per_group;
        commit->count++;
        if (PyList_Append(changed, page) < 0) return false;
    }
    return true;
}

/* Encodes one redo record, and returns its size. */
static size_t put_record(const Commit *commit, Py_ssize_t index, u64 prev_lsn, u64 page_base, u8 *record) {
    const Change *change = &commit->changes[index];
    u32 crc = extend_checksum(0, change->after, PAGE_BYTES), flags = 0, stamp_size = 0, size = 0;
    if (index == commit->count - 1) {
        memcpy(record + RECORD_HEADER, commit->stamp.at, stamp_size = COMMIT_STAMP_BYTES);
        flags |= FLAG_CPL;
    }
    u8 *packed = record + RECORD_HEADER + stamp_size;
    if (change->difference.left) memcpy(packed, change->difference.at, size = (u32)change->difference.left);
    if (change->before && crc % commit->whole_one_in && memcmp(change->after, ZERO_PAGE, PAGE_BYTES))
        size = compress(commit->lz4_stream, change->after, PAGE_BYTES, change->before, packed);
    if (!size || size > commit->large_change_bytes) {
        size = compress(commit->lz4_stream, change->after, PAGE_BYTES, NULL, packed);
        flags |= FLAG_WHOLE_PAGE;
    }
    u8 *to = put64(put64(put64(record, commit->first_lsn + (u64)index), prev_lsn), change->page_prev_lsn);
    put32(put32(put32(put32(to, (u32)(change->page - page_base)), crc), flags), stamp_size + size);
    return RECORD_HEADER + stamp_size + size;
}

/* Adds a header to the records in `commit->frame`, takes the GIL, and appends the frame to the result. */
static bool finish_frame(Commit *commit, u64 group, u32 records, size_t body_size, u64 last_lsn) {
    ASSERT(records && body_size >= records * RECORD_HEADER);
    u8 *frame = commit->frame, *first = frame + FRAME_HEADER;
    memcpy(frame, FRAME_BEGIN, sizeof FRAME_BEGIN);
    u8 *to = put64(put32(put32(put64(frame + FRAME_VOLUME, commit->volume), (u32)group), records), commit->epoch);
    to = put64(put64(put64(put64(to, get64(first + RECORD_GROUP_PREV)), get64(first)), last_lsn), commit->vdl);
    to = put32(to, (u32)body_size);
    put32(to, frame_checksum(frame));
    take_gil(commit);
    return append_new(commit->frames,
                      Py_BuildValue("(KKy#)", group, last_lsn, frame, (Py_ssize_t)(FRAME_HEADER + body_size)));
}

/* Builds the frames of the group whose first change has this index. */
static bool frame_group(Commit *commit, Py_ssize_t index) {
    u64 group = commit->changes[index].group, last_lsn, page_base;
    PyObject *chain = PyObject_CallFunction(commit->chain_of, "K", group);
    bool is_known = chain && PyArg_ParseTuple(chain, "KK", &last_lsn, &page_base);
    Py_XDECREF(chain);
    if (!is_known) return false;
    u8 *body = commit->frame + FRAME_HEADER;
    size_t body_size = 0;
    u32 records = 0;
    release_gil(commit);
    for (; index < commit->count; index++) {
        if (commit->changes[index].group != group) continue;
        commit->changes[index].is_framed = true;
        size_t size = put_record(commit, index, last_lsn, page_base, body + body_size);
        if (records && body_size + size > commit->body_bytes_max) {
            if (!finish_frame(commit, group, records, body_size, last_lsn)) return false;
            release_gil(commit);
            memmove(body, body + body_size, size);
            body_size = records = 0;
        }
        body_size += size;
        records++;
        last_lsn = commit->first_lsn + (u64)index;
    }
    return finish_frame(commit, group, records, body_size, last_lsn);
}

static bool frame_changes(Commit *commit) {
    PyObject *stamp = PyObject_CallNoArgs(commit->next_stamp);
    bool is_done = stamp && open_input(stamp, &commit->stamp);
    if (is_done && commit->stamp.left != COMMIT_STAMP_BYTES)
        is_done = PyErr_Format(PyExc_ValueError, "the stamp has a wrong size");
    for (Py_ssize_t i = 0; is_done && i < commit->count; i++)
        is_done = commit->changes[i].is_framed || frame_group(commit, i);
    Py_XDECREF(stamp);
    return is_done;
}

/* Parses a frames.Position. */
static bool parse_position(PyObject *tuple, Commit *it) {
    return GET_FIELD(tuple, it, volume) && GET_FIELD(tuple, it, epoch) && GET_FIELD(tuple, it, pages_per_group) &&
           GET_FIELD(tuple, it, first_lsn);
}

/* Parses a commit_framing.FramingGrant. */
static bool parse_commit(PyObject *tuple, Commit *it) {
    return PARSE_FIELD(tuple, position, parse_position, it) && GET_DICT(tuple, it, pages) &&
           GET_LIST(tuple, it, versions) && GET_DICT(tuple, it, differences) && GET_FIELD(tuple, it, next_stamp) &&
           GET_FIELD(tuple, it, chain_of) && GET_FIELD(tuple, it, vdl) && GET_FIELD(tuple, it, body_bytes_max) &&
           GET_FIELD(tuple, it, whole_one_in) && GET_FIELD(tuple, it, large_change_bytes) &&
           GET_FIELD(tuple, it, releases_gil);
}

/* Neither the two callbacks nor other threads may change `pages`, `versions` or `differences`, whose bytes are
 * borrowed. */
PyObject *frame_pages(PyObject *Py_UNUSED(module), PyObject *grant) {
    PyObject *result = NULL;
    Commit commit = {.count = 0};
    if (!parse_commit(grant, &commit)) return NULL;
    if (!lz4.stream || !commit.pages_per_group || !commit.whole_one_in)
        return PyErr_Format(PyExc_ValueError, "no lz4, or a limit of 0");
    size_t count = (size_t)PyDict_Size(commit.pages), all_bytes = count * RECORD_BYTES_MAX;
    commit.changes = PyMem_Malloc(count * sizeof(Change));
    commit.frame = PyMem_Malloc(FRAME_HEADER + (all_bytes < commit.body_bytes_max ? all_bytes : commit.body_bytes_max) +
                                2 * RECORD_BYTES_MAX);
    commit.lz4_stream = commit.releases_gil ? lz4.create() : lz4.stream;
    commit.frames = PyList_New(0);
    PyObject *changed = PyList_New(0);
    if (!commit.changes || !commit.frame || !commit.lz4_stream || !commit.frames || !changed)
        PyErr_NoMemory();
    else if (find_changes(&commit, changed) && (!commit.count || frame_changes(&commit)))
        result = PyTuple_Pack(2, changed, commit.frames);
    if (commit.releases_gil && commit.lz4_stream) lz4.destroy(commit.lz4_stream);
    PyMem_Free(commit.changes);
    PyMem_Free(commit.frame);
    Py_XDECREF(commit.frames);
    Py_XDECREF(changed);
    return result;
}
