/* The FUSE requests that the fast paths serve, and their answers. mount/protocol.py describes them. */
#pragma once
#include "format/records.h"

enum { PAGE = PAGE_BYTES };
enum { FUSE_GETATTR = 3, FUSE_READ = 15, FUSE_WRITE = 16, FUSE_FSYNC = 20, FSYNC_DATA_ONLY = 1 };
enum { REQUEST_OPERATION = 4, REQUEST_UNIQUE = 8, REQUEST_NODE = 16, REQUEST_HEADER = 40 };
enum { REQUEST_OFFSET = 48, REQUEST_FSYNC_FLAGS = 48, REQUEST_SIZE = 56, REQUEST_DATA = 80 };
enum { ANSWER_HEADER = 16, ATTRIBUTES_BYTES = 104, ATTRIBUTES_SIZE_AT = 24 };
