/* The storage node's fast path: receive, verify, append, sync, acknowledge. See fast_append.py for the grant. */
#include "python/fields.h"
#include "python/module.h"
#include "sockets/fast_path.h"
#include "format/frames.h"
#include "format/packets.h"
#include "io.h"

#include <errno.h>

enum { BLOCK_BYTES = 4096, SEGMENTS_MAX = 8, ACK_BYTES_MAX = PACKET_HEAD + 2 * (2 + VARINT_BYTES_MAX) };

typedef struct {
    u32 group;
    u64 scl, acknowledged, records, vdl, read_floor;
    PyObject *frames, *last_lsns;
} Segment;

typedef struct Run Run;

typedef struct {
    Run *run;
    Channel channel;
    u64 volume, epoch;
    Segment segments[SEGMENTS_MAX];
    int segment_count;
} Writer;

struct Run {
    Loop loop;
    Writer writers[DESCRIPTORS_MAX];
    int writer_count;
    int file;
    long long offset;
    PyObject *encrypt; /* borrowed; None without encryption at rest */
    PyObject *expand; /* borrowed */
    Py_buffer blocks; /* has no buffer unless the file is open for direct I/O */
    u64 room, frame_bytes_max;
    double slow_sync_s;
    Buffer unsynced;
    PyObject *sync_times;
};

static Segment *segment_of(Writer *writer, u32 group) {
    for (int i = 0; i < writer->segment_count; i++)
        if (writer->segments[i].group == group) return &writer->segments[i];
    return NULL;
}

/* Returns whether every frame is valid and continues the chain of a granted segment. */
static bool are_ordinary(Writer *writer, Input frames) {
    u64 scls[SEGMENTS_MAX];
    for (int i = 0; i < writer->segment_count; i++) scls[i] = writer->segments[i].scl;
    while (frames.left) {
        const u8 *frame = take(&frames, FRAME_HEADER);
        if (!frame || memcmp(frame, FRAME_BEGIN, sizeof FRAME_BEGIN)) return false;
        u64 body_size = get32(frame + FRAME_BODY_SIZE), first = get64(frame + FRAME_FIRST),
            last = get64(frame + FRAME_LAST);
        if (!body_size || FRAME_HEADER + body_size > writer->run->frame_bytes_max || !take(&frames, body_size))
            return false;
        Segment *segment = segment_of(writer, get32(frame + FRAME_GROUP));
        if (!segment || get64(frame + FRAME_VOLUME) != writer->volume || get64(frame + FRAME_EPOCH) != writer->epoch)
            return false;
        u64 *scl = &scls[segment - writer->segments];
        if (get64(frame + FRAME_PREV) != *scl || first <= *scl || last < first) return false;
        if (frame_checksum(frame) != get32(frame + FRAME_CRC)) return false;
        *scl = last;
    }
    return true;
}

/* Accepts all frames of an AppendRequest, or none. */
static bool accept_request(Writer *writer, Input message) {
    Run *run = writer->run;
    u64 vdl, read_floor;
    Input frames;
    if (!parse_append(message, &vdl, &read_floor, &frames)) return false;
    if (!frames.left || frames.left > run->room || !are_ordinary(writer, frames)) return false;

    u8 *to = reserve(&run->unsynced, frames.left);
    if (!to) return false;
    memcpy(to, frames.at, frames.left);
    run->unsynced.size += frames.left;
    run->room -= frames.left;
    while (frames.left) {
        size_t size = FRAME_HEADER + get32(frames.at + FRAME_BODY_SIZE);
        const u8 *frame = take(&frames, size);
        Segment *segment = segment_of(writer, get32(frame + FRAME_GROUP));
        ASSERT(segment && segment->scl == get64(frame + FRAME_PREV));
        segment->scl = get64(frame + FRAME_LAST);
        segment->records += get32(frame + FRAME_RECORDS);
        if (vdl > segment->vdl) segment->vdl = vdl;
        if (read_floor > segment->read_floor) segment->read_floor = read_floor;
        if (!append_new(segment->frames, PyBytes_FromStringAndSize((const char *)frame, (Py_ssize_t)size)) ||
            !append_new(segment->last_lsns, PyLong_FromUnsignedLongLong(segment->scl)))
            return false;
    }
    return true;
}

static bool accept_message(void *context, Input message) {
    Writer *writer = context;
    if (!message.left || *message.at != KEY_COMPRESSED) return accept_request(writer, message);
    PyObject *original = PyObject_CallFunction(writer->run->expand, "y#", message.at, (Py_ssize_t)message.left);
    bool is_expanded = original && open_input(original, &message);
    /* An exception would fail the whole hot log. The general path meets the error again, and fails only this stream. */
    PyErr_Clear();
    bool is_accepted = is_expanded && accept_request(writer, message);
    Py_XDECREF(original);
    return is_accepted;
}

