#include "format/frames.h"

/* Parses an integer field. An absent field is 0. */
static bool take_number(Input *input, u8 key, u64 *value) {
    *value = 0;
    return !take_key(input, key) || take_varint(input, value);
}

bool parse_append(Input message, u64 *vdl, u64 *read_floor, Input *frames) {
    u64 ignored;
    return take_number(&message, KEY_VOLUME, &ignored) && take_number(&message, KEY_EPOCH, &ignored) &&
           take_number(&message, KEY_VDL, vdl) && take_number(&message, KEY_READ_FLOOR, read_floor) &&
           take_bytes(&message, KEY_FRAMES, frames) && !message.left;
}
