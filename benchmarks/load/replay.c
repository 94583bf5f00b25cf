/* replay - sends prepared queries to a RethinkDB server as fast as it answers.
 *
 *   replay [options] FRAMES[:WEIGHT[:NAME=VALUE]]...
 *
 * One thread, one epoll loop. Every connection keeps --depth queries in
 * flight; as one is answered the next is sent (closed loop), or, with --rate,
 * queries fall due at fixed times and latency counts from the due time, so
 * that a stalled server is charged for every query it kept waiting. Each query
 * picks a frame file by weight and a frame in it by --order. With NAME=VALUE,
 * a response to that file without "NAME":VALUE counts as a mismatch. Prints one
 * line of JSON. SIGTERM or SIGINT ends a run early, with its result.
 *
 * Cursors are read to their end. An error or a mismatch gives exit status 1. */
#include <getopt.h>
#include <math.h>

#include "wire.h"

enum { MAX_FILES = 8, MAX_SERVERS = 8, SCHEDULE = 1 << 20 };

typedef struct {
    uint64_t token, start;
    uint32_t file;
} Slot;
typedef struct {
    Conn conn;
    Slot *slots;
    uint64_t *idle;
    uint64_t next_token;
    int idle_count;
} Client;
typedef struct {
    FrameFile frames;
    const char *path, *value; /* value, and name with its quotes: what responses must hold */
    char name[64];
    double weight;
} Source;

/* Options. */
static int connections = 1, depth = 1, server_pids[MAX_SERVERS], pid_count, connect_only;
static double seconds = 0, rate = 0, grace = 120;
static uint64_t max_ops = UINT64_MAX, seed;
static const char *order = "sequential", *row_text;

static Source sources[MAX_FILES];
static int source_count;
static struct {
    uint32_t file, frame;
} *schedule; /* the picks, made before the clock starts */
static size_t schedule_len;

static Server servers[MAX_SERVERS]; /* the connections go to these in turn */
static int server_count;
static Client *clients;
static int epoll_fd;
static Histogram latency;
static uint64_t sent, finished, errors, mismatches, rows, started, last_answer;
static volatile sig_atomic_t interrupted;

static void on_signal(int n) {
    (void)n;
    interrupted = 1;
}

/* ---- which frame when ---------------------------------------------------- */

static double uniform(uint64_t *state) { return (double)(mix((*state)++) >> 11) / 9007199254740992.0; }

/* YCSB's scrambled Zipfian (theta 0.99; Gray et al., "Quickly generating
 * billion-record synthetic databases"): popular ranks, spread over the keys. */
typedef struct {
    size_t n;
    double theta, zetan, alpha, eta;
} Zipf;

static Zipf zipf(size_t n) {
    Zipf z = {.n = n, .theta = .99};
    for (size_t i = 1; i <= n; i++) z.zetan += pow((double)i, -z.theta);
    z.alpha = 1 / (1 - z.theta);
    z.eta = (1 - pow(2.0 / (double)n, 1 - z.theta)) / (1 - (1 + pow(.5, z.theta)) / z.zetan);
    return z;
}

static size_t zipf_pick(const Zipf *z, uint64_t *state) {
    double u = uniform(state), uz = u * z->zetan;
    uint64_t rank = uz < 1                       ? 0
                    : uz < 1 + pow(.5, z->theta) ? 1
                                                 : (uint64_t)((double)z->n * pow(z->eta * u - z->eta + 1, z->alpha));
    return mix(rank) % z->n;
}

static void make_schedule(void) {
    Zipf zipfs[MAX_FILES];
    size_t next[MAX_FILES] = {0};
    uint64_t state = seed << 32;
    double total = 0;
    for (int i = 0; i < source_count; i++) {
        total += sources[i].weight;
        if (*order == 'z') zipfs[i] = zipf(sources[i].frames.count);
    }
    schedule_len = source_count == 1 && *order == 's' ? sources[0].frames.count : SCHEDULE;
    schedule = malloc(schedule_len * sizeof *schedule);
    for (size_t i = 0; i < schedule_len; i++) {
        int s = 0;
        if (source_count > 1)
            for (double u = uniform(&state) * total; s < source_count - 1 && u >= sources[s].weight; s++)
                u -= sources[s].weight;
        size_t n = sources[s].frames.count;
        schedule[i].file = (uint32_t)s;
        schedule[i].frame = (uint32_t)(*order == 'z'   ? zipf_pick(&zipfs[s], &state)
                                       : *order == 'r' ? (size_t)(uniform(&state) * (double)n)
                                                       : next[s]++ % n);
    }
}

