"""Makes all threads of a three-member cluster work at once, under a sanitizer. run.sh builds the binaries.

The members are tens of times slower than a release build, so any call may time out or meet an election. Calls are therefore retried, and
every step waits for proof that it took place. Other tests check the responses.
"""

import concurrent.futures
import contextlib
import copy
import http.client
import os
import pathlib
import signal
import subprocess
import threading

import grpc
import pytest

from harness import ROOT
from harness.checks import expect
from harness.cluster import Watch, until
from harness.environment import Environment
from harness.server import compile_protos

# The variable with each sanitizer's options, and a function that only instrumented code calls.
SANITIZERS = {"thread": ("TSAN_OPTIONS", "__tsan_func_entry"), "address": ("ASAN_OPTIONS", "__asan_report_load8")}
FLAGS = [
    "--io-threads", "2", "--bcrypt-cost", "4", "--snapshot-count", "20", "--snapshot-catchup-entries", "5",
    "--election-timeout", "3000", "--watch-progress-notify-interval", "1s"]
# Enough keys for a range to be sent, and a deletion to be applied, in several steps.
BATCHES, BATCH = 33, 125
LARGE = dict(key=b"large/", range_end=b"large0")


@pytest.fixture(params=[pytest.param(kind, marks=pytest.mark.qualify(f"{kind}-sanitizer")) for kind in SANITIZERS])
def sanitizer(request):
    return request.param


@pytest.fixture
def env(options, sanitizer):
    options = copy.copy(options)
    options.covey = "%s/.build/%s/debug/covey" % (ROOT, sanitizer)
    return Environment(options, compile_protos(ROOT + "/Sources/Base/Protobuf/Protos"))


def expect_instrumented(binary, variable, hook):
    usage = subprocess.run([binary], env={**os.environ, variable: "help=1"}, capture_output=True, text=True).stderr
    expect("Sanitizer" in usage, "the binary has the sanitizer's runtime: " + usage[:200])
    for module in ("Daemon", "MVCC", "Transport"):
        objects = pathlib.Path(binary).with_name(module + ".build").glob("*.o")
        expect(any(hook.encode() in path.read_bytes() for path in objects), "%s calls %s" % (module, hook))


def retried(node, what, attempt):
    def while_running():
        expect(node.running, "%s runs" % node.name)
        return attempt()
    return until("%s on %s" % (what, node.name), while_running, every=0.1)


def call(node, method, done_if=None, **fields):
    """Retries until the call succeeds. An error that contains `done_if` means that an earlier attempt took effect."""
    def attempt():
        try:
            return node.call(method, seconds=60, **fields)
        except grpc.RpcError as error:
            if done_if and done_if in error.details():
                return True
            raise
    return retried(node, method, attempt)


def enable_auth(node):
    """Calls without a token are made by `client`, the name in the harness's certificate."""
    for role in ("root", "app"):
        call(node, "Auth/RoleAdd", done_if="already exists", name=role)
    call(node, "Auth/RoleGrantPermission", name="app", perm=dict(permType=2, key=b"app/", range_end=b"app0"))
    for user, role in (("root", "root"), ("client", "root"), ("app", "app")):
        call(node, "Auth/UserAdd", done_if="already exists", name=user, password=user)
        call(node, "Auth/UserGrantRole", user=user, role=role)
    call(node, "Auth/AuthEnable")


def use_keys(node):
    token = [("token", node.call("Auth/Authenticate", name="app", password="app").token)]
    node.put("app/key", "value", metadata=token)
    node.call("KV/Txn", metadata=token, success=[{"request_put": dict(key=b"app/txn")}, {"request_delete_range": dict(key=b"app/key")}])
    for serializable in (False, True) * 3:
        node.get("app/txn", serializable, metadata=token)
        node.call("KV/Range", serializable=serializable, limit=10, **LARGE)


def use_leases(node):
    lease = node.call("Lease/LeaseGrant", TTL=600).ID
    node.put("app/leased", "value", lease=lease)
    list(node.stream("Lease/LeaseKeepAlive", iter([node.type("Lease/LeaseKeepAlive")(ID=lease)]), seconds=10))
    node.call("Lease/LeaseTimeToLive", ID=lease, keys=True)
    node.call("Lease/LeaseRevoke", ID=lease)


