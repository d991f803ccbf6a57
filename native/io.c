#include "io.h"

#include <unistd.h>

const Io linux_io = {
    .clock_gettime = clock_gettime,
    .timerfd_settime = timerfd_settime,
    .poll = poll,
    .epoll_ctl = epoll_ctl,
    .recv = recv,
    .send = send,
    .shutdown = shutdown,
    .read = read,
    .write = write,
    .writev = writev,
    .preadv2 = preadv2,
    .pwrite = pwrite,
    .fdatasync = fdatasync,
};

_Thread_local const Io *io = &linux_io;
