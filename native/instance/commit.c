/* The writer's fast path: FUSE requests for the engine's log files become commits on the chosen storage nodes.
 * fast_commit.py describes grant and report, mount/protocol.py the requests, and volume/redo_record.py the records.
 */
#include "instance/table_io.h"
#include "python/fields.h"
#include "python/module.h"
#include "sockets/fast_path.h"
#include "format/frames.h"
#include "io.h"

enum { WINDOWS_MAX = 2, WINDOW_PAGES_MAX = 128, CHAINS_MAX = 3, QUORUM = 4, NODES_MAX = CHAINS_MAX * QUORUM };
enum { PAGES_MAX = WINDOWS_MAX * (WINDOW_PAGES_MAX + 1) };
enum { WHOLE_ONE_IN = 256 };
enum { RECORD_BYTES_MAX = RECORD_HEADER + COMMIT_STAMP_BYTES + PAGE + 64 };
enum { MESSAGE_HEAD_MAX = PACKET_HEAD + 5 * (1 + VARINT_BYTES_MAX) };
enum { INODE_SIZE_AT = 56 };

typedef struct {
    u64 number, lsn;
    PyObject *committed; /* NULL if the content is unknown */
    PyObject *written; /* uncommitted content, or NULL */
    bool has_changed; /* by a commit of this run */
} Page;

/* The part of a log file that the run may change. */
typedef struct {
    u64 ino, offset, size, committed_size, write_end;
    Page pages[WINDOW_PAGES_MAX];
    int page_count;
    Page inode;
    PyObject *inode_image, *attributes; /* borrowed */
} Window;

/* fast_log.Chain, and the frames that the run has added to it */
typedef struct {
    u32 group, nodes, quorum;
    u64 votes, first_page, page_base, last_lsn, durable_lsn;
    Buffer log;
    size_t durable_bytes;
    u64 scls[NODES_MAX];
} Chain;

typedef struct Run Run;

typedef struct {
    Run *run;
    Channel channel;
    PyObject *compress; /* borrowed; NULL if the node gets its log uncompressed */
    u64 beat;
} Node;

struct Run {
    Loop loop;
    int device;
    Py_buffer request;
    u64 request_size; /* 0 once the request in the buffer is served */
    PyObject *serve_other;
    Tables tables;
    Window windows[WINDOWS_MAX];
    int window_count;
    u64 commit_alignment;

    Node nodes[NODES_MAX];
    Chain chains[CHAINS_MAX];
    int node_count, chain_count;
    u64 volume, epoch, next_lsn, vdl, stamp;
    u32 size_pages;
    long long stamp_offset_us, hedge_us, blocking_us;
    u64 log_bytes_max;
    int commit_pages_max;

    bool follows_others; /* commits from before the run are in flight */
    bool follows_other_groups;
    Buffer scratch;
    size_t log_bytes, durable_bytes; /* of all chains */
    u64 waiting_sync; /* the `unique` of an FSYNC that waits for the last commit; else 0 */
    long long sent_us;
    PyObject *commit_sizes, *commit_times;
};

static u8 *data_of(PyObject *page) { return (u8 *)PyBytes_AsString(page); }

/* Delta encoding. A change is an lz4 block of up to three parts: an unchanged prefix, new bytes, and a suffix that
 * is unchanged or zeros. https://github.com/lz4/lz4/blob/dev/doc/lz4_Block_format.md */

enum { MATCH_MIN = 4, LAST_LITERALS = 5, LAST_MATCH_START = PAGE - 16 };

static u8 *put_length(u8 *to, size_t length) {
    for (; length >= 255; length -= 255) *to++ = 255;
    *to = (u8)length;
    return to + 1;
}

static u8 *put_sequence(u8 *to, const u8 *literals, size_t count, unsigned distance, size_t match) {
    size_t more = match ? match - MATCH_MIN : 0;
    *to++ = (u8)((count < 15 ? count : 15) << 4 | (more < 15 ? more : 15));
    if (count >= 15) to = put_length(to, count - 15);
    memcpy(to, literals, count);
    to += count;
    if (!match) return to;
    *to++ = (u8)distance;
    *to++ = (u8)(distance >> 8);
    return more >= 15 ? put_length(to, more - 15) : to;
}

