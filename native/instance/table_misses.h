/* Sends a READ of a table to a storage node if some of its pages are not on this machine. remote_reads.h completes it.
 *
 * The other blocks are copied now, and storage reads at a fixed LSN. So the answer is the file's content at this
 * moment.
 */
#pragma once
#include "instance/table_grants.h"
#include "instance/device.h"

Outcome serve_miss(Tables *tables, const Table *file, const u8 *request, u64 first, int blocks);
