/* The index of a layer (storage_node/layers/layer_file.py). */
#pragma once

enum { ENTRY_CRC = 4, ENTRY_OFFSET = 8, ENTRY_LSN = 16, ENTRY_SIZE = 24, ENTRY_MASK = 28, ENTRY_BYTES = 32 };
enum { BLOBS_UNKNOWN, BLOBS_RECORDS, BLOBS_IMAGES, BLOBS_BLOCKS };
enum { INDEX_BLOCK_BYTES_MAX = 4096, INDEX_BLOCK_END = 8 };
