/* The views that a node has published (store/read_views.py). A thread holds a view only while it serves one request. */
#pragma once
#include "storage/shared_layer.h"
#include "storage/shared_log.h"

#include <pthread.h>
#include <stdatomic.h>

enum { VIEW_BUCKETS = 1024 };

/* read_views.ReadView */
typedef struct View {
    u64 volume, group, promised, timeline_epoch, scl, lsn_min, lsn_max;
    bool is_saturated;
    Input annulled;
    SharedLog *log;
    struct View *next; /* in its bucket */
    atomic_int holders; /* the table and the threads; together they have one reference to `capsule` */
    atomic_ullong pages_served, extra_reads;
    PyObject *capsule, *owner;
    Py_ssize_t layer_count;
    SharedLayer *layers[];
} View;

typedef struct {
    pthread_mutex_t lock; /* for the buckets; its holder never waits for the GIL */
    atomic_ullong pages_served;
    View *buckets[VIEW_BUCKETS];
} ViewTable;

View *hold_view(ViewTable *table, const u64 *ask);

void release_view(View *view);

int parse_view_table(PyObject *capsule, void *into);