/* Encodes a page's change. `before` may be NULL. `is_whole` is set if the result does not depend on it. */
static u8 *put_change(u8 *to, const u8 *before, const u8 *after, bool *is_whole) {
    size_t from = 0, zeros_from = PAGE, same_from = PAGE;
    while (zeros_from && !get64(after + zeros_from - 8)) zeros_from -= 8;
    if (before && zeros_from) { /* storage leaves empty pages out of its images, so they must be whole */
        while (from < zeros_from && from < LAST_MATCH_START && get64(before + from) == get64(after + from)) from += 8;
        while (same_from > from && get64(before + same_from - 8) == get64(after + same_from - 8)) same_from -= 8;
    }
    bool copies_end = same_from < zeros_from;
    size_t until = copies_end ? same_from : zeros_from + 1; /* a run of zeros repeats its first byte */
    if (from) to = put_sequence(to, after, 0, PAGE, from);
    *is_whole = !from && !(copies_end && until <= LAST_MATCH_START);
    if (until > LAST_MATCH_START) return put_sequence(to, after + from, PAGE - from, 0, 0);
    to = put_sequence(to, after + from, until - from, copies_end ? PAGE : 1, PAGE - LAST_LITERALS - until);
    return put_sequence(to, after + PAGE - LAST_LITERALS, LAST_LITERALS, 0, 0);
}

/* Committing */

static u8 *put_record(Run *run, Chain *chain, u8 *record, Page *page, bool is_last) {
    ASSERT(page->written && (page->committed || !page->lsn));
    const u8 *after = data_of(page->written);
    u32 crc = extend_checksum(0, after, PAGE);
    u8 *payload = record + RECORD_HEADER, *end = is_last ? put32(put64(payload, run->stamp), run->size_pages) : payload;
    bool is_whole, has_base = page->lsn && crc % WHOLE_ONE_IN;
    end = put_change(end, has_base ? data_of(page->committed) : NULL, after, &is_whole);
    ASSERT(end - record <= RECORD_BYTES_MAX);
    u8 *to = put64(put64(put64(record, run->next_lsn), chain->last_lsn), page->lsn);
    to = put32(put32(put32(to, (u32)(page->number - chain->page_base)), crc),
               (is_last ? FLAG_CPL : 0) | (is_whole ? FLAG_WHOLE_PAGE : 0));
    put32(to, (u32)(end - payload));

    page->lsn = chain->last_lsn = run->next_lsn++;
    Py_XDECREF(page->committed);
    page->committed = page->written;
    page->written = NULL;
    page->has_changed = true;
    return end;
}

/* Adds a frame with these pages to a chain. */
static bool put_frame(Run *run, Chain *chain, Page **pages, int count, bool is_last) {
    u8 *frame = reserve(&chain->log, FRAME_HEADER + (size_t)count * RECORD_BYTES_MAX);
    if (!frame) return false;
    u64 previous = chain->last_lsn, first = run->next_lsn;
    u8 *end = frame + FRAME_HEADER;
    for (int i = 0; i < count; i++) end = put_record(run, chain, end, pages[i], is_last && i == count - 1);

    memcpy(frame, FRAME_BEGIN, sizeof FRAME_BEGIN);
    u8 *to = put64(put32(put32(put64(frame + FRAME_VOLUME, run->volume), chain->group), (u32)count), run->epoch);
    to = put64(put64(put64(put64(to, previous), first), chain->last_lsn), run->vdl);
    to = put32(to, (u32)(end - frame - FRAME_HEADER));
    put32(to, frame_checksum(frame));
    chain->log.size += (size_t)(end - frame);
    run->log_bytes += (size_t)(end - frame);
    return true;
}

static Chain *chain_of(Run *run, const Page *page) {
    Chain *chain = &run->chains[run->chain_count - 1];
    while (chain > run->chains && page->number < chain->first_page) chain--;
    return chain;
}

/* Adds a commit of these pages to the log, with one frame for each of their groups. */
static bool put_commit(Run *run, Page **pages, int count) {
    ASSERT(count > 0 && count <= PAGES_MAX);
    ASSERT(run->durable_bytes == run->log_bytes);
    long long stamp = clock_us(CLOCK_REALTIME) + run->stamp_offset_us;
    if (stamp > (long long)run->stamp) run->stamp = (u64)stamp;
    int left = count;
    for (Chain *chain = run->chains; left; chain++) {
        ASSERT(chain < run->chains + run->chain_count);
        Page *own[PAGES_MAX];
        int found = 0;
        for (int i = 0; i < count; i++)
            if (chain_of(run, pages[i]) == chain) own[found++] = pages[i];
        left -= found;
        if (found && !put_frame(run, chain, own, found, !left)) return false;
    }
    return append_new(run->commit_sizes, PyLong_FromSize_t(run->log_bytes - run->durable_bytes));
}

/* Returns the size of the frame in flight that this node gets from the chain; 0 if there is none. */
static size_t pending_bytes(const Chain *chain, int node) {
    return chain->nodes >> node & 1 ? chain->log.size - chain->durable_bytes : 0;
}

