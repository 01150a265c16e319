/* A load generator: WebSocket clients in rooms that change their meta on a fixed schedule.
 *
 * One thread serves all clients. It speaks the native JSON protocol to servers on loopback, and
 * reads commands from its input:
 *
 *   connect CLIENTS ROOM_SIZE PORT_COUNT PORT...
 *       Connect the clients round-robin to the ports. Client N joins and watches room
 *       N / ROOM_SIZE. Print "ready" when each client has its snapshot.
 *   change RATE COUNT SENDER...
 *       Send COUNT evenly spaced changes, one from each SENDER in turn, and wait until every room
 *       has the last change of each of its members. Print "RECEIVED EXPECTED", which count those
 *       last deliveries. Then write two arrays of native 64-bit integers, in nanoseconds since the
 *       change was due: when each change was sent (COUNT), and when each member of its room read
 *       it (COUNT x ROOM_SIZE; 0 if it never arrived).
 *
 * It exits at the end of its input. After any failure it prints "error: REASON" and exits, because
 * figures measured with a missing client would mislead.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS INT64_C(1000000000)
/* These four have the same values and reasons as in load.py. */
#define CONNECTING_MAX 40
#define CONNECT_NS (120 * SECOND_NS)
#define DELIVERY_NS (30 * SECOND_NS)
#define SILENCE_NS_MAX (40 * SECOND_NS)

#define PORTS_MAX 64
/* Few events per turn, so that reading delays a due change only briefly. */
#define EVENTS_MAX 32
#define INPUT_BYTES_MAX 65536
/* The longest payload whose length fits the first two bytes of a frame. Every request fits. */
#define SHORT_PAYLOAD_MAX 125

/* RFC 6455, section 5.2. */
enum { FINAL = 0x80, MASKED = 0x80, LENGTH_16 = 126, LENGTH_64 = 127 };
enum opcode { TEXT = 0x1, CLOSE = 0x8, PING = 0x9, PONG = 0xA };

/* An epoll event carries a client's index, or one of these. */
enum { TIMER = -1, COMMANDS = -2 };

struct client {
    int socket;
    enum { UPGRADING, JOINING, READY } state;
    int64_t sent_ns; /* when it sent its latest text frame */
    int last_change; /* its last change in the running section, or -1 */
    size_t input_size;
    char *input; /* bytes that are not parsed yet, followed by a zero */
};

/* The running "change" command. Between commands, `sent` is 0. */
static struct {
    double rate;
    int64_t start_ns;
    int sent;
    int *senders;
    int64_t *latencies_ns;
    long last_deliveries;
} section;

static struct client *clients;
static int client_count, opened_count, ready_count, room_size;
/* The sequence number of the section's first change. Joins carry 0. */
static long first_sequence = 1;
static int poller, timer;

/* ------------------------------------------------------------------------------------ helpers */

__attribute__((format(printf, 1, 2), noreturn)) static void fail(const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    fputs("error: ", stdout);
    vprintf(format, arguments);
    putchar('\n');
    va_end(arguments);
    exit(1);
}

static int checked(int result, const char *call) {
    if (result < 0) fail("%s: %s", call, strerror(errno));
    return result;
}

static void *allocate(size_t count, size_t size) {
    void *memory = calloc(count, size);
    if (!memory) fail("out of memory");
    return memory;
}

static int64_t now_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND_NS + time.tv_nsec;
}

static int64_t due_ns(int change) {
    return section.start_ns + (int64_t)(change * 1e9 / section.rate);
}

static bool starts_with(const char *text, const char *prefix) {
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

static int read_number(int least, int most) {
    int number;
    if (scanf("%d", &number) != 1 || number < least || number > most) {
        fail("expected a number from %d to %d", least, most);
    }
    return number;
}

static void watch(int file, int tag) {
    struct epoll_event event = {.events = EPOLLIN, .data.fd = tag};
    checked(epoll_ctl(poller, EPOLL_CTL_ADD, file, &event), "epoll_ctl");
}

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
    if (size > SHORT_PAYLOAD_MAX) fail("a frame of %zu bytes is too long to send", size);
    uint8_t frame[6 + SHORT_PAYLOAD_MAX] = {FINAL | opcode, MASKED | size};
    memcpy(frame + 2, mask, sizeof mask);
    for (size_t at = 0; at < size; at++) frame[6 + at] = payload[at] ^ mask[at % 4];
    send_bytes(index, frame, 6 + size);
}

__attribute__((format(printf, 2, 3))) static void send_text(int index, const char *format, ...) {
    char text[SHORT_PAYLOAD_MAX + 1];
    va_list arguments;
    va_start(arguments, format);
    int size = vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    send_frame(index, TEXT, text, size);
    clients[index].sent_ns = now_ns();
}

