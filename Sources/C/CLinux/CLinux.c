#define _GNU_SOURCE
#include <sys/timex.h>
#include <sys/vfs.h>
#include "CLinux.h"

#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <netdb.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>
#include <sys/socket.h>
#include <netinet/in.h>
#include <resolv.h>

int covey_open(const char *path, int flags, unsigned mode) { return open(path, flags | O_CLOEXEC, mode); }

int covey_accept(int listener) { return accept4(listener, 0, 0, SOCK_NONBLOCK | SOCK_CLOEXEC); }

int covey_bind(int descriptor, const void *address, unsigned length) { return bind(descriptor, address, length); }

int covey_connect(int descriptor, const void *address, unsigned length) { return connect(descriptor, address, length); }

int covey_socket_name(int descriptor, int of_peer, void *address, unsigned *length) {
    return of_peer ? getpeername(descriptor, address, length) : getsockname(descriptor, address, length);
}

int covey_numeric_host(const void *address, unsigned length, char *host, unsigned size) {
    return getnameinfo(address, length, host, size, 0, 0, NI_NUMERICHOST);
}

int covey_host_name(const void *address, unsigned length, char *host, unsigned size) {
    return getnameinfo(address, length, host, size, 0, 0, NI_NAMEREQD);
}

int covey_thread_name(const char *name) { return pthread_setname_np(pthread_self(), name); }

struct covey_faults covey_page_faults(void) {
    struct rusage usage = {0};
    getrusage(RUSAGE_THREAD, &usage);
    return (struct covey_faults){.major = usage.ru_majflt, .minor = usage.ru_minflt};
}

int covey_end_with_parent(int signal) { return prctl(PR_SET_PDEATHSIG, signal); }

int covey_epoll_control(int epoll, int operation, int descriptor, uint32_t events, uint64_t data) {
    struct epoll_event event = {.events = events, .data = {.u64 = data}};
    return epoll_ctl(epoll, operation, descriptor, &event);
}

uint64_t covey_event_data(const struct epoll_event *event) { return event->data.u64; }

uint32_t covey_event_bits(const struct epoll_event *event) { return event->events; }

int covey_resolve(const char *name, int type, void *answer, int size) {
    return res_query(name, 1 /* IN */, type, answer, size);
}

int covey_clock_is_synchronised(void) {
    struct timex state = {0};
    return adjtimex(&state) >= 0 && !(state.status & STA_UNSYNC);
}

unsigned int covey_file_system(const char *path) {
    struct statfs status;
    return statfs(path, &status) == 0 ? (unsigned int)status.f_type : 0;
}

int covey_bypass_cache(int descriptor, int bypass) {
    int flags = fcntl(descriptor, F_GETFL);
    if (flags < 0) return errno;
    return fcntl(descriptor, F_SETFL, bypass ? flags | O_DIRECT : flags & ~O_DIRECT) == 0 ? 0 : errno;
}

int covey_pace_writeback(int descriptor) {
    if (sync_file_range(descriptor, 0, 0, SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE) == 0) return 0;
    return errno == ENOSYS ? 0 : errno;
}

int covey_start_writeback(int descriptor) {
    return sync_file_range(descriptor, 0, 0, SYNC_FILE_RANGE_WRITE) == 0 ? 0 : errno;
}

int covey_allocate(int descriptor, int64_t length) {
    int result;
    do result = fallocate(descriptor, 0, 0, length);
    while (result != 0 && errno == EINTR);
    return result == 0 ? 0 : errno;
}

int covey_spawn_confined(int program, char *const *words, int input, int output, unsigned user, unsigned group) {
    pid_t child = fork();
    if (child != 0) return child;
    // After fork in a threaded process, only async-signal-safe calls are allowed until exec.
    setsid();
    for (int signal_number = 1; signal_number < NSIG; signal_number++) signal(signal_number, SIG_DFL);
    sigset_t none;
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    struct rlimit nothing = {0, 0};
    setrlimit(RLIMIT_CORE, &nothing);
    if (dup2(input, 0) < 0 || dup2(output, 1) < 0) _exit(126);
    // An interpreter reads its script from this descriptor, so it must stay open.
    if (fcntl(program, F_SETFD, 0) != 0) _exit(126);
    if (user != 0) {
        unshare(CLONE_NEWNET);
        if (setgroups(0, NULL) != 0 || setresgid(group, group, group) != 0 || setresuid(user, user, user) != 0) _exit(126);
    }
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0) _exit(126);
    char *nothing_known[] = {NULL};
    // A child that another thread forked while the binary was being written keeps it open for writing until its own exec. The caller's
    // timeout bounds the wait.
    while (fexecve(program, words, nothing_known) != 0 && errno == ETXTBSY) poll(NULL, 0, 5);
    _exit(127);
}

int covey_pipe(int *ends) { return pipe2(ends, O_CLOEXEC); }

// Units/package/link.c overrides this.
__attribute__((weak)) const char *covey_commit(void) { return ""; }

int covey_has_ended(int process) {
    siginfo_t state = {0};
    return waitid(P_PID, (id_t)process, &state, WEXITED | WNOWAIT | WNOHANG) != 0 || state.si_pid != 0;
}

#ifdef __x86_64__
#include <cpuid.h>
#include <string.h>

__attribute__((target("sse4.2"))) static uint32_t crc32c(uint32_t crc, const void *bytes, long count) {
    const unsigned char *at = bytes;
    uint64_t wide = crc;
    for (; count >= 8; count -= 8, at += 8) {
        uint64_t word;
        memcpy(&word, at, sizeof word);
        wide = __builtin_ia32_crc32di(wide, word);
    }
    crc = (uint32_t)wide;
    for (; count > 0; count--) crc = __builtin_ia32_crc32qi(crc, *at++);
    return crc;
}

covey_crc32c covey_crc32c_instruction(void) {
    unsigned a, b, c, d;
    return __get_cpuid(1, &a, &b, &c, &d) && (c & bit_SSE4_2) ? crc32c : 0;
}
#elif defined(__aarch64__)
#include <string.h>
#include <sys/auxv.h>

__attribute__((target("crc"))) static uint32_t crc32c(uint32_t crc, const void *bytes, long count) {
    const unsigned char *at = bytes;
    for (; count >= 8; count -= 8, at += 8) {
        uint64_t word;
        memcpy(&word, at, sizeof word);
        crc = __builtin_arm_crc32cd(crc, word);
    }
    for (; count > 0; count--) crc = __builtin_arm_crc32cb(crc, *at++);
    return crc;
}

// The instructions are optional in ARMv8.0.
covey_crc32c covey_crc32c_instruction(void) { return getauxval(AT_HWCAP) & HWCAP_CRC32 ? crc32c : 0; }
#else
covey_crc32c covey_crc32c_instruction(void) { return 0; }
#endif
