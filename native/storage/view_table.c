#include "storage/view_table.h"
#include "python/fields.h"
#include "python/module.h"

static View **bucket_of(ViewTable *table, u64 volume, u64 group) {
    return &table->buckets[(volume * 389 + group) % VIEW_BUCKETS];
}

/* ReadView.serves. `ask` has the request's integer fields. */
static bool view_serves(const View *view, const u64 *ask) {
    return view->volume == ask[ASK_VOLUME] && view->group == ask[ASK_GROUP] &&
           (!ask[ASK_EPOCH] || ask[ASK_EPOCH] >= view->promised) && ask[ASK_TIMELINE_EPOCH] <= view->timeline_epoch &&
           ask[ASK_REQUIRED] <= view->scl && ask[ASK_READ_LSN] >= view->lsn_min && ask[ASK_READ_LSN] <= view->lsn_max;
}

View *hold_view(ViewTable *table, const u64 *ask) {
    pthread_mutex_lock(&table->lock);
    View *view = *bucket_of(table, ask[ASK_VOLUME], ask[ASK_GROUP]);
    while (view && !view_serves(view, ask)) view = view->next;
    if (view) view->holders++;
    pthread_mutex_unlock(&table->lock);
    return view;
}

void release_view(View *view) {
    ASSERT(view->holders > 0);
    if (--view->holders) return;
    PyGILState_STATE gil = PyGILState_Ensure();
    Py_DECREF(view->capsule);
    PyGILState_Release(gil);
}

/* For the event loop */

static void free_view_table(PyObject *capsule) {
    ViewTable *table = PyCapsule_GetPointer(capsule, "views");
    for (int i = 0; i < VIEW_BUCKETS; i++)
        for (View *view; (view = table->buckets[i]); Py_DECREF(view->capsule)) table->buckets[i] = view->next;
    pthread_mutex_destroy(&table->lock);
    free(table);
}

PyObject *new_view_table(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(none)) {
    ViewTable *table = calloc(1, sizeof *table);
    PyObject *capsule = table ? PyCapsule_New(table, "views", free_view_table) : PyErr_NoMemory();
    if (!capsule) return free(table), NULL;
    pthread_mutex_init(&table->lock, NULL);
    return capsule;
}

int parse_view_table(PyObject *capsule, void *into) {
    return (*(ViewTable **)into = PyCapsule_GetPointer(capsule, "views")) != NULL;
}

static void free_view(PyObject *capsule) {
    View *view = PyCapsule_GetPointer(capsule, "view");
    Py_DECREF(view->owner);
    free(view);
}

static bool parse_view(PyObject *tuple, PyObject *layers, View *view) {
    PyObject *log;
    for (; view->layer_count < PyTuple_Size(layers); view->layer_count++)
        if (!(view->layers[view->layer_count] =
                  PyCapsule_GetPointer(PyTuple_GetItem(layers, view->layer_count), "layer")))
            return false;
    return GET_FIELD(tuple, view, volume) && GET_FIELD(tuple, view, group) && GET_FIELD(tuple, view, promised) &&
           GET_FIELD(tuple, view, timeline_epoch) && GET_FIELD(tuple, view, scl) && GET_FIELD(tuple, view, lsn_min) &&
           GET_FIELD(tuple, view, lsn_max) && GET_FIELD(tuple, view, annulled) &&
           GET_FIELD(tuple, view, is_saturated) && get_object(tuple, INTERNED("log"), &log) &&
           (view->log = PyCapsule_GetPointer(log, "log"));
}

/* Takes the table and a ReadView. Returns the handle for `take_page_count` and `withdraw_view`. */
PyObject *publish_view(PyObject *Py_UNUSED(module), PyObject *args) {
    ViewTable *table;
    PyObject *tuple, *layers;
    if (!PyArg_ParseTuple(args, "O&O", parse_view_table, &table, &tuple) ||
        !get_object(tuple, INTERNED("layers"), &layers) || PyTuple_Size(layers) < 0)
        return NULL;
    View *view = calloc(1, sizeof *view + (size_t)PyTuple_Size(layers) * sizeof *view->layers);
    PyObject *capsule = view ? PyCapsule_New(view, "view", free_view) : PyErr_NoMemory();
    if (!capsule) return free(view), NULL;
    view->owner = Py_NewRef(tuple);
    if (!parse_view(tuple, layers, view)) {
        Py_DECREF(capsule);
        return NULL;
    }
    view->capsule = Py_NewRef(capsule);
    view->holders = 1;
    View **bucket = bucket_of(table, view->volume, view->group);
    pthread_mutex_lock(&table->lock);
    view->next = *bucket;
    *bucket = view;
    pthread_mutex_unlock(&table->lock);
    return capsule;
}

PyObject *withdraw_view(PyObject *Py_UNUSED(module), PyObject *args) {
    ViewTable *table;
    PyObject *capsule;
    View *view = PyArg_ParseTuple(args, "O&O", parse_view_table, &table, &capsule)
                     ? PyCapsule_GetPointer(capsule, "view")
                     : NULL;
    if (!view) return NULL;
    pthread_mutex_lock(&table->lock);
    View **at = bucket_of(table, view->volume, view->group);
    while (*at && *at != view) at = &(*at)->next;
    bool was_published = *at != NULL;
    if (was_published) *at = view->next;
    pthread_mutex_unlock(&table->lock);
    if (was_published) release_view(view);
    return Py_NewRef(Py_None);
}

PyObject *take_page_count(PyObject *Py_UNUSED(module), PyObject *capsule) {
    View *view = PyCapsule_GetPointer(capsule, "view");
    return view ? PyLong_FromUnsignedLongLong(atomic_exchange(&view->pages_served, 0)) : NULL;
}

PyObject *take_extra_reads(PyObject *Py_UNUSED(module), PyObject *capsule) {
    View *view = PyCapsule_GetPointer(capsule, "view");
    return view ? PyLong_FromUnsignedLongLong(atomic_exchange(&view->extra_reads, 0)) : NULL;
}

PyObject *pages_served(PyObject *Py_UNUSED(module), PyObject *capsule) {
    ViewTable *table;
    return parse_view_table(capsule, &table) ? PyLong_FromUnsignedLongLong(table->pages_served) : NULL;
}
