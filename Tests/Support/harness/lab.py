"""Runs a lab of systemd hosts (Tests/Lab/systemdlab) within pytest."""

import contextlib
import os
from pathlib import Path

import pytest

from . import ROOT, cleanup

# The IDs of the labs that --keep-lab has left running.
kept = []


def debian_package(options):
    path = options.package or max(Path(ROOT, ".build/package").glob("covey_*.deb"), key=lambda file: file.stat().st_mtime, default=None)
    if not path or not os.path.exists(path) or not os.access(options.covey, os.X_OK):
        pytest.fail("the package or the binary is missing; run `make package`, or pass --package=FILE --covey=BINARY", pytrace=False)
    return Path(path).resolve()


@contextlib.contextmanager
def booted(lab, count, keep):
    """Boots `count` hosts, and moves the calling thread into their network. Yields the hosts, and removes the lab unless `keep` is set."""
    with contextlib.ExitStack() as stack:
        # A PID namespace cannot end until all its processes are reaped, and this process does not reap orphans while a test runs.
        cleanup.adopt_orphans(False)
        stack.callback(cleanup.adopt_orphans)
        if keep:
            kept.append(lab.id)
        else:
            stack.callback(lab.purge)
        hosts = lab.up(count)
        original_network = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        stack.callback(os.close, original_network)
        stack.callback(lab.set_network, original_network)
        lab.join_network()
        yield hosts
