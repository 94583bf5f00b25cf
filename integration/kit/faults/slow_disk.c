/* Preloaded into a server to add latency to its positioned reads, as a network volume would.
 *
 * SLOW_READS_FILE names a file with the latency in microseconds, as a native 32-bit integer. It may change while the
 * server runs, and its largest value pauses all reads. RocksDB's compactions are exempt: they read sequentially, which
 * a real disk serves by reading ahead. So are the files in /proc, which are on no disk.
 *
 * The second largest value fails all reads of storage files and log segments with EIO, including those of compactions.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/magic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/uio.h>
#include <sys/vfs.h>
#include <unistd.h>

static const volatile uint32_t *latency_us;

__attribute__((constructor)) static void map_latency(void) {
    const char *path = getenv("SLOW_READS_FILE");
    int file = path == NULL ? -1 : open(path, O_RDONLY);
    void *mapped = file < 0 ? MAP_FAILED : mmap(NULL, sizeof *latency_us, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    latency_us = mapped;
    close(file);
}

#define FAILING (UINT32_MAX - 1)

static int is_failing(int file) {
    char link[32], path[4096] = "";
    if (latency_us == NULL || *latency_us != FAILING) return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && (strstr(path, ".sst") || strstr(path, ".wal"));
}

static void delay(int file) {
    char thread[16] = "";
    struct statfs file_system;
    if (latency_us == NULL || *latency_us == 0) return;
    prctl(PR_GET_NAME, thread);
    if (strncmp(thread, "rocksdb:", strlen("rocksdb:")) == 0) return;
    if (fstatfs(file, &file_system) == 0 && file_system.f_type == PROC_SUPER_MAGIC) return;
    uint32_t latency;
    while ((latency = *latency_us) == UINT32_MAX) usleep(10000);
    if (latency != FAILING) usleep(latency);
}

#define DELAYED(name, Buffer, Count, Offset)                             \
    ssize_t name(int file, Buffer buffer, Count count, Offset offset) {  \
        static __typeof__(name) *next;                                   \
        if (next == NULL) next = dlsym(RTLD_NEXT, #name);                \
        if (is_failing(file)) return errno = EIO, -1;                    \
        delay(file);                                                     \
        return next(file, buffer, count, offset);                        \
    }

DELAYED(pread, void *, size_t, off_t)
DELAYED(pread64, void *, size_t, off64_t)
DELAYED(preadv, const struct iovec *, int, off_t)
DELAYED(preadv64, const struct iovec *, int, off64_t)