static u8 *put_number(u8 *to, u8 key, u64 value) { return value ? put_varint(put_varint(to, key), value) : to; }

/* Sends the packet at the start of `scratch`, which ends at `end`. */
static bool send_request(Run *run, Node *node, u8 *end) {
    if (node->compress) {
        u8 *message = run->scratch.data + PACKET_HEAD;
        PyObject *bytes = PyObject_CallFunction(node->compress, "y#", message, (Py_ssize_t)(end - message));
        Input compressed;
        u8 *packet =
            bytes && open_input(bytes, &compressed) ? reserve(&run->scratch, PACKET_HEAD + compressed.left) : NULL;
        if (packet) end = mempcpy(packet + PACKET_HEAD, compressed.at, compressed.left);
        Py_XDECREF(bytes);
        if (!packet) return false;
    }
    return send_packets(&node->channel, run->scratch.data, finish_packet(run->scratch.data, end));
}

static bool send_frames(Run *run, int node) {
    size_t size = 0;
    for (int i = 0; i < run->chain_count; i++) size += pending_bytes(&run->chains[i], node);
    if (!size) return true;
    u8 *packet = reserve(&run->scratch, MESSAGE_HEAD_MAX + size);
    if (!packet) return false;
    u8 *to = put_number(put_number(packet + PACKET_HEAD, KEY_VOLUME, run->volume), KEY_EPOCH, run->epoch);
    to = put_number(put_number(put_number(to, KEY_VDL, run->vdl), KEY_READ_FLOOR, run->vdl), KEY_FRAMES, size);
    for (Chain *chain = run->chains; chain < run->chains + run->chain_count; chain++, to += size)
        if ((size = pending_bytes(chain, node))) memcpy(to, chain->log.data + chain->durable_bytes, size);
    return send_request(run, &run->nodes[node], to);
}

static bool send_commit(Run *run) {
    bool is_sent = true;
    run->sent_us = now_us();
    for (int i = 0; i < run->node_count && !PyErr_Occurred(); i++) is_sent &= send_frames(run, i);
    return is_sent;
}

static bool is_waiting(Run *run) { return run->durable_bytes < run->log_bytes; }

/* Collects the pages that a commit of this window and those before it needs. Returns their number. */
static int pages_to_commit(Run *run, Window *last, Page **pages) {
    int count = 0;
    for (Window *window = run->windows; window <= last; window++) {
        for (Page *page = window->pages; page < window->pages + window->page_count; page++) {
            if (page->written && page->committed && !memcmp(data_of(page->written), data_of(page->committed), PAGE))
                Py_CLEAR(page->written);
            if (page->written) pages[count++] = page;
        }
        if (window->size != window->committed_size) pages[count++] = &window->inode;
    }
    return count;
}

static bool write_new_size(Window *window) {
    if (window->size == window->committed_size) return true;
    if (!(window->inode.written = PyBytes_FromStringAndSize(PyBytes_AsString(window->inode_image), PAGE))) return false;
    put64(data_of(window->inode.written) + INODE_SIZE_AT, window->committed_size = window->size);
    return true;
}

/* Sends what was written to this window and those before it. Only one commit is in flight at a time. */
static Outcome commit(Run *run, Window *last) {
    Page *pages[PAGES_MAX];
    int count = pages_to_commit(run, last, pages);
    if (!count)
        return run->follows_others && !is_waiting(run) ? REFUSED : DONE; /* they may contain the file's writes */
    if (is_waiting(run) || count > run->commit_pages_max || run->log_bytes >= run->log_bytes_max) return REFUSED;
    for (Window *window = run->windows; window <= last; window++)
        if (!write_new_size(window)) return REFUSED;
    return put_commit(run, pages, count) && send_commit(run) && !run->follows_other_groups ? DONE : DONE_AND_STOP;
}

/* Parses a repeated field with exactly one number. */
static bool take_single(Input *input, u8 key, u64 *value) {
    Input field;
    return take_bytes(input, key, &field) && take_varint(&field, value) && !field.left;
}

/* Accepts an AppendReply that only acknowledges one of the run's groups, or only confirms a heartbeat. */
static bool accept_reply(void *context, Input message) {
    Node *node = context;
    u64 group, scl, beat;
    if (take_key(&message, KEY_BEAT))
        return take_varint(&message, &beat) && beat && !message.left && (node->beat = beat);
    if (!take_single(&message, KEY_GROUP, &group) || !take_single(&message, KEY_SCL, &scl) || message.left)
        return false;
    Run *run = node->run;
    for (Chain *chain = run->chains; chain < run->chains + run->chain_count; chain++) {
        if (group != chain->group || scl > chain->last_lsn) continue;
        u64 *known = &chain->scls[node - run->nodes];
        if (scl > *known) *known = scl;
        return true;
    }
    return false;
}

