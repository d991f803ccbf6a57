/* Pages, and the fields of a redo record (volume/redo_record.py). */
#pragma once

enum { PAGE_BYTES = 4096 }; /* volume/limits.py */
enum {
    RECORD_GROUP_PREV = 8,
    RECORD_PAGE_PREV = 16,
    RECORD_PAGE = 24,
    RECORD_CRC = 28,
    RECORD_FLAGS = 32,
    RECORD_SIZE = 36
};
enum { RECORD_HEADER = 40 };
enum { FLAG_CPL = 1, FLAG_WHOLE_PAGE = 2, COMMIT_STAMP_BYTES = 12 };
