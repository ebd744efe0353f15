// Linked into release binaries by the Makefile: the commit, the backtrace of a crash, and two functions that glibc 2.34 lacks in the
// version that Debian's static libraries ask for.

#include <errno.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/random.h>
#include <unistd.h>
#include <unwind.h>

const char *covey_commit(void) { return COMMIT; }

// Swift's own backtracer is a separate program, which hosts do not have. Core dumps are off, because they would contain keys and values.
extern const char __ehdr_start[], etext[];

struct line {
    char bytes[1024];
    size_t count;
};

static int is_logging_to_journal;

static void append(struct line *line, const char *text) {
    while (*text && line->count < sizeof line->bytes) line->bytes[line->count++] = *text++;
}

static void append_number(struct line *line, uintptr_t number, unsigned base) {
    if (number >= base) append_number(line, number / base, base);
    append(line, (char[]){"0123456789abcdef"[number % base], 0});
}

// Adds the frames that lie in this binary, as offsets into it.
static _Unwind_Reason_Code append_frame(struct _Unwind_Context *context, void *argument) {
    struct line *line = argument;
    int is_exact;
    uintptr_t address = _Unwind_GetIPInfo(context, &is_exact);
    // A return address may already belong to the next function.
    if (!is_exact) address--;
    if (address >= (uintptr_t)__ehdr_start && address < (uintptr_t)etext) {
        append(line, " 0x");
        append_number(line, address - (uintptr_t)__ehdr_start, 16);
    }
    return line->count + 32 < sizeof line->bytes ? _URC_NO_REASON : _URC_END_OF_STACK;
}

static void report_crash(int number) {
    // The process must end even if nobody reads its output.
    alarm(5);
    struct line line = {.count = 0};
    if (is_logging_to_journal) append(&line, "<4>");
    append(&line, "covey " COMMIT " crashed with signal ");
    append_number(&line, (uintptr_t)number, 10);
    append(&line, "; backtrace:");
    _Unwind_Backtrace(append_frame, &line);
    append(&line, "\n");
    (void)!write(STDERR_FILENO, line.bytes, line.count);
    raise(number);
}

__attribute__((constructor)) static void report_crashes(void) {
    is_logging_to_journal = getenv("JOURNAL_STREAM") != NULL;
    struct sigaction action = {.sa_handler = report_crash, .sa_flags = SA_RESETHAND};
    const int numbers[] = {SIGSEGV, SIGBUS, SIGILL, SIGTRAP, SIGFPE, SIGABRT};
    for (size_t index = 0; index < sizeof numbers / sizeof *numbers; index++) sigaction(numbers[index], &action, NULL);
}

// For Swift's runtime. The squares of two floats cannot overflow a double.
float hypotf(float x, float y) { return (float)__builtin_sqrt((double)x * x + (double)y * y); }

// For libcrypt. Like glibc's, it reads the kernel's generator, and has no way to report a failure.
void arc4random_buf(void *buffer, size_t count) {
    for (size_t done = 0; done < count;) {
        ssize_t got = getrandom((char *)buffer + done, count - done, 0);
        if (got < 0 && errno != EINTR) abort();
        if (got > 0) done += (size_t)got;
    }
}