/* Answering the kernel */

/* Returns a buffer for the payload of an answer. */
static u8 *begin_answer(Run *run, size_t size) {
    u8 *header = reserve(&run->scratch, ANSWER_HEADER + size);
    return header ? header + ANSWER_HEADER : NULL;
}

static void send_answer(Run *run, u64 unique, size_t size) {
    ASSERT(ANSWER_HEADER + size <= run->scratch.capacity);
    answer_with(run->device, run->scratch.data, unique, size);
}

/* Returns the content of a page as programs see it; NULL if it is unknown. */
static const u8 *content_of(Window *window, u64 index) {
    static const u8 zeros[PAGE];
    ASSERT(index < (u64)window->page_count);
    Page *page = &window->pages[index];
    if (page->written || page->committed) return data_of(page->written ?: page->committed);
    return window->offset + index * PAGE >= window->size ? zeros : NULL;
}

static bool covers(Window *window, u64 offset, u64 size) {
    u64 bytes = (u64)window->page_count * PAGE;
    return size && size <= bytes && offset >= window->offset && offset - window->offset <= bytes - size;
}

static Outcome serve_write(Run *run, Window *window, const u8 *request) {
    if (run->request_size < REQUEST_DATA) return REFUSED;
    u64 offset = get64(request + REQUEST_OFFSET), size = get32(request + REQUEST_SIZE), end = offset + size;
    if (size != run->request_size - REQUEST_DATA || !covers(window, offset, size) || offset > window->size)
        return REFUSED;
    if (end > window->size && window->inode_image == Py_None) return REFUSED;
    u64 from = offset - window->offset, until = from + size;
    if ((from % PAGE && !content_of(window, from / PAGE)) || (until % PAGE && !content_of(window, until / PAGE)))
        return REFUSED;

    for (u64 at = from, count; at < until; at += count) {
        Page *page = &window->pages[at / PAGE];
        count = until - at < PAGE - at % PAGE ? until - at : PAGE - at % PAGE;
        const u8 *before = count < PAGE ? content_of(window, at / PAGE) : NULL;
        if (!page->written && !(page->written = PyBytes_FromStringAndSize((const char *)before, PAGE))) return REFUSED;
        memcpy(data_of(page->written) + at % PAGE, request + REQUEST_DATA + (at - from), count);
    }
    if (end > window->size) window->size = end;
    window->write_end = end;

    bool commits = run->commit_alignment && end % run->commit_alignment == 0;
    Outcome outcome = commits && commit(run, window) == DONE_AND_STOP ? DONE_AND_STOP : DONE;
    u8 *payload = PyErr_Occurred() ? NULL : begin_answer(run, 8);
    if (!payload) return REFUSED;
    put64(payload, size);
    send_answer(run, get64(request + REQUEST_UNIQUE), 8);
    return outcome;
}

static Outcome serve_sync(Run *run, Window *window, const u8 *request) {
    if (run->waiting_sync || run->request_size < REQUEST_FSYNC_FLAGS + 4) return REFUSED;
    if (!(get32(request + REQUEST_FSYNC_FLAGS) & FSYNC_DATA_ONLY)) return REFUSED;
    Outcome outcome = commit(run, window);
    if (outcome != REFUSED) run->waiting_sync = get64(request + REQUEST_UNIQUE);
    return outcome;
}

static Outcome serve_read(Run *run, Window *window, const u8 *request) {
    if (run->request_size < REQUEST_DATA) return REFUSED;
    u64 offset = get64(request + REQUEST_OFFSET), size = get32(request + REQUEST_SIZE);
    if (offset >= window->size || offset % PAGE) return REFUSED;
    if (size > window->size - offset) size = window->size - offset;
    u8 *payload = covers(window, offset, size) ? begin_answer(run, size) : NULL;
    if (!payload) return REFUSED;
    for (u64 at = 0; at < size; at += PAGE) {
        const u8 *content = content_of(window, (offset - window->offset + at) / PAGE);
        if (!content) return REFUSED;
        memcpy(payload + at, content, size - at < PAGE ? size - at : PAGE);
    }
    send_answer(run, get64(request + REQUEST_UNIQUE), size);
    return DONE;
}

