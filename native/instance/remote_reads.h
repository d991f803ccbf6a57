/* The reads that the fast path of tables has sent to storage nodes. The thread of each connection verifies the replies,
 * and answers the kernel. fast_path/remote_reads.py describes the design, and remote_reports.c has the functions for
 * Python.
 *
 * A read is in the list `sent`, then with a thread, and then in the list `ended`. Whoever takes it out of `sent`
 * decides its outcome, so it is answered only once. Only the event loop's thread creates and frees reads. No holder of
 * the lock takes the GIL.
 */
#pragma once
#include "instance/local_reads.h"
#include "sockets/link.h"
#include "format/fuse_messages.h"
#include "format/packets.h"
#include "format/page_reply.h"

#include <pthread.h>

enum { UNREPORTED_PAGES_MAX = 8192 }; /* the memory of a mount's reads: 32 MiB */
enum { BATCH_READS_MAX = 8, COMMON_FIELDS_BYTES_MAX = 64, SCANS = 16 };
enum { ASK_BYTES_MAX = PACKET_HEAD + COMMON_FIELDS_BYTES_MAX + 6 * (1 + VARINT_BYTES_MAX) + 5 * READ_PAGES_MAX };
enum { QUEUED_BYTES_MAX = 32 * 1024 };

static const char READS_CAPSULE[] = "remote reads", CONNECTION_CAPSULE[] = "read connection";

typedef struct Connection Connection;

/* remote_reads.Outcome */
typedef enum { READ_ANSWERED, READ_FAILED, READ_LATE, READ_CANCELLED } ReadOutcome;

/* A bytes object for the caches. Nobody else has it before the report, so a thread fills it without the GIL. */
typedef struct {
    PyObject *object;
    u8 *content;
} SinglePage;

/* A READ of `blocks` blocks, of which `count` come from storage. One allocation has the read and its arrays. */
typedef struct RemoteRead {
    struct RemoteRead *next;
    Connection *connection; /* the read has a reference to its capsule */
    ReadOutcome outcome;
    u64 id, read_lsn, page_base;
    long long sent_us, hedge_us, deadline_us, ended_us;
    u8 request[REQUEST_DATA];
    int blocks, count;
    bool *is_remote; /* for each block */
    u32 *numbers; /* as storage numbers them, ascending */
    u8 *fetched, *local; /* the content of both kinds of blocks, in their order */
    PyObject *buffer; /* owns `fetched` in a large read; else NULL */
    SinglePage *singles; /* in a small read, a copy of each fetched page */
    int single_count;
    u64 lsns[];
} RemoteRead;

typedef struct {
    RemoteRead *first, **end;
} ReadList;

/* The last miss in a file, and how many misses in a row have continued the one before. */
typedef struct {
    u64 ino, next_block, continued;
} Scan;

/* The reads of one mount. */
typedef struct {
    int device, timer; /* `timer` is a timerfd, which tells Python to collect a report */
    long long report_us;
    PyObject *take_buffer;

    pthread_mutex_t lock; /* guards this paragraph */
    pthread_cond_t has_answered;
    ReadList sent, ended;
    int answering; /* how many reads are with threads */
    long long due_us; /* when the timer expires; 0 if it is not set */
    long long report_due_us; /* when a report is due even if no read is late; 0 if none is */

    /* The rest belongs to the event loop's thread. */
    u64 last_id;
    int unreported_pages;
    Connection *batch[BATCH_READS_MAX]; /* for each request that is not sent yet */
    int batch_size, batch_age;
    Scan scans[SCANS];
} RemoteReads;

struct Connection {
    Link link;
    RemoteReads *all;
    PyObject *capsule; /* borrowed: it owns this struct */
    PyObject *owner, *node; /* the capsule of `all`, and the node's name */
    bool wants_dense;
    /* The lock guards these five. */
    int in_flight;
    bool is_closed;
    bool is_stalled; /* a read was late, and no reply has arrived since */
    bool has_sender;
    size_t queued_size; /* while this is not 0, only the sender may send */
    pthread_cond_t wakes_sender;
    u8 queued[QUEUED_BYTES_MAX];
    size_t unsent_size;
    u8 unsent[BATCH_READS_MAX * ASK_BYTES_MAX];
    u8 unpacked[SMALL_READ_PAGES * PAGE]; /* `fetched` of the small read that the thread is answering */
};

/* These functions need the lock. */

void clear_list(ReadList *list);

/* Removes the read to which this link of `sent` points. */
RemoteRead *take_sent(RemoteReads *all, RemoteRead **link);

/* With 0, the timer stops. In both cases an earlier expiry is forgotten. */
void set_timer(RemoteReads *all, long long due_us);

void report_by(RemoteReads *all, long long due_us);

void end_read(RemoteReads *all, RemoteRead *read, ReadOutcome outcome);

/* The event loop's thread */

void free_read(RemoteRead *read);

/* Lists the read as sent on this connection, unless that is closed, stalled or busy. */
bool assign_read(Connection *connection, RemoteRead *read);

/* Sends the waiting requests or passes them to the senders, and keeps any exception. After a failure, the connection's
 * thread fails its reads. */
void send_batch(RemoteReads *all);

/* Counts a request of a run, and returns whether there is a batch that may wait for one more. A send costs more than
 * the rest of a small read, so the reads that the kernel has already queued share one. */
bool extend_batch(RemoteReads *all);

/* Sends the batch, unless `extend_batch` allows another request and the kernel has one. */
void send_batch_if_due(RemoteReads *all);

/* A connection's thread */

/* Answers reads until the connection is closed, or has been silent for the socket's timeout. Then fails the others. */
void serve_replies(Connection *connection);

/* A connection's sender: a second thread, which is optional */

/* Encrypts and sends the requests of a busy connection, until `serve_replies` has returned. */
void send_requests(Connection *connection);
