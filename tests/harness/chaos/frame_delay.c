/* Forwards frames from one packet socket to another, in order, after a fixed delay (frame_delay.py).
 *
 * Arguments: the two descriptors, and the delay in microseconds. Any standard input, or its end, stops it.
 */
#define _GNU_SOURCE
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <time.h>

enum { FRAME_BYTES_MAX = 1 << 17, HELD_BYTES_MAX = 1 << 28, SLACK_NS = 1000, US_PER_S = 1000000 };

typedef struct Frame {
    struct Frame *next;
    long long due_us;
    size_t size;
    char bytes[];
} Frame;

static Frame *first, **end = &first;
static size_t held_bytes;

static long long now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * (long long)US_PER_S + now.tv_nsec / 1000;
}

/* A frame that finds no room, here or in `send_first`, is lost, as on any wire. */
static void hold_next(int source, long long delay_us) {
    static char bytes[FRAME_BYTES_MAX];
    ssize_t size = recv(source, bytes, sizeof bytes, MSG_DONTWAIT);
    Frame *frame = size > 0 && held_bytes < HELD_BYTES_MAX ? malloc(sizeof *frame + (size_t)size) : NULL;
    if (!frame) return;
    *frame = (Frame){NULL, now_us() + delay_us, (size_t)size};
    memcpy(frame->bytes, bytes, frame->size);
    held_bytes += frame->size;
    *end = frame;
    end = &frame->next;
}

static void send_first(int target) {
    Frame *frame = first;
    send(target, frame->bytes, frame->size, 0);
    held_bytes -= frame->size;
    if (!(first = frame->next)) end = &first;
    free(frame);
}

int main(int count, char **words) {
    if (count != 4) return 2;
    int source = atoi(words[1]), target = atoi(words[2]);
    long long delay_us = atoll(words[3]);
    struct pollfd waits[] = {{.fd = 0, .events = POLLIN}, {.fd = source, .events = POLLIN}};
    prctl(PR_SET_TIMERSLACK, SLACK_NS);
    while (!waits[0].revents) {
        long long wait_us = 0;
        while (first && (wait_us = first->due_us - now_us()) <= 0) send_first(target);
        struct timespec wait = {wait_us / US_PER_S, wait_us % US_PER_S * 1000};
        if (ppoll(waits, 2, first ? &wait : NULL, NULL) > 0 && waits[1].revents) hold_next(source, delay_us);
    }
    return 0;
}
