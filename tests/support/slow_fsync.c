/* A library for LD_PRELOAD that delays each fsync while the file that SLOW_FSYNC_FILE names exists. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { DELAY_US = 300000 };

static int delayed(long call, int file) {
    if (access(getenv("SLOW_FSYNC_FILE"), F_OK) == 0)
        usleep(DELAY_US);
    return syscall(call, file);
}

int fsync(int file) { return delayed(SYS_fsync, file); }

int fdatasync(int file) { return delayed(SYS_fdatasync, file); }
