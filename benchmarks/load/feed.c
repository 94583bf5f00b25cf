/* feed - measures changefeeds: how many events arrive, how fast and how late.
 *
 *   feed [options] SUBSCRIBE_FRAMES UPDATE_FRAMES
 *
 * Opens --subscribers connections, each with the first query of
 * SUBSCRIBE_FRAMES (a changes() query), waits until all have their first
 * response, then one more connection sends --updates updates from
 * UPDATE_FRAMES, --depth at a time. Every update carries its sending time in
 * its stamp; an event's latency is the time from there until a subscriber has
 * read it (the stamp after "new_val"). Prints one line of JSON. */
#include <getopt.h>

#include "wire.h"

static Histogram delivery;

static void count_events(const char *body, uint32_t len, uint64_t now, uint64_t *events) {
    static const char key[] = "\"new_val\"", field[] = "\"stamp\"";
    const char *end = body + len, *at = body;
    while ((at = memmem(at, (size_t)(end - at), key, sizeof key - 1))) {
        at += sizeof key - 1;
        const char *s = memmem(at, (size_t)(end - at), field, sizeof field - 1);
        if (!s) return;
        for (s += sizeof field - 1; s < end && (*s == ':' || *s == ' ' || *s == '"'); s++) {
        }
        uint64_t stamp = end - s > STAMP_LEN ? strtoull(s, NULL, 16) : 0;
        if (stamp && stamp <= now) record(&delivery, now - stamp);
        ++*events;
    }
}

static void watch(int epoll_fd, Conn *c, uint32_t events, int op) {
    struct epoll_event e = {.events = events, .data.ptr = c};
    epoll_ctl(epoll_fd, op, c->fd, &e);
}

int main(int argc, char **argv) {
    const char *port = "0", *user = "admin", *password = "";
    int subscribers = 50, updates = 2000, depth = 1, server_pid = 0, timeout = 15;
    static const struct option options[] = {{"port", 1, 0, 'p'},        {"user", 1, 0, 'u'},    {"password", 1, 0, 'w'},
                                            {"subscribers", 1, 0, 's'}, {"updates", 1, 0, 'k'}, {"depth", 1, 0, 'd'},
                                            {"server-pid", 1, 0, 'P'},  {"timeout", 1, 0, 't'}, {0}};
    for (int o; (o = getopt_long(argc, argv, "", options, NULL)) != -1;) switch (o) {
            case 'p':
                port = optarg;
                break;
            case 'u':
                user = optarg;
                break;
            case 'w':
                password = optarg;
                break;
            case 's':
                subscribers = atoi(optarg);
                break;
            case 'k':
                updates = atoi(optarg);
                break;
            case 'd':
                depth = atoi(optarg);
                break;
            case 'P':
                server_pid = atoi(optarg);
                break;
            case 't':
                timeout = atoi(optarg);
                break;
            default:
                return 2;
        }
    if (argc - optind != 2) {
        fprintf(stderr,
                "usage: feed --port P [--subscribers N] [--updates K] [--depth D]\n"
                "            [--server-pid PID] [--timeout S] SUBSCRIBE_FRAMES UPDATE_FRAMES\n");
        return 2;
    }
    FrameFile subscribe = read_frames(argv[optind]), change = read_frames(argv[optind + 1]);
    Server server = local_server(port);
    server.user = user;
    server.password = password;

    int epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    Conn *conns = calloc((size_t)subscribers + 1, sizeof *conns), *writer = &conns[subscribers];
    char *ready = calloc((size_t)subscribers, 1);
    for (int i = 0; i <= subscribers; i++) {
        open_ready(&conns[i], &server);
        watch(epoll_fd, &conns[i], EPOLLIN, EPOLL_CTL_ADD);
        if (i < subscribers) put_frame(&conns[i], 1, &subscribe, 0, 0);
        flush_out(&conns[i]);
    }

    uint64_t events = 0, started = 0, last_event = 0, last_ack = 0, now;
    uint64_t want = (uint64_t)subscribers * (uint64_t)updates;
    int ready_count = 0, sent = 0, acked = 0;
    Cost before = {0};
    for (uint64_t last_response = clock_ns(); events < want || acked < updates;) {
        struct epoll_event ev[256];
        int n = epoll_wait(epoll_fd, ev, 256, 100);
        now = clock_ns();
        if (n <= 0 && now - last_response > (uint64_t)timeout * 1000000000u) break;
        for (int j = 0; j < n; j++) {
            Conn *c = ev[j].data.ptr;
            uint64_t token;
            char *body;
            uint32_t len;
            last_response = now;
            if (fill_in(c)) {
                errno = 0;
                die("server closed a connection");
            }
            while (next_response(c, &token, &body, &len)) {
                now = clock_ns();
                int type = response_type(body, len);
                if (type < 0 || type >= FIRST_ERROR) {
                    fprintf(stderr, "error response: %.*s\n", len < 300 ? (int)len : 300, body);
                    return 1;
                }
                if (c == writer) {
                    acked++;
                    last_ack = now;
                } else {
                    uint64_t got = events;
                    count_events(body, len, now, &events);
                    if (events > got) last_event = now;
                    if (!ready[c - conns]) ready[c - conns] = 1, ready_count++;
                    put_query(c, token, "[2]", 3);
                }
            }
            flush_out(c);
        }
        if (ready_count == subscribers && !started) {
            usleep(200000); /* let the last subscription settle */
            before = cost_now(&server_pid, 1);
            started = last_response = clock_ns();
        }
        for (; started && sent < updates && sent - acked < depth; sent++) {
            now = clock_ns();
            put_frame(writer, now - started, &change, (size_t)sent % change.count, now);
        }
        flush_out(writer);
    }
    errno = 0;
    if (!started) die("the subscriptions were not answered");
    Cost after = cost_now(&server_pid, 1);
    uint64_t ended = last_event > last_ack ? last_event : last_ack;
    if (events != want) die("the number of events is wrong");
    print_result(events, 0, ended - started, &delivery, before, after);
    return 0;
}