static void open_client(int index, int port) {
    struct client *client = &clients[index];
    struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int on = 1;
    client->input = allocate(INPUT_BYTES_MAX + 1, 1);
    client->socket = checked(socket(AF_INET, SOCK_STREAM, 0), "socket");
    checked(setsockopt(client->socket, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on), "setsockopt");
    checked(connect(client->socket, (struct sockaddr *)&address, sizeof address), "connect");
    watch(client->socket, index);

    char request[256];
    int size = snprintf(request, sizeof request,
                        "GET /ws HTTP/1.1\r\nHost: 127.0.0.1:%d\r\n"
                        "Upgrade: websocket\r\nConnection: Upgrade\r\n"
                        "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
                        "Sec-WebSocket-Version: 13\r\n"
                        "Sec-WebSocket-Protocol: presence.v1.json\r\n\r\n",
                        port);
    send_bytes(index, request, size);
}

static void join_room(int index) {
    int room = index / room_size;
    clients[index].state = JOINING;
    send_text(index, "{\"type\":\"hello\",\"token\":\"dev:user-%d\"}", index);
    send_text(index,
              "{\"type\":\"set\",\"topic\":\"room:bench-%d\","
              "\"meta\":{\"mood\":\"measured\",\"sequence\":0}}",
              room);
    send_text(index, "{\"type\":\"sub\",\"topics\":[\"room:bench-%d\"]}", room);
}

/* Sends a heartbeat for each client whose lease would otherwise expire. Looks once a second. */
static void renew_leases(void) {
    static int64_t next_ns;
    int64_t now = now_ns();
    if (now < next_ns) return;
    next_ns = now + SECOND_NS;
    for (int index = 0; index < opened_count; index++) {
        if (clients[index].state == READY && now - clients[index].sent_ns > SILENCE_NS_MAX) {
            send_text(index, "{\"type\":\"ping\",\"quiet\":true}");
        }
    }
}

/* ---------------------------------------------------------------------------------- receiving */

/* Records the first arrival of a change at a client. Ignores joins and earlier sections. */
static void record_delivery(int index, long sequence, int64_t now) {
    long change = sequence - first_sequence;
    if (change < 0) return;
    if (change >= section.sent) fail("client %d received a change that was never sent", index);
    int sender = section.senders[change];
    if (sender / room_size != index / room_size) {
        fail("client %d received a change of another room", index);
    }
    int64_t *latency = &section.latencies_ns[change * room_size + index % room_size];
    if (*latency) return;
    *latency = now - due_ns(change);
    if (change == clients[sender].last_change) section.last_deliveries++;
}

/* Searches for the sequence numbers instead of parsing the JSON, which would cost more. */
static void on_text(int index, const char *text, size_t size) {
    static const char field[] = "\"sequence\":";
    if (starts_with(text, "{\"type\":\"err\"")) fail("client %d: %.*s", index, (int)size, text);
    if (clients[index].state == JOINING && starts_with(text, "{\"type\":\"snap\"")) {
        clients[index].state = READY;
        ready_count++;
    }
    int64_t now = now_ns();
    const char *at = text, *end = text + size;
    while ((at = memmem(at, end - at, field, strlen(field)))) {
        at += strlen(field);
        record_delivery(index, strtol(at, NULL, 10), now);
    }
}

/* Handles the first frame in `bytes`. Returns its size, or 0 if it is incomplete. */
static size_t take_frame(int index, const char *bytes, size_t available) {
    const uint8_t *head = (const uint8_t *)bytes;
    if (available < 2) return 0;
    size_t head_size = 2, size = head[1];
    if (size >= LENGTH_64) fail("client %d received a masked or huge frame", index);
    if (size == LENGTH_16) {
        head_size = 4;
        if (available < head_size) return 0;
        size = head[2] << 8 | head[3];
    }
    if (available < head_size + size) return 0;

    const char *payload = bytes + head_size;
    switch (head[0]) {
    case FINAL | TEXT:
        on_text(index, payload, size);
        break;
    case FINAL | PING:
        send_frame(index, PONG, payload, size);
        break;
    case FINAL | CLOSE:
        fail("client %d was closed with code %d", index, size < 2 ? 0 : head[2] << 8 | head[3]);
    default:
        fail("client %d received a frame that starts with %#x", index, head[0]);
    }
    return head_size + size;
}

/* Handles the response to the upgrade. Returns its size, or 0 if it is incomplete. */
static size_t take_upgrade(int index, const char *bytes) {
    const char *end = strstr(bytes, "\r\n\r\n");
    if (!end) return 0;
    if (!starts_with(bytes, "HTTP/1.1 101 ")) {
        fail("client %d was refused: %.*s", index, (int)strcspn(bytes, "\r"), bytes);
    }
    join_room(index);
    return end + 4 - bytes;
}

static void on_readable(int index) {
    struct client *client = &clients[index];
    size_t space = INPUT_BYTES_MAX - client->input_size;
    if (space == 0) fail("client %d received a frame that exceeds its buffer", index);
    ssize_t received = recv(client->socket, client->input + client->input_size, space, 0);
    if (received <= 0) fail("client %d lost its connection", index);
    client->input_size += received;
    client->input[client->input_size] = '\0';

    const char *rest = client->input;
    size_t taken;
    do {
        taken = client->state == UPGRADING ? take_upgrade(index, rest)
                                           : take_frame(index, rest, client->input_size);
        rest += taken;
        client->input_size -= taken;
    } while (taken);
    memmove(client->input, rest, client->input_size);
}

