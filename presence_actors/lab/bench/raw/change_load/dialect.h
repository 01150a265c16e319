/* A dialect is the wire protocol of a system under test. Add a new one to dialects.c.
 *
 * In every dialect, a client is the user "user-N", and it joins and watches "room:bench-M" with the
 * meta {"mood":"measured","sequence":0}. A change replaces the sequence number.
 */
#pragma once
#include <stdbool.h>

#include "json.h"

struct dialect {
    const char *name;
    /* The target of the upgrade request, and whether the user's name follows it. */
    const char *path;
    bool path_ends_with_user;
    /* NULL to offer none. */
    const char *subprotocol;

    void (*on_open)(int client);
    void (*on_text)(int client, struct json text);
    void (*send_change)(int client, long sequence);
    /* NULL if the server starts the heartbeats. */
    void (*send_heartbeat)(int client);
    /* Whether a change replaces the client's next heartbeat. */
    bool heartbeats_only_when_silent;
};

const struct dialect *find_dialect(const char *name);

/* ----------------------------------------------------------------------- what a dialect calls */

int user_of(int client);
int room_of(int client);

__attribute__((format(printf, 2, 3))) void send_text(int client, const char *format, ...);
__attribute__((format(printf, 1, 2), noreturn)) void fail(const char *format, ...);

/* Reports that the client has its room's snapshot. Further calls have no effect. */
void mark_joined(int client);
/* Reports a completed heartbeat. WebSocket pings are counted without the dialect. */
void count_heartbeat(int client);

/* The client's own copy of its room, by ref. `state_put` inserts or replaces an entry, and records
 * the delivery of its change. `state_remove` ignores an unknown ref. */
void state_clear(int client);
void state_put(int client, struct json ref, struct json user, struct json meta);
void state_remove(int client, struct json ref);
