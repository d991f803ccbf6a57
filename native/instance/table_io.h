/* The fast path for READs and WRITEs of whole blocks of tables. fast_tables.py describes grant and report.
 *
 * A request that does not fit its file's grant is refused, and has then changed nothing.
 */
#pragma once
#include "instance/table_grants.h"
#include "instance/device.h"

/* DONE_AND_STOP means that no log may be committed before the general path has committed this write. */
Outcome serve_table(Tables *tables, const u8 *request, size_t request_size);