def administer(node):
    node.call("Auth/UserGrantRole", user="root", role="app")
    node.status()
    node.http("/metrics")


WORKLOADS = (use_keys, use_leases, administer)


@contextlib.contextmanager
def background_load(cluster):
    """Runs the workloads on every member, each round over a new connection."""
    stopped = threading.Event()

    def client(node):
        node = copy.copy(node)
        node.channel, node.lock = None, threading.Lock()
        while not stopped.wait(0.2):
            for workload in WORKLOADS:
                with contextlib.suppress(grpc.RpcError, OSError, http.client.HTTPException):
                    workload(node)
            node.close()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        clients = [pool.submit(client, node) for node in cluster]
        try:
            yield
        finally:
            stopped.set()
    for each in clients:
        each.result()


def stop(node):
    node.signal(signal.SIGTERM)
    status = node.ended(120)
    expect(status == -signal.SIGTERM, "%s stops cleanly, not with %d" % (node.name, status))


def restart(node):
    """Removes most of the log's preallocated zeros first. Checking all of them would take half of the test's time."""
    segment = max(pathlib.Path(node.data).rglob("*.wal"))
    megabytes = len(segment.read_bytes().rstrip(b"\0")) >> 20
    os.truncate(segment, (megabytes + 2) << 20)
    node.start("existing")


def exercise(cluster):
    leader = cluster.leader()
    follower, lagging = [node for node in cluster if node is not leader]
    enable_auth(leader)
    for node in cluster:
        for workload in WORKLOADS:
            retried(node, workload.__name__, lambda: workload(node) or True)
        retried(node, "an I/O thread serves a read", lambda: use_keys(node) or node.metric("covey_io_thread_reads_total"))
    watches = [Watch(lambda node=node: [node], b"a", b"z") for node in (leader, follower)]
    retried(leader, "a put with a short lease", lambda: leader.put("expires", "soon", lease=leader.call("Lease/LeaseGrant", TTL=5).ID))

    with background_load(cluster):
        stop(lagging)
        for batch in range(BATCHES):
            puts = [{"request_put": dict(key=b"large/%d/%d" % (batch, number), value=b"v" * 400)} for number in range(BATCH)]
            call(follower, "KV/Txn", success=puts)
        restart(lagging)
        for node in cluster:
            expect(len(call(node, "KV/Range", **LARGE).kvs) == BATCHES * BATCH, "%s has all keys" % node.name)
        retried(lagging, "a snapshot was received", lambda: lagging.metric("etcd_network_snapshot_receive_success"))

        revision = call(follower, "KV/DeleteRange", prev_kv=True, **LARGE).header.revision
        until("the watches have seen the deletion", lambda: all(watch.next > revision for watch in watches))
        call(leader, "KV/Compact", done_if="has been compacted", revision=revision, physical=True)
        for node in cluster:
            call(node, "Maintenance/Defragment")
        request = follower.type("Maintenance/Snapshot")()
        retried(follower, "a backup", lambda: list(follower.stream("Maintenance/Snapshot", iter([request]), seconds=60)))
        retried(leader, "the lease expires", lambda: leader.get("expires") is None)

        leader.kill()
        call(follower, "KV/Put", key=b"after the crash")
        restart(leader)
        call(leader, "KV/Put", key=b"after the restart")

    until("the members have the same data", cluster.same)
    for watch in watches:
        watch.stop()
    for node in cluster:
        stop(node)


def test_no_reports(scenario, env, sanitizer, directory, monkeypatch):
    variable, hook = SANITIZERS[sanitizer]
    expect_instrumented(env.covey, variable, hook)
    # Leaks are not detected, because a server does not free its state before it exits.
    # Swift's thread sanitizer ignores `memcpy` and `free` by default. It cannot see reference counts, and would report the last release.
    monkeypatch.setenv(variable, "log_path=%s/report:detect_leaks=0" % directory)
    try:
        exercise(scenario.cluster(3, tls=True, flags={"covey": FLAGS}))
    finally:
        if reports := "".join(path.read_text(errors="replace") for path in pathlib.Path(directory).glob("report.*")):
            readable = subprocess.run(["swift", "demangle", "--simplified"], input=reports, capture_output=True, text=True, check=True)
            pytest.fail(readable.stdout, pytrace=False)