/* The next three functions return 0 or an errno. */

static int write_all(int file, Input data, long long offset) {
    while (data.left) {
        ssize_t written = io->pwrite(file, data.at, data.left, offset);
        if (written < 0 && errno == EINTR) continue;
        if (written <= 0) return written ? errno : EIO;
        take(&data, (u64)written);
        offset += written;
    }
    return 0;
}

/* Appends in whole blocks. Before and after the call, `blocks` begins with the file's last, partial block. */
static int append_directly(Run *run, Input data) {
    u8 *blocks = run->blocks.buf;
    for (long long offset = run->offset; data.left;) {
        size_t head = (size_t)(offset % BLOCK_BYTES), space = (size_t)run->blocks.len - head;
        size_t count = data.left < space ? data.left : space, end = head + count, tail = end % BLOCK_BYTES;
        size_t zeros = tail ? BLOCK_BYTES - tail : 0;
        memcpy(blocks + head, take(&data, count), count);
        memset(blocks + end, 0, zeros);
        int error = write_all(run->file, (Input){blocks, end + zeros}, offset - (long long)head);
        if (error) return error;
        memmove(blocks, blocks + end - tail, tail);
        offset += (long long)count;
    }
    return 0;
}

static int write_and_sync(Run *run, Input data) {
    int error = run->blocks.buf ? append_directly(run, data) : write_all(run->file, data, run->offset);
    run->offset += (long long)data.left;
    while (!error && io->fdatasync(run->file))
        if (errno != EINTR) error = errno;
    return error;
}

/* Makes the accepted frames durable. Returns the latency in seconds, or a negative value with an exception set. */
static double sync_log(Run *run) {
    Input data = {run->unsynced.data, run->unsynced.size};
    PyObject *encrypted = NULL;
    if (run->encrypt != Py_None) {
        encrypted = PyObject_CallFunction(run->encrypt, "y#", data.at, (Py_ssize_t)data.left);
        if (!encrypted || !open_input(encrypted, &data)) {
            Py_XDECREF(encrypted);
            return -1;
        }
    }
    long long began_us = now_us();
    int error;
    Py_BEGIN_ALLOW_THREADS
    error = write_and_sync(run, data);
    Py_END_ALLOW_THREADS
    Py_XDECREF(encrypted);
    if (error) {
        errno = error;
        PyErr_SetFromErrno(PyExc_OSError);
        return -1;
    }
    run->unsynced.size = 0;
    double took_s = (double)(now_us() - began_us) / 1e6;
    return append_new(run->sync_times, PyFloat_FromDouble(took_s)) ? took_s : -1;
}

/* Encodes a packed repeated field with exactly one number. */
static u8 *put_single(u8 *to, u8 key, u64 value) {
    u8 *end = put_varint(to + 2, value);
    to[0] = key;
    to[1] = (u8)(end - to - 2);
    return end;
}

/* Sends one AppendReply for each segment that has received frames. */
static bool acknowledge(Writer *writer) {
    ASSERT(!writer->run->unsynced.size);
    u8 packets[SEGMENTS_MAX * ACK_BYTES_MAX];
    size_t size = 0;
    for (Segment *segment = writer->segments; segment < writer->segments + writer->segment_count; segment++) {
        if (segment->acknowledged == segment->scl) continue;
        ASSERT(segment->acknowledged < segment->scl);
        segment->acknowledged = segment->scl;
        u8 *packet = packets + size;
        size += finish_packet(
            packet, put_single(put_single(packet + PACKET_HEAD, KEY_GROUP, segment->group), KEY_SCL, segment->scl));
    }
    return !size || send_packets(&writer->channel, packets, size);
}

/* The main loop. Each iteration syncs once for the frames of all writers (group commit). */
static void serve(Run *run) {
    for (bool goes_on = true;;) {
        if (run->unsynced.size) {
            double took_s = sync_log(run);
            if (took_s < 0) return;
            goes_on &= took_s < run->slow_sync_s;
            for (int i = 0; i < run->writer_count && !PyErr_Occurred(); i++) goes_on &= acknowledge(&run->writers[i]);
        }
        if (!goes_on || !wait_for_input(&run->loop, run->loop.until_us, 0)) return;
        for (int i = 0; i < run->writer_count; i++) {
            if (run->loop.lent[i].revents)
                goes_on &= receive(&run->writers[i].channel, accept_message, &run->writers[i]);
            if (PyErr_Occurred()) return;
        }
    }
}

/* Grant and report */

