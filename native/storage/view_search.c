#include "storage/view_search.h"
#include "format/crc32c.h"
#include "format/records.h"

#include <pthread.h>

enum { SMALL_READ_PAGES = 32 };
enum { NEAR_PAGES = 1024, NEAR_BYTES = 64 * 1024 }; /* aligned ranges; the next stripe may have another home */
enum { NEW_LAYERS = 2 }; /* their first reads miss however often the node compacts */
enum { BASE_BYTES_MIN = 1024 }; /* a smaller blob of a delta rarely has a whole page */

static void update_wanted(ViewSearch *it) {
    const Pages *wanted = &it->search.wanted;
    list_wanted(&it->search);
    it->probe_count = 0;
    for (int i = 0; i < wanted->count; i++) {
        u32 page = wanted->numbers[i];
        if (i && key_of(BLOBS_BLOCKS, page) <= wanted->numbers[i - 1]) {
            it->probes[it->probe_count - 1].mask |= bit_of_page(page);
        } else if (it->probe_count < PROBES_MAX) {
            it->probes[it->probe_count++] = probe_for(page, bit_of_page(page));
        } else {
            it->probe_count = 0;
            return;
        }
    }
}

/* Records */

/* A record can be both in memory and in a layer, and is then taken only once. */
static bool is_needed(const Search *search, const Page *page, const u8 *record) {
    u64 lsn = get64(record);
    return !(page->oldest && lsn >= page->first_lsn) && all_count(search, lsn, lsn);
}

static void search_log(Search *search, SharedLog *log) {
    pthread_mutex_lock(&log->lock);
    bool is_visible = log->count && get64(log->entries[0].record) <= search->read_lsn;
    for (int i = 0; is_visible && i < search->asked.count; i++) {
        Page *page = &search->pages[i];
        for (u32 at = log_slot_of(log, search->asked.numbers[i])->newest; at && page->state == WANTED;
             at = log->entries[at - 1].older) {
            const u8 *record = log->entries[at - 1].record;
            if (is_needed(search, page, record))
                add_changes(search, page, (Input){record, RECORD_HEADER + get32(record + RECORD_SIZE)}, get64(record));
        }
    }
    pthread_mutex_unlock(&log->lock);
}

/* Takes the needed records of a delta's blob, from the last full-page image on. They must be adjacent. */
static bool take_needed_records(Search *search, Page *page, const Entry *entry) {
    const u8 *start = NULL, *end = NULL, *last = NULL;
    for (Input rest = entry->blob; rest.left;) {
        const u8 *record = take(&rest, RECORD_HEADER);
        if (!record || !take(&rest, get32(record + RECORD_SIZE))) return false;
        if (!is_needed(search, page, record)) continue;
        if (!start || record[RECORD_FLAGS] & FLAG_WHOLE_PAGE)
            start = record;
        else if (record != end)
            return false;
        last = record;
        end = rest.at;
        if (get64(record) == entry->lsn) break; /* if the last record comes first, older ones follow it */
    }
    if (start) add_changes(search, page, (Input){start, (size_t)(end - start)}, get64(last));
    return true;
}

/* Layers */

static bool take_entry(Search *search, const SharedLayer *layer, const Entry *entry) {
    if (layer->blobs != BLOBS_RECORDS) return take_blob(search, &(Layer){.blobs = layer->blobs}, entry);
    Page *page = wanted_page(search, entry->page);
    return page && extend_checksum(0, entry->blob.at, entry->blob.left) == entry->crc &&
           take_needed_records(search, page, entry);
}

/* Finds the entries of one index block for the wanted pages from `at` to before `end`. Returns their number. */
static int match_entries(const SharedLayer *layer, Input entries, const u32 *at, const u32 *end, Entry *found) {
    int count = 0;
    size_t not_above = count_up_to(entries, ENTRY_BYTES, key_of(layer->blobs, *at));
    if (not_above) take(&entries, (not_above - 1) * ENTRY_BYTES);
    for (const u8 *entry; at < end && (entry = take(&entries, ENTRY_BYTES));) {
        u32 key = get32(entry), mask = layer->blobs == BLOBS_BLOCKS ? get32(entry + ENTRY_MASK) : 1;
        bool is_wanted = false;
        if (key > end[-1]) break;
        for (; at < end && key_of(layer->blobs, *at) <= key; at++) is_wanted |= *at >= key && mask >> (*at - key) & 1;
        if (is_wanted) found[count++] = entry_at(entry);
    }
    return count;
}

static void find_near_blobs(ViewSearch *it, Input entries, const Entry *wanted) {
    it->near_start = it->near_end = wanted->offset;
    for (const u8 *at; (at = take(&entries, ENTRY_BYTES));) {
        Entry entry = entry_at(at);
        if (entry.page / NEAR_PAGES != wanted->page / NEAR_PAGES || entry.size > NEAR_BYTES ||
            entry.offset / NEAR_BYTES != wanted->offset / NEAR_BYTES)
            continue;
        if (entry.offset < it->near_start) it->near_start = entry.offset;
        if (entry.offset + entry.size > it->near_end) it->near_end = entry.offset + entry.size;
    }
}

static bool read_blobs(ViewSearch *it, SharedLayer *layer, u64 start, u64 size, u8 *to) {
    FileReader *reader = &it->reader;
    if (reader->saves_requests && it->near_start <= start && start < it->near_end) {
        reader->bytes_before = start - it->near_start;
        reader->bytes_after = start + size < it->near_end ? it->near_end - start - size : 0;
    }
    bool is_read = read_content(reader, &layer->file, start, size, to);
    reader->bytes_before = reader->bytes_after = 0;
    return is_read;
}

