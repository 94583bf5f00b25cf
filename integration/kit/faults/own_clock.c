/* Gives a process clocks of its own, for tests: LD_PRELOAD=own_clock.so OWN_CLOCK=FILE.

FILE holds two numbers (double): how many seconds the system clock is ahead, and how many the uptime is. Only
CLOCK_BOOTTIME is moved of the clocks that nobody can set: threads wait by the others. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static const volatile double *ahead;

/* A forked server calls this itself. */
void use_clock(const char *name) {
    int file = name ? open(name, O_RDONLY | O_CLOEXEC) : -1;
    void *found = file < 0 ? MAP_FAILED : mmap(NULL, 2 * sizeof(double), PROT_READ, MAP_SHARED, file, 0);
    if (file >= 0) close(file);
    if (found != MAP_FAILED) ahead = found;
}

__attribute__((constructor)) static void begin(void) { use_clock(getenv("OWN_CLOCK")); }

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    int is_system = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE;
    if (result == 0 && ahead && (is_system || clock == CLOCK_BOOTTIME)) {
        long long moved = now->tv_sec * 1000000000LL + now->tv_nsec + (long long)(ahead[!is_system] * 1e9);
        now->tv_sec = moved / 1000000000LL;
        now->tv_nsec = moved % 1000000000LL;
    }
    return result;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    struct timespec exact;
    int result = clock_gettime(CLOCK_REALTIME, &exact);
    now->tv_sec = exact.tv_sec;
    now->tv_usec = exact.tv_nsec / 1000;
    return result;
}

time_t time(time_t *now) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    if (now) *now = exact.tv_sec;
    return exact.tv_sec;
}
