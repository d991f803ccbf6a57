/* Serves the page reads of one stream from the published views, without the GIL. rpc/read_thread.py runs this in a
 * thread.
 *
 * It reports no errors: it declines a request that is unusual or meets damage, and the event loop answers that.
 * tests/simulation/read_twin.py is its Python twin.
 */
#include "python/fields.h"
#include "python/module.h"
#include "sockets/link.h"
#include "storage/reply_encoding.h"
#include "storage/view_search.h"
#include "format/dense_reply.h"
#include "format/packets.h"
#include "io.h"

#include <errno.h>
#include <poll.h>
#include <sys/mman.h>
#include <sys/uio.h>

enum { BATCH_MAX = 64, REQUEST_BYTES_MAX = 16 * 1024, FLUSH_BYTES = 64 * 1024, REPLIES_BYTES_MAX = 2 << 20 };
enum { MEMORY_PAGE_BYTES_MAX = 64 * 1024 };

typedef enum { ANSWERED, LACKS_VIEW, NEEDS_PYTHON, NEEDS_DISK } Answer;

typedef struct {
    Input requests[BATCH_MAX];
    Answer answers[BATCH_MAX];
    int count, retried; /* the first `retried` requests have been declined before */
} Batch;

/* read_thread.ServerSettings */
typedef struct {
    Link link;
    PyObject *owner; /* of the table */
    ViewTable *table;
    double ping_s, peer_timeout_s;
    long long sent_us, heard_us;
    bool has_used_buffers;
    u8 *replies; /* those that are not sent yet */
    size_t replies_size;
    ViewSearch searching;
} Server;

/* read_thread.Turn */
typedef struct {
    Input packets;
    PyObject *retried;
    int wake_fd;
    bool takes_requests;
} Turn;

/* Requests */

static bool parse_page_numbers(Input packed, Pages *pages) {
    for (u64 number; packed.left; pages->numbers[pages->count++] = (u32)number)
        if (pages->count == READ_PAGES_MAX || !take_varint(&packed, &number) || number > UINT32_MAX ||
            number <= (pages->count ? pages->numbers[pages->count - 1] : 0))
            return false;
    return true;
}

/* Parses a ReadPagesRequest with ascending pages, from a client that takes blocks. `ask` receives the other fields, by
 * number. */
static bool parse_request(Input message, u64 *ask, Pages *pages) {
    pages->count = 0;
    for (Input packed; message.left;) {
        u8 key = *message.at, field = key >> 3;
        bool is_ok = field == ASK_PAGES
                         ? take_bytes(&message, ASK_PAGES << 3 | 2, &packed) && parse_page_numbers(packed, pages)
                         : field && field < ASK_FIELDS && take_key(&message, (u8)(field << 3)) &&
                               take_varint(&message, &ask[field]);
        if (!is_ok) return false;
    }
    return pages->count && ask[ASK_TAKES_BLOCKS];
}

/* Replies */

static void on_sent(Server *server, bool is_sent) {
    server->link.has_ended |= !is_sent;
    server->sent_us = now_us();
    server->replies_size = 0;
}

static void flush_replies(Server *server) {
    if (server->replies_size) on_sent(server, send_on_link(&server->link, server->replies, server->replies_size, 0));
}

/* Sends the waiting replies and this one, whose blobs the socket copies from where they are. */
static void send_large_reply(Server *server, u64 id) {
    struct iovec parts[PARTS_MAX];
    parts[0] = (struct iovec){server->replies, server->replies_size};
    Output output = {.data = server->replies + server->replies_size, .parts = parts, .part_count = 1};
    emit_reply(&output, &server->searching.search, id);
    on_sent(server, send_parts(server->link.fd, parts, output.part_count, 0));
}

static bool add_reply(Server *server, View *view, u64 id, bool is_dense) {
    const Search *search = &server->searching.search;
    Output measured = {0};
    emit_reply(&measured, search, id);
    if (server->replies_size + PACKET_HEAD + measured.size > REPLIES_BYTES_MAX) return false;
    view->pages_served += (u64)search->asked.count;
    server->table->pages_served += (u64)search->asked.count;
    u8 *packet = server->replies + server->replies_size, *reply = packet + PACKET_HEAD;
    if (measured.size > FLUSH_BYTES && server->link.encrypt == Py_None && !is_dense) {
        *put32(packet, (u32)measured.size) = PACKET_MESSAGE;
        server->replies_size += PACKET_HEAD;
        return send_large_reply(server, id), true;
    }
    emit_reply(&(Output){.data = reply}, search, id);
    size_t size = is_dense ? make_dense(reply, measured.size, &search->asked) : measured.size;
    server->replies_size += finish_packet(packet, reply + size);
    if (server->replies_size > FLUSH_BYTES) flush_replies(server);
    return true;
}

static Answer answer_request(Server *server, Input message, bool may_wait) {
    ViewSearch *searching = &server->searching;
    u64 ask[ASK_FIELDS] = {0};
    if (server->link.has_ended || !parse_request(message, ask, &searching->search.asked)) return NEEDS_PYTHON;
    View *view = hold_view(server->table, ask);
    if (!view) return LACKS_VIEW;
    server->has_used_buffers = true;
    bool is_answered = search_view(searching, view, ask[ASK_READ_LSN], may_wait) &&
                       add_reply(server, view, ask[ASK_ID], ask[ASK_WANTS_DENSE]);
    if (!may_wait) view->extra_reads += searching->extra_reads;
    if (is_answered && searching->unfiltered) grow_filter(&searching->reader, searching->unfiltered, searching->blobs);
    release_view(view);
    return is_answered ? ANSWERED : searching->reader.would_wait ? NEEDS_DISK : NEEDS_PYTHON;
}

/* Answers those requests first that need no disk. Returns whether all were answered. */
static bool answer_batch(Server *server, Batch *batch) {
    bool are_answered = true;
    for (int i = 0; i < batch->count; i++) batch->answers[i] = answer_request(server, batch->requests[i], false);
    for (int i = 0; i < batch->count; i++) {
        if (batch->answers[i] == NEEDS_DISK) {
            flush_replies(server);
            batch->answers[i] = answer_request(server, batch->requests[i], true);
        }
        are_answered &= batch->answers[i] == ANSWERED;
    }
    flush_replies(server);
    return are_answered;
}

/* Waiting */

static void release_buffers(Server *server) {
    if (!server->has_used_buffers) return;
    server->has_used_buffers = false;
    madvise(server->searching.blobs, BLOBS_BYTES_MAX, MADV_DONTNEED);
    madvise(server->replies, REPLIES_BYTES_MAX, MADV_DONTNEED);
    reset_file_reader(&server->searching.reader);
}

/* SocketStream._check_peer */
static void check_peer(Server *server, bool has_heard) {
    long long now = now_us();
    if (has_heard) server->heard_us = now;
    server->link.has_ended |= (double)(now - server->heard_us) >= 1e6 * server->peer_timeout_s;
    if (server->link.has_ended || (double)(now - server->sent_us) < 1e6 * server->ping_s) return;
    on_sent(server, ping_link(&server->link, 0));
    release_buffers(server);
}

/* Waits for requests, at most until a ping is due. Returns false if the event loop has woken it. */
static bool wait_for_requests(Server *server, const Turn *turn) {
    if (turn->wake_fd < 0) return check_peer(server, fill_link(&server->link)), true;
    struct pollfd ready[] = {{server->link.fd, turn->takes_requests ? POLLIN : POLLRDHUP, 0},
                             {turn->wake_fd, POLLIN, 0}};
    if (poll(ready, 2, (int)(1e3 * server->ping_s)) < 0) return server->link.has_ended |= errno != EINTR, true;
    server->link.has_ended |= ready[0].revents && !turn->takes_requests;
    check_peer(server, !turn->takes_requests || (ready[0].revents && fill_link(&server->link)));
    return !ready[1].revents;
}

/* Leaves the declined requests in the batch. */
static void serve_turn(Server *server, const Turn *turn, Batch *batch) {
    if (turn->packets.left) on_sent(server, send_on_link(&server->link, turn->packets.at, turn->packets.left, 0));
    while (!server->link.has_ended) {
        while (turn->takes_requests && batch->count < BATCH_MAX &&
               next_message(&server->link, &batch->requests[batch->count]))
            batch->count++;
        bool may_have_more = batch->count == BATCH_MAX;
        if (!answer_batch(server, batch)) return;
        batch->count = batch->retried = 0;
        if (!may_have_more && !wait_for_requests(server, turn)) return;
    }
}

