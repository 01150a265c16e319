/* Phoenix Channels, version 2, as phoenix_presence.exs and our own gateway speak it.
 *
 * A frame is [join_ref, ref, topic, event, payload].
 */
#include "dialect.h"

static void on_open(int client) {
    send_text(client,
              "[\"1\",\"1\",\"room:bench-%d\",\"phx_join\","
              "{\"meta\":{\"mood\":\"measured\",\"sequence\":0}}]",
              room_of(client));
}

/* `users` is {USER: {"metas": [META, ...]}, ...}, and each meta contains its ref. */
static void put_all(int client, struct json users) {
    struct json user, presence, meta;
    while (json_next_member(&users, &user, &presence)) {
        struct json metas = json_get(presence, "metas");
        while (json_next_item(&metas, &meta)) {
            state_put(client, json_get(meta, "phx_ref"), user, meta);
        }
    }
}

static void remove_all(int client, struct json users) {
    struct json user, presence, meta;
    while (json_next_member(&users, &user, &presence)) {
        struct json metas = json_get(presence, "metas");
        while (json_next_item(&metas, &meta)) state_remove(client, json_get(meta, "phx_ref"));
    }
}

static void on_text(int client, struct json frame) {
    struct json event = json_item(frame, 3), payload = json_item(frame, 4);
    if (json_is(event, "presence_diff")) {
        /* A change is the leave of the old ref and the join of a new one. */
        remove_all(client, json_get(payload, "leaves"));
        put_all(client, json_get(payload, "joins"));
    } else if (json_is(event, "presence_state")) {
        /* Keeps the entries so far, because a newer diff can overtake the state. */
        put_all(client, payload);
        mark_joined(client);
    } else if (json_is(event, "phx_reply") && json_is(json_get(payload, "status"), "ok")) {
        if (json_is(json_item(frame, 2), "phoenix")) count_heartbeat(client);
    } else {
        fail("client %d: %.*s", client, (int)(frame.end - frame.at), frame.at);
    }
}

static void send_change(int client, long sequence) {
    send_text(client,
              "[\"1\",\"2\",\"room:bench-%d\",\"track\",{\"mood\":\"measured\",\"sequence\":%ld}]",
              room_of(client), sequence);
}

static void send_heartbeat(int client) {
    send_text(client, "[null,\"3\",\"phoenix\",\"heartbeat\",{}]");
}

const struct dialect phoenix_dialect = {
    .name = "phoenix",
    .path = "/socket/websocket?vsn=2.0.0&token=dev:",
    .path_ends_with_user = true,
    .on_open = on_open,
    .on_text = on_text,
    .send_change = send_change,
    .send_heartbeat = send_heartbeat,
};
