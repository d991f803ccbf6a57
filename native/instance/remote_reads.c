#include "instance/remote_reads.h"
#include "format/unpack_reply.h"
#include "io.h"

#include <errno.h>

enum { CONNECTION_READS_MAX = 64 }; /* in flight */
enum { SENDER_READS_MIN = 3 }; /* with fewer in flight, waking the sender would only add latency */
enum { REPORT_PAGES = 2048 }; /* this many are reported at once, without a delay */

/* These functions need the lock. */

void clear_list(ReadList *list) { *list = (ReadList){NULL, &list->first}; }

static void append_read(ReadList *list, RemoteRead *read) {
    read->next = NULL;
    *list->end = read;
    list->end = &read->next;
}

RemoteRead *take_sent(RemoteReads *all, RemoteRead **link) {
    RemoteRead *read = *link;
    if (!(*link = read->next)) all->sent.end = link;
    ASSERT(read->connection->in_flight > 0);
    read->connection->in_flight--;
    read->ended_us = now_us();
    return read;
}

void set_timer(RemoteReads *all, long long due_us) {
    all->due_us = due_us;
    struct itimerspec setting = {.it_value = {due_us / 1000000, due_us % 1000000 * 1000}};
    io->timerfd_settime(all->timer, TFD_TIMER_ABSTIME, &setting, NULL);
}

static void expire_by(RemoteReads *all, long long due_us) {
    if (!all->due_us || due_us < all->due_us) set_timer(all, due_us);
}

void report_by(RemoteReads *all, long long due_us) {
    if (!all->report_due_us || due_us < all->report_due_us) all->report_due_us = due_us;
    expire_by(all, due_us);
}

/* Keeps the timer from expiring at the deadline of a read that was answered, because each expiry ends a run. */
static void postpone_timer(RemoteReads *all, const RemoteRead *answered) {
    if (all->due_us - answered->ended_us > answered->hedge_us / 2) return;
    long long due_us = all->report_due_us;
    for (const RemoteRead *read = all->sent.first; read; read = read->next)
        if (read->deadline_us < due_us) due_us = read->deadline_us;
    if (due_us > all->due_us) set_timer(all, due_us);
}

void end_read(RemoteReads *all, RemoteRead *read, ReadOutcome outcome) {
    read->outcome = outcome;
    append_read(&all->ended, read);
    report_by(all, read->ended_us + (outcome == READ_ANSWERED ? all->report_us : 0));
}

/* The event loop's thread */

void free_read(RemoteRead *read) {
    if (read->connection) Py_DECREF(read->connection->capsule);
    Py_XDECREF(read->buffer);
    for (int i = 0; i < read->single_count; i++) Py_DECREF(read->singles[i].object);
    PyMem_Free(read);
}

bool assign_read(Connection *connection, RemoteRead *read) {
    ASSERT(!read->connection);
    RemoteReads *all = connection->all;
    pthread_mutex_lock(&all->lock);
    bool is_usable = !connection->is_closed && !connection->is_stalled &&
                     connection->in_flight < CONNECTION_READS_MAX &&
                     connection->queued_size + sizeof connection->unsent <= QUEUED_BYTES_MAX;
    if (is_usable) {
        Py_INCREF(connection->capsule);
        read->connection = connection;
        read->id = ++all->last_id;
        connection->in_flight++;
        all->unreported_pages += read->blocks;
        append_read(&all->sent, read);
        if (all->unreported_pages > REPORT_PAGES)
            report_by(all, read->sent_us);
        else
            expire_by(all, read->deadline_us);
    }
    pthread_mutex_unlock(&all->lock);
    return is_usable;
}

static bool pass_to_sender(Connection *connection) {
    pthread_mutex_lock(&connection->all->lock);
    bool passes = connection->queued_size || (connection->has_sender && connection->in_flight >= SENDER_READS_MIN);
    if (passes) {
        ASSERT(connection->queued_size + connection->unsent_size <= QUEUED_BYTES_MAX);
        memcpy(connection->queued + connection->queued_size, connection->unsent, connection->unsent_size);
        connection->queued_size += connection->unsent_size;
    }
    pthread_mutex_unlock(&connection->all->lock);
    if (passes) pthread_cond_signal(&connection->wakes_sender);
    return passes;
}

void send_batch(RemoteReads *all) {
    if (!all || !all->batch_size) return;
    PyObject *type, *value, *traceback;
    PyErr_Fetch(&type, &value, &traceback);
    for (int i = 0; i < all->batch_size; i++) {
        Connection *connection = all->batch[i];
        if (connection->unsent_size && !pass_to_sender(connection))
            send_on_link(&connection->link, connection->unsent, connection->unsent_size, MSG_DONTWAIT);
        connection->unsent_size = 0;
    }
    all->batch_size = all->batch_age = 0;
    PyErr_Restore(type, value, traceback);
}

