/* The client's side of RFC 6455, without extensions and fragments. */
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>

#include "generator.h"

#define INPUT_BYTES_MIN 4096
#define INPUT_BYTES_MAX (16 << 20)
#define PAYLOAD_BYTES_MAX 1000

/* RFC 6455, section 5.2. */
enum { FINAL = 0x80, MASKED = 0x80, LENGTH_16 = 126, LENGTH_64 = 127 };
enum opcode { TEXT = 0x1, CLOSE = 0x8, PING = 0x9, PONG = 0xA };

/* ------------------------------------------------------------------------------------ sending */

/* Never blocks. Otherwise a stalled server could slow the load down. */
static void send_bytes(int index, const void *bytes, size_t size) {
    ssize_t sent = send(clients[index].socket, bytes, size, MSG_NOSIGNAL | MSG_DONTWAIT);
    if (sent != (ssize_t)size) {
        fail("client %d cannot send: %s", index, strerror(sent < 0 ? errno : EAGAIN));
    }
}

/* The mask is not zero, because `ws` skips unmasking for a zero mask, which browsers never use. */
static void send_frame(int index, enum opcode opcode, const char *payload, size_t size) {
    static const uint8_t mask[4] = {0x37, 0xfa, 0x21, 0x3d};
    if (size > PAYLOAD_BYTES_MAX) fail("a frame of %zu bytes is too long to send", size);
    uint8_t frame[8 + PAYLOAD_BYTES_MAX], *end = frame;
    *end++ = FINAL | opcode;
    if (size < LENGTH_16) {
        *end++ = MASKED | size;
    } else {
        *end++ = MASKED | LENGTH_16;
        *end++ = size >> 8;
        *end++ = size & 0xff;
    }
    for (size_t at = 0; at < sizeof mask; at++) *end++ = mask[at];
    for (size_t at = 0; at < size; at++) *end++ = payload[at] ^ mask[at % 4];
    send_bytes(index, frame, end - frame);
}

void send_text(int index, const char *format, ...) {
    char text[PAYLOAD_BYTES_MAX + 1];
    va_list arguments;
    va_start(arguments, format);
    int size = vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    send_frame(index, TEXT, text, size);
}

static void send_upgrade(int index, int port) {
    char user[32] = "", subprotocol[128] = "", request[1024];
    if (dialect->path_ends_with_user) snprintf(user, sizeof user, "user-%d", user_of(index));
    if (dialect->subprotocol) {
        snprintf(subprotocol, sizeof subprotocol, "Sec-WebSocket-Protocol: %s\r\n",
                 dialect->subprotocol);
    }
    int size = snprintf(request, sizeof request,
                        "GET %s%s HTTP/1.1\r\nHost: 127.0.0.1:%d\r\n"
                        "Upgrade: websocket\r\nConnection: Upgrade\r\n"
                        "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
                        "Sec-WebSocket-Version: 13\r\n%s\r\n",
                        dialect->path, user, port, subprotocol);
    send_bytes(index, request, size);
}

void open_client(int index, int port) {
    struct client *client = &clients[index];
    struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int on = 1;
    client->socket = checked(socket(AF_INET, SOCK_STREAM, 0), "socket");
    checked(setsockopt(client->socket, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on), "setsockopt");
    checked(connect(client->socket, (struct sockaddr *)&address, sizeof address), "connect");
    send_upgrade(index, port);
}

/* ---------------------------------------------------------------------------------- receiving */

/* Handles the first frame in `bytes`. Returns its size, or 0 if it is incomplete. */
static size_t take_frame(int index, const char *bytes, size_t available) {
    const uint8_t *head = (const uint8_t *)bytes;
    if (available < 2) return 0;
    if (head[1] & MASKED) fail("client %d received a masked frame", index);
    size_t head_size = head[1] == LENGTH_64 ? 10 : head[1] == LENGTH_16 ? 4 : 2;
    if (available < head_size) return 0;
    size_t size = head_size == 2 ? head[1] : 0;
    for (size_t at = 2; at < head_size; at++) size = size << 8 | head[at];
    if (available - head_size < size) return 0;

    const char *payload = bytes + head_size;
    switch (head[0]) {
    case FINAL | TEXT:
        dialect->on_text(index, (struct json){payload, payload + size});
        break;
    case FINAL | PING:
        send_frame(index, PONG, payload, size);
        count_heartbeat(index);
        break;
    case FINAL | CLOSE:
        fail("client %d was closed with code %d", index,
             size < 2 ? 0 : head[head_size] << 8 | head[head_size + 1]);
    default:
        fail("client %d received a frame that starts with %#x", index, head[0]);
    }
    return head_size + size;
}

/* Handles the response to the upgrade. Returns its size, or 0 if it is incomplete. */
static size_t take_upgrade(int index, const char *bytes) {
    static const char accepted[] = "HTTP/1.1 101 ";
    const char *end = strstr(bytes, "\r\n\r\n");
    if (!end) return 0;
    if (strncmp(bytes, accepted, strlen(accepted)) != 0) {
        fail("client %d was refused: %.*s", index, (int)strcspn(bytes, "\r"), bytes);
    }
    clients[index].stage = JOINING;
    dialect->on_open(index);
    return end + 4 - bytes;
}

static void grow_input(int index) {
    struct client *client = &clients[index];
    if (client->input_capacity >= INPUT_BYTES_MAX) fail("client %d received a huge frame", index);
    client->input_capacity = client->input_capacity ? 2 * client->input_capacity : INPUT_BYTES_MIN;
    client->input = resize(client->input, client->input_capacity + 1);
}

void on_readable(int index) {
    struct client *client = &clients[index];
    if (client->input_size == client->input_capacity) grow_input(index);
    size_t space = client->input_capacity - client->input_size;
    ssize_t received = recv(client->socket, client->input + client->input_size, space, 0);
    if (received <= 0) fail("client %d lost its connection", index);
    client->input_size += received;
    client->input[client->input_size] = '\0';

    const char *rest = client->input;
    size_t taken;
    do {
        taken = client->stage == UPGRADING ? take_upgrade(index, rest)
                                           : take_frame(index, rest, client->input_size);
        rest += taken;
        client->input_size -= taken;
    } while (taken);
    memmove(client->input, rest, client->input_size);
}
