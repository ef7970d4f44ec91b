/* A member of a cluster of the C library raft, for peer.py.
 *
 *     peer FOLDER
 *
 * It carries out the same requests as a member in cluster.py, each a line of JSON on its standard input. The member whose
 * folder has the name 0 founds the cluster. The callers run in the leader's process. Each calls raft_apply again from the
 * callback of its last call.
 */

#include <arpa/inet.h>
#include <libgen.h>
#include <raft.h>
#include <raft/uv.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define HOST "127.0.0.1"

/* The default is 1,024 commands, with which the library loses up to two thirds of its speed. The library has its log
 * in memory, so the log of large commands is shorter. peer.py defines PAYLOAD, the bytes of a command. */
#define SNAPSHOT_EVERY MIN(500000, (64 << 20) / PAYLOAD)
#define SNAPSHOT_TRAILING MIN(16384, (32 << 20) / PAYLOAD)
/* The default is 8 MiB. With larger segments, the library creates fewer files. */
#define SEGMENT_BYTES (64 << 20)
/* As in cluster.py, so that the leader keeps its role on a busy machine. */
#define ELECTION_MS 5000

struct caller
{
    struct raft_apply request;
    uint64_t began;
};

struct load
{
    struct caller *callers;
    struct raft_buffer *commands; /* of one call */
    unsigned commands_per_call, payload;
    size_t calls, begun, answered;
    uint64_t began;
    uint64_t *waits; /* in nanoseconds, for each answered call */
};

static struct raft raft;
static struct load load;
static uint64_t applied; /* the whole state of the state machine, as in cluster.py */

/* Ends the process with a message if `status` is not 0. */
static void check(int status, const char *what)
{
    if (status != 0) {
        fprintf(stderr, "peer: %s: error %d: %s\n", what, status, raft_errmsg(&raft));
        exit(1);
    }
}

/* ------------------------------------------------------------------ the state machine */

static int apply(struct raft_fsm *fsm, const struct raft_buffer *command, void **result)
{
    applied++;
    *result = NULL;
    return 0;
}

static int snapshot(struct raft_fsm *fsm, struct raft_buffer *pieces[], unsigned *count)
{
    *count = 1;
    *pieces = raft_malloc(sizeof **pieces);
    **pieces = (struct raft_buffer){.base = raft_malloc(sizeof applied), .len = sizeof applied};
    memcpy((*pieces)->base, &applied, sizeof applied);
    return 0;
}

static int restore(struct raft_fsm *fsm, struct raft_buffer *piece)
{
    memcpy(&applied, piece->base, sizeof applied);
    raft_free(piece->base);
    return 0;
}

/* ------------------------------------------------------------------ the callers */

static int by_size(const void *one, const void *other)
{
    uint64_t a = *(const uint64_t *)one, b = *(const uint64_t *)other;
    return (a > b) - (a < b);
}

/* Answers the request for a load. Its times are in seconds. */
static void report(void)
{
    double took = (uv_hrtime() - load.began) / 1e9;
    qsort(load.waits, load.calls, sizeof *load.waits, by_size);
    printf("{\"rate\": %f, \"p50\": %.9f, \"p99\": %.9f}\n", load.calls * load.commands_per_call / took,
           load.waits[load.calls / 2] / 1e9, load.waits[load.calls * 99 / 100] / 1e9);
    free(load.callers);
    free(load.commands);
    free(load.waits);
}

static void answer(struct raft_apply *request, int status, void *result);

/* Proposes one command, or one list of them. */
static void call(struct caller *caller)
{
    load.begun++;
    caller->began = uv_hrtime();
    for (unsigned n = 0; n < load.commands_per_call; n++) {
        /* The library frees each command by itself, so they cannot share memory. */
        load.commands[n] = (struct raft_buffer){.base = raft_malloc(load.payload), .len = load.payload};
        memset(load.commands[n].base, 'x', load.payload);
    }
    check(raft_apply(&raft, &caller->request, load.commands, load.commands_per_call, answer), "raft_apply");
}

static void answer(struct raft_apply *request, int status, void *result)
{
    struct caller *caller = (struct caller *)request;
    check(status, "a command");
    /* The library answers a list when it has applied the first command. The others must be committed by then too. */
    check(request->index + load.commands_per_call > raft.commit_index + 1, "a list is committed in parts");
    load.waits[load.answered++] = uv_hrtime() - caller->began;
    if (load.begun < load.calls)
        call(caller);
    else if (load.answered == load.calls)
        report();
}

