/* An index by page of a segment's log in memory (MemoryTable.frames). The event loop extends it while threads search
 * it. */
#pragma once
#include "python/api.h"

#include <pthread.h>

/* Records are numbered from 1, and 0 means none. */
typedef struct {
    const u8 *record;
    u32 older; /* the page's record before this one */
} LogEntry;

typedef struct {
    u32 page, newest;
} LogSlot;

typedef struct {
    PyObject *frames; /* a list that only grows; it owns the records */
    Py_ssize_t indexed_frames;
    bool has_failed;
    pthread_mutex_t lock; /* for the rest; its holder never waits for the GIL */
    LogEntry *entries;
    LogSlot *slots; /* a hash table that is at most half full */
    size_t count, capacity, page_count, slot_count;
} SharedLog;

LogSlot *log_slot_of(const SharedLog *log, u32 page);
