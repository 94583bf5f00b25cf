/* Makes the deletion of a file take 20 ms, so that freeing a small disk takes as long as freeing a large one. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

int unlinkat(int directory, const char *path, int flags) {
    usleep(20000);
    return syscall(SYS_unlinkat, directory, path, flags);
}

int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }
