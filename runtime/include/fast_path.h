/* Code that the two fast paths share (fast_path.py): message encodings, lent sockets, and polling.
 *
 * A function that returns false or NULL may have set an exception. The fast path then stops and raises it.
 */
#pragma once
#include "fields.h"
#include "frames.h"

#include <errno.h>
#include <poll.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

static inline long long clock_us(clockid_t clock) {
    struct timespec now;
    clock_gettime(clock, &now);
    return now.tv_sec * 1000000LL + now.tv_nsec / 1000;
}

static inline long long now_us(void) { return clock_us(CLOCK_MONOTONIC); }

/* Messages: packets of runtime/rpc/stream_format.py around the protobuf encoding that our own processes produce.
 * The keys are those of AppendReply: https://protobuf.dev/programming-guides/encoding */

enum { PACKET_HEAD = 5, PACKET_MESSAGE = 0 };
enum { KEY_GROUP = 1 << 3 | 2, KEY_SCL = 2 << 3 | 2, KEY_BEAT = 5 << 3 };

/* Consumes the next packet and yields its payload. Returns false unless the packet is a complete message. */
static inline bool take_message(Input *input, Input *message) {
    const u8 *head = take(input, PACKET_HEAD);
    if (!head || head[4] != PACKET_MESSAGE) return false;
    *message = (Input){take(input, get32(head)), get32(head)};
    return message->at != NULL;
}

/* Writes the header of the packet that begins at `packet` and ends at `end`. Returns the packet's size. */
static inline size_t finish_packet(u8 *packet, const u8 *end) {
    *put32(packet, (u32)(end - packet - PACKET_HEAD)) = PACKET_MESSAGE;
    return (size_t)(end - packet);
}

/* A growable byte array */

typedef struct {
    u8 *data;
    size_t size, capacity;
} Buffer;

/* Reserves space for `more` bytes, and returns where they begin. The caller increases `size`. */
static inline u8 *reserve(Buffer *buffer, size_t more) {
    if (buffer->size + more > buffer->capacity) {
        size_t capacity = 2 * (buffer->size + more);
        u8 *data = PyMem_Realloc(buffer->data, capacity);
        if (!data) return (u8 *)PyErr_NoMemory();
        buffer->data = data;
        buffer->capacity = capacity;
    }
    return buffer->data + buffer->size;
}

/* A lent socket (fast_path.Channel) */

enum { RECEIVE_BYTES = 64 * 1024 };

typedef struct {
    int fd;
    PyObject *decrypt, *encrypt; /* borrowed; None without TLS */
    PyObject *unread, *unsent; /* the bytes to hand back to the stream, or NULL */
} Channel;

static inline bool parse_channel(PyObject *tuple, Channel *channel) {
    return GET_FIELD(tuple, channel, fd) && GET_FIELD(tuple, channel, decrypt) && GET_FIELD(tuple, channel, encrypt);
}

/* Reads once, and passes each message to `handle`. Returns false if the connection is closed, or if bytes remain: an
 * incomplete message, or one that `handle` declines and everything after it. */
static inline bool receive(Channel *channel, bool (*handle)(void *, Input), void *context) {
    u8 buffer[RECEIVE_BYTES];
    ssize_t size = recv(channel->fd, buffer, sizeof buffer, MSG_DONTWAIT);
    if (size <= 0) return size < 0 && errno == EAGAIN;
    Input input = {buffer, (size_t)size}, rest, message;
    PyObject *plain = NULL;
    if (channel->decrypt != Py_None) {
        plain = PyObject_CallFunction(channel->decrypt, "y#", buffer, (Py_ssize_t)size);
        if (!plain || plain == Py_None || !open_input(plain, &input)) {
            Py_XDECREF(plain);
            return false;
        }
    }
    for (rest = input; take_message(&input, &message) && handle(context, message);) rest = input;
    if (rest.left && !PyErr_Occurred())
        channel->unread = PyBytes_FromStringAndSize((const char *)rest.at, (Py_ssize_t)rest.left);
    Py_XDECREF(plain);
    return !rest.left;
}

