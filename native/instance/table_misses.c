#include "instance/table_misses.h"
#include "instance/local_reads.h"
#include "python/fields.h"
#include "python/page_arguments.h"
#include "io.h"
#include "libraries.h"

enum { STRIPE_PAGES = 1024 }; /* volume_client/reading/homes.py */
enum { SCAN_BLOCKS_MAX = 32, SCAN_CONTINUATIONS = 2 }; /* mount/read_ahead.py */

/* Where the blocks of a READ are. */
typedef struct {
    int blocks, count; /* `count` blocks come from storage */
    u64 first_page, last_page; /* of those */
    Place places[READ_PAGES_MAX];
} Miss;

/* Returns false unless one request can fetch the pages. A large read is also left to the general path if the local
 * cache has half of its pages, or the first one, which spares a cached scan the search for the others. */
static bool plan_miss(const Table *file, u64 first, int blocks, Miss *miss) {
    ASSERT(blocks > 0 && blocks <= READ_PAGES_MAX);
    int cached = 0;
    miss->blocks = blocks;
    miss->count = 0;
    miss->first_page = miss->last_page = 0;
    for (int i = 0; i < blocks; i++) {
        u64 page = (miss->places[i] = place_of(file, first + (u64)i)).page;
        if (!page) continue;
        cached += blocks > SMALL_READ_PAGES && is_cached(file, page);
        if (page <= miss->last_page || (cached && !miss->count)) return false;
        if (!miss->count++) miss->first_page = page;
        miss->last_page = page;
    }
    return !PyErr_Occurred() && 2 * cached < miss->count;
}

/* Records a miss, and returns whether it is part of a scan in small steps. The general path reads ahead for those. */
static bool continues_scan(RemoteReads *all, u64 ino, u64 first, int blocks) {
    Scan *scan = &all->scans[ino % SCANS];
    bool continues = scan->ino == ino && scan->next_block == first && blocks <= SCAN_BLOCKS_MAX;
    *scan = (Scan){ino, first + (u64)blocks, continues ? scan->continued + 1 : 0};
    return scan->continued >= SCAN_CONTINUATIONS;
}

/* read_batcher.ExpectedPages */
static bool parse_expected(PyObject *tuple, Route *route) {
    return GET_DICT(tuple, route, in_flight) && GET_LIST(tuple, route, run_firsts) && GET_DICT(tuple, route, runs);
}

static bool parse_route(Route *route) {
    PyObject *it = route->owner;
    if (!GET_FIELD(it, route, group) || !GET_FIELD(it, route, first_page) || !GET_FIELD(it, route, last_page) ||
        !GET_FIELD(it, route, page_base) || !GET_FIELD(it, route, common_fields) ||
        !GET_FIELD(it, route, connections) || !GET_FIELD(it, route, hedge_s) ||
        !GET_FIELD(it, route, hedge_s_per_page) || !GET_FIELD(it, route, read_lsn) || !GET_FIELD(it, route, required) ||
        !PARSE_FIELD(it, expected, parse_expected, route))
        return false;
    return (PyTuple_Check(route->connections) && route->common_fields.left <= COMMON_FIELDS_BYTES_MAX) ||
           PyErr_Format(PyExc_ValueError, "the route to pg%llu is not valid", route->group);
}

static bool leads_to(const Route *route, u64 page) {
    return route->first_page <= page && page <= route->last_page && page - route->page_base <= UINT32_MAX;
}

/* Returns the route to the page's group, for which it asks Python once. Returns NULL if there is none. */
static const Route *route_to(Tables *tables, const Table *file, u64 page) {
    for (int i = 0; i < tables->route_count; i++)
        if (leads_to(&tables->routes[i], page)) return &tables->routes[i];
    Route route = {.owner = PyObject_CallFunction(tables->route, "OK", file->storage, page)};
    if (!route.owner || route.owner == Py_None || !parse_route(&route) || !leads_to(&route, page)) {
        Py_XDECREF(route.owner);
        return NULL;
    }
    if (tables->route_count == ROUTES_MAX) Py_DECREF(tables->routes[--tables->route_count].owner);
    tables->routes[tables->route_count] = route;
    return &tables->routes[tables->route_count++];
}

/* Returns the last CachedRun that begins at or before the page, or NULL. The reference is borrowed. */
static PyObject *run_before(const Route *route, u64 page) {
    Py_ssize_t low = 0, high = PyList_Size(route->run_firsts);
    while (low < high && !PyErr_Occurred()) {
        Py_ssize_t middle = (low + high) / 2;
        if (page < PyLong_AsUnsignedLongLong(PyList_GetItem(route->run_firsts, middle)))
            high = middle;
        else
            low = middle + 1;
    }
    return low && !PyErr_Occurred() ? PyDict_GetItemWithError(route->runs, PyList_GetItem(route->run_firsts, low - 1))
                                    : NULL;
}

static bool has_page(PyObject *collection, u64 page) {
    PyObject *number = PyLong_FromUnsignedLongLong(page);
    bool has = number && PySequence_Contains(collection, number) > 0;
    Py_XDECREF(number);
    return has;
}

/* Returns whether the general path has the page in a run, or is fetching it. Returns true after an exception. */
static bool is_expected(const Route *route, u64 page) {
    struct {
        PyObject *pages, *stale;
    } it;
    PyObject *run = run_before(route, page);
    bool is_in_run = run && GET_FIELD(run, &it, pages) && has_page(it.pages, page) && GET_FIELD(run, &it, stale) &&
                     !has_page(it.stale, page);
    return is_in_run || dict_item(route->in_flight, page) || PyErr_Occurred();
}