bool extend_batch(RemoteReads *all) { return all && all->batch_size && ++all->batch_age < BATCH_READS_MAX; }

void send_batch_if_due(RemoteReads *all) {
    if (!extend_batch(all) || io->poll(&(struct pollfd){all->device, POLLIN, 0}, 1, 0) <= 0) send_batch(all);
}

/* A connection's thread */

static void answer_remote_read(int device, const RemoteRead *read) {
    u8 header[ANSWER_HEADER], *next[] = {read->local, read->fetched};
    put64(put32(put32(header, (u32)(ANSWER_HEADER + read->blocks * PAGE)), 0), get64(read->request + REQUEST_UNIQUE));
    struct iovec parts[1 + READ_PAGES_MAX], *last = parts;
    *last = (struct iovec){header, sizeof header};
    for (int i = 0; i < read->blocks; i++) {
        if (!i || read->is_remote[i] != read->is_remote[i - 1]) *++last = (struct iovec){next[read->is_remote[i]], 0};
        last->iov_len += PAGE;
        next[read->is_remote[i]] += PAGE;
    }
    while (io->writev(device, parts, (int)(last - parts) + 1) < 0 && errno == EINTR) {
    } /* `answer_with` explains other errors */
}

/* Returns false for an error reply, or a corrupt or unusual one. The general path then repeats the read, and reports
 * any error. */
static bool unpack_remote_read(RemoteRead *read, Input message) {
    Result result;
    result.content = read->fetched;
    result.pages.count = read->count;
    memcpy(result.pages.numbers, read->numbers, (size_t)read->count * sizeof *read->numbers);
    if (!unpack_pages(message, &result)) return false;
    memcpy(read->lsns, result.lsns, (size_t)read->count * sizeof *read->lsns);
    return true;
}

/* A scan has several large reads in flight. Each one's timeout restarts when the node has answered an earlier one. */
static void extend_deadlines(const RemoteRead *answered) {
    for (RemoteRead *later = answered->next; answered->buffer && later; later = later->next)
        if (later->buffer && later->connection == answered->connection)
            later->deadline_us = answered->ended_us + later->hedge_us;
}

/* Returns the read that a reply belongs to, or NULL if Python has taken it back. */
static RemoteRead *claim_read(Connection *connection, Input message) {
    RemoteReads *all = connection->all;
    u64 id;
    if (!take_id(&message, &id)) return NULL;
    pthread_mutex_lock(&all->lock);
    connection->is_stalled = false;
    RemoteRead **link = &all->sent.first;
    while (*link && ((*link)->id != id || (*link)->connection != connection)) link = &(*link)->next;
    RemoteRead *read = *link ? take_sent(all, link) : NULL;
    if (read) extend_deadlines(read);
    all->answering += read != NULL;
    pthread_mutex_unlock(&all->lock);
    return read;
}

static void serve_reply(Connection *connection, Input message) {
    RemoteReads *all = connection->all;
    RemoteRead *read = claim_read(connection, message);
    if (!read) return;
    if (!read->buffer) read->fetched = connection->unpacked;
    bool is_verified = unpack_remote_read(read, message);
    if (is_verified) answer_remote_read(all->device, read);
    for (int i = 0; is_verified && i < read->single_count; i++)
        memcpy(read->singles[i].content, read->fetched + i * PAGE, PAGE);
    pthread_mutex_lock(&all->lock);
    end_read(all, read, is_verified ? READ_ANSWERED : READ_FAILED);
    postpone_timer(all, read);
    ASSERT(all->answering > 0);
    if (!--all->answering) pthread_cond_signal(&all->has_answered);
    pthread_mutex_unlock(&all->lock);
}

void serve_replies(Connection *connection) {
    RemoteReads *all = connection->all;
    do
        for (Input message; next_message(&connection->link, &message);) serve_reply(connection, message);
    while (fill_link(&connection->link));
    pthread_mutex_lock(&all->lock);
    connection->is_closed = true;
    pthread_cond_signal(&connection->wakes_sender);
    for (RemoteRead **link = &all->sent.first; *link;) {
        if ((*link)->connection == connection)
            end_read(all, take_sent(all, link), READ_FAILED);
        else
            link = &(*link)->next;
    }
    pthread_mutex_unlock(&all->lock);
}

/* A connection's sender */

void send_requests(Connection *connection) {
    pthread_mutex_t *lock = &connection->all->lock;
    pthread_mutex_lock(lock);
    connection->has_sender = true;
    while (!connection->is_closed) {
        size_t size = connection->queued_size;
        if (!size) {
            pthread_cond_wait(&connection->wakes_sender, lock);
            continue;
        }
        pthread_mutex_unlock(lock);
        send_on_link(&connection->link, connection->queued, size, MSG_DONTWAIT);
        pthread_mutex_lock(lock);
        memmove(connection->queued, connection->queued + size, connection->queued_size -= size);
    }
    pthread_mutex_unlock(lock);
}
