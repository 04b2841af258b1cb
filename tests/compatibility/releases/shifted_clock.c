/* Shift the wall clock of a process and its children by CLOCK_SHIFT_S seconds. Load it with LD_PRELOAD.
 *
 * File times are not shifted, so use it for the past only: a lake refuses writers whose clock is ahead of its files.
 * libfaketime does the same, but its packaged versions make time.sleep() fail in Python 3.11 and newer.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static long shift_s;

__attribute__((constructor)) static void read_shift(void) {
    const char *text = getenv("CLOCK_SHIFT_S");
    shift_s = text ? atol(text) : 0;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int status = syscall(SYS_clock_gettime, clock, now);
    if (status == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += shift_s;
    return status;
}

int gettimeofday(struct timeval *now, void *zone) {
    int status = syscall(SYS_gettimeofday, now, zone);
    if (status == 0) now->tv_sec += shift_s;
    return status;
}

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result) *result = now.tv_sec;
    return now.tv_sec;
}

/* The boot time in /proc/stat must move too, or every process seems to have started after it wrote its status. */
static int open_shifted_stat(void) {
    FILE *real = fopen("/proc/stat", "re");
    if (!real) return -1;
    int copy = memfd_create("stat", MFD_CLOEXEC);
    char part[4096];
    long booted_s;
    while (fgets(part, sizeof part, real)) {
        if (sscanf(part, "btime %ld", &booted_s) == 1) dprintf(copy, "btime %ld\n", booted_s + shift_s);
        else dprintf(copy, "%s", part);
    }
    fclose(real);
    lseek(copy, 0, SEEK_SET);
    return copy;
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    return strcmp(path, "/proc/stat") == 0 ? open_shifted_stat() : openat64(AT_FDCWD, path, flags, mode);
}
