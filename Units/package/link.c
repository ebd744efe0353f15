// Linked into release binaries by the Makefile: the commit, and two functions that glibc 2.34 lacks in the version that Debian's static
// libraries ask for.

#include <errno.h>
#include <stdlib.h>
#include <sys/random.h>

const char *covey_commit(void) { return COMMIT; }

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
