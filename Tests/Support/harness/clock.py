"""Gives single processes a wrong clock. All processes share the kernel's clock, so a preloaded library shifts the time."""

import shutil
import subprocess

from harness.checks import expect

CLOCK_SHIM = """#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && clock == CLOCK_REALTIME) now->tv_sec += SECONDS;
    return result;
}
time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return result ? *result = now.tv_sec : now.tv_sec;
}
"""


def clock_library(directory, seconds):
    """Returns the path of a library for LD_PRELOAD that adds `seconds` to the time of day."""
    compiler = shutil.which("cc") or shutil.which("clang")
    expect(compiler, "a C compiler (cc, clang) is needed to set a process's clock")
    library = directory / ("clock%+d.so" % seconds)
    command = [compiler, "-shared", "-fPIC", "-O1", "-DSECONDS=(%d)" % seconds, "-o", library, "-x", "c", "-"]
    subprocess.run(command, input=CLOCK_SHIM, text=True, check=True)
    return library
