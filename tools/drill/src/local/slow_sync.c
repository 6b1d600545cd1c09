// Delays the syncs of a process that has this library in LD_PRELOAD. $SLOW_SYNC is a directory:
//   delay    its size in bytes is the delay in milliseconds
//   awaited  is removed when a sync has been delayed by that time
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int directory = -1;

__attribute__((constructor)) static void open_directory(void) {
    const char *path = getenv("SLOW_SYNC");
    if (path) directory = open(path, O_PATH | O_CLOEXEC);
}

static int delayed(long call, int descriptor) {
    struct stat delay;
    // In this order, a request for evidence is never answered with an earlier delay.
    int is_awaited = faccessat(directory, "awaited", F_OK, 0) == 0;
    if (fstatat(directory, "delay", &delay, 0) == 0 && delay.st_size > 0) usleep(delay.st_size * 1000);
    if (is_awaited) unlinkat(directory, "awaited", 0);
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return delayed(SYS_fsync, descriptor); }
int fdatasync(int descriptor) { return delayed(SYS_fdatasync, descriptor); }