static Outcome serve_attributes(Run *run, Window *window, const u8 *request) {
    u8 *payload = window->attributes == Py_None ? NULL : begin_answer(run, ATTRIBUTES_BYTES);
    if (!payload) return REFUSED;
    memcpy(payload, data_of(window->attributes), ATTRIBUTES_BYTES);
    put64(payload + ATTRIBUTES_SIZE_AT, window->size);
    send_answer(run, get64(request + REQUEST_UNIQUE), ATTRIBUTES_BYTES);
    return DONE;
}

/* Python serves a request for another file, and returns an Outcome. */
static Outcome serve_other(Run *run) {
    PyObject *result = PyObject_CallNoArgs(run->serve_other);
    long outcome = result ? PyLong_AsLong(result) : REFUSED;
    Py_XDECREF(result);
    return outcome == DONE || outcome == DONE_AND_STOP ? (Outcome)outcome : REFUSED;
}

static Outcome serve_request(Run *run) {
    const u8 *request = run->request.buf;
    if (run->request_size < REQUEST_HEADER) return REFUSED;
    for (Window *window = run->windows; window < run->windows + run->window_count; window++) {
        if (window->ino != get64(request + REQUEST_NODE)) continue;
        switch (get32(request + REQUEST_OPERATION)) {
            case FUSE_WRITE:
                return serve_write(run, window, request);
            case FUSE_FSYNC:
                return serve_sync(run, window, request);
            case FUSE_READ:
                return serve_read(run, window, request);
            case FUSE_GETATTR:
                return serve_attributes(run, window, request);
            default:
                return REFUSED;
        }
    }
    Outcome outcome = serve_table(&run->tables, request, run->request_size);
    return outcome == REFUSED && book_tables(&run->tables) ? serve_other(run) : outcome;
}

/* The loop */

/* Returns the last node that has not acknowledged the commit in flight; -1 if there is none. */
static int awaited_node(Run *run) {
    for (int node = run->node_count - 1; node >= 0; node--)
        for (Chain *chain = run->chains; chain < run->chains + run->chain_count; chain++)
            if (chain->quorum >> node & 1 && pending_bytes(chain, node) && chain->scls[node] < chain->last_lsn)
                return node;
    return -1;
}

/* Answers the waiting sync, and advances the VDL. Call this only when no node is awaited.
 * Returns false if the run must stop, because Python may wait for earlier commits. */
static bool on_durable(Run *run) {
    ASSERT(awaited_node(run) < 0);
    if (run->waiting_sync) {
        if (!begin_answer(run, 0)) return false;
        send_answer(run, run->waiting_sync, 0);
        run->waiting_sync = 0;
    }
    if (!is_waiting(run)) return true;
    run->vdl = run->next_lsn - 1;
    run->durable_bytes = run->log_bytes;
    for (Chain *chain = run->chains; chain < run->chains + run->chain_count; chain++) {
        chain->durable_lsn = chain->last_lsn;
        chain->durable_bytes = chain->log.size;
    }
    return append_new(run->commit_times, PyFloat_FromDouble((double)(now_us() - run->sent_us) / 1e6)) &&
           !run->follows_others;
}

static bool receive_replies(Node *node) { return receive(&node->channel, accept_reply, node); }

/* Reads what the awaited nodes have sent, until one of them has not answered yet. */
static bool receive_acknowledgements(Run *run) {
    for (int index, before = -1; (index = awaited_node(run)) >= 0 && index != before; before = index)
        if (!receive_replies(&run->nodes[index])) return false;
    return true;
}

/* The general path would take longer to complete a commit, so the event loop's work is delayed briefly for it. */
static bool wait_for_commit(Run *run) {
    return wait_for_input(&run->loop, run->sent_us + run->hedge_us, run->sent_us + run->blocking_us);
}

static void serve(Run *run) {
    struct pollfd *nodes = run->loop.lent, *device = &run->loop.lent[run->node_count];
    for (;;) {
        if (run->request_size) {
            Outcome outcome = serve_request(run);
            if (outcome != REFUSED) run->request_size = 0;
            if (outcome != DONE) return;
            send_batch_if_due(run->tables.remote);
        }
        int awaited = awaited_node(run);
        if (awaited < 0 && !on_durable(run)) return;
        /* All must answer, so waiting for one at a time saves wake-ups. */
        for (int i = 0; i < run->node_count; i++) nodes[i].events = awaited < 0 || i == awaited ? POLLIN : 0;
        if (!(awaited < 0 ? wait_for_input(&run->loop, run->loop.until_us, 0) : wait_for_commit(run))) return;
        bool is_settled = awaited < 0 && !run->follows_others;
        for (int i = 0; i < run->node_count; i++)
            if (nodes[i].revents && i != awaited && !(is_settled && receive_replies(&run->nodes[i]))) return;
        if (awaited >= 0 && nodes[awaited].revents && !receive_acknowledgements(run)) return;
        if (awaited >= 0 && awaited_node(run) < 0 && !on_durable(run)) return;
        if (device->revents) {
            ssize_t size = io->read(run->device, run->request.buf, (size_t)run->request.len);
            if (size <= 0) return;
            run->request_size = (size_t)size;
        }
    }
}

