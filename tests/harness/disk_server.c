/* Serves a disk image as a FUSE file, with one budget of requests and bytes for reads and writes (disks.py).
 *
 * Arguments: the descriptors of /dev/fuse and of the image. Standard input carries `Limits`, first after the mount, and
 * its end stops the server. Requests fall due in the order of their arrival, so one thread and one queue suffice.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <poll.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { QUEUE_MAX = 1024, TRANSFER_BYTES = 1 << 20, PAGE_BYTES = 4096 };
static const double BURST_S = 0.05; /* an idle disk saves the budget of this time */

typedef struct {
    double requests_per_s, bytes_per_s, latency_s, stalled_until_s;
} Limits;

typedef struct {
    uint64_t unique, offset;
    uint32_t size;
    bool is_read;
    double due_s;
} Request;

static int device, image;
static Limits limits;
static Request queue[QUEUE_MAX];
static unsigned first, end;
static _Alignas(8) char buffer[TRANSFER_BYTES + PAGE_BYTES];

static double later(double a, double b) { return a > b ? a : b; }

static double now_s(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

static void reply(uint64_t unique, int error, void *data, size_t size) {
    struct fuse_out_header header = {sizeof header + size, -error, unique};
    if (writev(device, (struct iovec[]){{&header, sizeof header}, {data, size}}, 2) < 0 && errno != ENOENT) exit(1);
}

static void enqueue(uint64_t unique, uint64_t offset, uint32_t size, bool is_read) {
    static double requests_s, bytes_s; /* until when each budget is spent */
    double now = now_s();
    requests_s = later(requests_s, now - BURST_S) + 1 / limits.requests_per_s;
    bytes_s = later(bytes_s, now - BURST_S) + size / limits.bytes_per_s;
    double due_s = later(now, later(requests_s, bytes_s)) + limits.latency_s;
    queue[end++ % QUEUE_MAX] = (Request){unique, offset, size, is_read, due_s};
}

static void complete(Request request) {
    if (!request.is_read)
        reply(request.unique, 0, &(struct fuse_write_out){.size = request.size}, sizeof(struct fuse_write_out));
    else if (pread(image, buffer, request.size, request.offset) == request.size)
        reply(request.unique, 0, buffer, request.size);
    else
        reply(request.unique, EIO, NULL, 0);
}

static void receive(void) {
    if (read(device, buffer, sizeof buffer) < 0) {
        if (errno == EAGAIN || errno == ENOENT) return;
        exit(errno != ENODEV);
    }
    struct fuse_in_header *header = (void *)buffer;
    if (header->opcode == FUSE_READ) {
        struct fuse_read_in *in = (void *)(header + 1);
        enqueue(header->unique, in->offset, in->size, true);
    } else if (header->opcode == FUSE_WRITE) {
        struct fuse_write_in *in = (void *)(header + 1);
        if (pwrite(image, in + 1, in->size, in->offset) == in->size)
            enqueue(header->unique, in->offset, in->size, false);
        else
            reply(header->unique, EIO, NULL, 0);
    } else if (header->opcode == FUSE_FALLOCATE) { /* a discard, which is outside the budget */
        struct fuse_fallocate_in *in = (void *)(header + 1);
        reply(header->unique, fallocate(image, in->mode, in->offset, in->length) ? errno : 0, NULL, 0);
    } else if (header->opcode == FUSE_STATFS) { /* a loop device offers discards only if it knows the block size */
        reply(header->unique, 0, &(struct fuse_statfs_out){.st.bsize = PAGE_BYTES}, sizeof(struct fuse_statfs_out));
    } else if (header->opcode == FUSE_INIT) {
        struct fuse_init_out out = {FUSE_KERNEL_VERSION, FUSE_KERNEL_MINOR_VERSION, .max_write = TRANSFER_BYTES};
        out.flags = FUSE_ASYNC_READ | FUSE_ASYNC_DIO | FUSE_BIG_WRITES | FUSE_MAX_PAGES;
        out.max_background = out.congestion_threshold = QUEUE_MAX;
        out.max_pages = TRANSFER_BYTES / PAGE_BYTES;
        reply(header->unique, 0, &out, sizeof out);
    } else if (header->opcode == FUSE_GETATTR) {
        struct fuse_attr file = {.ino = 1, .size = lseek(image, 0, SEEK_END), .mode = S_IFREG | 0600, .nlink = 1};
        struct fuse_attr_out out = {.attr_valid = 1 << 30, .attr = file};
        reply(header->unique, 0, &out, sizeof out);
    } else if (header->opcode != FUSE_FORGET) {
        reply(header->unique, ENOSYS, NULL, 0);
    }
}

static void read_limits(void) {
    if (read(STDIN_FILENO, &limits, sizeof limits) != sizeof limits) exit(0);
}

int main(int count, char **words) {
    if (count != 3) return 2;
    device = atoi(words[1]), image = atoi(words[2]);
    for (read_limits();;) {
        double wait_s = first == end ? 3600 : later(queue[first % QUEUE_MAX].due_s, limits.stalled_until_s) - now_s();
        if (wait_s <= 0) {
            complete(queue[first++ % QUEUE_MAX]);
            continue;
        }
        struct pollfd ready[] = {{STDIN_FILENO, POLLIN, 0}, {end - first < QUEUE_MAX ? device : -1, POLLIN, 0}};
        ppoll(ready, 2, &(struct timespec){wait_s, (wait_s - (long)wait_s) * 1e9}, NULL);
        if (ready[0].revents)
            read_limits();
        else if (ready[1].revents)
            receive();
    }
}
