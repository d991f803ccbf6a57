/* Tells to which index an InnoDB page belongs. `_index_of` in engines/mysql/files/file_names.py does the same. */
#pragma once
#include "base.h"

enum { INNODB_PAGE = 16384, INNODB_NUMBER_AT = 4, INNODB_TYPE_AT = 24, INNODB_INDEX_AT = 66, INNODB_INDEX_BITS = 48 };
enum { INNODB_UNDO_LOG = 2, INNODB_SYSTEM = 6, INNODB_INDEX = 17855 };

/* FileNames.index_of. Returns false instead of None. */
bool innodb_index_of(u64 offset, const u8 *data, u64 size, u64 *newest);