/* ---- sending and receiving ----------------------------------------------- */

static void flush_client(Client *c) {
    int full = flush_out(&c->conn);
    if (full < 0) die("server closed a connection");
    if (full != c->conn.want_write) {
        struct epoll_event e = {.events = EPOLLIN | (full ? EPOLLOUT : 0), .data.ptr = c};
        epoll_ctl(epoll_fd, EPOLL_CTL_MOD, c->conn.fd, &e);
        c->conn.want_write = full;
    }
}

/* Queue the next query of the schedule on slot `i` (not yet written out). */
static void send_next(Client *c, int i, uint64_t start) {
    size_t pick = sent % schedule_len;
    Slot *s = &c->slots[i];
    /* Tokens never repeat on a connection; token modulo depth is the slot. */
    *s = (Slot){++c->next_token * (uint64_t)depth + (uint64_t)i, start, schedule[pick].file};
    put_frame(&c->conn, s->token, &sources[s->file].frames, schedule[pick].frame, mix(seed << 40 | sent));
    sent++;
}

/* Does the response hold "NAME":VALUE (with any spaces around the colon)? */
static int as_expected(const Source *s, const char *body, uint32_t len) {
    size_t value_len = strlen(s->value), name_len = strlen(s->name);
    const char *at = memmem(body, len, s->name, name_len), *end = body + len;
    if (!at) return 0;
    for (at += name_len; at < end && (*at == ':' || *at == ' '); at++) {
    }
    if ((size_t)(end - at) <= value_len || memcmp(at, s->value, value_len)) return 0;
    return !isdigit((unsigned char)s->value[value_len - 1]) || !isdigit((unsigned char)at[value_len]);
}

static uint64_t count_text(const char *text, const char *at, const char *end) {
    uint64_t n = 0;
    for (size_t len = strlen(text); (at = memmem(at, (size_t)(end - at), text, len)); at += len) n++;
    return n;
}

/* Take one response. Returns 1 if it finished its query. */
static int on_response(Client *c, uint64_t token, const char *body, uint32_t len, uint64_t now, int stopping) {
    int i = (int)(token % (uint64_t)depth);
    Slot *s = &c->slots[i];
    errno = 0;
    if (s->token != token) die("response with a token of no query");
    int type = response_type(body, len);
    if (row_text) rows += count_text(row_text, body, body + len);
    if (type == SUCCESS_PARTIAL) {
        put_query(&c->conn, token, "[2]", 3); /* CONTINUE */
        return 0;
    }
    Source *source = &sources[s->file];
    if (type < 0 || type >= FIRST_ERROR) {
        if (errors < 3) fprintf(stderr, "error response: %.*s\n", len < 300 ? (int)len : 300, body);
        errors++;
    } else if (source->value && !as_expected(source, body, len)) {
        if (mismatches < 3)
            fprintf(stderr, "without %s:%s: %.*s\n", source->name, source->value, len < 300 ? (int)len : 300, body);
        mismatches++;
    }
    record(&latency, now - s->start);
    finished++;
    last_answer = now;
    if (!stopping && rate <= 0)
        send_next(c, i, now);
    else
        c->idle[c->idle_count++] = (uint64_t)i;
    return 1;
}

