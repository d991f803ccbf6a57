/* Copies bytes from one socket to another, without the GIL. endpoints/relay_threads.py runs this in several threads.
 *
 * It never waits for a socket, and closes none. At an EOF, an error or a full socket, the event loop continues.
 */
#include "python/module.h"
#include "io.h"

#include <errno.h>
#include <pthread.h>

enum { SOURCES_MAX = 1 << 16, EVENTS_MAX = 64 };

typedef enum { UNUSED, FORWARDING, DECLINED, FAILED } State;

/* A socket that a thread reads. */
typedef struct {
    pthread_mutex_t lock; /* a thread holds it while it uses the sockets */
    State state;
    int epoll_fd, target_fd;
    _Atomic long long last_data_us;
    char *unsent;
    size_t unsent_size;
} Source;

/* By descriptor. The entries are never freed, because a thread may hold an event of a socket that is already closed.
 * On Linux, zeros are an unlocked mutex, so unused entries take no memory. */
static Source sources[SOURCES_MAX];

static State copy_once(Source *source, int fd, const Py_buffer *buffer) {
    ssize_t size = recv(fd, buffer->buf, (size_t)buffer->len, MSG_DONTWAIT);
    if (size < 0) return errno == EAGAIN || errno == EINTR ? FORWARDING : FAILED;
    if (size == 0) return DECLINED;
    source->last_data_us = now_us();
    ssize_t sent = send(source->target_fd, buffer->buf, (size_t)size, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (sent == size) return FORWARDING;
    if (sent < 0) sent = 0; /* if the connection is broken, the event loop's write fails too */
    if (!(source->unsent = malloc((size_t)(size - sent)))) return FAILED;
    memcpy(source->unsent, (char *)buffer->buf + sent, source->unsent_size = (size_t)(size - sent));
    return DECLINED;
}

/* Returns false if the event loop must take the socket back. */
static bool serve_source(int fd, const Py_buffer *buffer) {
    ASSERT(fd >= 0 && fd < SOURCES_MAX);
    Source *source = &sources[fd];
    pthread_mutex_lock(&source->lock);
    bool has_stopped = source->state == FORWARDING && (source->state = copy_once(source, fd, buffer)) != FORWARDING;
    if (has_stopped) epoll_ctl(source->epoll_fd, EPOLL_CTL_DEL, fd, NULL);
    pthread_mutex_unlock(&source->lock);
    return !has_stopped;
}

/* The events are level-triggered, so the next call gets those that this one leaves. */
static int serve_sources(int epoll_fd, int stop_fd, const Py_buffer *buffer) {
    for (struct epoll_event events[EVENTS_MAX];;) {
        int count = epoll_wait(epoll_fd, events, EVENTS_MAX, -1);
        ASSERT(count >= 0 || errno == EINTR);
        for (int i = 0; i < count; i++)
            if (events[i].data.fd == stop_fd || !serve_source(events[i].data.fd, buffer)) return events[i].data.fd;
    }
}

/* For Python */

/* Returns the descriptor of a socket that the event loop must take back, or `stop_fd` when that is readable. */
PyObject *run_forwarding(PyObject *Py_UNUSED(module), PyObject *args) {
    int epoll_fd, stop_fd, fd;
    Py_buffer buffer;
    if (!PyArg_ParseTuple(args, "iiw*", &epoll_fd, &stop_fd, &buffer)) return NULL;
    Py_BEGIN_ALLOW_THREADS
    fd = serve_sources(epoll_fd, stop_fd, &buffer);
    Py_END_ALLOW_THREADS
    PyBuffer_Release(&buffer);
    return PyLong_FromLong(fd);
}

/* Returns False if the table or the kernel has no room for the socket. */
PyObject *start_forwarding(PyObject *Py_UNUSED(module), PyObject *args) {
    int epoll_fd, fd, target_fd;
    if (!PyArg_ParseTuple(args, "iii", &epoll_fd, &fd, &target_fd)) return NULL;
    if (fd < 0 || fd >= SOURCES_MAX) return Py_NewRef(Py_False);
    Source *source = &sources[fd];
    struct epoll_event event = {.events = EPOLLIN, .data.fd = fd};
    pthread_mutex_lock(&source->lock);
    bool has_started = source->state == UNUSED && epoll_ctl(epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0;
    if (has_started) {
        source->state = FORWARDING;
        source->epoll_fd = epoll_fd;
        source->target_fd = target_fd;
        source->last_data_us = 0;
    }
    pthread_mutex_unlock(&source->lock);
    return PyBool_FromLong(has_started);
}

static Source *parse_source(PyObject *descriptor) {
    long fd = PyLong_AsLong(descriptor);
    if (fd >= 0 && fd < SOURCES_MAX) return &sources[fd];
    return PyErr_SetString(PyExc_ValueError, "the socket is not forwarded"), NULL;
}

/* Returns the bytes that were read but not sent, or None if reading has failed. No thread uses the sockets afterwards.
 */
PyObject *stop_forwarding(PyObject *Py_UNUSED(module), PyObject *descriptor) {
    Source *source = parse_source(descriptor);
    if (!source) return NULL;
    /* This comes first, so that a busy thread cannot take the lock again and again. */
    epoll_ctl(source->epoll_fd, EPOLL_CTL_DEL, (int)(source - sources), NULL);
    pthread_mutex_lock(&source->lock);
    bool has_failed = source->state == FAILED;
    source->state = UNUSED;
    pthread_mutex_unlock(&source->lock);
    PyObject *unsent =
        has_failed ? Py_NewRef(Py_None) : PyBytes_FromStringAndSize(source->unsent, (Py_ssize_t)source->unsent_size);
    free(source->unsent);
    source->unsent = NULL;
    source->unsent_size = 0;
    return unsent;
}

/* Returns the monotonic time of the last data since `start_forwarding`, or 0. */
PyObject *last_forwarded_s(PyObject *Py_UNUSED(module), PyObject *descriptor) {
    Source *source = parse_source(descriptor);
    return source ? PyFloat_FromDouble((double)source->last_data_us / 1e6) : NULL;
}
