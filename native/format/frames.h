/* Log frames, and the AppendRequest (proto/storage.proto) that carries them. */
#pragma once
#include "format/bytes.h"
#include "format/crc32c.h"

/* Frames (volume/frame.py): the offsets of the header's fields */

enum {
    FRAME_VOLUME = 8,
    FRAME_GROUP = 16,
    FRAME_RECORDS = 20,
    FRAME_EPOCH = 24,
    FRAME_PREV = 32,
    FRAME_FIRST = 40,
    FRAME_LAST = 48,
    FRAME_VDL = 56,
    FRAME_BODY_SIZE = 64,
    FRAME_CRC = 68,
    FRAME_HEADER = 72,
};
enum { FRAME_FORMAT = 2 };
static const u8 FRAME_BEGIN[8] = {'S', 'X', 'F', 'R', FRAME_FORMAT, 0, 0, 0};

static inline u32 frame_checksum(const u8 *frame) {
    return extend_checksum(extend_checksum(0, frame, FRAME_CRC), frame + FRAME_HEADER, get32(frame + FRAME_BODY_SIZE));
}

enum { KEY_VOLUME = 1 << 3, KEY_EPOCH = 2 << 3, KEY_VDL = 3 << 3, KEY_READ_FLOOR = 4 << 3, KEY_FRAMES = 5 << 3 | 2 };
enum { KEY_COMPRESSED = 9 << 3 | 2 };

/* Parses an AppendRequest that carries only log. Returns false if it has any other field. */
bool parse_append(Input message, u64 *vdl, u64 *read_floor, Input *frames);
