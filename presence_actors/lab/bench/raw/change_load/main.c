/* A load generator: WebSocket clients in rooms that change their meta on a fixed schedule.
 *
 * One thread serves all clients. It speaks a dialect (dialect.h) to servers on loopback, and reads
 * commands from its input. Durations are in seconds.
 *
 *   connect DIALECT HEARTBEAT FIRST CLIENTS ROOM_SIZE PORT_COUNT PORT...
 *       Connect the clients round-robin to the ports. Client N is user FIRST + N, and joins and
 *       watches room (FIRST + N) / ROOM_SIZE. Each sends a heartbeat every HEARTBEAT, unless that
 *       is 0. Print "ready" when each client has its snapshot.
 *   change RATE PATIENCE COUNT SENDER...
 *       Send COUNT evenly spaced changes, one from each SENDER in turn. Wait until every room has
 *       the last change of each of its members, or until no change has arrived for PATIENCE. Print
 *       "RECEIVED EXPECTED", which count those last deliveries. Then write two arrays of native
 *       64-bit integers, in nanoseconds since the change was due: when each change was sent
 *       (COUNT), and when each member of its room read it (COUNT x ROOM_SIZE; 0 if it never did).
 *   beat HEARTBEAT DURATION
 *       Send only heartbeats, at this interval. Print how many were completed.
 *   checksums
 *       Print the checksum of each client's state (state.c) in one line.
 *
 * It exits at the end of its input. After any failure it prints "error: REASON" and exits, because
 * figures measured with a missing client would mislead.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#include "generator.h"

#define SECOND_NS INT64_C(1000000000)
/* The most concurrent connects. A gateway allows 100 unauthenticated clients per address. */
#define CONNECTING_MAX 40
#define CONNECT_NS (120 * SECOND_NS)
/* How long an overloaded service may go on delivering after the last change. */
#define DELIVERY_NS (120 * SECOND_NS)

#define PORTS_MAX 64
/* Few events per turn, so that reading delays a due change only briefly. */
#define EVENTS_MAX 32

/* An epoll event carries a client's index, or one of these. */
enum { TIMER = -1, COMMANDS = -2 };

struct client *clients;
const struct dialect *dialect;

/* The running "change" command. Between commands, `sent` is 0. */
static struct {
    double rate;
    int64_t start_ns, delivered_ns;
    int sent;
    int *senders;
    int64_t *latencies_ns;
    long last_deliveries;
} section;

/* The clients take turns, so their heartbeats are evenly spaced. */
static struct {
    int64_t spacing_ns; /* 0 if the clients send none */
    int64_t due_ns;
    int next_client;
    long completed;
} heartbeats;

static int first_user, client_count, ready_count, room_size;
/* The sequence number of the section's first change. Joins carry 0. */
static long first_sequence = 1;
static int poller, timer;

/* ------------------------------------------------------------------------------------ helpers */

void fail(const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    fputs("error: ", stdout);
    vprintf(format, arguments);
    putchar('\n');
    va_end(arguments);
    exit(1);
}

int checked(int result, const char *call) {
    if (result < 0) fail("%s: %s", call, strerror(errno));
    return result;
}