static void run(void) {
    uint64_t deadline = seconds > 0 ? started + (uint64_t)(seconds * 1e9) : UINT64_MAX;
    uint64_t due = started, interval = rate > 0 ? (uint64_t)(1e9 / rate) : 0, stopped_at = 0;
    int turn = 0;
    for (int c = 0; rate <= 0 && c < connections; c++) {
        while (clients[c].idle_count && sent < max_ops)
            send_next(&clients[c], (int)clients[c].idle[--clients[c].idle_count], clock_ns());
        flush_client(&clients[c]);
    }
    for (;;) {
        uint64_t now = clock_ns();
        int stopping = now >= deadline || sent >= max_ops || interrupted;
        if (stopping && !stopped_at) stopped_at = now;
        if (stopping && finished == sent) return;
        if (stopping && now > stopped_at + (uint64_t)(grace * 1e9)) {
            fprintf(stderr, "gave up on %llu queries\n", (unsigned long long)(sent - finished));
            errors += sent - finished;
            return;
        }
        uint64_t wait = 100000000;
        if (rate > 0 && !stopping) {
            for (int tries = 0; due <= now && tries < connections; turn = (turn + 1) % connections) {
                Client *c = &clients[turn];
                if (!c->idle_count) {
                    tries++;
                    continue;
                }
                send_next(c, (int)c->idle[--c->idle_count], due);
                flush_client(c);
                due += interval;
                tries = 0;
            }
            if (due > now) wait = due - now < wait ? due - now : wait;
        }
        struct epoll_event events[256];
        struct timespec timeout = {0, (long)wait};
        int n = epoll_pwait2(epoll_fd, events, 256, &timeout, NULL);
        if (n < 0 && errno != EINTR) die("epoll_pwait2");
        for (int j = 0; j < n; j++) {
            Client *c = events[j].data.ptr;
            if (events[j].events & (EPOLLIN | EPOLLHUP | EPOLLERR)) {
                uint64_t token;
                char *body;
                uint32_t len;
                if (fill_in(&c->conn)) die("server closed a connection");
                while (next_response(&c->conn, &token, &body, &len)) {
                    now = clock_ns();
                    on_response(c, token, body, len, now, stopping || sent >= max_ops || now >= deadline);
                }
            }
            flush_client(c);
        }
    }
}

/* ---- handshakes only ----------------------------------------------------- */

static void open_watched(Client *c) {
    c->slots[0].start = clock_ns();
    if (open_conn(&c->conn, &servers[sent % (uint64_t)server_count])) die("connect");
    struct epoll_event e = {.events = EPOLLIN, .data.ptr = c};
    epoll_ctl(epoll_fd, EPOLL_CTL_ADD, c->conn.fd, &e);
    sent++;
}

/* Every client opens a connection, shakes hands, closes it, and again. */
static void run_connects(void) {
    uint64_t deadline = seconds > 0 ? started + (uint64_t)(seconds * 1e9) : UINT64_MAX;
    for (int c = 0; c < connections; c++) open_watched(&clients[c]);
    while (finished < sent) {
        struct epoll_event events[256];
        int n = epoll_wait(epoll_fd, events, 256, (int)(grace * 1e3));
        if (n == 0) {
            errors += sent - finished;
            return;
        }
        for (int j = 0; j < n; j++) {
            Client *c = events[j].data.ptr;
            int broken = fill_in(&c->conn), state = broken ? -1 : handshake(&c->conn, servers);
            if (state == 0) continue;
            last_answer = clock_ns();
            record(&latency, last_answer - c->slots[0].start);
            if (state < 0) errors++;
            finished++;
            close(c->conn.fd);
            if (last_answer < deadline && sent < max_ops && !interrupted) open_watched(c);
        }
    }
}

/* ---- the command --------------------------------------------------------- */

static void usage(void) {
    fprintf(stderr,
            "usage: replay [options] FRAMES[:WEIGHT[:NAME=VALUE]]...   or   replay --connect-only [options]\n"
            "  --port P[,P]...           the servers' ports on 127.0.0.1\n"
            "  --connections N           (1)\n"
            "  --depth D                 queries in flight per connection (1)\n"
            "  --seconds S, --count K    stop after S seconds or K queries, whichever is first\n"
            "  --order ORDER             sequential, random or zipfian\n"
            "  --rate R                  open loop: R queries a second in all\n"
            "  --rows TEXT               count the occurrences of TEXT in the responses as rows\n"
            "  --server-pid PID[,PID]... report what these and their descendants used\n"
            "  --handshake v1_0|v0_4     (v1_0)    --user U (admin)    --password P (empty)\n"
            "  --grace S                 wait so long for the last answers (120)\n"
            "  --seed N                  of the order and of the stamps (the clock)\n");
    exit(2);
}

