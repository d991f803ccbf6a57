#include "format/unpack_reply.h"
#include "format/crc32c.h"
#include "format/dense_reply.h"
#include "format/packing.h"

typedef struct {
    Input lsns, image_sizes, image_crcs, records_sizes, parts, pages, blocks, block_crcs;
} Reply;

static bool take_optional(Input *input, u8 key, Input *field) {
    return !input->left || *input->at != key || take_bytes(input, key, field);
}

static bool parse_reply(Input input, Reply *reply) {
    u64 id;
    if (!take_id(&input, &id) || !take_optional(&input, KEY_PAGE_LSN, &reply->lsns) ||
        !take_optional(&input, KEY_IMAGE_SIZE, &reply->image_sizes) ||
        !take_optional(&input, KEY_IMAGE_CRC, &reply->image_crcs) ||
        !take_optional(&input, KEY_RECORDS_SIZE, &reply->records_sizes) ||
        !take_optional(&input, KEY_PARTS, &reply->parts) || !take_optional(&input, KEY_PAGE, &reply->pages))
        return false;
    reply->blocks = input;
    for (Input block; input.left && *input.at == KEY_BLOCK;)
        if (!take_bytes(&input, KEY_BLOCK, &block)) return false;
    reply->blocks.left -= input.left;
    return take_optional(&input, KEY_BLOCK_CRC, &reply->block_crcs) && !input.left;
}

static bool unpack_block(Input block, Result *result) {
    const u8 *header = take(&block, BLOCK_HEADER);
    if (!header) return false;
    int indexes[BLOCK_PAGES], count = 0;
    bool is_in_place = true; /* all pages of the block were requested, and are adjacent in the result */
    for (int place = 0; place < BLOCK_PAGES; place++) {
        u64 lsn = get64(header + BLOCK_LSNS + 8 * place);
        if (!lsn) continue;
        int index = indexes[count] = index_of(&result->pages, (u64)get32(header) + (u64)place);
        is_in_place &= index >= 0 && index == indexes[0] + count;
        count++;
        if (index < 0) continue;
        result->lsns[index] = lsn;
        result->is_found[index] = true;
    }
    if (!count) return false;
    if (is_in_place) return decompress(block, result->content + indexes[0] * PAGE_BYTES, count * PAGE_BYTES, NULL);
    u8 content[BLOCK_PAGES * PAGE_BYTES];
    if (!decompress(block, content, count * PAGE_BYTES, NULL)) return false;
    for (int i = 0; i < count; i++)
        if (indexes[i] >= 0) memcpy(result->content + indexes[i] * PAGE_BYTES, content + i * PAGE_BYTES, PAGE_BYTES);
    return true;
}

static bool unpack_blocks(Reply reply, Result *result) {
    for (Input block; take_bytes(&reply.blocks, KEY_BLOCK, &block);) {
        const u8 *crc = take(&reply.block_crcs, 4);
        if (!crc || get32(crc) != extend_checksum(0, block.at, block.left) || !unpack_block(block, result))
            return false;
    }
    return !reply.block_crcs.left;
}

static bool unpack_single(Reply *reply, int index, Result *result) {
    u64 image_size, image_crc, records_size;
    if (!take_varint(&reply->lsns, &result->lsns[index]) || !take_varint(&reply->image_sizes, &image_size) ||
        !take_varint(&reply->image_crcs, &image_crc) || !take_varint(&reply->records_sizes, &records_size))
        return false;
    Input image = {take(&reply->parts, image_size), image_size},
          records = {take(&reply->parts, records_size), records_size};
    u8 *page = result->content + index * PAGE_BYTES;
    if (!image.at || !records.at) return false;
    if (image_size &&
        (extend_checksum(0, image.at, image_size) != image_crc || !decompress(image, page, PAGE_BYTES, NULL)))
        return false;
    bool has_content = image_size || result->is_found[index];
    result->is_found[index] = true;
    return apply_records(records, result->pages.numbers[index], page, has_content);
}

/* A reply with blocks lists the pages that it sends individually. A reply without blocks sends every requested page
 * that way. */
static bool unpack_singles(Reply reply, Result *result) {
    bool is_described[READ_PAGES_MAX] = {false};
    for (int index = 0; !reply.blocks.left && index < result->pages.count; index++)
        if (!unpack_single(&reply, index, result)) return false;
    for (u64 number; reply.blocks.left && reply.pages.left;) {
        int index = take_varint(&reply.pages, &number) ? index_of(&result->pages, number) : -1;
        if (index < 0 || is_described[index] || !unpack_single(&reply, index, result)) return false;
        is_described[index] = true;
    }
    return !(reply.lsns.left || reply.image_sizes.left || reply.image_crcs.left || reply.records_sizes.left ||
             reply.pages.left);
}

bool unpack_pages(Input message, Result *result) {
    ASSERT(result->pages.count > 0 && result->pages.count <= READ_PAGES_MAX);
    Input rest = message, dense;
    u64 id;
    if (take_id(&rest, &id) && take_bytes(&rest, KEY_DENSE, &dense)) return !rest.left && unpack_dense(dense, result);
    Reply reply = {.parts = {message.at, 0}};
    size_t count = (size_t)result->pages.count;
    memset(result->is_found, false, count);
    return parse_reply(message, &reply) && unpack_blocks(reply, result) && unpack_singles(reply, result) &&
           !memchr(result->is_found, false, count);
}
