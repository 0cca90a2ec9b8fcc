/* A library for LD_PRELOAD that makes calls on chosen files fail. io_errors.py fills in the rules. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fnmatch.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

enum { READ = 1, WRITE, SYNC, RULES_MAX = 64, PATH_BYTES = 512 };

struct rule {
    long call, error, inode, start, end;
    char pattern[PATH_BYTES];
} io_rules[RULES_MAX];

static int has_path(int file, const char *pattern) {
    char link[32], path[PATH_BYTES] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && fnmatch(pattern, path, 0) == 0;
}

static int must_fail(int call, int file, long offset, long size) {
    for (struct rule *rule = io_rules; rule < io_rules + RULES_MAX; rule++) {
        struct stat status;
        if (rule->call != call || fstat(file, &status) != 0 || !has_path(file, rule->pattern))
            continue;
        if (call == READ && (status.st_ino != rule->inode || offset >= rule->end || offset + size <= rule->start))
            continue;
        errno = rule->error;
        return 1;
    }
    return 0;
}

#define ORIGINAL(name) ((typeof(&name))dlsym(RTLD_NEXT, #name))

ssize_t read(int file, void *bytes, size_t size) {
    return must_fail(READ, file, lseek(file, 0, SEEK_CUR), size) ? -1 : ORIGINAL(read)(file, bytes, size);
}

ssize_t pread64(int file, void *bytes, size_t size, off64_t offset) {
    return must_fail(READ, file, offset, size) ? -1 : ORIGINAL(pread64)(file, bytes, size, offset);
}

ssize_t pread(int file, void *bytes, size_t size, off_t offset) { return pread64(file, bytes, size, offset); }

/* RocksDB reads its logs and its MANIFEST through this function. */
size_t(fread_unlocked)(void *bytes, size_t size, size_t count, FILE *file) {
    return must_fail(READ, fileno(file), ftell(file), size * count) ? 0 : fread(bytes, size, count, file);
}

ssize_t write(int file, const void *bytes, size_t size) {
    return must_fail(WRITE, file, 0, 0) ? -1 : ORIGINAL(write)(file, bytes, size);
}

ssize_t pwrite64(int file, const void *bytes, size_t size, off64_t offset) {
    return must_fail(WRITE, file, 0, 0) ? -1 : ORIGINAL(pwrite64)(file, bytes, size, offset);
}

int fsync(int file) { return must_fail(SYNC, file, 0, 0) ? -1 : ORIGINAL(fsync)(file); }

int fdatasync(int file) { return must_fail(SYNC, file, 0, 0) ? -1 : ORIGINAL(fdatasync)(file); }