/* Parses a fast_append.GrantedWriter. */
static bool parse_writer(Run *run, PyObject *tuple, PyObject *channel) {
    if (run->writer_count == DESCRIPTORS_MAX) return PyErr_Format(PyExc_ValueError, "too many writers");
    Writer *writer = &run->writers[run->writer_count++];
    *writer = (Writer){.run = run};
    PyObject *scls;
    if (!(parse_channel(channel, &writer->channel) && GET_FIELD(tuple, writer, volume) &&
          GET_FIELD(tuple, writer, epoch) && get_typed(tuple, INTERNED("scls"), &PyList_Type, &scls)))
        return false;
    if (PyList_Size(scls) > SEGMENTS_MAX) return PyErr_Format(PyExc_ValueError, "too many segments");
    watch(&run->loop, writer->channel.fd);
    while (writer->segment_count < PyList_Size(scls)) {
        Segment *segment = &writer->segments[writer->segment_count];
        if (!PyArg_Parse(PyList_GetItem(scls, writer->segment_count++), "(IK)", &segment->group, &segment->scl))
            return false;
        segment->acknowledged = segment->scl;
        if (!(segment->frames = PyList_New(0)) || !(segment->last_lsns = PyList_New(0))) return false;
    }
    return true;
}

static bool parse_blocks(PyObject *blocks, Run *run) {
    if (blocks == Py_None) return true;
    if (PyObject_GetBuffer(blocks, &run->blocks, PyBUF_WRITABLE) < 0) return false;
    return (run->blocks.len && run->blocks.len % BLOCK_BYTES == 0) ||
           PyErr_Format(PyExc_ValueError, "expected whole blocks");
}

/* Parses a fast_path.FileEnd. */
static bool parse_file_end(PyObject *tuple, Run *run) {
    return get_int(tuple, INTERNED("fd"), &run->file) && GET_FIELD(tuple, run, offset) &&
           GET_FIELD(tuple, run, encrypt) && PARSE_FIELD(tuple, blocks, parse_blocks, run);
}

/* Parses a native_append.AppendRun, except for its message. */
static bool parse_run(PyObject *tuple, Run *run) {
    struct {
        PyObject *writers, *channels;
    } it;
    bool is_parsed = PARSE_FIELD(tuple, loop, parse_loop, &run->loop) && PARSE_FIELD(tuple, end, parse_file_end, run) &&
                     GET_FIELD(tuple, run, room) && GET_FIELD(tuple, run, frame_bytes_max) &&
                     GET_FIELD(tuple, run, slow_sync_s) && GET_FIELD(tuple, run, expand) &&
                     GET_LIST(tuple, &it, writers) && GET_LIST(tuple, &it, channels);
    for (Py_ssize_t i = 0; is_parsed && i < PyList_Size(it.writers); i++) {
        PyObject *channel = PyList_GetItem(it.channels, i);
        is_parsed = channel && parse_writer(run, PyList_GetItem(it.writers, i), channel);
    }
    return is_parsed;
}

static PyObject *report(Run *run) {
    ASSERT(!run->unsynced.size);
    PyObject *appended = PyList_New(0), *leftovers = PyList_New(0), *found = NULL;
    bool is_complete = appended && leftovers;
    for (int i = 0; is_complete && i < run->writer_count; i++) {
        Writer *writer = &run->writers[i];
        is_complete = append_new(leftovers, leftovers_of(&writer->channel));
        for (Segment *it = writer->segments; is_complete && it < writer->segments + writer->segment_count; it++)
            if (PyList_Size(it->frames))
                is_complete = append_new(appended, Py_BuildValue("(iIOOKKK)", i, it->group, it->frames, it->last_lsns,
                                                                 it->records, it->vdl, it->read_floor));
    }
    if (is_complete) found = PyTuple_Pack(3, appended, run->sync_times, leftovers);
    Py_XDECREF(appended);
    Py_XDECREF(leftovers);
    return found;
}

static void clear_run(Run *run) {
    for (Writer *writer = run->writers; writer < run->writers + run->writer_count; writer++) {
        clear_channel(&writer->channel);
        for (int i = 0; i < writer->segment_count; i++) {
            Py_XDECREF(writer->segments[i].frames);
            Py_XDECREF(writer->segments[i].last_lsns);
        }
    }
    Py_XDECREF(run->sync_times);
    PyMem_Free(run->unsynced.data);
    PyBuffer_Release(&run->blocks);
}

PyObject *run_append(PyObject *Py_UNUSED(module), PyObject *tuple) {
    Run run;
    run.loop = (Loop){0};
    run.writer_count = 0;
    run.unsynced = (Buffer){0};
    run.blocks = (Py_buffer){0};
    PyObject *found = NULL;
    Input first;
    bool is_parsed =
        (run.sync_times = PyList_New(0)) && get_input(tuple, INTERNED("message"), &first) && parse_run(tuple, &run);
    if (is_parsed && run.writer_count && accept_message(run.writers, first)) {
        serve(&run);
        set_muted(&run.loop, false);
        if (!PyErr_Occurred()) found = report(&run);
    } else if (!PyErr_Occurred()) {
        found = Py_NewRef(Py_None);
    }
    clear_run(&run);
    return found;
}
