/* Where the files of PostgreSQL's temporary tables are. */
#pragma once

enum { TEMPORARY_PATH_BYTES = 96 };

/* Returns `path`, or for a file of a temporary table its local path, which is written to `room`. */
__attribute__((visibility("hidden"))) const char *local_path(const char *path, char room[TEMPORARY_PATH_BYTES]);
