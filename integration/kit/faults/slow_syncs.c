/* Preloaded into a server to delay or hang its syncs, as a throttled or detached volume does.
 *
 * SLOW_SYNCS_FILE names a file with a `struct state`, which may change while the server runs. Asynchronous syncs are
 * submitted late by a thread, so that they do not block their caller.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/aio_abi.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#define HANGING UINT32_MAX

static const volatile struct state {
    uint32_t sync_us;       /* or HANGING */
    uint32_t blocks_writes; /* positioned writes hang too, as on a frozen file system */
    char prefix[1024];      /* of the paths that are affected */
} *state;

__attribute__((constructor)) static void map_state(void) {
    const char *path = getenv("SLOW_SYNCS_FILE");
    int file = path == NULL ? -1 : open(path, O_RDONLY);
    void *mapped = file < 0 ? MAP_FAILED : mmap(NULL, sizeof *state, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    state = mapped;
    close(file);
}

static int is_affected(int file) {
    char link[32], path[4096] = "";
    if (state == NULL || state->sync_us == 0) return 0;
    const char *prefix = (const char *)state->prefix;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && strncmp(path, prefix, strlen(prefix)) == 0;
}

static void wait_for_disk(void) {
    uint32_t delay;
    while ((delay = state->sync_us) == HANGING) usleep(10000);
    usleep(delay);
}

#define DELAYED_SYNC(name)                                \
    int name(int file) {                                  \
        static __typeof__(name) *next;                    \
        if (next == NULL) next = dlsym(RTLD_NEXT, #name); \
        if (is_affected(file)) wait_for_disk();           \
        return next(file);                                \
    }

DELAYED_SYNC(fsync)
DELAYED_SYNC(fdatasync)

#define BLOCKED_WRITE(name, Offset)                                                      \
    ssize_t name(int file, const void *data, size_t size, Offset offset) {               \
        static __typeof__(name) *next;                                                   \
        if (next == NULL) next = dlsym(RTLD_NEXT, #name);                                \
        if (state != NULL && state->blocks_writes && is_affected(file)) wait_for_disk(); \
        return next(file, data, size, offset);                                           \
    }

BLOCKED_WRITE(pwrite, off_t)
BLOCKED_WRITE(pwrite64, off64_t)

static long (*next_syscall)(long, ...);

struct late_sync {
    long context;
    struct iocb *request;
};

static void *submit_late(void *argument) {
    struct late_sync *sync = argument;
    wait_for_disk();
    next_syscall(SYS_io_submit, sync->context, 1L, &sync->request);
    free(sync);
    return NULL;
}

long syscall(long number, ...) {
    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int at = 0; at < 6; at++) arguments[at] = va_arg(list, long);
    va_end(list);
    if (next_syscall == NULL) next_syscall = dlsym(RTLD_NEXT, "syscall");
    struct iocb **requests = (struct iocb **)arguments[2];
    if (number != SYS_io_submit || arguments[1] != 1 || !is_affected(requests[0]->aio_fildes))
        return next_syscall(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
    pthread_t thread;
    struct late_sync *sync = malloc(sizeof *sync);
    if (sync == NULL) abort();
    sync->context = arguments[0];
    sync->request = requests[0];
    if (pthread_create(&thread, NULL, submit_late, sync) != 0) abort();
    pthread_detach(thread);
    return 1;
}
