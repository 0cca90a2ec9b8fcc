/* Usage: fsync_delay FILE COMMAND...
 *
 * Run a command, and delay each fsync and fdatasync of it and its descendants. FILE contains the delay in microseconds
 * as a 64-bit integer, and may change at any time. Unlike LD_PRELOAD, a seccomp filter also applies to Go programs. */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { CONCURRENT_CALLS_MAX = 12, TIMER_SLACK_NS = 1000 }; /* Further calls wait for a free thread. */

static volatile int64_t *delay_us;
static int listener;
static pthread_mutex_t receiving = PTHREAD_MUTEX_INITIALIZER; /* Otherwise, each call could wake every thread. */

static int intercept_fsyncs(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog program = {sizeof rules / sizeof *rules, rules};
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program);
}

static void *delay_calls(void *unused) {
    for (;;) {
        struct seccomp_notif call = {0};
        pthread_mutex_lock(&receiving);
        int failed = ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call);
        pthread_mutex_unlock(&receiving);
        if (failed) continue; /* A signal has interrupted the caller. */
        usleep(*delay_us);
        struct seccomp_notif_resp response = {.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
    }
}

int main(int count, char **arguments) {
    if (count < 3) errx(2, "pass a file and a command");
    delay_us = mmap(NULL, sizeof *delay_us, PROT_READ, MAP_SHARED, open(arguments[1], O_RDONLY | O_CLOEXEC), 0);
    if (delay_us == MAP_FAILED) err(2, "cannot read %s", arguments[1]);
    listener = intercept_fsyncs();
    if (listener < 0) err(2, "cannot intercept fsyncs, which needs Linux 5.19");
    pid_t child = fork();
    if (child < 0) err(2, "cannot fork");
    if (child == 0) {
        pthread_t thread;
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        prctl(PR_SET_TIMERSLACK, TIMER_SLACK_NS);
        for (int number = 1; number < CONCURRENT_CALLS_MAX; number++) pthread_create(&thread, NULL, delay_calls, NULL);
        delay_calls(NULL);
    }
    execvp(arguments[2], arguments + 2);
    err(2, "cannot run %s", arguments[2]);
}
