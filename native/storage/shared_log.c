#include "storage/shared_log.h"
#include "python/module.h"
#include "format/frames.h"
#include "format/records.h"

enum { LOG_CAPACITY_MIN = 64 };

LogSlot *log_slot_of(const SharedLog *log, u32 page) {
    ASSERT(log->page_count < log->slot_count);
    size_t mask = log->slot_count - 1, at = page * 0x9E3779B97F4A7C15ULL >> 32 & mask;
    while (log->slots[at].newest && log->slots[at].page != page) at = (at + 1) & mask;
    return &log->slots[at];
}

static bool grow_slots(SharedLog *log) {
    size_t old_count = log->slot_count, count = old_count ? 2 * old_count : LOG_CAPACITY_MIN;
    LogSlot *old = log->slots, *slots = calloc(count, sizeof *slots);
    if (!slots) return false;
    log->slots = slots;
    log->slot_count = count;
    for (size_t i = 0; i < old_count; i++)
        if (old[i].newest) *log_slot_of(log, old[i].page) = old[i];
    free(old);
    return true;
}

static bool grow_entries(SharedLog *log) {
    size_t capacity = log->capacity ? 2 * log->capacity : LOG_CAPACITY_MIN;
    LogEntry *entries = realloc(log->entries, capacity * sizeof *entries);
    if (!entries) return false;
    log->entries = entries;
    log->capacity = capacity;
    return true;
}

static bool index_frame(SharedLog *log, Input frame) {
    if (!take(&frame, FRAME_HEADER)) return false;
    while (frame.left) {
        const u8 *record = take(&frame, RECORD_HEADER);
        if (!record || !take(&frame, get32(record + RECORD_SIZE))) return false;
        if ((log->count == log->capacity && !grow_entries(log)) ||
            (2 * log->page_count == log->slot_count && !grow_slots(log)))
            return false;
        LogSlot *slot = log_slot_of(log, get32(record + RECORD_PAGE));
        log->page_count += !slot->newest;
        log->entries[log->count++] = (LogEntry){record, slot->newest};
        *slot = (LogSlot){get32(record + RECORD_PAGE), (u32)log->count};
    }
    return true;
}

/* Indexes the frames that were added to the list. Returns False, also in future, if one is malformed or memory is
 * short. */
PyObject *index_log(PyObject *Py_UNUSED(module), PyObject *capsule) {
    SharedLog *log = PyCapsule_GetPointer(capsule, "log");
    if (!log) return NULL;
    for (Input frame; !log->has_failed && log->indexed_frames < PyList_Size(log->frames); log->indexed_frames++) {
        if (!open_input(PyList_GetItem(log->frames, log->indexed_frames), &frame)) return NULL;
        pthread_mutex_lock(&log->lock);
        log->has_failed = !index_frame(log, frame);
        pthread_mutex_unlock(&log->lock);
    }
    return PyBool_FromLong(!log->has_failed);
}

static void free_log(PyObject *capsule) {
    SharedLog *log = PyCapsule_GetPointer(capsule, "log");
    pthread_mutex_destroy(&log->lock);
    Py_DECREF(log->frames);
    free(log->entries);
    free(log->slots);
    free(log);
}

PyObject *share_log(PyObject *Py_UNUSED(module), PyObject *frames) {
    if (!PyList_Check(frames)) return PyErr_Format(PyExc_TypeError, "the frames must be a list");
    SharedLog *log = calloc(1, sizeof *log);
    PyObject *capsule = log ? PyCapsule_New(log, "log", free_log) : PyErr_NoMemory();
    if (!capsule) return free(log), NULL;
    pthread_mutex_init(&log->lock, NULL);
    log->frames = Py_NewRef(frames);
    return capsule;
}
