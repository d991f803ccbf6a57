/* Keeps PostgreSQL's temporary tables beside the temporary files of its queries, so that their blocks cross no FUSE.
 *
 * base/5/t3_16384 becomes base/pgsql_tmp/pgsql_tmp_5_t3_16384. The instance mounts a local directory there, in which
 * PostgreSQL deletes the files with that prefix at each start. Other tablespaces keep their temporary tables, because
 * DROP TABLESPACE looks for them. table_scans.c has `open`.
 */
#include "preload/temporary_tables.h"

#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#if defined(__LP64__) && defined(__GLIBC__) && !defined(__USE_FILE_OFFSET64)
enum { RELATION_PATH_BYTES_MAX = 64 };
static const char BASE[] = "base/";

int local_unlink(const char *path) __asm__("unlink");
int local_truncate(const char *path, off_t size) __asm__("truncate");
int local_access(const char *path, int mode) __asm__("access");
int local_stat(const char *path, void *found) __asm__("stat");
int local_stat_before_glibc_2_33(int version, const char *path, void *found) __asm__("__xstat");

static bool is_on;

/* Only the server has that directory (engines/postgres/postmaster.py). */
__attribute__((constructor)) static void find_directory(void) { is_on = getenv("LOCAL_TEMPORARY_TABLES") != NULL; }

const char *local_path(const char *path, char room[TEMPORARY_PATH_BYTES]) {
    if (!is_on || strncmp(path, BASE, strlen(BASE)) || strlen(path) > RELATION_PATH_BYTES_MAX) return path;
    const char *database = path + strlen(BASE);
    int digits = (int)strspn(database, "0123456789");
    if (!digits || strncmp(database + digits, "/t", 2)) return path;
    const char *name = database + digits + 1;
    if (name[1] < '0' || name[1] > '9') return path;
    int size = snprintf(room, TEMPORARY_PATH_BYTES, "base/pgsql_tmp/pgsql_tmp_%.*s_%s", digits, database, name);
    return size < TEMPORARY_PATH_BYTES ? room : path;
}

/* A start also deletes the files that a server without the local directory has left on the volume. */
int local_unlink(const char *path) {
    char room[TEMPORARY_PATH_BYTES];
    int result = unlinkat(AT_FDCWD, local_path(path, room), 0);
    return result && errno == ENOENT && local_path(path, room) != path ? unlinkat(AT_FDCWD, path, 0) : result;
}

int local_truncate(const char *path, off_t size) {
    char room[TEMPORARY_PATH_BYTES];
    return truncate64(local_path(path, room), size);
}

int local_access(const char *path, int mode) {
    char room[TEMPORARY_PATH_BYTES];
    return (int)syscall(SYS_faccessat, AT_FDCWD, local_path(path, room), mode);
}

int local_stat(const char *path, void *found) {
    char room[TEMPORARY_PATH_BYTES];
    return (int)syscall(SYS_newfstatat, AT_FDCWD, local_path(path, room), found, 0);
}

int local_stat_before_glibc_2_33(int version, const char *path, void *found) {
    (void)version; /* 64-bit systems have only one layout */
    return local_stat(path, found);
}
#endif
