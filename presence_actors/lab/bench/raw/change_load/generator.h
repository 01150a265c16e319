/* What main.c, websocket.c and state.c share. */
#pragma once
#include <stddef.h>
#include <stdint.h>

#include "dialect.h"

struct entry {
    uint64_t ref_hash, hash;
};

struct client {
    int socket;
    enum { UPGRADING, JOINING, READY } stage;
    bool has_changed; /* set by a change; cleared when the client's heartbeat is due */
    int last_change;  /* its last change in the running section, or -1 */

    char *input; /* bytes that are not parsed yet, followed by a zero */
    size_t input_size, input_capacity;

    struct entry *entries; /* its copy of its room */
    int entry_count, entry_capacity;
};

extern struct client *clients;
extern const struct dialect *dialect;

/* main.c */
int checked(int result, const char *call);
void *resize(void *memory, size_t size);
void record_delivery(int client, long sequence);

/* websocket.c */
void open_client(int client, int port);
void on_readable(int client);

/* state.c */
uint64_t state_checksum(int client);
