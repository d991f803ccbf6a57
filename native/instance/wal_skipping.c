/* Skips the records of PostgreSQL's WAL that a `RecordFilter` does not want (files/wal_records.py). It stops at every
 * record that it cannot verify, so Python decides where the WAL ends. */
#include "python/module.h"
#include "format/crc32c.h"

/* xlog_internal.h and xlogrecord.h */
enum { PAGE_HEADER_BYTES = 24, PAGE_ADDRESS = 8, PAGE_CONTINUED = 16, PAGE_FLAGS = 2, PAGE_OVERWRITES = 0x08 };
enum { RECORD_HEADER_BYTES = 24, RECORD_PREVIOUS = 8, RECORD_INFO = 16, RECORD_MANAGER = 17, RECORD_CRC = 20 };
enum { BLOCK_ID_MAX = 32, TOP_XID_ID = 252, ORIGIN_ID = 253, SHORT_DATA_ID = 255 };
enum { HAS_IMAGE = 0x10, SAME_RELATION = 0x80, HAS_HOLE = 0x01, IS_COMPRESSED = 0x1C };
enum { SWITCH = 0x0040, PAGE_IMAGES = 0x00B0, TRANSACTION_MANAGER = 1, HAS_RELATIONS = 4, GLOBAL_TABLESPACE = 1664 };

enum { HEAD_BYTES = 1024 }; /* holds all headers of a record */
enum { TABLE_BYTES = 1 << 16 };

/* The first reference to a block in a kind of record. */
typedef struct {
    u32 relation[3], number, kind_and_flags;
} Change;

typedef struct {
    const u8 *kinds, *owners; /* TABLE_BYTES each: by kind, and by the low bits of a database's or relation's number */
    u8 *seen; /* a direct-mapped cache of changes */
    size_t seen_count;
} Filter;

typedef struct {
    const u8 *bytes;
    size_t size, page_bytes;
    u64 start;
} Segment;

static bool is_new(const Filter *filter, const Change *change) {
    u32 hash = (change->relation[1] * 31 + change->relation[2]) * 2654435761u + change->kind_and_flags * 40503u;
    u8 *slot = filter->seen + (hash + change->number) % filter->seen_count * sizeof *change;
    if (!memcmp(slot, change, sizeof *change)) return change->relation[0] == GLOBAL_TABLESPACE;
    memcpy(slot, change, sizeof *change);
    return true;
}

/* `head` has the first HEAD_BYTES of a record of `size` bytes, or all of them. */
static bool is_wanted(const Filter *filter, const u8 *head, u32 size) {
    u32 kind = (u32)head[RECORD_MANAGER] << 8 | (head[RECORD_INFO] & 0xF0u);
    Input input = {head + RECORD_HEADER_BYTES, (size < HEAD_BYTES ? size : HEAD_BYTES) - RECORD_HEADER_BYTES};
    Change change = {0};
    bool has_blocks = false;
    for (size_t data_bytes = 0; (size_t)(input.at - head) + data_bytes < size;) {
        const u8 *id = take(&input, 1), *field;
        if (!id) return true;
        if (*id > BLOCK_ID_MAX) {
            if (!take(&input, *id == SHORT_DATA_ID ? 1 : *id == ORIGIN_ID ? 2 : 4)) return true;
            if (*id == ORIGIN_ID || *id == TOP_XID_ID) continue;
            break;
        }
        if (!(field = take(&input, 3))) return true;
        u32 flags = field[0], image_flags = 0;
        data_bytes += field[1] | (u32)field[2] << 8;
        if (flags & HAS_IMAGE) {
            if (!(field = take(&input, 5))) return true;
            data_bytes += field[0] | (u32)field[1] << 8;
            image_flags = field[4];
            if (image_flags & HAS_HOLE && image_flags & IS_COMPRESSED && !take(&input, 2)) return true;
        }
        if (!(flags & SAME_RELATION)) {
            if (!(field = take(&input, sizeof change.relation))) return true;
            memcpy(change.relation, field, sizeof change.relation);
        }
        if (!(field = take(&input, 4))) return true;
        change.number = get32(field), change.kind_and_flags = kind << 16 | image_flags << 8 | flags;
        has_blocks = true;
        bool counts = (filter->kinds[kind] && (kind != PAGE_IMAGES || !change.number)) ||
                      filter->owners[change.relation[1] % TABLE_BYTES] ||
                      filter->owners[change.relation[2] % TABLE_BYTES];
        if (counts && is_new(filter, &change)) return true;
    }
    if (has_blocks || !filter->kinds[kind]) return kind == SWITCH;
    const u8 *end = head[RECORD_MANAGER] == TRANSACTION_MANAGER ? take(&input, 12) : NULL;
    return !end || get32(end + 8) & HAS_RELATIONS;
}

