/* Removes two kinds of waits from MySQL that gain nothing on a volume. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int optional_fdatasync(int file) __asm__("fdatasync");

static int discards_files;

/* The instance builds the engine's whole environment, and sets this only for a reader (engines/mysql/process.py). */
__attribute__((constructor)) static void find_role(void) { discards_files = getenv("DISCARDS_FILES") != NULL; }

/* A sync would make the kernel pass each page to the mount, as often as the engine writes it. */
int optional_fdatasync(int file) { return discards_files ? 0 : (int)syscall(SYS_fdatasync, file); }

#ifdef __LP64__
enum { LONG_POLL_NS = 10 * 1000 * 1000, POLL_DIVISOR = 20, THREAD_NAME_BYTES = 16 };

int shorter_nanosleep(const struct timespec *wanted, struct timespec *left) __asm__("nanosleep");

static int is_recovery_thread(void) {
    char name[THREAD_NAME_BYTES] = "";
    prctl(PR_GET_NAME, name);
    return !strcmp(name, "boot") || !strcmp(name, "ib_recv_write");
}

/* InnoDB's recovery polls for its other threads, with pauses of up to half a second. */
int shorter_nanosleep(const struct timespec *wanted, struct timespec *left) {
    struct timespec pause = *wanted;
    if (!pause.tv_sec && pause.tv_nsec >= LONG_POLL_NS && is_recovery_thread()) pause.tv_nsec /= POLL_DIVISOR;
    int error = clock_nanosleep(CLOCK_MONOTONIC, 0, &pause, left);
    if (error) errno = error;
    return error ? -1 : 0;
}
#endif