/* Returns the number of entries for the wanted pages, or -1. */
static int list_entries(ViewSearch *it, SharedLayer *layer, bool lacks_filter, Entry *found) {
    const Pages *wanted = &it->search.wanted;
    int count = 0;
    for (int at = 0, end; at < wanted->count; at = end) {
        size_t after = count_up_to(layer->sparse, 4, key_of(layer->blobs, wanted->numbers[at]));
        end = after < block_count(layer) ? first_from(wanted, get32(layer->sparse.at + 4 * after)) : wanted->count;
        if (end <= at) return -1; /* the sparse index is invalid */
        if (!after) continue;
        const u8 *cached = layer->blocks[after - 1];
        if (!cached && !(lacks_filter ? read_unfiltered_index(&it->reader, layer, after - 1, it->index_block)
                                      : read_index(&it->reader, layer, after - 1, 1, it->index_block))) {
            it->extra_reads += layer->blobs == BLOBS_RECORDS;
            if (it->reader.would_wait) continue;
            return -1;
        }
        Input entries = entries_of(layer, cached ?: it->index_block);
        int added = match_entries(layer, entries, wanted->numbers + at, wanted->numbers + end, found + count);
        if (added && !count && it->reader.saves_requests) find_near_blobs(it, entries, found);
        count += added;
        /* A filter will soon spare small reads most blocks. A scan returns only to a block in which it falls between
         * two entries. */
        if (!cached && (it->probe_count ? !lacks_filter : !added)) cache_index_block(layer, after - 1, it->index_block);
    }
    return count;
}

/* Takes entries whose blobs share one read. */
static bool take_entries(ViewSearch *it, SharedLayer *layer, Entry *entries, int count) {
    u64 start = entries->offset, size = entries[count - 1].offset + entries[count - 1].size - start;
    u8 *data = it->blobs + it->blobs_size;
    if (size > BLOBS_BYTES_MAX - it->blobs_size) return false;
    if (!read_blobs(it, layer, start, size, data)) {
        bool is_base = layer->blobs != BLOBS_RECORDS || size >= (u64)count * BASE_BYTES_MIN;
        it->extra_reads += !is_base;
        it->awaits_base |= is_base && it->reader.saves_requests;
        return it->reader.would_wait;
    }
    it->blobs_size += size;
    for (Entry *entry = entries; entry < entries + count; entry++) {
        entry->blob = (Input){data + (entry->offset - start), entry->size};
        if (!take_entry(&it->search, layer, entry)) return false;
    }
    return true;
}

static bool search_layer(ViewSearch *it, SharedLayer *layer, bool is_oldest) {
    /* The oldest layer has almost every page that is still wanted, so a filter would not help. */
    bool lacks_filter = it->probe_count && !is_oldest && layer->filter_state == FILTER_INCOMPLETE;
    if (lacks_filter && !it->unfiltered) it->unfiltered = layer;
    Entry entries[READ_PAGES_MAX];
    int count = list_entries(it, layer, lacks_filter, entries);
    for (int at = 0, together; at < count; at += together) {
        together = count_close_blobs(&it->search, entries + at, count - at);
        if (!take_entries(it, layer, entries + at, together)) return false;
    }
    if (count > 0) update_wanted(it);
    return count >= 0;
}

static bool may_have_wanted(const ViewSearch *it, const SharedLayer *layer) {
    const Pages *wanted = &it->search.wanted;
    if (layer->lsn_from >= it->search.read_lsn) return false;
    if (wanted->numbers[wanted->count - 1] < layer->first_page ||
        key_of(BLOBS_BLOCKS, wanted->numbers[0]) > layer->last_page)
        return false;
    if (!it->probe_count || layer->filter_state != FILTER_COMPLETE) return true;
    for (int i = 0; i < it->probe_count; i++)
        if (filter_admits(layer, it->probes[i])) return true;
    return false;
}

/* The filters are rarely in the processor's cache, so their words are loaded together. */
static void prefetch_filters(const ViewSearch *it, const View *view) {
    for (Py_ssize_t i = 0; it->probe_count && i < view->layer_count; i++)
        if (view->layers[i]->filter_state == FILTER_COMPLETE)
            __builtin_prefetch(filter_word(view->layers[i], it->probes[0]));
}

bool search_view(ViewSearch *it, const View *view, u64 read_lsn, bool may_wait) {
    Search *search = &it->search;
    search->read_lsn = read_lsn;
    search->annulled = view->annulled;
    begin_search(search);
    it->blobs_size = it->extra_reads = 0;
    it->unfiltered = NULL;
    it->reader.may_wait = may_wait;
    it->reader.would_wait = it->awaits_base = false;
    it->reader.saves_requests = view->is_saturated && search->asked.count <= SMALL_READ_PAGES;
    search_log(search, view->log);
    update_wanted(it);
    prefetch_filters(it, view);
    for (Py_ssize_t i = 0; search->wanted.count && !it->awaits_base && i < view->layer_count; i++) {
        if (may_have_wanted(it, view->layers[i]) && !search_layer(it, view->layers[i], i + 1 == view->layer_count))
            return false;
        if (i < NEW_LAYERS) it->extra_reads = 0;
    }
    for (int i = 0; i < search->asked.count; i++)
        if (search->pages[i].state == UNUSUAL) return false;
    return !it->reader.would_wait;
}
