/* Each client's copy of its room. `rooms_load.py` gets the same checksum from the schedule. */
#include "generator.h"

#define FNV_OFFSET UINT64_C(0xcbf29ce484222325)
#define FNV_PRIME UINT64_C(0x100000001b3)

/* FNV-1a of the value's JSON text. */
static uint64_t add_text(uint64_t hash, struct json value) {
    for (const char *at = value.at; at != value.end; at++) hash = (hash ^ (uint8_t)*at) * FNV_PRIME;
    return hash;
}

/* Without this step, the sum would often stay equal when two entries swap their last digits. */
static uint64_t mix(uint64_t hash) {
    hash = (hash ^ hash >> 32) * FNV_PRIME;
    return hash ^ hash >> 32;
}

static struct entry *find(struct client *client, uint64_t ref_hash) {
    for (int at = 0; at < client->entry_count; at++) {
        if (client->entries[at].ref_hash == ref_hash) return &client->entries[at];
    }
    return NULL;
}

static struct entry *append(struct client *client) {
    if (client->entry_count == client->entry_capacity) {
        client->entry_capacity = 2 * client->entry_capacity + 8;
        client->entries = resize(client->entries, client->entry_capacity * sizeof(struct entry));
    }
    return &client->entries[client->entry_count++];
}

void state_clear(int client) { clients[client].entry_count = 0; }

void state_put(int client, struct json ref, struct json user, struct json meta) {
    struct json mood = json_get(meta, "mood"), sequence = json_get(meta, "sequence");
    uint64_t ref_hash = add_text(FNV_OFFSET, ref);
    struct entry *entry = find(&clients[client], ref_hash);
    if (!entry) entry = append(&clients[client]);
    entry->ref_hash = ref_hash;
    entry->hash = mix(add_text(add_text(add_text(FNV_OFFSET, user), mood), sequence));
    record_delivery(client, json_long(sequence));
}

void state_remove(int client, struct json ref) {
    struct entry *entry = find(&clients[client], add_text(FNV_OFFSET, ref));
    if (entry) *entry = clients[client].entries[--clients[client].entry_count];
}

/* Leaves the refs out, because each system chooses its own. */
uint64_t state_checksum(int client) {
    uint64_t sum = 0;
    const struct entry *entries = clients[client].entries;
    for (int at = 0; at < clients[client].entry_count; at++) sum += entries[at].hash;
    return sum;
}
