// Preloaded into every process of the reference deployment, so that all hosts share a time of day that the drill can advance.
// reference/clock.py writes the jumps. Monotonic clocks are unchanged.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <unistd.h>

#define NEXT(name) ({ static typeof(&name) next; next ? next : (next = dlsym(RTLD_NEXT, #name)); })

// From the kernel's time `at` on, in nanoseconds, the clock is a further `seconds` ahead. The list ends with zero seconds.
static const volatile struct jump { long at, seconds; } *jumps;

static long offset_at(struct timespec time) {
    long offset = 0;
    for (int i = 0; jumps && jumps[i].seconds && jumps[i].at <= time.tv_sec * 1000000000 + time.tv_nsec; i++) offset += jumps[i].seconds;
    return offset;
}

// Reading the time

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = NEXT(clock_gettime)(clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += offset_at(*now);
    return result;
}

int gettimeofday(struct timeval *result, void *zone) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    TIMESPEC_TO_TIMEVAL(result, &now);
    return 0;
}

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result) *result = now.tv_sec;
    return now.tv_sec;
}

// A file has the time that the clock showed when it was written.

static int shifted(int result, struct stat *status) {
    if (result == 0) status->st_mtime += offset_at(status->st_mtim);
    return result;
}

int stat(const char *path, struct stat *status) { return shifted(NEXT(stat)(path, status), status); }
int lstat(const char *path, struct stat *status) { return shifted(NEXT(lstat)(path, status), status); }
int fstat(int file, struct stat *status) { return shifted(NEXT(fstat)(file, status), status); }
int fstatat(int at, const char *path, struct stat *status, int flags) { return shifted(NEXT(fstatat)(at, path, status, flags), status); }

// Deadlines are converted back to the kernel's time. Intervals and monotonic deadlines are recognized by their size.

static struct timespec unshifted(struct timespec deadline) {
    if (deadline.tv_sec > 1500000000) deadline.tv_sec -= offset_at((struct timespec){.tv_sec = 1L << 32});
    return deadline;
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    struct timespec real = unshifted(*deadline);
    return NEXT(pthread_cond_timedwait)(condition, mutex, &real);
}

int sem_timedwait(sem_t *semaphore, const struct timespec *deadline) {
    struct timespec real = unshifted(*deadline);
    return NEXT(sem_timedwait)(semaphore, &real);
}

int timerfd_settime(int file, int flags, const struct itimerspec *timer, struct itimerspec *old) {
    struct itimerspec real = {timer->it_interval, unshifted(timer->it_value)};
    return NEXT(timerfd_settime)(file, flags, &real, old);
}

long syscall(long number, ...) {
    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) arguments[i] = va_arg(list, long);
    va_end(list);

    struct timespec real;
    if (number == SYS_futex && arguments[1] & FUTEX_CLOCK_REALTIME && arguments[3]) {
        real = unshifted(*(struct timespec *)arguments[3]);
        arguments[3] = (long)&real;
    }
    return NEXT(syscall)(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}

// Go bypasses libc, and looks up clock_gettime in the vDSO. Returns a copy of the vDSO in which that symbol leads here, and all others
// lead to the original.
static char *redirected(const char *vdso) {
    const Elf64_Ehdr *header = (const Elf64_Ehdr *)vdso;
    const Elf64_Shdr *sections = (const Elf64_Shdr *)(vdso + header->e_shoff);
    char *copy = memcpy(malloc(header->e_shoff), vdso, header->e_shoff);
    for (const Elf64_Shdr *section = sections; section < sections + header->e_shnum; section++) {
        if (section->sh_type != SHT_DYNSYM) continue;
        Elf64_Sym *symbols = (Elf64_Sym *)(copy + section->sh_offset);
        for (size_t i = 0; i < section->sh_size / sizeof *symbols; i++) {
            const char *name = vdso + sections[section->sh_link].sh_offset + symbols[i].st_name;
            symbols[i].st_value = (strstr(name, "clock_gettime") ? (char *)clock_gettime : vdso + symbols[i].st_value) - copy;
        }
    }
    return copy;
}

__attribute__((constructor)) static void start(int count, char **arguments, char **environment) {
    // Patroni recognizes its PostgreSQL by comparing the start time in the PID file with the kernel's.
    if (!strcmp(program_invocation_short_name, "postgres")) return;

    int file = open(JUMPS_FILE, O_RDONLY | O_CLOEXEC);
    jumps = mmap(NULL, JUMPS_BYTES, PROT_READ, MAP_SHARED, file, 0);
    if (jumps == MAP_FAILED) abort();
    close(file);
    // Resolves libc's function now, because neither a signal handler nor a thread of Go may call dlsym.
    time(NULL);

    if (!getenv("LAB_CLOCK_VDSO")) return;
    while (*environment) environment++;
    for (Elf64_auxv_t *entry = (Elf64_auxv_t *)(environment + 1); entry->a_type != AT_NULL; entry++)
        if (entry->a_type == AT_SYSINFO_EHDR) entry->a_un.a_val = (Elf64_Addr)redirected((char *)entry->a_un.a_val);
}
