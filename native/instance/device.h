/* Answers requests of the FUSE device. */
#pragma once
#include "base.h"

/* The result of serving a request. */
typedef enum { REFUSED, DONE, DONE_AND_STOP } Outcome;

/* Sends an answer whose payload of this size follows the room for its header in `message`.
 * The kernel refuses it only if the program was killed or the mount is gone. The next read reports the latter. */
void answer_with(int device, u8 *message, u64 unique, size_t size);
