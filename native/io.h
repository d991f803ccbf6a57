/* The system calls of the append, commit and table loops, and of the connections that threads own.
 *
 * The simulation supplies its own (tests/simulation/sim_io.py), and suspends a loop inside `poll`, `recv` or
 * `fdatasync`. That moves the loop's stack, so no lock may be held across these calls, and nothing outside the loop may
 * point into its stack.
 */
#pragma once
#include "base.h"

#include <poll.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/timerfd.h>
#include <sys/uio.h>
#include <time.h>

/* Each member behaves like the C library's function of its name. */
typedef struct {
    int (*clock_gettime)(clockid_t clock, struct timespec *now);
    int (*timerfd_settime)(int fd, int flags, const struct itimerspec *setting, struct itimerspec *before);
    int (*poll)(struct pollfd *fds, nfds_t count, int timeout_ms);
    int (*epoll_ctl)(int epoll_fd, int operation, int fd, struct epoll_event *event);
    /* Sockets */
    ssize_t (*recv)(int fd, void *to, size_t size, int flags);
    ssize_t (*send)(int fd, const void *data, size_t size, int flags);
    int (*shutdown)(int fd, int how);
    /* The FUSE device */
    ssize_t (*read)(int fd, void *to, size_t size);
    ssize_t (*write)(int fd, const void *data, size_t size);
    ssize_t (*writev)(int fd, const struct iovec *parts, int count);
    /* Files */
    ssize_t (*preadv2)(int fd, const struct iovec *parts, int count, off_t offset, int flags);
    ssize_t (*pwrite)(int fd, const void *data, size_t size, off_t offset);
    int (*fdatasync)(int fd);
} Io;

extern const Io linux_io;
extern _Thread_local const Io *io; /* `linux_io`, except in the simulation's thread */

static inline long long clock_us(clockid_t clock) {
    struct timespec now;
    io->clock_gettime(clock, &now);
    return now.tv_sec * 1000000LL + now.tv_nsec / 1000;
}

static inline long long now_us(void) { return clock_us(CLOCK_MONOTONIC); }