static bool begins_page(const Segment *segment, size_t at, u32 continued) {
    const u8 *page = segment->bytes + at;
    return at < segment->size && get64(page + PAGE_ADDRESS) == segment->start + at &&
           get32(page + PAGE_CONTINUED) == continued && !(page[PAGE_FLAGS] & PAGE_OVERWRITES);
}

/* Copies the head of the record at `at`, and returns where the next one begins; 0 unless the record is valid. */
static size_t read_record(const Segment *segment, size_t at, u8 head[HEAD_BYTES]) {
    u32 size = get32(segment->bytes + at), crc = 0;
    if (size < RECORD_HEADER_BYTES) return 0;
    for (size_t done = 0;; at += PAGE_HEADER_BYTES) {
        size_t room = segment->page_bytes - (at & (segment->page_bytes - 1));
        size_t piece = size - done < room ? size - done : room;
        size_t header = done < RECORD_HEADER_BYTES ? RECORD_HEADER_BYTES - done : 0;
        if (done < HEAD_BYTES)
            memcpy(head + done, segment->bytes + at, piece < HEAD_BYTES - done ? piece : HEAD_BYTES - done);
        if (piece > header) crc = extend_checksum(crc, segment->bytes + at + header, piece - header);
        at += piece, done += piece;
        if (done == size) break;
        if (!begins_page(segment, at, (u32)(size - done))) return 0;
    }
    return extend_checksum(crc, head, RECORD_CRC) == get32(head + RECORD_CRC) ? (at + 7) & ~(size_t)7 : 0;
}

static size_t skip_records(const Segment *segment, const Filter *filter, size_t at, u64 *previous) {
    for (u8 head[HEAD_BYTES];;) {
        size_t record = at;
        if (!(at & (segment->page_bytes - 1))) {
            if (!at || !begins_page(segment, at, 0)) return at;
            record += PAGE_HEADER_BYTES;
        }
        size_t next = read_record(segment, record, head);
        if (!next || get64(head + RECORD_PREVIOUS) != *previous || is_wanted(filter, head, get32(head))) return at;
        *previous = segment->start + record, at = next;
    }
}

/* Returns the offset of the first record that it has not skipped, and the position of the one before. */
PyObject *skip_wal(PyObject *Py_UNUSED(module), PyObject *args) {
    const char *bytes, *kinds, *owners;
    Py_ssize_t size, page_bytes, at, kinds_size, owners_size;
    u64 start, previous;
    Py_buffer seen;
    if (!PyArg_ParseTuple(args, "y#KnnKy#y#w*", &bytes, &size, &start, &page_bytes, &at, &previous, &kinds, &kinds_size,
                          &owners, &owners_size, &seen))
        return NULL;
    Segment segment = {(const u8 *)bytes, (size_t)size, (size_t)page_bytes, start};
    Filter filter = {(const u8 *)kinds, (const u8 *)owners, seen.buf, (size_t)seen.len / sizeof(Change)};
    bool has_pages = page_bytes > 2 * PAGE_HEADER_BYTES && !(page_bytes & (page_bytes - 1)) && !(size % page_bytes);
    bool has_tables = kinds_size == TABLE_BYTES && owners_size == TABLE_BYTES && filter.seen_count;
    if (has_pages && has_tables && 0 <= at && at < size && !(at % 8)) {
        PyThreadState *thread = PyEval_SaveThread();
        at = (Py_ssize_t)skip_records(&segment, &filter, (size_t)at, &previous);
        PyEval_RestoreThread(thread);
    }
    PyBuffer_Release(&seen);
    return Py_BuildValue("(nK)", at, previous);
}
