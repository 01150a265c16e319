/* The native protocol in JSON. The servers of node_redis.cjs speak it too. */
#include "dialect.h"

static void on_open(int client) {
    send_text(client, "{\"type\":\"hello\",\"token\":\"dev:user-%d\"}", user_of(client));
    send_text(client,
              "{\"type\":\"set\",\"topic\":\"room:bench-%d\","
              "\"meta\":{\"mood\":\"measured\",\"sequence\":0}}",
              room_of(client));
    send_text(client, "{\"type\":\"sub\",\"topics\":[\"room:bench-%d\"]}", room_of(client));
}

static void put_all(int client, struct json entries) {
    struct json entry;
    while (json_next_item(&entries, &entry)) {
        state_put(client, json_get(entry, "ref"), json_get(entry, "key"), json_get(entry, "meta"));
    }
}

static void on_diff(int client, struct json frame) {
    struct json key, entries, entry;
    while (json_next_member(&frame, &key, &entries)) {
        if (json_is(key, "joins") || json_is(key, "updates")) {
            put_all(client, entries);
        } else if (json_is(key, "leaves")) {
            while (json_next_item(&entries, &entry)) state_remove(client, json_get(entry, "ref"));
        }
    }
}

static void on_snapshot(int client, struct json frame) {
    if (json_long(json_get(frame, "part")) <= 0) state_clear(client);
    put_all(client, json_get(frame, "state"));
    mark_joined(client);
}

static void on_text(int client, struct json frame) {
    struct json type = json_get(frame, "type");
    if (json_is(type, "diff")) {
        on_diff(client, frame);
    } else if (json_is(type, "message")) {
        state_put(client, json_get(frame, "ref"), json_get(frame, "user"),
                  json_get(frame, "payload"));
    } else if (json_is(type, "snap")) {
        on_snapshot(client, frame);
    } else if (json_is(type, "pong")) {
        count_heartbeat(client);
    } else if (json_is(type, "err")) {
        fail("client %d: %.*s", client, (int)(frame.end - frame.at), frame.at);
    }
}

static void send_change(int client, long sequence) {
    send_text(client,
              "{\"type\":\"patch\",\"topic\":\"room:bench-%d\",\"meta\":{\"sequence\":%ld}}",
              room_of(client), sequence);
}

/* Asks for a `pong`, as the bundled clients do in a silent room. A quiet ping would cost less. */
static void send_heartbeat(int client) { send_text(client, "{\"type\":\"ping\",\"t\":1}"); }

const struct dialect native_dialect = {
    .name = "native",
    .path = "/ws",
    .subprotocol = "presence.v1.json",
    .on_open = on_open,
    .on_text = on_text,
    .send_change = send_change,
    .send_heartbeat = send_heartbeat,
    .heartbeats_only_when_silent = true,
};

/* The same with messages in place of changes. A listener keeps the last one of each member. */

static void on_open_listening(int client) {
    on_open(client);
    send_text(client, "{\"type\":\"listen\",\"topic\":\"room:bench-%d\"}", room_of(client));
}

static void on_text_listening(int client, struct json frame) {
    if (json_get(frame, "as_of").at) fail("client %d got a mark of doubt", client);
    on_text(client, frame);
}

static void send_message(int client, long sequence) {
    send_text(client,
              "{\"type\":\"say\",\"topic\":\"room:bench-%d\",\"event\":\"cursor\",\"echo\":true,"
              "\"payload\":{\"mood\":\"measured\",\"sequence\":%ld}}",
              room_of(client), sequence);
}

const struct dialect messages_dialect = {
    .name = "messages",
    .path = "/ws",
    .subprotocol = "presence.v1.json",
    .on_open = on_open_listening,
    .on_text = on_text_listening,
    .send_change = send_message,
    .send_heartbeat = send_heartbeat,
    .heartbeats_only_when_silent = true,
};
