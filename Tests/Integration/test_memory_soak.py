"""Checks that memory levels off under a steady load: that of a member whose peers restart, and that of a managed cluster's agents, backup
workers and servers. Each test takes two hours.

    .deps/venv/bin/pytest -s --tier=all Tests/Integration/test_memory_soak.py [--seconds=N]
"""

import pathlib
import random
import statistics
import threading
import time
import urllib.request

import grpc
import pytest

from harness import cleanup
from harness.agents import AGE_RECIPIENT, AGENT_METRICS_PORT, Deployment
from harness.checks import expect
from harness.cluster import CHANNEL, CLIENT_PORT, until

pytestmark = pytest.mark.qualify("memory")

KEYS, SAMPLE_SECONDS = 5000, 10
# Resident memory varies by several MiB for minutes at a time, so a shorter run cannot distinguish that from growth.
DEFAULT_SECONDS = 7200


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


def anonymous_mebibytes(pid):
    """Returns resident anonymous memory. Mapped files are excluded, because the kernel can reclaim their pages."""
    with open("/proc/%d/status" % pid) as file:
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


def expect_level(samples):
    """`samples` has a list for each process. In the first quarter, the store, the log and the allocator's caches fill."""
    growing = []
    for name, own in samples.items():
        quarters = [statistics.median(own[i * len(own) // 4:(i + 1) * len(own) // 4]) for i in range(4)]
        print("%s: MiB by quarter: %s" % (name, ", ".join("%.1f" % quarter for quarter in quarters)))
        if quarters[3] > quarters[1] * 1.05 + 1:
            growing.append(name)
    expect(not growing, "memory grows", growing)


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
    samples, steps = [], (scenario.seconds or DEFAULT_SECONDS) // SAMPLE_SECONDS
    for number in range(steps):
        began = time.monotonic()
        maintain(c, number)
        done.wait(began + SAMPLE_SECONDS - time.monotonic())
        samples.append(anonymous_mebibytes(c[1].process.pid))
        if number % 6 == 5:
            print("minute %d: %.1f MiB, %d operations" % (len(samples) // 6, statistics.median(samples[-6:]), sum(counts)), flush=True)
    done.set()
    c.same()
    expect(sum(counts) > 100 * steps, "too little load: %d operations" % sum(counts))
    expect_level({"server": samples})


def test_the_memory_of_a_managed_cluster_levels_off(env, directory, request):
    target = pathlib.Path(directory, "target")
    target.mkdir()
    retention = "{hourly: 0, daily: 0, monthly: 0, pointInTime: 5m}"
    backup = "{targets: {near: %s}, encryptTo: [%s], changes: 1s, retention: %s, schedule: '*:0/2'}" % (target, AGE_RECIPIENT, retention)
    cluster = Deployment(env, directory, backup=backup, auth="{enabled: true}").bootstrap()
    operator, source = cluster.operator, random.Random(0)
    files = [operator.directory / operator.client_variables()["ETCDCTL_" + name] for name in ("CACERT", "KEY", "CERT")]
    tls = grpc.ssl_channel_credentials(*(path.read_bytes() for path in files))
    channel = grpc.secure_channel("%s:%d" % (cluster.n1.address, cluster.n1.ports["client"]), tls, CHANNEL)
    cleanup.defer(channel.close)
    scraper = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def call(method, **fields):
        kind, response = env.methods["/etcdserverpb." + method]
        return response.FromString(channel.unary_unary("/etcdserverpb." + method)(kind(**fields).SerializeToString(), timeout=60))

    def processes():
        for host in cluster.voters:
            yield host.name + " agent", host.agent.popen.pid
            yield host.name + " server", host.server_pid()
            yield host.name + " backup worker", host.worker_pid()

    until("a first backup", lambda: operator.covey("backup", "now", "--timeout=2m", code=(0, 1, 3)).code == 0)
    pids = dict(processes())
    samples = {name: [] for name in pids}
    for number in range((request.config.getoption("seconds") or DEFAULT_SECONDS) // SAMPLE_SECONDS):
        end = time.monotonic() + SAMPLE_SECONDS
        for _ in range(200):
            revision = call("KV/Put", key=key(source), value=source.randbytes(500)).header.revision
        if number % 30 == 29:
            call("KV/Compact", revision=revision - 2000)
        for host in cluster.voters:
            scraper.open("http://%s:%d/metrics" % (host.address, AGENT_METRICS_PORT), timeout=60).read()
        operator.status()
        threading.Event().wait(end - time.monotonic())
        expect(dict(processes()) == pids, "a process has restarted", (pids, dict(processes())))
        for name, pid in pids.items():
            samples[name].append(anonymous_mebibytes(pid))
    expect_level(samples)
