"""Sends every kind of expensive request to a member, and checks in its metrics how the work was scheduled.

Each request must be spread over many iterations of the member's event loop, and may add only a few megabytes of memory, however large
the response is. The longest iteration is printed but not asserted, because it depends on the machine. `--keys` sets the size of the
store.
"""

import base64
import http.client
import json
import os
import queue
import re
import threading

import pytest

from harness.checks import expect
from harness.cluster import CLIENT_PORT, until
from harness.websocket import TEXT, WebSocket

pytestmark = [pytest.mark.serial, pytest.mark.qualify("server-load")]

VALUE = bytes(range(250)) * 2
ALL = dict(key=b"k/", range_end=b"k0")
ALL_JSON = {name: base64.b64encode(value).decode() for name, value in ALL.items()}
DESCEND, VERSION, MOD, BY_VALUE = 2, 1, 3, 4
EXIST = dict(ALL, result=1, target=0, version=0)
# The most keys that one loop iteration may read or delete.
KEYS_PER_ITERATION = 10_000


class Meter:
    """Measures requests, and collects a line of results for each."""

    def __init__(self, node, keys):
        self.node, self.keys, self.lines = node, keys, []

    def buckets(self):
        found = re.findall(r'^covey_loop_iteration_duration_seconds_bucket\{le="(.*)"\} (\d+)', self.node.http("/metrics")[1], re.M)
        return [(float(bound), int(count)) for bound, count in found]

    def memory(self):
        with open("/proc/%d/status" % self.node.process.pid) as file:
            return int(next(line for line in file if line.startswith("RssAnon:")).split()[1]) / 1024

    def __call__(self, what, request, bytes_per_key=0, is_quick=False):
        """`request` returns the number of keys that it saw. `bytes_per_key` is the memory that the request inherently needs. `is_quick`
        means that the index or another thread serves it, so that a fast machine may need only a few iterations."""
        before, memory, done = self.buckets(), [self.memory()], threading.Event()

        def sample_memory():
            while not done.wait(0.005):
                memory.append(self.memory())
        sampler = threading.Thread(target=sample_memory)
        sampler.start()
        try:
            seen = request()
        finally:
            done.set()
            sampler.join()
        iterations = [(bound, count - earlier) for (bound, count), (_, earlier) in zip(self.buckets(), before)]
        count, added = iterations[-1][1], max(memory) - memory[0]
        longest = next(bound for bound, within in iterations if within == count)
        self.lines.append("%-58s %5d iterations, none over %4g ms, %5.1f MiB" % (what, count, longest * 1000, added))
        expect(seen == self.keys, "%s: %d keys of %d" % (what, seen, self.keys))
        # Reading the metrics takes a few iterations too.
        expect(is_quick or count > 4 + self.keys // KEYS_PER_ITERATION, "%s: in only %d iterations" % (what, count))
        expect(added < 24 + bytes_per_key * self.keys / 2 ** 20, "%s: %.0f MiB more memory" % (what, added))


def fill(node, keys, lease=0):
    for start in range(0, keys, 125):
        puts = [{"request_put": dict(key=b"k/%08d" % i, value=VALUE, lease=lease)} for i in range(start, start + 125)]
        node.call("KV/Txn", success=puts)
    # The hash flushes the store, after which the member has released its in-memory copies.
    node.call("Maintenance/Hash", seconds=120)


def post(node, path, **fields):
    connection = http.client.HTTPConnection(node.host, CLIENT_PORT, timeout=120)
    connection.request("POST", "/v3/" + path, json.dumps(fields))
    return connection.getresponse()


def through_socket(node, path, **fields):
    socket = WebSocket(CLIENT_PORT, "/v3/" + path, host=node.host)
    socket.send(TEXT, json.dumps(fields))
    return json.loads(socket.receive_message())


class Watcher:
    def __init__(self, node, **fields):
        self.requests = queue.Queue()
        self.requests.put(node.type("Watch/Watch")(create_request=dict(ALL, prev_kv=True, **fields)))
        self.stream = node.stream("Watch/Watch", iter(self.requests.get, None), seconds=120)
        next(self.stream)

    def count(self, wanted):
        events = 0
        while events < wanted:
            events += len(next(self.stream).events)
        self.requests.put(None)
        self.stream.cancel()
        return events


def reads(measure, node, keys):
    def call(method, **fields):
        return node.call(method, seconds=120, **fields)

    def streamed(**fields):
        responses = node.stream("KV/RangeStream", iter([node.type("KV/RangeStream")(**fields, **ALL)]), seconds=120)
        return sum(len(response.range_response.kvs) for response in responses)

    past = node.put("other", "1").header.revision - 1
    measure("range", lambda: len(call("KV/Range", **ALL).kvs))
    measure("from the last key to the first", lambda: len(call("KV/Range", sort_order=DESCEND, **ALL).kvs))
    measure("filtered by revision", lambda: len(call("KV/Range", min_mod_revision=1, max_create_revision=past, **ALL).kvs))
    measure("count in the past", lambda: call("KV/Range", count_only=True, revision=past, **ALL).count, is_quick=True)
    measure("ten, sorted by revision", lambda: call("KV/Range", limit=10, sort_order=DESCEND, sort_target=MOD, **ALL).count, is_quick=True)
    measure("ten, sorted by value", lambda: call("KV/Range", limit=10, sort_order=DESCEND, sort_target=BY_VALUE, **ALL).count)
    measure("all, sorted by value", lambda: len(call("KV/Range", sort_order=DESCEND, sort_target=BY_VALUE, **ALL).kvs), 200)
    measure("stream of a range", streamed)
    measure("the same by revision, which is one message", lambda: streamed(sort_target=MOD), 120)
    measure("compare", lambda: keys * call("KV/Txn", compare=[EXIST]).succeeded, is_quick=True)
    listing = [{"request_range": ALL}]
    measure("transaction that lists", lambda: len(call("KV/Txn", success=listing).responses[0].response_range.kvs))
    both = [{"request_put": dict(key=b"other")}] + listing
    measure("transaction that compares, writes and lists",
            lambda: len(call("KV/Txn", compare=[EXIST], success=both).responses[1].response_range.kvs))
    measure("range in JSON", lambda: len(json.load(post(node, "kv/range", **ALL_JSON))["kvs"]))
    both = [{"request_put": dict(key="YQ==")}, {"request_range": ALL_JSON}]
    measure("transaction in JSON", lambda: len(json.load(post(node, "kv/txn", success=both))["responses"][1]["response_range"]["kvs"]))
    measure("range through a WebSocket", lambda: len(through_socket(node, "kv/range", **ALL_JSON)["kvs"]))
    measure("a new quota", lambda: keys * bool(node.put("covey.io/quotas/k/", str(10 ** 12))), is_quick=True)
    measure("hash", lambda: keys * (call("Maintenance/HashKV").hash != 0))
    measure("history for a watcher", lambda: Watcher(node, start_revision=1).count(keys))
    snapshot = iter([node.type("Maintenance/Snapshot")()])
    measure("snapshot", lambda: keys * (sum(len(m.blob) for m in node.stream("Maintenance/Snapshot", snapshot)) > keys * len(VALUE)), 60)


# Bytes per key: like any change, a deletion needs memory in the index and in the pending store batch.
DELETION = 400


def deletions(measure, node, keys):
    watcher = Watcher(node)
    revision = node.put("other", "1").header.revision + 1
    measure("deletion that returns its pairs, with a watcher",
            lambda: min(len(node.call("KV/DeleteRange", seconds=120, prev_kv=True, **ALL).prev_kvs), watcher.count(keys)), DELETION)
    measure("a watcher that begins before it", lambda: Watcher(node, start_revision=revision).count(keys))
    measure("the same in fragments", lambda: Watcher(node, start_revision=revision, fragment=True).count(keys))

    def in_json():
        lines = post(node, "watch", create_request=dict(ALL_JSON, start_revision=revision, prev_kv=True))
        lines.readline()
        return len(json.loads(lines.readline())["result"]["events"])
    measure("the same in JSON", in_json)
    after = node.put("other", "2").header.revision
    measure("compaction", lambda: keys * bool(node.call("KV/Compact", seconds=120, revision=after, physical=True)), DELETION)

    node.call("Lease/LeaseGrant", ID=7, TTL=3600)
    fill(node, keys, lease=7)
    measure("keys of a lease", lambda: len(node.call("Lease/LeaseTimeToLive", seconds=120, ID=7, keys=True).keys), is_quick=True)
    measure("the same in JSON", lambda: len(json.load(post(node, "lease/timetolive", ID=7, keys=True))["keys"]))
    measure("end of that lease", lambda: keys * bool(node.call("Lease/LeaseRevoke", seconds=120, ID=7)), DELETION)
    until("its keys are gone", lambda: node.call("KV/Range", count_only=True, **ALL).count == 0)


def measure_all(scenario, loops):
    keys = scenario.options.keys
    node = scenario.cluster(1, flags={"covey": ["--io-threads", str(loops)]})[1]
    measure = Meter(node, keys)
    fill(node, keys)
    try:
        reads(measure, node, keys)
        deletions(measure, node, keys)
    finally:
        print("\n".join(measure.lines), flush=True)
    return "%d kinds of requests for %d keys" % (len(measure.lines), keys)


def test_large_requests_on_one_thread(scenario):
    print(measure_all(scenario, 1))


def test_large_requests_with_io_threads(scenario):
    print(measure_all(scenario, 3))


def major_faults(node):
    """Returns the major page faults of the member's main thread and of the whole process."""
    counts = []
    for path in ("/proc/{0}/task/{0}/stat", "/proc/{0}/stat"):
        with open(path.format(node.process.pid)) as file:
            counts.append(int(file.read().rpartition(")")[2].split()[9]))
    return counts


def restart_with_cold_cache(node):
    node.stop()
    for directory, _, names in os.walk(node.data):
        for name in names:
            with open(os.path.join(directory, name)) as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    node.start("existing")
    node.cluster.ready()


def test_reads_with_a_cold_page_cache(scenario):
    """With a cold page cache, as after a reboot or with a store larger than memory, the main thread rarely waits for the disk."""
    keys, node = 50_000, scenario.cluster(1, below="/var/tmp")[1]

    def key(number):
        # Long keys make the index large enough to be saved. Otherwise the next start would read the whole store.
        return b"k/%08d" % number + bytes(200)
    for start in range(0, keys, 125):
        # Adjacent keys are far apart in the store.
        puts = [{"request_put": dict(key=key(i * 7919 % keys), value=VALUE)} for i in range(start, start + 125)]
        node.call("KV/Txn", success=puts)
    wanted, page_faults = [key(i) for i in range(1000)], []

    def page():
        response = node.call("KV/Range", seconds=120, limit=1000, **ALL)
        return [pair.key for pair in response.kvs], response.more, response.count

    def in_json():
        response = json.load(post(node, "kv/range", limit=1000, **ALL_JSON))
        return [base64.b64decode(pair["key"]) for pair in response["kvs"]], response["more"], int(response["count"])

    def streamed(**fields):
        request = node.type("KV/RangeStream")(limit=1000, **fields, **ALL)
        parts = [response.range_response for response in node.stream("KV/RangeStream", iter([request]), seconds=120)]
        return [pair.key for part in parts for pair in part.kvs], parts[-1].more, parts[-1].count

    # All keys have the same version, so sorting by version keeps the key order. A sorted stream is a single message, though.
    for what, read in (("page", page), ("JSON", in_json), ("stream", streamed), ("sorted stream", lambda: streamed(sort_target=VERSION))):
        restart_with_cold_cache(node)
        before = major_faults(node)
        response = read()
        own, every = (after - earlier for after, earlier in zip(major_faults(node), before))
        expect(response == (wanted, True, keys), "%s: wrong response" % what)
        expect(every > 0, "nothing came from the disk: /var/tmp must be on a disk")
        page_faults.append((own, "%s %d times of %d" % (what, own, every)))
    summary = "the member's thread waited for the disk: " + ", ".join(text for _, text in page_faults)
    # Allow for two pairs and the branch pages above them.
    expect(max(page_faults)[0] <= 20, summary)
    print(summary)
