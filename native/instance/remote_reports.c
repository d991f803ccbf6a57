/* Python's interface to remote_reads.h: it creates the connections, and collects reports. fast_path/native_reads.py
 * calls it. */
#include "instance/remote_reads.h"
#include "python/fields.h"
#include "python/module.h"
#include "io.h"

#include <pthread.h>
#include <sys/timerfd.h>
#include <unistd.h>

/* Each read keeps its connection alive, and each connection this capsule. So none of them is left. */
static void free_remote_reads(PyObject *capsule) {
    RemoteReads *all = PyCapsule_GetPointer(capsule, READS_CAPSULE);
    pthread_mutex_destroy(&all->lock);
    pthread_cond_destroy(&all->has_answered);
    if (all->timer >= 0) close(all->timer);
    Py_DECREF(all->take_buffer);
    PyMem_Free(all);
}

/* Takes a native_reads.ReadSettings. Returns the capsule, and the descriptor of its timer. */
PyObject *new_remote_reads(PyObject *Py_UNUSED(module), PyObject *settings) {
    struct {
        int device;
        double report_s;
        PyObject *take_buffer;
    } given;
    if (!GET_FIELD(settings, &given, device) || !GET_FIELD(settings, &given, report_s) ||
        !GET_FIELD(settings, &given, take_buffer))
        return NULL;
    RemoteReads *all = PyMem_Malloc(sizeof *all);
    PyObject *capsule = all ? PyCapsule_New(all, READS_CAPSULE, free_remote_reads) : PyErr_NoMemory();
    if (!capsule) return PyMem_Free(all), NULL;
    *all = (RemoteReads){.device = given.device,
                         .report_us = (long long)(1e6 * given.report_s),
                         .take_buffer = Py_NewRef(given.take_buffer)};
    pthread_mutex_init(&all->lock, NULL);
    pthread_cond_init(&all->has_answered, NULL);
    clear_list(&all->sent);
    clear_list(&all->ended);
    all->timer = timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC | TFD_NONBLOCK);
    PyObject *result = all->timer < 0 ? PyErr_SetFromErrno(PyExc_OSError) : Py_BuildValue("(Oi)", capsule, all->timer);
    Py_DECREF(capsule);
    return result;
}

static void free_read_connection(PyObject *capsule) {
    Connection *connection = PyCapsule_GetPointer(capsule, CONNECTION_CAPSULE);
    clear_link(&connection->link);
    pthread_cond_destroy(&connection->wakes_sender);
    Py_DECREF(connection->node);
    Py_DECREF(connection->owner);
    PyMem_Free(connection);
}

/* new_read_connection(reads, node, link, wants_dense=False) */
PyObject *new_read_connection(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *owner, *node, *link;
    int wants_dense = false;
    RemoteReads *all = PyArg_ParseTuple(args, "OUO|p", &owner, &node, &link, &wants_dense)
                           ? PyCapsule_GetPointer(owner, READS_CAPSULE)
                           : NULL;
    if (!all) return NULL;
    Connection *connection = PyMem_Malloc(sizeof *connection);
    PyObject *capsule =
        connection ? PyCapsule_New(connection, CONNECTION_CAPSULE, free_read_connection) : PyErr_NoMemory();
    if (!capsule) return PyMem_Free(connection), NULL;
    *connection = (Connection){.all = all, .capsule = capsule, .owner = Py_NewRef(owner), .node = Py_NewRef(node)};
    connection->wants_dense = wants_dense;
    pthread_cond_init(&connection->wakes_sender, NULL);
    if (!parse_link(link, &connection->link)) Py_CLEAR(capsule);
    return capsule;
}

static PyObject *run_without_gil(void (*body)(Connection *), PyObject *capsule) {
    Connection *connection = PyCapsule_GetPointer(capsule, CONNECTION_CAPSULE);
    if (!connection) return NULL;
    Py_BEGIN_ALLOW_THREADS
    body(connection);
    Py_END_ALLOW_THREADS
    return Py_NewRef(Py_None);
}

/* The body of a connection's thread. */
PyObject *serve_read_connection(PyObject *Py_UNUSED(module), PyObject *capsule) {
    return run_without_gil(serve_replies, capsule);
}

/* The body of its sender. */
PyObject *send_read_requests(PyObject *Py_UNUSED(module), PyObject *capsule) {
    return run_without_gil(send_requests, capsule);
}

/* Lets the timer expire now. */
PyObject *request_report(PyObject *Py_UNUSED(module), PyObject *capsule) {
    RemoteReads *all = PyCapsule_GetPointer(capsule, READS_CAPSULE);
    if (!all) return NULL;
    pthread_mutex_lock(&all->lock);
    report_by(all, now_us());
    pthread_mutex_unlock(&all->lock);
    return Py_NewRef(Py_None);
}

PyObject *close_report_timer(PyObject *Py_UNUSED(module), PyObject *capsule) {
    RemoteReads *all = PyCapsule_GetPointer(capsule, READS_CAPSULE);
    if (!all) return NULL;
    pthread_mutex_lock(&all->lock);
    if (all->timer >= 0) close(all->timer);
    all->timer = -1;
    pthread_mutex_unlock(&all->lock);
    return Py_NewRef(Py_None);
}

