#include "storage/reply_encoding.h"

static void add_part(Output *output, const void *data, size_t size) {
    ASSERT(output->part_count && output->part_count <= PARTS_MAX);
    struct iovec *last = &output->parts[output->part_count - 1];
    if ((u8 *)last->iov_base + last->iov_len == data)
        last->iov_len += size;
    else
        output->parts[output->part_count++] = (struct iovec){(void *)data, size};
}

static void emit(Output *output, const void *data, size_t size) {
    if (!size) return;
    if (!output->parts || size < PART_BYTES_MIN || output->part_count >= PARTS_MAX - 1) {
        if (output->data) data = memcpy(output->data + output->size, data, size);
        output->size += size;
    }
    if (output->parts) add_part(output, data, size);
}

static void emit_varint(Output *output, u64 value) {
    u8 bytes[VARINT_BYTES_MAX];
    emit(output, bytes, (size_t)(put_varint(bytes, value) - bytes));
}

static void emit_values(Output *output, const Search *search, u8 key) {
    for (int i = 0; i < search->asked.count; i++) {
        const Page *page = &search->pages[i];
        if (page->is_in_block && !page->oldest) continue;
        switch (key) {
            case KEY_PAGE_LSN:
                emit_varint(output, page->lsn);
                break;
            case KEY_IMAGE_SIZE:
                emit_varint(output, page->image.left);
                break;
            case KEY_IMAGE_CRC:
                emit_varint(output, page->image_crc);
                break;
            case KEY_RECORDS_SIZE:
                emit_varint(output, page->records_size);
                break;
            case KEY_PAGE:
                emit_varint(output, search->asked.numbers[i]);
                break;
            case KEY_PARTS:
                emit(output, page->image.at, page->image.left);
                for (const Changes *changes = page->oldest; changes; changes = changes->newer)
                    emit(output, changes->records.at, changes->records.left);
        }
    }
}

static void emit_field(Output *output, u8 key, u64 value) {
    emit(output, &key, 1);
    emit_varint(output, value);
}

void emit_reply(Output *output, const Search *search, u64 id) {
    static const u8 keys[] = {KEY_PAGE_LSN, KEY_IMAGE_SIZE, KEY_IMAGE_CRC, KEY_RECORDS_SIZE, KEY_PARTS, KEY_PAGE};
    if (id) emit_field(output, KEY_ID, id);
    for (size_t i = 0; i < sizeof keys; i++) {
        Output measured = {0};
        if (keys[i] != KEY_PAGE || search->block_count) emit_values(&measured, search, keys[i]);
        if (!measured.size) continue;
        emit_field(output, keys[i], measured.size);
        if (output->data)
            emit_values(output, search, keys[i]);
        else
            output->size += measured.size;
    }
    for (int i = search->block_count; i--;) {
        emit_field(output, KEY_BLOCK, search->blocks[i].size);
        emit(output, search->blocks[i].blob.at, search->blocks[i].size);
    }
    if (search->block_count) emit_field(output, KEY_BLOCK_CRC, 4 * (u64)search->block_count);
    for (int i = search->block_count; i--;) emit(output, &search->blocks[i].crc, 4);
}
