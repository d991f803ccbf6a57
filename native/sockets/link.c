#include "sockets/link.h"
#include "python/fields.h"
#include "format/packets.h"
#include "io.h"

#include <errno.h>

enum { LINK_MESSAGE_BYTES_MAX = 16 << 20 }; /* volume/limits.py */
enum { LINK_READ_BYTES = 64 * 1024, TLS_READ_BYTES = 256 * 1024 };

/* Drops the consumed bytes, and makes room for `more`. */
static bool reserve_on_link(Link *link, size_t more) {
    ASSERT(link->at <= link->size && link->size <= link->capacity);
    link->size -= link->at;
    if (link->at) memmove(link->data, link->data + link->at, link->size);
    link->at = 0;
    if (link->size + more <= link->capacity) return true;
    u8 *data = realloc(link->data, link->size + 2 * more);
    if (!data) return false;
    link->data = data;
    link->capacity = link->size + 2 * more;
    return true;
}

int parse_link(PyObject *tuple, void *into) {
    Link *link = into;
    Input unread;
    *link = (Link){.owner = Py_NewRef(tuple), .message_bytes_max = LINK_MESSAGE_BYTES_MAX};
    if (!GET_FIELD(tuple, link, fd) || !GET_FIELD(tuple, link, decrypt) || !GET_FIELD(tuple, link, encrypt) ||
        !PARSE_FIELD(tuple, session, parse_tls_session, &link->session) ||
        !get_input(tuple, INTERNED("unread"), &unread))
        return 0;
    if (!reserve_on_link(link, unread.left + LINK_READ_BYTES)) return PyErr_NoMemory(), 0;
    link->size = unread.left;
    memcpy(link->data, unread.at, link->size);
    return 1;
}

void clear_link(Link *link) {
    Py_XDECREF(link->owner);
    free(link->data);
    *link = (Link){.fd = -1, .has_ended = true};
}

bool next_message(Link *link, Input *message) {
    while (!link->has_ended && link->size - link->at >= PACKET_HEAD) {
        const u8 *head = link->data + link->at;
        size_t size = get32(head);
        link->has_ended = size > link->message_bytes_max || (head[4] != PACKET_MESSAGE && head[4] != PACKET_PING);
        if (link->has_ended || link->size - link->at < PACKET_HEAD + size) break;
        link->at += PACKET_HEAD + size;
        *message = (Input){head + PACKET_HEAD, size};
        if (head[4] == PACKET_MESSAGE) return true;
    }
    return false;
}

/* Decrypts the `size` bytes after the end of `data` in place. Returns the size of the plaintext, or -1. */
static ssize_t decrypt_received(Link *link, size_t size) {
    if (link->session) return tls_decrypt(link->session, link->data + link->size, size);
    Py_ssize_t room = (Py_ssize_t)(link->capacity - link->size);
    PyGILState_STATE gil = PyGILState_Ensure();
    PyObject *from = PyMemoryView_FromMemory((char *)link->data + link->size, (Py_ssize_t)size, PyBUF_READ);
    PyObject *to = from ? PyMemoryView_FromMemory((char *)link->data + link->size, room, PyBUF_WRITE) : NULL;
    PyObject *count = to ? PyObject_CallFunctionObjArgs(link->decrypt, from, to, NULL) : NULL;
    ssize_t plain = count ? PyLong_AsSsize_t(count) : -1;
    PyErr_Clear(); /* an error of TLS closes the connection */
    Py_XDECREF(from);
    Py_XDECREF(to);
    Py_XDECREF(count);
    PyGILState_Release(gil);
    return plain <= room ? plain : -1;
}

/* Returns how many bytes of the next packet are known to be missing. */
static size_t missing_bytes(const Link *link) {
    size_t have = link->size - link->at, size = have < PACKET_HEAD ? 0 : get32(link->data + link->at);
    return size <= link->message_bytes_max && PACKET_HEAD + size > have ? PACKET_HEAD + size - have : 0;
}