/* Ends the late reads, or with `cancels` all. Removes and returns the ended ones, and sets the timer for the others. */
static RemoteRead *take_ended(RemoteReads *all, bool cancels) {
    pthread_mutex_lock(&all->lock);
    long long now = now_us(), due_us = 0;
    for (RemoteRead **link = &all->sent.first, *read; (read = *link);) {
        if (cancels || read->deadline_us <= now) {
            read->connection->is_stalled |= !cancels;
            end_read(all, take_sent(all, link), cancels ? READ_CANCELLED : READ_LATE);
        } else {
            if (!due_us || read->deadline_us < due_us) due_us = read->deadline_us;
            link = &read->next;
        }
    }
    while (cancels && all->answering) pthread_cond_wait(&all->has_answered, &all->lock);
    RemoteRead *first = all->ended.first;
    clear_list(&all->ended);
    all->report_due_us = 0;
    set_timer(all, due_us);
    pthread_mutex_unlock(&all->lock);
    return first;
}

/* remote_reads.Report */
typedef struct {
    PyObject *returned, *answered, *pages, *lsns, *contents, *large;
    u64 read_lsn;
} ReadReport;

static bool list_pages(const RemoteRead *read, PyObject *pages, PyObject *lsns) {
    for (int i = 0; i < read->count; i++) {
        if (!append_new(pages, PyLong_FromUnsignedLongLong(read->page_base + read->numbers[i]))) return false;
        if (!append_new(lsns, PyLong_FromUnsignedLongLong(read->lsns[i]))) return false;
    }
    return true;
}

static bool report_pages(ReadReport *report, const RemoteRead *read) {
    if (read->read_lsn < report->read_lsn) report->read_lsn = read->read_lsn;
    if (read->buffer) {
        PyObject *large = Py_BuildValue("([][]O)", read->buffer);
        return append_new(report->large, large) &&
               list_pages(read, PyTuple_GetItem(large, 0), PyTuple_GetItem(large, 1));
    }
    for (int i = 0; i < read->single_count; i++)
        if (PyList_Append(report->contents, read->singles[i].object) < 0) return false;
    return list_pages(read, report->pages, report->lsns);
}

static bool report_read(ReadReport *report, const RemoteRead *read) {
    PyObject *node = read->connection->node;
    double seconds = (double)(read->ended_us - read->sent_us) / 1e6;
    const u8 *request = read->request;
    if (read->outcome != READ_ANSWERED)
        return append_new(report->returned, Py_BuildValue("(Odiiy#)", node, seconds, read->count, read->outcome,
                                                          request, (Py_ssize_t)REQUEST_DATA));
    u64 ino = get64(request + REQUEST_NODE), offset = get64(request + REQUEST_OFFSET);
    return append_new(report->answered,
                      Py_BuildValue("(Odi(KKi))", node, seconds, read->count, ino, offset, read->blocks * PAGE)) &&
           report_pages(report, read);
}

/* Adds a list to the dictionary, and returns a borrowed reference. */
static PyObject *add_list(PyObject *fields, const char *name) {
    PyObject *list = PyErr_Occurred() ? NULL : PyList_New(0);
    bool is_added = list && PyDict_SetItemString(fields, name, list) == 0;
    Py_XDECREF(list);
    return is_added ? list : NULL;
}

/* Returns the fields of a remote_reads.Report by name. */
static PyObject *report_reads(const RemoteRead *read) {
    PyObject *fields = PyDict_New();
    ReadReport report = {.read_lsn = ~0ULL};
    report.returned = add_list(fields, "returned");
    report.answered = add_list(fields, "answered");
    report.pages = add_list(fields, "pages");
    report.lsns = add_list(fields, "lsns");
    report.contents = add_list(fields, "contents");
    report.large = add_list(fields, "large");
    while (read && !PyErr_Occurred() && report_read(&report, read)) read = read->next;
    PyObject *read_lsn = PyErr_Occurred() ? NULL : PyLong_FromUnsignedLongLong(report.read_lsn);
    if (!read_lsn || PyDict_SetItemString(fields, "read_lsn", read_lsn) < 0) Py_CLEAR(fields);
    Py_XDECREF(read_lsn);
    return fields;
}

/* collect_reads(reads, cancels). With `cancels`, no thread uses the device until the next read is sent. */
PyObject *collect_reads(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *capsule;
    int cancels;
    RemoteReads *all =
        PyArg_ParseTuple(args, "Op", &capsule, &cancels) ? PyCapsule_GetPointer(capsule, READS_CAPSULE) : NULL;
    if (!all) return NULL;
    RemoteRead *read = take_ended(all, cancels);
    PyObject *fields = report_reads(read);
    for (RemoteRead *next; read; read = next) {
        next = read->next;
        if (fields || read->outcome == READ_ANSWERED) {
            ASSERT(all->unreported_pages >= read->blocks);
            all->unreported_pages -= read->blocks;
            free_read(read);
        } else { /* a program waits for this read, so the next report must have it */
            pthread_mutex_lock(&all->lock);
            end_read(all, read, read->outcome);
            pthread_mutex_unlock(&all->lock);
        }
    }
    return fields;
}