/* Grant and report */

static bool is_bytes_or_none(PyObject *object, Py_ssize_t size) {
    return object == Py_None || (PyBytes_Check(object) && PyBytes_Size(object) == size) ||
           PyErr_Format(PyExc_ValueError, "expected None or %zd bytes", size);
}

/* Parses a fast_commit.KnownPage. */
static bool parse_known_page(Window *window, PyObject *tuple) {
    u64 number, lsn;
    PyObject *committed, *written;
    if (!get_u64(tuple, INTERNED("page"), &number) || !get_u64(tuple, INTERNED("lsn"), &lsn) ||
        !get_object(tuple, INTERNED("committed"), &committed) || !get_object(tuple, INTERNED("written"), &written))
        return false;
    if (!is_bytes_or_none(committed, PAGE) || !is_bytes_or_none(written, PAGE)) return false;
    Page *page = number == window->inode.number && written == Py_None ? &window->inode : NULL;
    for (int i = 0; !page && i < window->page_count; i++)
        if (window->pages[i].number == number) page = &window->pages[i];
    if (!page || page->committed || page->written || (lsn && committed == Py_None))
        return PyErr_Format(PyExc_ValueError, "page %llu does not fit its window", number);
    page->lsn = lsn;
    page->committed = committed == Py_None ? NULL : Py_NewRef(committed);
    return written == Py_None || (page->written = PyBytes_FromStringAndSize(PyBytes_AsString(written), PAGE));
}

/* Parses a fast_commit.Window. */
static bool parse_window(Run *run, PyObject *tuple, PyObject *attributes) {
    if (run->window_count == WINDOWS_MAX) return PyErr_Format(PyExc_ValueError, "too many windows");
    Window *window = &run->windows[run->window_count++];
    PyObject *numbers, *known;
    window->attributes = attributes;
    if (!(GET_FIELD(tuple, window, ino) && GET_FIELD(tuple, window, offset) && GET_FIELD(tuple, window, size) &&
          GET_FIELD(tuple, window, committed_size) && get_typed(tuple, INTERNED("pages"), &PyList_Type, &numbers) &&
          get_typed(tuple, INTERNED("known"), &PyList_Type, &known) &&
          get_object(tuple, INTERNED("inode"), &window->inode_image)))
        return false;
    if (!is_bytes_or_none(window->inode_image, PAGE) || !is_bytes_or_none(window->attributes, ATTRIBUTES_BYTES))
        return false;
    if (PyList_Size(numbers) > WINDOW_PAGES_MAX || window->offset % PAGE ||
        (window->size != window->committed_size && window->inode_image == Py_None))
        return PyErr_Format(PyExc_ValueError, "the window of inode %llu is not valid", window->ino);
    window->inode.number = window->ino;
    for (; window->page_count < PyList_Size(numbers); window->page_count++)
        window->pages[window->page_count] =
            (Page){.number = PyLong_AsUnsignedLongLong(PyList_GetItem(numbers, window->page_count))};
    if (PyErr_Occurred()) return false;
    for (Py_ssize_t i = 0; i < PyList_Size(known); i++)
        if (!parse_known_page(window, PyList_GetItem(known, i))) return false;
    return true;
}

/* Parses a list of fast_log.Chain. */
static bool parse_chains(PyObject *list, Run *run) {
    if (PyList_Size(list) < 1 || PyList_Size(list) > CHAINS_MAX)
        return PyErr_Format(PyExc_ValueError, "expected 1 to %d chains", CHAINS_MAX);
    while (run->chain_count < PyList_Size(list)) {
        PyObject *tuple = PyList_GetItem(list, run->chain_count);
        Chain *chain = &run->chains[run->chain_count++];
        if (!(GET_FIELD(tuple, chain, group) && GET_FIELD(tuple, chain, last_lsn) && GET_FIELD(tuple, chain, nodes) &&
              GET_FIELD(tuple, chain, quorum) && GET_FIELD(tuple, chain, first_page) &&
              GET_FIELD(tuple, chain, page_base) && GET_FIELD(tuple, chain, votes)))
            return false;
        u64 votes = 0;
        for (int node = 0; node < run->node_count; node++)
            if (chain->quorum >> node & 1) votes += chain->votes >> 4 * node & 0xF;
        if (chain->nodes >> run->node_count || chain->quorum & ~chain->nodes || votes < QUORUM)
            return PyErr_Format(PyExc_ValueError, "expected a write quorum for group %u", chain->group);
        run->follows_others |= run->vdl < chain->last_lsn;
    }
    return true;
}

