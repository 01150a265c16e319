/* Socket.IO 4 with the events of socket_io.cjs.
 *
 * A frame starts with its Engine.IO type: 0 open, 2 ping, 3 pong or 4 message. A message continues
 * with its Socket.IO type (0 connect, 2 event or 3 ack), the number of an ack, if any, and JSON.
 */
#include <string.h>

#include "dialect.h"

/* Removes the prefix from the frame, and returns whether the frame had it. */
static bool take_prefix(struct json *frame, const char *prefix) {
    size_t size = strlen(prefix);
    if ((size_t)(frame->end - frame->at) < size || memcmp(frame->at, prefix, size)) return false;
    frame->at += size;
    return true;
}

/* The server speaks first. */
static void on_open(int client) { (void)client; }

static void put(int client, struct json entry) {
    state_put(client, json_get(entry, "ref"), json_get(entry, "key"), json_get(entry, "meta"));
}

/* An event is ["put", TOPIC, ENTRY] or ["remove", TOPIC, REF]. */
static void on_event(int client, struct json event) {
    if (json_is(json_item(event, 0), "put")) {
        put(client, json_item(event, 2));
    } else {
        state_remove(client, json_item(event, 2));
    }
}

/* Keeps the entries so far, because a newer event can overtake the snapshot. */
static void on_snapshot(int client, struct json entries) {
    struct json entry;
    while (json_next_item(&entries, &entry)) put(client, entry);
    mark_joined(client);
}

static void on_text(int client, struct json frame) {
    if (take_prefix(&frame, "42")) {
        on_event(client, frame);
    } else if (take_prefix(&frame, "2")) {
        send_text(client, "3");
        count_heartbeat(client);
    } else if (take_prefix(&frame, "0")) {
        send_text(client, "40{\"token\":\"dev:user-%d\"}", user_of(client));
    } else if (take_prefix(&frame, "40")) {
        send_text(client, "421[\"join\",\"room:bench-%d\",{\"mood\":\"measured\",\"sequence\":0}]",
                  room_of(client));
    } else if (take_prefix(&frame, "431")) {
        on_snapshot(client, json_item(frame, 0));
    } else {
        fail("client %d: %.*s", client, (int)(frame.end - frame.at), frame.at);
    }
}

static void send_change(int client, long sequence) {
    send_text(client, "42[\"change\",\"room:bench-%d\",{\"mood\":\"measured\",\"sequence\":%ld}]",
              room_of(client), sequence);
}

const struct dialect socket_io_dialect = {
    .name = "socket.io",
    .path = "/socket.io/?EIO=4&transport=websocket",
    .on_open = on_open,
    .on_text = on_text,
    .send_change = send_change,
};
