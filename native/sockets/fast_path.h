/* Code that the two fast paths share (fast_path.py): lent sockets and polling.
 *
 * A function that returns false or NULL may have set an exception. The fast path then stops and raises it.
 */
#pragma once
#include "sockets/tls.h"

#include <poll.h>

/* A growable byte array */

typedef struct {
    u8 *data;
    size_t size, capacity;
} Buffer;

/* Reserves space for `more` bytes, and returns where they begin. The caller increases `size`. */
u8 *reserve(Buffer *buffer, size_t more);

/* A lent socket (fast_path.Channel) */

typedef struct {
    int fd;
    PyObject *decrypt, *encrypt; /* borrowed; None without TLS */
    TlsSession *session; /* if not NULL, it replaces those functions */
    PyObject *unread, *unsent; /* the bytes to hand back to the stream, or NULL */
} Channel;

bool parse_channel(PyObject *tuple, Channel *channel);

/* Reads once, and passes each message to `handle`. Returns false if the connection is closed, or if bytes remain: an
 * incomplete message, or one that `handle` declines and everything after it. */
bool receive(Channel *channel, bool (*handle)(void *, Input), void *context);

/* Sends without blocking. Returns false unless the socket has accepted all bytes. */
bool send_packets(Channel *channel, const u8 *data, size_t size);

/* Returns the tuple (unread, unsent). */
PyObject *leftovers_of(Channel *channel);

void clear_channel(Channel *channel);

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
int parse_loop(PyObject *tuple, void *into);

static inline void watch(Loop *loop, int fd) {
    ASSERT(loop->count < DESCRIPTORS_MAX && !loop->is_muted);
    loop->lent[loop->count++] = (struct pollfd){fd, POLLIN, 0};
}

/* Input on this descriptor waits until the run is over. poll skips a negative descriptor. */
static inline void ignore(Loop *loop, int fd) { watch(loop, ~fd); }

/* While the lent descriptors are muted in the event loop's epoll set, that set is readable only if the loop has other
 * work. */
void set_muted(Loop *loop, bool is_muted);

/* Waits for input, and sets `revents` in `lent`. Returns false if the event loop has work, a timer is due, or
 * `until_us` has passed. The event loop's work and timers are ignored before `yield_from_us`. */
bool wait_for_input(Loop *loop, long long until_us, long long yield_from_us);