/* ----------------------------------------------------------------------------- the event loop */

/* Ends a wait at `time_ns`. The timeout of epoll_wait has only a resolution of milliseconds. */
static void set_timer(int64_t time_ns) {
    struct itimerspec when = {.it_value = {time_ns / SECOND_NS, time_ns % SECOND_NS}};
    checked(timerfd_settime(timer, TFD_TIMER_ABSTIME, &when, NULL), "timerfd_settime");
}

/* Waits for events, for a second at most, and handles them. Returns whether a command waits. */
static bool turn(void) {
    struct epoll_event events[EVENTS_MAX];
    bool has_command = false;
    int count = epoll_wait(poller, events, EVENTS_MAX, 1000);
    for (int at = 0; at < count; at++) {
        int tag = events[at].data.fd;
        if (tag == COMMANDS) {
            /* During a command, this means that the parent process has gone. */
            if (events[at].events & EPOLLHUP && !(events[at].events & EPOLLIN)) exit(0);
            has_command = true;
        } else if (tag == TIMER) {
            set_timer(0); /* disarms it */
        } else {
            on_readable(tag);
        }
    }
    renew_leases();
    return has_command;
}

/* Serves the clients until `time_ns`; at least once, so that a late sender still reads. */
static void serve_until(int64_t time_ns) {
    set_timer(time_ns);
    do turn();
    while (now_ns() < time_ns);
}

/* ----------------------------------------------------------------------------------- commands */

static void run_connect(void) {
    if (clients) fail("the clients are already connected");
    client_count = read_number(1, INT32_MAX);
    room_size = read_number(1, client_count);
    int ports[PORTS_MAX], port_count = read_number(1, PORTS_MAX);
    for (int at = 0; at < port_count; at++) ports[at] = read_number(1, UINT16_MAX);

    clients = allocate(client_count, sizeof *clients);
    int64_t deadline = now_ns() + CONNECT_NS;
    while (ready_count < client_count) {
        if (now_ns() > deadline) fail("only %d of %d clients joined", ready_count, client_count);
        while (opened_count < client_count && opened_count - ready_count < CONNECTING_MAX) {
            open_client(opened_count, ports[opened_count % port_count]);
            opened_count++;
        }
        turn();
    }
    puts("ready");
}

/* Reads the senders of `count` changes. Returns the number of different ones. */
static long read_senders(int count) {
    long different = 0;
    for (int index = 0; index < client_count; index++) clients[index].last_change = -1;
    for (int change = 0; change < count; change++) {
        int sender = section.senders[change] = read_number(0, client_count - 1);
        if (clients[sender].last_change < 0) different++;
        clients[sender].last_change = change;
    }
    return different;
}

static void run_change(void) {
    if (scanf("%lf", &section.rate) != 1 || !(section.rate > 0)) fail("expected a rate above 0");
    int count = read_number(1, INT32_MAX);
    size_t deliveries = (size_t)count * room_size;
    int64_t *lags_ns = allocate(count, sizeof *lags_ns);
    section.senders = allocate(count, sizeof *section.senders);
    section.latencies_ns = allocate(deliveries, sizeof *section.latencies_ns);
    long expected = read_senders(count) * room_size;

    section.start_ns = now_ns();
    for (int change = 0; change < count; change++) {
        int sender = section.senders[change];
        lags_ns[change] = now_ns() - due_ns(change);
        send_text(sender,
                  "{\"type\":\"patch\",\"topic\":\"room:bench-%d\",\"meta\":{\"sequence\":%ld}}",
                  sender / room_size, first_sequence + change);
        section.sent++;
        serve_until(due_ns(change + 1));
    }
    int64_t deadline = now_ns() + DELIVERY_NS;
    while (section.last_deliveries < expected && now_ns() < deadline) turn();

    printf("%ld %ld\n", section.last_deliveries, expected);
    fwrite(lags_ns, sizeof *lags_ns, count, stdout);
    fwrite(section.latencies_ns, sizeof *section.latencies_ns, deliveries, stdout);
    free(lags_ns);
    free(section.senders);
    free(section.latencies_ns);
    memset(&section, 0, sizeof section);
    first_sequence += count;
}

int main(void) {
    struct rlimit files;
    checked(getrlimit(RLIMIT_NOFILE, &files), "getrlimit");
    files.rlim_cur = files.rlim_max;
    checked(setrlimit(RLIMIT_NOFILE, &files), "setrlimit");

    poller = checked(epoll_create1(0), "epoll_create1");
    timer = checked(timerfd_create(CLOCK_MONOTONIC, 0), "timerfd_create");
    watch(timer, TIMER);
    watch(STDIN_FILENO, COMMANDS);
    for (;;) {
        /* Between commands the clients still answer pings and renew their leases. */
        while (!turn()) continue;
        char command[16];
        if (scanf("%15s", command) != 1) return 0;
        if (strcmp(command, "connect") == 0) {
            run_connect();
        } else if (strcmp(command, "change") == 0) {
            run_change();
        } else {
            fail("unknown command %s", command);
        }
        fflush(stdout);
    }
}
