/* Packets of runtime/rpc/stream_format.py around the protobuf encoding that our own processes produce.
 * The keys are those of AppendReply: https://protobuf.dev/programming-guides/encoding */
#pragma once
#include "format/bytes.h"

enum { PACKET_HEAD = 5, PACKET_MESSAGE = 0, PACKET_PING = 3 };
enum { KEY_GROUP = 1 << 3 | 2, KEY_SCL = 2 << 3 | 2, KEY_BEAT = 5 << 3 };

/* Consumes the next packet and yields its payload. Returns false unless the packet is a complete message. */
static inline bool take_message(Input *input, Input *message) {
    const u8 *head = take(input, PACKET_HEAD);
    if (!head || head[4] != PACKET_MESSAGE) return false;
    *message = (Input){take(input, get32(head)), get32(head)};
    return message->at != NULL;
}

/* Writes the header of the packet that begins at `packet` and ends at `end`. Returns the packet's size. */
static inline size_t finish_packet(u8 *packet, const u8 *end) {
    ASSERT(end - packet >= PACKET_HEAD);
    *put32(packet, (u32)(end - packet - PACKET_HEAD)) = PACKET_MESSAGE;
    return (size_t)(end - packet);
}
