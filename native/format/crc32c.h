/* CRC-32C, as volume/page.py computes it. */
#pragma once
#include "base.h"

/* Call this first. Returns false if the processor has no CRC-32C instruction. */
bool prepare_checksums(void);

u32 extend_checksum(u32 before, const u8 *data, size_t size);