void *resize(void *memory, size_t size) {
    memory = realloc(memory, size);
    if (!memory) fail("out of memory");
    return memory;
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

static int read_number(int least, int most) {
    int number;
    if (scanf("%d", &number) != 1 || number < least || number > most) {
        fail("expected a number from %d to %d", least, most);
    }
    return number;
}

static int64_t read_duration_ns(void) {
    double seconds;
    if (scanf("%lf", &seconds) != 1 || !(seconds >= 0)) fail("expected a duration");
    return (int64_t)(seconds * 1e9);
}

static void watch(int file, int tag) {
    struct epoll_event event = {.events = EPOLLIN, .data.fd = tag};
    checked(epoll_ctl(poller, EPOLL_CTL_ADD, file, &event), "epoll_ctl");
}

/* ------------------------------------------------------------------------------------ clients */

int user_of(int client) { return first_user + client; }

int room_of(int client) { return user_of(client) / room_size; }

void mark_joined(int client) {
    if (clients[client].stage == JOINING) ready_count++;
    clients[client].stage = READY;
}

void count_heartbeat(int client) {
    (void)client;
    heartbeats.completed++;
}

/* Records the first arrival of a change of the running section. A number that was never sent
 * changes only the client's checksum. */
void record_delivery(int client, long sequence) {
    long change = sequence - first_sequence;
    if (change < 0 || change >= section.sent) return;
    int sender = section.senders[change];
    if (room_of(sender) != room_of(client)) {
        fail("client %d received a change of another room", client);
    }
    int64_t *latency = &section.latencies_ns[change * room_size + client % room_size];
    if (*latency) return;
    section.delivered_ns = now_ns();
    *latency = section.delivered_ns - due_ns(change);
    if (change == clients[sender].last_change) section.last_deliveries++;
}

static void schedule_heartbeats(int64_t interval_ns) {
    heartbeats.spacing_ns = dialect->send_heartbeat ? interval_ns / client_count : 0;
    heartbeats.due_ns = now_ns();
}

static void send_due_heartbeats(void) {
    if (!heartbeats.spacing_ns) return;
    for (int64_t now = now_ns(); heartbeats.due_ns <= now;) {
        struct client *client = &clients[heartbeats.next_client];
        bool is_replaced = client->has_changed && dialect->heartbeats_only_when_silent;
        if (client->stage == READY && !is_replaced) dialect->send_heartbeat(heartbeats.next_client);
        client->has_changed = false;
        heartbeats.next_client = (heartbeats.next_client + 1) % client_count;
        heartbeats.due_ns += heartbeats.spacing_ns;
    }
}

/* ----------------------------------------------------------------------------- the event loop */

/* Ends a wait at `time_ns`. The timeout of epoll_wait has only a resolution of milliseconds.
 * An expired timer stays readable until it gets another time. */
static void set_timer(int64_t time_ns) {
    static int64_t set_ns;
    if (time_ns == set_ns) return;
    set_ns = time_ns;
    struct itimerspec when = {.it_value = {time_ns / SECOND_NS, time_ns % SECOND_NS}};
    checked(timerfd_settime(timer, TFD_TIMER_ABSTIME, &when, NULL), "timerfd_settime");
}

/* Waits for events, until `time_ns` at most, and handles them. Returns whether a command waits. */
static bool turn(int64_t time_ns) {
    struct epoll_event events[EVENTS_MAX];
    bool has_command = false;
    set_timer(heartbeats.spacing_ns && heartbeats.due_ns < time_ns ? heartbeats.due_ns : time_ns);
    int count = epoll_wait(poller, events, EVENTS_MAX, -1);
    for (int at = 0; at < count; at++) {
        int tag = events[at].data.fd;
        if (tag == COMMANDS) {
            /* During a command, this means that the parent process has gone. */
            if (events[at].events & EPOLLHUP && !(events[at].events & EPOLLIN)) exit(0);
            has_command = true;
        } else if (tag != TIMER) {
            on_readable(tag);
        }
    }
    send_due_heartbeats();
    return has_command;
}

/* Serves the clients until `time_ns`; at least once, so that a late sender still reads. */
static void serve_until(int64_t time_ns) {
    do turn(time_ns);
    while (now_ns() < time_ns);
}

/* ----------------------------------------------------------------------------------- commands */

static void run_connect(void) {
    char name[32];
    if (clients) fail("the clients are already connected");
    if (scanf("%31s", name) != 1) fail("expected a dialect");
    dialect = find_dialect(name);
    int64_t heartbeat_ns = read_duration_ns();
    first_user = read_number(0, INT32_MAX / 2);
    client_count = read_number(1, INT32_MAX / 2);
    room_size = read_number(1, client_count);
    if (first_user % room_size) fail("the first user must be the first of a room");
    int ports[PORTS_MAX], port_count = read_number(1, PORTS_MAX);
    for (int at = 0; at < port_count; at++) ports[at] = read_number(1, UINT16_MAX);

    clients = allocate(client_count, sizeof *clients);
    schedule_heartbeats(heartbeat_ns);
    int64_t deadline = now_ns() + CONNECT_NS;
    for (int opened = 0; ready_count < client_count; turn(deadline)) {
        if (now_ns() > deadline) fail("only %d of %d clients joined", ready_count, client_count);
        for (; opened < client_count && opened - ready_count < CONNECTING_MAX; opened++) {
            open_client(opened, ports[opened % port_count]);
            watch(clients[opened].socket, opened);
        }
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

static void await_deliveries(long expected, int64_t patience_ns) {
    int64_t paused_ns = section.delivered_ns = now_ns();
    while (section.last_deliveries < expected && now_ns() < section.delivered_ns + patience_ns) {
        if (section.delivered_ns > paused_ns + DELIVERY_NS) {
            fail("the service is still behind %d s after the last change",
                 (int)(DELIVERY_NS / SECOND_NS));
        }
        /* A whole second, so that the timer is set rarely. */
        turn((now_ns() / SECOND_NS + 1) * SECOND_NS);
    }
}

static void run_change(void) {
    if (scanf("%lf", &section.rate) != 1 || !(section.rate > 0)) fail("expected a rate above 0");
    int64_t patience_ns = read_duration_ns();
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
        dialect->send_change(sender, first_sequence + change);
        clients[sender].has_changed = true;
        section.sent++;
        serve_until(due_ns(change + 1));
    }
    await_deliveries(expected, patience_ns);

    printf("%ld %ld\n", section.last_deliveries, expected);
    fwrite(lags_ns, sizeof *lags_ns, count, stdout);
    fwrite(section.latencies_ns, sizeof *section.latencies_ns, deliveries, stdout);
    free(lags_ns);
    free(section.senders);
    free(section.latencies_ns);
    memset(&section, 0, sizeof section);
    first_sequence += count;
}

static void run_beat(void) {
    int64_t usual_ns = heartbeats.spacing_ns * client_count;
    schedule_heartbeats(read_duration_ns());
    for (int index = 0; index < client_count; index++) clients[index].has_changed = false;
    heartbeats.completed = 0;
    serve_until(now_ns() + read_duration_ns());
    schedule_heartbeats(usual_ns);
    printf("%ld\n", heartbeats.completed);
}

static void run_checksums(void) {
    for (int index = 0; index < client_count; index++) {
        printf("%" PRIu64 " ", state_checksum(index));
    }
    putchar('\n');
}

static void run(const char *command) {
    if (strcmp(command, "connect") == 0) {
        run_connect();
    } else if (!clients) {
        fail("%s needs connected clients", command);
    } else if (strcmp(command, "change") == 0) {
        run_change();
    } else if (strcmp(command, "beat") == 0) {
        run_beat();
    } else if (strcmp(command, "checksums") == 0) {
        run_checksums();
    } else {
        fail("unknown command %s", command);
    }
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
        /* Between commands the clients still read, and send their heartbeats. */
        while (!turn(now_ns() + SECOND_NS)) continue;
        char command[16];
        if (scanf("%15s", command) != 1) return 0;
        run(command);
        fflush(stdout);
    }
}