/* The pages of a large read arrive in Python's memory, where the caches keep them without a copy. */
static bool take_large_buffer(const RemoteReads *all, RemoteRead *read) {
    read->buffer = PyObject_CallFunction(all->take_buffer, "i", read->count * PAGE);
    return read->buffer && read->buffer != Py_None && (read->fetched = memory_of(read->buffer, read->count));
}

static bool allocate_singles(RemoteRead *read) {
    while (read->single_count < read->count) {
        PyObject *object = PyBytes_FromStringAndSize(NULL, PAGE);
        if (!object) return PyErr_Clear(), false; /* an exception would fail the whole mount */
        read->singles[read->single_count++] = (SinglePage){object, (u8 *)PyBytes_AsString(object)};
    }
    return true;
}

static RemoteRead *allocate_read(const Miss *miss) {
    size_t count = (size_t)miss->count, blocks = (size_t)miss->blocks, local_bytes = (blocks - count) * PAGE;
    RemoteRead *read = PyMem_Malloc(sizeof *read + count * (sizeof(u64) + sizeof(SinglePage) + sizeof(u32)) +
                                    local_bytes + blocks * sizeof(bool));
    if (!read) return NULL;
    *read = (RemoteRead){.blocks = miss->blocks, .count = miss->count};
    read->singles = (SinglePage *)(read->lsns + count);
    read->local = (u8 *)(read->singles + count);
    read->numbers = (u32 *)(read->local + local_bytes);
    read->is_remote = (bool *)(read->numbers + count);
    return read;
}

/* Lists the pages for storage, and copies the others. */
static bool prepare_read(const RemoteReads *all, const Table *file, const Route *route, const Miss *miss,
                         RemoteRead *read) {
    for (int i = 0, listed = 0; i < miss->blocks; i++) {
        read->is_remote[i] = miss->places[i].page != 0;
        if (read->is_remote[i])
            read->numbers[listed++] = (u32)(miss->places[i].page - route->page_base);
        else if (!copy_block(file, miss->places[i], read->local + (i - listed) * PAGE))
            return false;
    }
    read->read_lsn = route->read_lsn;
    read->page_base = route->page_base;
    read->sent_us = now_us();
    read->hedge_us = (long long)(1e6 * (route->hedge_s + read->count * route->hedge_s_per_page));
    read->deadline_us = read->sent_us + read->hedge_us;
    return read->count <= SMALL_READ_PAGES ? allocate_singles(read) : take_large_buffer(all, read);
}

/* Assigns the read to the connection of its stripe, or else to the next one that is usable. */
static bool choose_connection(const RemoteReads *all, const Route *route, RemoteRead *read) {
    Py_ssize_t count = PyTuple_Size(route->connections), stripe = read->numbers[0] / STRIPE_PAGES;
    for (Py_ssize_t i = 0; i < count; i++) {
        Connection *connection =
            PyCapsule_GetPointer(PyTuple_GetItem(route->connections, (stripe + i) % count), CONNECTION_CAPSULE);
        if (!connection || connection->all != all) return false;
        if (assign_read(connection, read)) return true;
    }
    return false;
}

static u8 *put_field(u8 *to, int field, u64 value) { return put_varint(put_varint(to, (u64)field << 3), value); }

/* Adds the read's ReadPagesRequest to the batch. */
static void queue_request(RemoteReads *all, const Route *route, const RemoteRead *read) {
    ASSERT(all->batch_size < BATCH_READS_MAX);
    Connection *connection = read->connection;
    u8 numbers[5 * READ_PAGES_MAX], *end = numbers, *packet = connection->unsent + connection->unsent_size;
    for (int i = 0; i < read->count; i++) end = put_varint(end, read->numbers[i]);
    u8 *to = mempcpy(packet + PACKET_HEAD, route->common_fields.at, route->common_fields.left);
    to = put_field(to, ASK_GROUP, route->group);
    to = put_field(to, ASK_READ_LSN, route->read_lsn);
    to = put_field(to, ASK_REQUIRED, route->required);
    to = put_varint(put_varint(to, ASK_PAGES << 3 | 2), (u64)(end - numbers));
    to = put_field(mempcpy(to, numbers, (size_t)(end - numbers)), ASK_ID, read->id);
    if (connection->wants_dense) to = put_field(to, ASK_WANTS_DENSE, true);
    ASSERT(to - packet <= ASK_BYTES_MAX);
    connection->unsent_size += finish_packet(packet, to);
    all->batch[all->batch_size++] = connection;
    if (all->batch_size == BATCH_READS_MAX) send_batch(all);
}

Outcome serve_miss(Tables *tables, const Table *file, const u8 *request, u64 first, int blocks) {
    RemoteReads *all = tables->remote;
    Miss miss;
    if (!all || file->storage == Py_None || !lz4.stream || all->unreported_pages + blocks > UNREPORTED_PAGES_MAX)
        return REFUSED;
    if (!plan_miss(file, first, blocks, &miss) || continues_scan(all, file->ino, first, blocks)) return REFUSED;
    const Route *route = route_to(tables, file, miss.first_page);
    if (!route || !leads_to(route, miss.last_page) || is_expected(route, miss.first_page)) return REFUSED;
    RemoteRead *read = allocate_read(&miss);
    if (!read) return REFUSED;
    memcpy(read->request, request, REQUEST_DATA);
    if (!prepare_read(all, file, route, &miss, read) || !choose_connection(all, route, read)) {
        free_read(read);
        return REFUSED;
    }
    queue_request(all, route, read);
    tables->totals.reads++;
    return DONE;
}