/* Parses a fast_log.LogEnd. */
static bool parse_log_end(PyObject *tuple, Run *run) {
    return GET_FIELD(tuple, run, volume) && GET_FIELD(tuple, run, epoch) && GET_FIELD(tuple, run, next_lsn) &&
           GET_FIELD(tuple, run, vdl) && GET_FIELD(tuple, run, stamp) && GET_FIELD(tuple, run, stamp_offset_us) &&
           GET_FIELD(tuple, run, size_pages) && GET_FIELD(tuple, run, follows_other_groups) &&
           PARSE_FIELD(tuple, chains, parse_chains, run);
}

static bool parse_compressors(PyObject *tuple, Run *run) {
    for (int i = 0; i < run->node_count && i < PyTuple_Size(tuple); i++)
        if (PyTuple_GetItem(tuple, i) != Py_None) run->nodes[i].compress = PyTuple_GetItem(tuple, i);
    return !PyErr_Occurred();
}

/* Parses a fast_log.LogGrant. */
static bool parse_log(PyObject *tuple, Run *run) {
    struct {
        double hedge_s, blocking_s;
    } it;
    if (!PARSE_FIELD(tuple, end, parse_log_end, run) || !GET_FIELD(tuple, &it, hedge_s) ||
        !GET_FIELD(tuple, &it, blocking_s) || !PARSE_FIELD(tuple, compressors, parse_compressors, run))
        return false;
    run->hedge_us = (long long)(1e6 * it.hedge_s);
    run->blocking_us = (long long)(1e6 * it.blocking_s);
    run->follows_others |= run->follows_other_groups;
    return true;
}

/* Parses a fast_commit.CommitGrant, and the attributes of its windows. */
static bool parse_grant(Run *run, PyObject *tuple, PyObject *attributes) {
    PyObject *windows, *each;
    bool is_parsed = PARSE_FIELD(tuple, log, parse_log, run) && GET_FIELD(tuple, run, commit_alignment) &&
                     GET_FIELD(tuple, run, commit_pages_max) && GET_FIELD(tuple, run, log_bytes_max) &&
                     get_typed(tuple, INTERNED("windows"), &PyList_Type, &windows);
    for (Py_ssize_t i = 0; is_parsed && i < PyList_Size(windows); i++)
        is_parsed = (each = PyList_GetItem(attributes, i)) && parse_window(run, PyList_GetItem(windows, i), each);
    return is_parsed;
}

static bool parse_nodes(PyObject *channels, Run *run) {
    if (PyList_Size(channels) < 0 || PyList_Size(channels) > NODES_MAX)
        return PyErr_Format(PyExc_ValueError, "expected at most %d nodes", NODES_MAX);
    run->node_count = (int)PyList_Size(channels);
    for (int i = 0; i < run->node_count; i++) {
        PyObject *channel = PyList_GetItem(channels, i);
        if (!channel || !parse_channel(channel, &run->nodes[i].channel)) return false;
        run->nodes[i].run = run;
        watch(&run->loop, run->nodes[i].channel.fd);
    }
    return true;
}

static bool parse_muted(PyObject *channels, Loop *loop) {
    for (Py_ssize_t i = 0; i < PyList_Size(channels) && loop->count < DESCRIPTORS_MAX; i++) {
        Channel channel;
        if (!parse_channel(PyList_GetItem(channels, i), &channel)) return false;
        ignore(loop, channel.fd);
    }
    return !PyErr_Occurred();
}

/* Parses a native_commit.CommitRun. */
static bool parse_run(PyObject *tuple, Run *run) {
    struct {
        PyObject *grant, *attributes;
    } it;
    if (!(PARSE_FIELD(tuple, loop, parse_loop, &run->loop) && GET_FIELD(tuple, run, device) &&
          GET_FIELD(tuple, run, request) && GET_FIELD(tuple, run, request_size) && GET_FIELD(tuple, run, serve_other) &&
          PARSE_FIELD(tuple, tables, parse_tables, &run->tables) && PARSE_FIELD(tuple, channels, parse_nodes, run) &&
          GET_FIELD(tuple, &it, grant) && GET_LIST(tuple, &it, attributes) &&
          parse_grant(run, it.grant, it.attributes)))
        return false;
    watch(&run->loop, run->device);
    if (!PARSE_FIELD(tuple, muted, parse_muted, &run->loop)) return false;
    return run->request_size <= (u64)run->request.len ||
           PyErr_Format(PyExc_ValueError, "the request exceeds its buffer");
}