bool fill_link(Link *link) {
    bool is_plain = link->decrypt == Py_None, waits_for_all = is_plain && missing_bytes(link) > LINK_READ_BYTES;
    size_t wanted = !is_plain ? TLS_READ_BYTES : waits_for_all ? missing_bytes(link) : LINK_READ_BYTES;
    ssize_t size = -1;
    /* The new bytes may complete a TLS record that began earlier. */
    if (!link->has_ended && reserve_on_link(link, wanted + TLS_RECORD_BYTES)) {
        do size = io->recv(link->fd, link->data + link->size, wanted, waits_for_all ? MSG_WAITALL : 0);
        while (size < 0 && errno == EINTR);
        if (size < 0 && errno == EAGAIN) return false;
    }
    link->has_ended = size <= 0 || (!is_plain && (size = decrypt_received(link, (size_t)size)) < 0);
    if (!link->has_ended) link->size += (size_t)size;
    return !link->has_ended;
}

bool send_parts(int fd, struct iovec *parts, size_t count, int flags) {
    while (count) {
        ssize_t sent = count == 1
                           ? io->send(fd, parts->iov_base, parts->iov_len, flags | MSG_NOSIGNAL)
                           : sendmsg(fd, &(struct msghdr){.msg_iov = parts, .msg_iovlen = count}, flags | MSG_NOSIGNAL);
        if (sent < 0 && errno == EINTR) continue;
        if (sent < 0) return io->shutdown(fd, SHUT_RDWR), false;
        for (; count && (size_t)sent >= parts->iov_len; count--) sent -= (ssize_t)parts++->iov_len;
        if (count) *parts = (struct iovec){(u8 *)parts->iov_base + sent, parts->iov_len - (size_t)sent};
    }
    return true;
}

static bool send_encrypted(Link *link, const u8 *data, size_t size, int flags) {
    u8 piece[TLS_ENCRYPTED_BYTES_MAX];
    for (size_t count; size; data += count, size -= count) {
        count = size < TLS_PIECE_BYTES ? size : TLS_PIECE_BYTES;
        struct iovec encrypted = {piece, tls_encrypt(link->session, data, count, piece)};
        if (!encrypted.iov_len) return io->shutdown(link->fd, SHUT_RDWR), false;
        if (!send_parts(link->fd, &encrypted, 1, flags)) return false;
    }
    return true;
}

static bool send_through_python(Link *link, const u8 *data, size_t size, int flags) {
    u8 copy[TLS_RECORD_BYTES]; /* a small packet is sent from here, so that the GIL is taken only once */
    Input output = {NULL, 0};
    PyGILState_STATE gil = PyGILState_Ensure();
    PyObject *plain = PyMemoryView_FromMemory((char *)data, (Py_ssize_t)size, PyBUF_READ);
    PyObject *encrypted = plain ? PyObject_CallFunctionObjArgs(link->encrypt, plain, NULL) : NULL;
    if (!encrypted || !open_input(encrypted, &output)) PyErr_Clear();
    Py_XDECREF(plain);
    if (output.left <= sizeof copy) {
        if (output.at) output.at = memcpy(copy, output.at, output.left);
        Py_CLEAR(encrypted);
    }
    PyGILState_Release(gil);
    if (!output.at) return io->shutdown(link->fd, SHUT_RDWR), false;
    bool is_sent = send_parts(link->fd, &(struct iovec){(void *)output.at, output.left}, 1, flags);
    if (encrypted) {
        gil = PyGILState_Ensure();
        Py_DECREF(encrypted);
        PyGILState_Release(gil);
    }
    return is_sent;
}

bool send_on_link(Link *link, const u8 *data, size_t size, int flags) {
    if (link->session) return send_encrypted(link, data, size, flags);
    if (link->encrypt != Py_None) return send_through_python(link, data, size, flags);
    return send_parts(link->fd, &(struct iovec){(void *)data, size}, 1, flags);
}

bool ping_link(Link *link, int flags) {
    return send_on_link(link, (const u8[]){0, 0, 0, 0, PACKET_PING}, PACKET_HEAD, flags);
}
