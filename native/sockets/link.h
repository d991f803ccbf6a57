/* The blocking socket of a stream that a thread owns (runtime/rpc/link.py).
 *
 * One thread may receive while another one sends. Only `parse_link` and `clear_link` need the GIL. With TLS but no
 * `session`, the other functions take it, so their callers must not hold a lock for which a thread with the GIL may
 * wait.
 */
#pragma once
#include "sockets/tls.h"

#include <sys/uio.h>

typedef struct {
    int fd;
    PyObject *owner; /* the link.Link, which owns the next three */
    PyObject *decrypt, *encrypt; /* None without TLS */
    TlsSession *session; /* if not NULL, it replaces those functions */
    /* The rest belongs to the receiving thread. */
    size_t message_bytes_max;
    u8 *data;
    size_t at, size, capacity; /* the bytes of `data` from `at` up to `size` are not consumed yet */
    bool has_ended; /* the connection is closed, or the peer has sent something other than messages and pings */
} Link;

/* Converts a link.Link. The caller calls `clear_link`, also after a failure. */
int parse_link(PyObject *tuple, void *into);

void clear_link(Link *link);

/* Receiving */

/* Consumes the next complete message, which is valid until `fill_link`. Skips pings. */
bool next_message(Link *link, Input *message);

/* Waits for more bytes. Returns false with `has_ended`, or else after the socket's timeout. */
bool fill_link(Link *link);

/* Sending. `flags` is 0 or MSG_DONTWAIT. A failure may leave half a packet, so it shuts the connection down. */

/* Sends the parts as they are, and changes the array. */
bool send_parts(int fd, struct iovec *parts, size_t count, int flags);

/* Sends whole packets. A caller that holds the GIL keeps it, and so must pass MSG_DONTWAIT. */
bool send_on_link(Link *link, const u8 *data, size_t size, int flags);

bool ping_link(Link *link, int flags);
