/* Replaces the kernel's read-ahead for MySQL's tables with one that begins later.
 *
 * The kernel takes any read after a cached page for a scan, so a short range of an index would fetch several pages that
 * nobody needs. These are only hints: no read returns other bytes.
 */
#include <fcntl.h>
#include <stdarg.h>
#include <string.h>
#include <unistd.h>

#if defined(__LP64__) && defined(__GLIBC__) && !defined(__USE_FILE_OFFSET64)
enum { TABLE_PAGE_BYTES = 16384, SCAN_READS_MIN = 6, SCAN_GAP_BYTES = 65536, AHEAD_BYTES_MAX = 4 << 20, SCANS = 8 };
enum { STEP_BYTES = 128 * 1024 };

int advising_open(const char *path, int flags, ...) __asm__("open64");
ssize_t advising_pread(int file, void *to, size_t size, off_t offset) __asm__("pread64");

/* One thread's ascending reads of one file. */
typedef struct {
    int file;
    off_t reads, last, fetched;
} Scan;

static _Atomic int has_tables;
static __thread Scan scans[SCANS];

int advising_open(const char *path, int flags, ...) {
    va_list more;
    va_start(more, flags);
    mode_t mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(more, mode_t) : 0;
    va_end(more);
    int file = openat(AT_FDCWD, path, flags, mode);
    const char *suffix = file < 0 ? NULL : strrchr(path, '.');
    /* Every start reads much of the data dictionary. */
    if (suffix && !strcmp(suffix, ".ibd") && !strstr(path, "mysql.ibd")) {
        posix_fadvise(file, 0, 0, POSIX_FADV_RANDOM);
        has_tables = 1;
    }
    return file;
}

/* Keeps up to four times as much ahead of a scan as it has read. */
static void read_ahead(int file, off_t offset) {
    Scan *scan = &scans[file % SCANS];
    if (scan->file != file || offset <= scan->last || offset - scan->fetched > SCAN_GAP_BYTES)
        *scan = (Scan){.file = file};
    scan->last = offset;
    if (scan->fetched < offset) scan->fetched = offset;
    off_t ahead = ++scan->reads * 4 * TABLE_PAGE_BYTES;
    if (ahead > AHEAD_BYTES_MAX) ahead = AHEAD_BYTES_MAX;
    if (scan->reads < SCAN_READS_MIN || scan->fetched - offset > ahead / 2) return;
    if (fcntl(file, F_GETFL) & O_DIRECT) return;
    /* The kernel cuts a hint to its own limit, which only root has raised. So small hints cover the rest. */
    off_t end = scan->fetched + (offset + ahead - scan->fetched) / STEP_BYTES * STEP_BYTES;
    for (; scan->fetched < end; scan->fetched += STEP_BYTES)
        posix_fadvise(file, scan->fetched, end - scan->fetched, POSIX_FADV_WILLNEED);
}

ssize_t advising_pread(int file, void *to, size_t size, off_t offset) {
    if (has_tables && file >= 0 && size <= TABLE_PAGE_BYTES) read_ahead(file, offset);
    return pread(file, to, size, offset);
}
#endif
