"""Releases what a test has started, whether it passed or failed. Tests/conftest.py calls `run` after every test."""

import contextlib
import ctypes
import glob
import os
import signal

PR_SET_CHILD_SUBREAPER = 36

_deferred = contextlib.ExitStack()


def defer(function, *args, **options):
    """Calls the function at the end of the current test. Deferred calls run in reverse order."""
    _deferred.callback(function, *args, **options)


def adopt_orphans(enabled=True):
    """Makes this process the parent of its orphaned descendants, so that `run` finds them too."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, int(enabled), 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_CHILD_SUBREAPER)")


def children():
    found = []
    for path in glob.glob("/proc/self/task/*/children"):
        # The thread may have exited since the listing.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(path) as file:
            found += map(int, file.read().split())
    return found


def run():
    """Runs the deferred calls, and then kills every process that the test has left."""
    try:
        _deferred.close()
    finally:
        while pids := children():
            for pid in pids:
                with contextlib.suppress(ProcessLookupError, ChildProcessError):
                    os.kill(pid, signal.SIGKILL)
                    os.waitpid(pid, 0)