static void begin(const char *what, unsigned outstanding, unsigned payload, size_t count)
{
    load = (struct load){.payload = payload};
    load.commands_per_call = strcmp(what, "batches") == 0 ? outstanding : 1;
    load.calls = (count + load.commands_per_call - 1) / load.commands_per_call;
    load.callers = calloc(outstanding, sizeof *load.callers);
    load.commands = calloc(load.commands_per_call, sizeof *load.commands);
    load.waits = calloc(load.calls, sizeof *load.waits);
    load.began = uv_hrtime();
    for (unsigned n = 0; n < outstanding / load.commands_per_call && load.begun < load.calls; n++)
        call(&load.callers[n]);
}

/* ------------------------------------------------------------------ the other requests */

static void facts(void)
{
    struct timespec cpu;
    int voters = 0;
    for (unsigned n = 0; n < raft.configuration.n; n++)
        voters += raft.configuration.servers[n].role == RAFT_VOTER;
    clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &cpu);
    printf("{\"leads\": %s, \"voters\": %d, \"cpu\": %f}\n", raft_state(&raft) == RAFT_LEADER ? "true" : "false", voters,
           cpu.tv_sec + cpu.tv_nsec / 1e9);
}

static struct raft_change change;
static unsigned newcomer; /* the port of the member that joins. It is also its ID. */

static void votes(struct raft_change *request, int status)
{
    check(status, "the new member's vote");
    printf("null\n");
}

static void added(struct raft_change *request, int status)
{
    check(status, "the new member");
    check(raft_assign(&raft, &change, newcomer, RAFT_VOTER, votes), "raft_assign");
}

/* Adds the newcomer to the cluster, and answers when it votes. */
static void meet(void)
{
    char address[32];
    snprintf(address, sizeof address, HOST ":%u", newcomer);
    check(raft_add(&raft, &change, newcomer, address, added), "raft_add");
}

/* Founds a cluster of this member alone. It leads at once, and the others join it. */
static void found(const char *address)
{
    struct raft_configuration alone;
    raft_configuration_init(&alone);
    check(raft_configuration_add(&alone, raft.id, address, RAFT_VOTER), "raft_configuration_add");
    check(raft_bootstrap(&raft, &alone), "raft_bootstrap");
    raft_configuration_close(&alone);
}

/* Carries out one request. The parent process waits for its answer before it sends the next. */
static void serve(uv_poll_t *input, int status, int events)
{
    char line[256], what[9];
    unsigned outstanding, payload;
    size_t count;
    ssize_t size = read(STDIN_FILENO, line, sizeof line - 1);
    if (size <= 0)
        exit(0); /* the parent process has ended */
    line[size] = '\0';
    if (sscanf(line, "[\"load\", \"%8[a-z]\", %u, %u, %zu]", what, &outstanding, &payload, &count) == 4)
        begin(what, outstanding, payload, count);
    else if (sscanf(line, "[\"meet\", %u]", &newcomer) == 1)
        meet();
    else
        facts();
}

/* Returns a free port. The socket stays open, so that no other process gets the port before the library listens. */
static unsigned free_port(void)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = inet_addr(HOST)};
    socklen_t size = sizeof address;
    int holder = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(holder, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    check(bind(holder, (struct sockaddr *)&address, size), "bind");
    getsockname(holder, (struct sockaddr *)&address, &size);
    return ntohs(address.sin_port);
}

int main(int count, char *arguments[])
{
    char address[32];
    struct raft_uv_transport transport = {0};
    struct raft_io io = {0};
    struct raft_fsm machine = {.version = 1, .apply = apply, .snapshot = snapshot, .restore = restore};
    uv_loop_t *loop = uv_default_loop();
    uv_poll_t input;
    unsigned port = free_port();

    if (count < 2 || mkdir(arguments[1], 0700) != 0) {
        fprintf(stderr, "usage: peer FOLDER, which must not exist\n");
        return 2;
    }
    snprintf(address, sizeof address, HOST ":%u", port);
    check(raft_uv_tcp_init(&transport, loop), "raft_uv_tcp_init");
    check(raft_uv_init(&io, loop, arguments[1], &transport), "raft_uv_init");
    check(raft_init(&raft, &io, &machine, port, address), "raft_init");
    raft_uv_set_segment_size(&io, SEGMENT_BYTES);
    raft_set_snapshot_threshold(&raft, SNAPSHOT_EVERY);
    raft_set_snapshot_trailing(&raft, SNAPSHOT_TRAILING);
    raft_set_election_timeout(&raft, ELECTION_MS);
    if (strcmp(basename(arguments[1]), "0") == 0)
        found(address);
    check(raft_start(&raft), "raft_start");

    setvbuf(stdout, NULL, _IOLBF, 0);
    check(uv_poll_init(loop, &input, STDIN_FILENO), "uv_poll_init");
    check(uv_poll_start(&input, UV_READABLE, serve), "uv_poll_start");
    printf("[%u, true]\n", port);
    return uv_run(loop, UV_RUN_DEFAULT);
}