static bool report_page(Page *page, PyObject *committed, PyObject *written) {
    return (!page->has_changed ||
            append_new(committed, Py_BuildValue("(KKO)", page->number, page->lsn, page->committed))) &&
           (!page->written || append_new(written, Py_BuildValue("(KO)", page->number, page->written)));
}

/* Builds a fast_commit.WindowReport, and adds the window's committed pages to `committed`. */
static PyObject *report_window(Window *window, PyObject *committed) {
    PyObject *written = PyList_New(0), *found = NULL;
    bool is_complete = written && report_page(&window->inode, committed, written);
    for (int i = 0; is_complete && i < window->page_count; i++)
        is_complete = report_page(&window->pages[i], committed, written);
    if (is_complete) found = Py_BuildValue("(OKKK)", written, window->size, window->committed_size, window->write_end);
    Py_XDECREF(written);
    return found;
}

/* Builds a fast_log.ChainReport. */
static PyObject *report_chain(Run *run, Chain *chain) {
    PyObject *scls = PyList_New(0);
    for (int i = 0; scls && i < run->node_count; i++)
        if (!append_new(scls, PyLong_FromUnsignedLongLong(chain->scls[i]))) Py_CLEAR(scls);
    const u8 *log = chain->log.data ?: (u8 *)"";
    Py_ssize_t cut = (Py_ssize_t)chain->durable_bytes;
    return Py_BuildValue("((Ky#)(Ky#)N)", chain->durable_lsn, log, cut, chain->last_lsn, log + cut,
                         (Py_ssize_t)chain->log.size - cut, scls);
}

/* Builds a native_commit.CommitReport. */
static PyObject *report(Run *run) {
    PyObject *pages = PyList_New(0), *windows = PyList_New(0), *chains = PyList_New(0), *beats = PyList_New(0),
             *leftovers = PyList_New(0), *found = NULL;
    bool is_complete = pages && windows && chains && beats && leftovers;
    for (int i = 0; is_complete && i < run->window_count; i++)
        is_complete = append_new(windows, report_window(&run->windows[i], pages));
    for (int i = 0; is_complete && i < run->chain_count; i++)
        is_complete = append_new(chains, report_chain(run, &run->chains[i]));
    for (Node *node = run->nodes; is_complete && node < run->nodes + run->node_count; node++)
        is_complete = append_new(beats, PyLong_FromUnsignedLongLong(node->beat)) &&
                      append_new(leftovers, leftovers_of(&node->channel));
    double waited_s = is_waiting(run) ? (double)(now_us() - run->sent_us) / 1e6 : 0;
    if (is_complete)
        found = Py_BuildValue("((OOOKKOdO)OKnO)", chains, run->commit_sizes, run->commit_times, run->next_lsn - 1,
                              run->stamp, pages, waited_s, beats, windows, run->waiting_sync,
                              (Py_ssize_t)run->request_size, leftovers);
    Py_XDECREF(pages);
    Py_XDECREF(windows);
    Py_XDECREF(chains);
    Py_XDECREF(beats);
    Py_XDECREF(leftovers);
    return found;
}

static void clear_page(Page *page) {
    Py_XDECREF(page->committed);
    Py_XDECREF(page->written);
}

static void clear_run(Run *run) {
    for (Window *window = run->windows; window < run->windows + run->window_count; window++) {
        clear_page(&window->inode);
        for (int i = 0; i < window->page_count; i++) clear_page(&window->pages[i]);
    }
    for (int i = 0; i < run->node_count; i++) clear_channel(&run->nodes[i].channel);
    Py_XDECREF(run->commit_sizes);
    Py_XDECREF(run->commit_times);
    for (int i = 0; i < run->chain_count; i++) PyMem_Free(run->chains[i].log.data);
    PyMem_Free(run->scratch.data);
    PyBuffer_Release(&run->request);
}

PyObject *run_commits(PyObject *Py_UNUSED(module), PyObject *tuple) {
    Run run = {0};
    PyObject *found = NULL;
    if (parse_run(tuple, &run) && (run.commit_sizes = PyList_New(0)) && (run.commit_times = PyList_New(0))) serve(&run);
    set_muted(&run.loop, false);
    if (book_tables(&run.tables)) found = report(&run);
    clear_run(&run);
    return found;
}
