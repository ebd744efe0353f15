"""Runs a steady mixed load on three members with I/O threads, repeatedly restarts two of them, and checks that the memory of the third
stays flat. It takes an hour by default, and 25 minutes in qualification.

    .deps/venv/bin/pytest -s --tier=all Tests/Integration/test_memory_soak.py [--seconds=N]
"""

import random
import statistics
import threading
import time

import grpc
import pytest

from harness import cleanup
from harness.checks import expect
from harness.cluster import CHANNEL, CLIENT_PORT, until

pytestmark = pytest.mark.qualify("memory")

KEYS, SAMPLE_SECONDS = 5000, 10


def key(source):
    return b"key/%04d" % source.randrange(KEYS)


def write(node, source):
    node.put(key(source), source.randbytes(source.choice((50, 500, 5000))))


def transact(node, source):
    node.call("KV/Txn", compare=[dict(key=key(source), target=0, result=1, version=0)], success=[
        {"request_delete_range": dict(key=key(source), prev_kv=True)}, {"request_range": dict(key=key(source))}])


def read(node, source):
    node.call("KV/Range", key=key(source), range_end=b"key0", limit=source.choice((1, 1, 20, 500)))


def use_lease(node, source):
    lease = node.call("Lease/LeaseGrant", TTL=3).ID
    node.put(b"leased/%d" % lease, "1", lease=lease)
    list(node.stream("Lease/LeaseKeepAlive", iter([node.type("Lease/LeaseKeepAlive")(ID=lease)]), seconds=10))
    node.call(source.choice(("Lease/LeaseRevoke", "Lease/LeaseTimeToLive")), ID=lease)


def watch(node, source):
    request = node.type("Watch/Watch")(create_request=dict(key=b"key/", range_end=b"key0", prev_kv=True))
    stream = node.stream("Watch/Watch", iter([request]), seconds=0.1)
    for _ in stream:
        write(node, source)


def connect(node, source):
    with grpc.insecure_channel("%s:%d" % (node.host, CLIENT_PORT), options=CHANNEL) as channel:
        channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=5)
    node.http(source.choice(("/metrics", "/health")))


OPERATIONS = [write] * 30 + [read] * 10 + [transact] * 5 + [use_lease] * 3 + [watch, connect]


def anonymous_mebibytes(node):
    """Returns resident anonymous memory. Mapped files are excluded, because the kernel can reclaim their pages."""
    with open("/proc/%d/status" % node.process.pid) as file:
        return next(int(line.split()[1]) for line in file if line.startswith("RssAnon")) / 1024


def maintain(c, number):
    """Runs one maintenance action between two samples."""
    observed = c[1]
    revision = until("a revision", lambda: observed.put("tick", "1").header.revision)
    if number % 3 == 0:
        observed.call("KV/Compact", revision=revision)
    elif number % 30 == 1:
        observed.call("Maintenance/Defragment", seconds=60)
    elif number % 6 == 2:
        node = c[c.random.choice((2, 3))]
        c.random.choice((node.kill, node.stop))()
        node.start()
        c.ready()
    elif number % 6 == 5:
        c.lead(c.random.choice(list(c)))


class MemoryGrows(Exception):
    """The only failure that the test's mark accepts."""


@pytest.mark.xfail(strict=True, raises=MemoryGrows, reason="a member's memory grows by about 4 MiB in 12 minutes, for an unknown reason")
def test_memory_stays_flat(scenario):
    c = scenario.cluster(3, flags={"covey": ["--io-threads", "3"]})
    done, counts = threading.Event(), [0, 0, 0]

    def client(number):
        source = random.Random(scenario.seed + number)
        while not done.wait(0.002):
            try:
                source.choice(OPERATIONS)(c[source.choice((1, 1, 2, 3))], source)
                counts[number] += 1
            except (grpc.RpcError, OSError):
                pass  # Members restart, and watches end by their deadline.
    cleanup.defer(done.set)
    for number in range(len(counts)):
        threading.Thread(target=client, args=(number,), daemon=True).start()
    samples, steps = [], (scenario.seconds or 3600) // SAMPLE_SECONDS
    for number in range(steps):
        began = time.monotonic()
        maintain(c, number)
        done.wait(began + SAMPLE_SECONDS - time.monotonic())
        samples.append(anonymous_mebibytes(c[1]))
        if number % 6 == 5:
            print("minute %d: %.1f MiB, %d operations" % (len(samples) // 6, statistics.median(samples[-6:]), sum(counts)), flush=True)
    done.set()
    c.same()
    # The first quarter fills the store and the caches.
    quarters = [statistics.median(samples[i * steps // 4:(i + 1) * steps // 4]) for i in range(4)]
    summary = "%d operations; MiB by quarter: %s" % (sum(counts), ", ".join("%.1f" % q for q in quarters))
    expect(sum(counts) > 100 * steps, "too little load: " + summary)
    print(summary)
    expect(quarters[3] <= quarters[1] * 1.5, "memory grows quickly: " + summary)
    if quarters[3] > quarters[1] * 1.05:
        raise MemoryGrows(summary)