int main(int argc, char **argv) {
    const char *user = "admin", *password = "", *shake = "v1_0";
    static const struct option options[] = {
        {"port", 1, 0, 'p'},       {"connections", 1, 0, 'c'}, {"depth", 1, 0, 'd'},        {"seconds", 1, 0, 's'},
        {"count", 1, 0, 'k'},      {"order", 1, 0, 'o'},       {"rate", 1, 0, 'r'},         {"rows", 1, 0, 'R'},
        {"server-pid", 1, 0, 'P'}, {"handshake", 1, 0, 'H'},   {"user", 1, 0, 'u'},         {"password", 1, 0, 'w'},
        {"grace", 1, 0, 'g'},      {"seed", 1, 0, 'S'},        {"connect-only", 0, 0, 'C'}, {0}};
    seed = clock_ns() & 0xffffff;
    for (int o; (o = getopt_long(argc, argv, "", options, NULL)) != -1;) switch (o) {
            case 'p':
                for (char *p = strtok(optarg, ","); p && server_count < MAX_SERVERS; p = strtok(NULL, ","))
                    servers[server_count++] = local_server(p);
                break;
            case 'c':
                connections = atoi(optarg);
                break;
            case 'd':
                depth = atoi(optarg);
                break;
            case 's':
                seconds = atof(optarg);
                break;
            case 'k':
                max_ops = strtoull(optarg, NULL, 10);
                break;
            case 'o':
                order = optarg;
                break;
            case 'r':
                rate = atof(optarg);
                break;
            case 'R':
                row_text = optarg;
                break;
            case 'P':
                for (char *p = strtok(optarg, ","); p && pid_count < MAX_SERVERS; p = strtok(NULL, ","))
                    server_pids[pid_count++] = atoi(p);
                break;
            case 'H':
                shake = optarg;
                break;
            case 'u':
                user = optarg;
                break;
            case 'w':
                password = optarg;
                break;
            case 'g':
                grace = atof(optarg);
                break;
            case 'S':
                seed = strtoull(optarg, NULL, 10) & 0xffffff;
                break;
            case 'C':
                connect_only = 1;
                break;
            default:
                usage();
        }
    if (!server_count || connections < 1 || depth < 1 || !strchr("srz", *order)) usage();
    if (seconds <= 0 && max_ops == UINT64_MAX) usage();
    for (; optind < argc && source_count < MAX_FILES; optind++) {
        Source *s = &sources[source_count++];
        s->path = strtok(argv[optind], ":");
        char *weight = strtok(NULL, ":"), *name = strtok(NULL, "=");
        s->weight = weight ? atof(weight) : 1;
        if (name) {
            snprintf(s->name, sizeof s->name, "\"%s\"", name);
            if (!(s->value = strtok(NULL, ""))) usage();
        }
        s->frames = read_frames(s->path);
    }
    if (!source_count == !connect_only) usage();
    if (source_count) make_schedule();

    struct sigaction action = {.sa_handler = on_signal};
    sigaction(SIGTERM, &action, NULL);
    sigaction(SIGINT, &action, NULL);
    for (Server *s = servers; s < servers + server_count; s++) {
        s->v0_4 = !strcmp(shake, "v0_4");
        s->user = user;
        s->password = password;
    }
    epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    clients = calloc((size_t)connections, sizeof *clients);
    for (int i = 0; i < connections; i++) {
        Client *c = &clients[i];
        c->slots = calloc((size_t)depth, sizeof *c->slots);
        c->idle = calloc((size_t)depth, sizeof *c->idle);
        if (connect_only) continue;
        for (c->idle_count = 0; c->idle_count < depth; c->idle_count++)
            c->idle[c->idle_count] = (uint64_t)(depth - 1 - c->idle_count);
        open_ready(&c->conn, &servers[i % server_count]);
        struct epoll_event e = {.events = EPOLLIN, .data.ptr = c};
        epoll_ctl(epoll_fd, EPOLL_CTL_ADD, c->conn.fd, &e);
    }

    Cost before = cost_now(server_pids, pid_count);
    started = last_answer = clock_ns();
    if (connect_only)
        run_connects();
    else
        run();
    Cost after = cost_now(server_pids, pid_count);

    /* The wall time ends with the last answer, so slow queries count in full. */
    print_result(finished, rows, last_answer - started, &latency, before, after);
    return errors || mismatches;
}
