#include "sockets/fast_path.h"
#include "python/fields.h"
#include "format/packets.h"
#include "io.h"

#include <errno.h>

u8 *reserve(Buffer *buffer, size_t more) {
    if (buffer->size + more > buffer->capacity) {
        size_t capacity = 2 * (buffer->size + more);
        u8 *data = PyMem_Realloc(buffer->data, capacity);
        if (!data) return (u8 *)PyErr_NoMemory();
        buffer->data = data;
        buffer->capacity = capacity;
    }
    return buffer->data + buffer->size;
}

enum { RECEIVE_BYTES = 64 * 1024 };

bool parse_channel(PyObject *tuple, Channel *channel) {
    return GET_FIELD(tuple, channel, fd) && GET_FIELD(tuple, channel, decrypt) && GET_FIELD(tuple, channel, encrypt) &&
           PARSE_FIELD(tuple, session, parse_tls_session, &channel->session);
}

/* The event loop then sees the end of the connection. */
static bool fail(const Channel *channel) { return io->shutdown(channel->fd, SHUT_RDWR), false; }

bool receive(Channel *channel, bool (*handle)(void *, Input), void *context) {
    u8 buffer[RECEIVE_BYTES + TLS_RECORD_BYTES];
    ssize_t size = io->recv(channel->fd, buffer, RECEIVE_BYTES, MSG_DONTWAIT);
    if (size <= 0) return size < 0 && errno == EAGAIN;
    if (channel->session && (size = tls_decrypt(channel->session, buffer, (size_t)size)) < 0) return fail(channel);
    Input input = {buffer, (size_t)size}, rest, message;
    PyObject *plain = NULL;
    if (!channel->session && channel->decrypt != Py_None) {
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

bool send_packets(Channel *channel, const u8 *data, size_t size) {
    Input output = {data, size};
    PyObject *encrypted = NULL;
    u8 piece[TLS_ENCRYPTED_BYTES_MAX];
    if (channel->session && size <= TLS_PIECE_BYTES) {
        output = (Input){piece, tls_encrypt(channel->session, data, size, piece)};
        if (!output.left) return fail(channel);
    } else if (channel->encrypt != Py_None) {
        encrypted = PyObject_CallFunction(channel->encrypt, "y#", data, (Py_ssize_t)size);
        if (!encrypted || !open_input(encrypted, &output)) {
            Py_XDECREF(encrypted);
            return false;
        }
    }
    ssize_t sent = io->send(channel->fd, output.at, output.left, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (sent > 0) take(&output, (u64)sent);
    if (output.left) channel->unsent = PyBytes_FromStringAndSize((const char *)output.at, (Py_ssize_t)output.left);
    Py_XDECREF(encrypted);
    return !output.left;
}

PyObject *leftovers_of(Channel *channel) {
    PyObject *empty = PyBytes_FromStringAndSize("", 0);
    PyObject *found = empty ? PyTuple_Pack(2, channel->unread ?: empty, channel->unsent ?: empty) : NULL;
    Py_XDECREF(empty);
    return found;
}

void clear_channel(Channel *channel) {
    Py_CLEAR(channel->unread);
    Py_CLEAR(channel->unsent);
}

int parse_loop(PyObject *tuple, void *into) {
    Loop *loop = into;
    int idle_ms;
    if (!GET_FIELD(tuple, loop, epoll_fd) || !get_int(tuple, INTERNED("idle_ms"), &idle_ms)) return 0;
    loop->until_us = now_us() + 1000LL * idle_ms;
    return 1;
}

void set_muted(Loop *loop, bool is_muted) {
    if (is_muted == loop->is_muted) return;
    PyObject *type, *value, *traceback;
    PyErr_Fetch(&type, &value, &traceback); /* the simulation's system calls run Python, which would lose it */
    for (int i = 0; i < loop->count; i++) {
        struct epoll_event event = {.events = is_muted ? 0 : EPOLLIN};
        event.data.fd = loop->lent[i].fd < 0 ? ~loop->lent[i].fd : loop->lent[i].fd;
        io->epoll_ctl(loop->epoll_fd, EPOLL_CTL_MOD, event.data.fd, &event);
    }
    PyErr_Restore(type, value, traceback);
    loop->is_muted = is_muted;
}

bool wait_for_input(Loop *loop, long long until_us, long long yield_from_us) {
    long long now = now_us();
    bool yields = now >= yield_from_us;
    long long limit_us = yields ? loop->until_us : yield_from_us,
              left_us = (until_us < limit_us ? until_us : limit_us) - now;
    if (left_us <= 0) return false;
    set_muted(loop, true);
    loop->lent[loop->count] = (struct pollfd){yields ? loop->epoll_fd : -1, POLLIN, 0};
    int ready;
    Py_BEGIN_ALLOW_THREADS
    ready = io->poll(loop->lent, (nfds_t)loop->count + 1, (int)((left_us + 999) / 1000));
    Py_END_ALLOW_THREADS
    if (!ready && !yields) return wait_for_input(loop, until_us, 0);
    return ready > 0 && !loop->lent[loop->count].revents;
}