/* For Python */

static bool parse_turn(PyObject *tuple, Turn *turn, Batch *batch) {
    if (!GET_FIELD(tuple, turn, packets) || !GET_FIELD(tuple, turn, retried) || !GET_FIELD(tuple, turn, wake_fd) ||
        !GET_FIELD(tuple, turn, takes_requests))
        return false;
    if (!PyTuple_Check(turn->retried) || PyTuple_Size(turn->retried) > BATCH_MAX)
        return PyErr_Format(PyExc_ValueError, "the retried requests are no batch");
    batch->count = batch->retried = (int)PyTuple_Size(turn->retried);
    for (int i = 0; i < batch->count; i++)
        if (!open_input(PyTuple_GetItem(turn->retried, i), &batch->requests[i])) return false;
    return true;
}

static PyObject *list_declined(const Batch *batch) {
    PyObject *declined = PyList_New(0);
    for (int i = 0; declined && i < batch->count; i++) {
        PyObject *lacks_view = batch->answers[i] == LACKS_VIEW && i >= batch->retried ? Py_True : Py_False;
        Input request = batch->requests[i];
        if (batch->answers[i] != ANSWERED &&
            !append_new(declined, Py_BuildValue("(y#O)", request.at, (Py_ssize_t)request.left, lacks_view)))
            Py_CLEAR(declined);
    }
    return declined;
}

/* Takes a server and a Turn. Serves requests until it declines some, or is woken. Returns those as a list of
 * read_stream.Declined, or None if the connection is closed. */
PyObject *serve_reads(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *capsule, *tuple;
    Turn turn;
    Batch batch = {0};
    Server *server = PyArg_ParseTuple(args, "OO", &capsule, &tuple) ? PyCapsule_GetPointer(capsule, "server") : NULL;
    if (!server || !parse_turn(tuple, &turn, &batch)) return NULL;
    Py_BEGIN_ALLOW_THREADS
    serve_turn(server, &turn, &batch);
    Py_END_ALLOW_THREADS
    return server->link.has_ended ? Py_NewRef(Py_None) : list_declined(&batch);
}

static void free_server(PyObject *capsule) {
    Server *server = PyCapsule_GetPointer(capsule, "server");
    release_buffers(server);
    clear_link(&server->link);
    Py_DECREF(server->owner);
    free(server->searching.blobs);
    free(server->replies);
    free(server);
}

static bool parse_server(PyObject *tuple, Server *server) {
    struct {
        PyObject *link, *table;
    } given;
    Search *search = &server->searching.search;
    if (!GET_FIELD(tuple, &given, link) || !parse_link(given.link, &server->link) || !GET_FIELD(tuple, &given, table) ||
        !parse_view_table(given.table, &server->table) || !GET_FIELD(tuple, server, ping_s) ||
        !GET_FIELD(tuple, server, peer_timeout_s) || !GET_FIELD(tuple, search, records_bytes_max) ||
        !GET_FIELD(tuple, search, gap_bytes) || !GET_FIELD(tuple, search, read_bytes))
        return false;
    server->link.message_bytes_max = REQUEST_BYTES_MAX;
    server->sent_us = server->heard_us = now_us();
    server->searching.blobs = aligned_alloc(MEMORY_PAGE_BYTES_MAX, BLOBS_BYTES_MAX);
    server->replies = aligned_alloc(MEMORY_PAGE_BYTES_MAX, REPLIES_BYTES_MAX);
    return (server->searching.blobs && server->replies) || PyErr_NoMemory();
}

PyObject *new_server(PyObject *Py_UNUSED(module), PyObject *settings) {
    Server *server = calloc(1, sizeof *server);
    PyObject *capsule = server ? PyCapsule_New(server, "server", free_server) : PyErr_NoMemory();
    if (!capsule) return free(server), NULL;
    server->owner = Py_NewRef(settings);
    if (!parse_server(settings, server)) Py_CLEAR(capsule);
    return capsule;
}