/* Sends without blocking. Returns false unless the socket has accepted all bytes. */
static inline bool send_packets(Channel *channel, const u8 *data, size_t size) {
    Input output = {data, size};
    PyObject *encrypted = NULL;
    if (channel->encrypt != Py_None) {
        encrypted = PyObject_CallFunction(channel->encrypt, "y#", data, (Py_ssize_t)size);
        if (!encrypted || !open_input(encrypted, &output)) {
            Py_XDECREF(encrypted);
            return false;
        }
    }
    ssize_t sent = send(channel->fd, output.at, output.left, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (sent > 0) take(&output, (u64)sent);
    if (output.left) channel->unsent = PyBytes_FromStringAndSize((const char *)output.at, (Py_ssize_t)output.left);
    Py_XDECREF(encrypted);
    return !output.left;
}

/* Returns the tuple (unread, unsent). */
static inline PyObject *leftovers_of(Channel *channel) {
    PyObject *empty = PyBytes_FromStringAndSize("", 0);
    PyObject *found = empty ? PyTuple_Pack(2, channel->unread ?: empty, channel->unsent ?: empty) : NULL;
    Py_XDECREF(empty);
    return found;
}

static inline void clear_channel(Channel *channel) {
    Py_CLEAR(channel->unread);
    Py_CLEAR(channel->unsent);
}

/* Polling in place of the event loop */

enum { DESCRIPTORS_MAX = 16 };

typedef struct {
    int epoll_fd; /* the event loop's */
    long long until_us;
    struct pollfd lent[DESCRIPTORS_MAX + 1]; /* the last entry in use is `epoll_fd` */
    int count;
    bool is_muted;
} Loop;

/* fast_path.LoopState */
static inline int parse_loop(PyObject *tuple, void *into) {
    Loop *loop = into;
    int idle_ms;
    if (!GET_FIELD(tuple, loop, epoll_fd) || !get_int(tuple, INTERNED("idle_ms"), &idle_ms)) return 0;
    loop->until_us = now_us() + 1000LL * idle_ms;
    return 1;
}

static inline void watch(Loop *loop, int fd) { loop->lent[loop->count++] = (struct pollfd){fd, POLLIN, 0}; }

/* Input on this descriptor waits until the run is over. poll skips a negative descriptor. */
static inline void ignore(Loop *loop, int fd) { watch(loop, ~fd); }

/* While the lent descriptors are muted in the event loop's epoll set, that set is readable only if the loop has other
 * work. */
static inline void set_muted(Loop *loop, bool is_muted) {
    for (int i = 0; is_muted != loop->is_muted && i < loop->count; i++) {
        struct epoll_event event = {.events = is_muted ? 0 : EPOLLIN};
        event.data.fd = loop->lent[i].fd < 0 ? ~loop->lent[i].fd : loop->lent[i].fd;
        epoll_ctl(loop->epoll_fd, EPOLL_CTL_MOD, event.data.fd, &event);
    }
    loop->is_muted = is_muted;
}

/* Waits for input, and sets `revents` in `lent`. Returns false if the event loop has work, a timer is due, or
 * `until_us` has passed. The event loop's work and timers are ignored before `yield_from_us`. */
static inline bool wait_for_input(Loop *loop, long long until_us, long long yield_from_us) {
    long long now = now_us();
    bool yields = now >= yield_from_us;
    long long limit_us = yields ? loop->until_us : yield_from_us,
              left_us = (until_us < limit_us ? until_us : limit_us) - now;
    if (left_us <= 0) return false;
    set_muted(loop, true);
    loop->lent[loop->count] = (struct pollfd){yields ? loop->epoll_fd : -1, POLLIN, 0};
    int ready;
    Py_BEGIN_ALLOW_THREADS
    ready = poll(loop->lent, (nfds_t)loop->count + 1, (int)((left_us + 999) / 1000));
    Py_END_ALLOW_THREADS
    if (!ready && !yields) return wait_for_input(loop, until_us, 0);
    return ready > 0 && !loop->lent[loop->count].revents;
}
