/* Preloaded into the server by iteration_probe.py. Records the CPU time that a thread uses from one epoll wait to the next.
 *
 * The file that ITERATION_CPU_FILE names holds a histogram: BUCKETS 64-bit counters, each BUCKET_NS wide. The last has no upper limit.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>

static uint64_t *counts;
static long (*next_syscall)(long, ...);
static __thread uint64_t last_ns;

__attribute__((constructor)) static void start(void) {
    next_syscall = dlsym(RTLD_NEXT, "syscall");
    counts = mmap(NULL, BUCKETS * sizeof *counts, PROT_READ | PROT_WRITE, MAP_SHARED, open(getenv("ITERATION_CPU_FILE"), O_RDWR), 0);
    if (counts == MAP_FAILED) abort();
}

static void end_iteration(void) {
    struct timespec now;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    uint64_t now_ns = now.tv_sec * 1000000000ull + now.tv_nsec, bucket = (now_ns - last_ns) / BUCKET_NS;
    if (last_ns) __atomic_fetch_add(&counts[bucket < BUCKETS ? bucket : BUCKETS - 1], 1, __ATOMIC_RELAXED);
    last_ns = now_ns;
}

long syscall(long number, ...) {
    long args[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) args[i] = va_arg(list, long);
    va_end(list);
    if (number == SYS_epoll_pwait || number == SYS_epoll_pwait2) end_iteration();
    return next_syscall(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}
