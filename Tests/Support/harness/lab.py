"""Runs a lab of systemd hosts (Tests/Lab/systemdlab) within pytest."""

import contextlib
import os

from . import cleanup

# The IDs of the labs that --keep-lab has left running.
kept = []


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
