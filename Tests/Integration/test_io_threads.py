"""Tests the reads that I/O threads serve without the member's main thread. They are never older than an acknowledged write, and they
enforce the same permissions.

The tests check in the metrics that I/O threads did serve reads. test_faults.py and test_partitions.py also use I/O threads.
"""

import concurrent.futures
import contextlib
import copy
import json
import socket
import subprocess
import threading

import pytest

from harness.checks import expect
from harness.cluster import CLIENT_PORT, until

pytestmark = pytest.mark.thorough

IO_THREADS = {"covey": ["--io-threads", "3"]}
DENIED = "PERMISSION_DENIED etcdserver: permission denied"


def another_connection(node):
    other = copy.copy(node)
    other.channel, other.lock = None, threading.Lock()
    return other


def io_thread_reads(node):
    return node.metric("covey_io_thread_reads_total")


def until_an_io_thread_serves(node, **request):
    def is_served():
        before = io_thread_reads(node)
        node.call("KV/Range", **request)
        return io_thread_reads(node) > before
    until("an I/O thread serves the read", is_served)


def read_what_was_acknowledged(scenario, size):
    c = scenario.cluster(size, flags=IO_THREADS)
    nodes = list(c)

    def client(number):
        writer, reader = another_connection(nodes[number % size]), another_connection(nodes[(number + 1) % size])
        keys = [b"%d/%s" % (number, half) for half in (b"a", b"b")]
        for step in range(300):
            value = b"%d" % step
            revision = writer.call("KV/Txn", success=[{"request_put": dict(key=key, value=value)} for key in keys]).header.revision
            response = reader.call("KV/Range", key=b"%d/" % number, range_end=b"%d0" % number)
            expect(
                [pair.value for pair in response.kvs] == [value] * 2 and response.header.revision >= revision, "%s: %s" % (value, response))
            if step % 50 == 49 and number == 0:
                writer.call("KV/Compact", revision=revision)
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(client, range(4)))
    for node in nodes:
        until_an_io_thread_serves(node, key=b"0/a")
    return "%d of 1200 reads were served by I/O threads" % (sum(io_thread_reads(node) for node in nodes) - size)


@pytest.mark.parametrize("tls", [False, True])
def test_connections_are_assigned_before_their_first_call(scenario, tls):
    node = scenario.cluster(1, flags=IO_THREADS, tls=tls)[1]
    node.put("a", "1")
    before = node.metric("covey_io_thread_connections")
    clients = [another_connection(node) for _ in range(6)]
    for count, client in enumerate(clients, 1):
        client.put("large", bytes([count]) * 1_000_000)
        expect(client.get("large") == bytes([count]) * 1_000_000, "the value is intact")
        expect(node.metric("covey_io_thread_connections") == before + count, "an I/O thread has the connection")
    for client in clients:
        client.channel.close()
    until("the connections are released", lambda: node.metric("covey_io_thread_connections") == before)


@pytest.mark.parametrize("flags", [[], ["--io-threads", "1"]])
def test_the_pytest_option_is_only_a_default(scenario, options, flags):
    node = scenario.cluster(1, flags={"covey": flags})[1]
    node.put("a", "1")
    assert (node.metric("covey_io_thread_connections") > 0) == (not flags and (options.io_threads or 0) > 1)


def test_idle_connections_on_io_threads_free_their_descriptors(scenario):
    cluster = scenario.unstarted(1, flags=IO_THREADS)
    cluster.network.command_prefix = lambda _: ["prlimit", "--nofile=150"]
    node = cluster.start()[1]
    with contextlib.ExitStack() as held:
        for number in range(300):
            connection = held.enter_context(socket.create_connection((node.host, CLIENT_PORT), timeout=60))
            connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            expect(connection.recv(1), "connection %d is served" % number)


def test_reads_of_one_member(scenario):
    print(read_what_was_acknowledged(scenario, 1))


def test_reads_in_a_cluster(scenario):
    print(read_what_was_acknowledged(scenario, 3))


def test_only_serializable_reads_without_a_quorum(scenario):
    c = scenario.cluster(3, flags=IO_THREADS)
    leader = c.leader()
    leader.put("a", "1")
    until_an_io_thread_serves(leader, key=b"a")
    for node in c.followers():
        node.pause()
    leader.refused(
        ["DEADLINE_EXCEEDED Deadline Exceeded", "DEADLINE_EXCEEDED context deadline exceeded", "UNAVAILABLE etcdserver: leader changed"],
        "KV/Range", key=b"a", seconds=1)
    expect(leader.get("a", serializable=True) == b"1", "a serializable read is served")
    until("the leader has stepped down", lambda: leader.metric("etcd_server_has_leader") == 0)
    leader.refused("UNAVAILABLE etcdserver: no leader", "KV/Range", key=b"a", serializable=True, metadata=(("hasleader", "true"),))


def test_revoked_permissions_apply_immediately(scenario):
    node = scenario.cluster(1, flags=IO_THREADS)[1]
    node.put("mine/a", "1")
    until_an_io_thread_serves(node, key=b"mine/a")
    for name in ("root", "reader"):
        node.call("Auth/UserAdd", name=name, password="secret")
        node.call("Auth/RoleAdd", name=name)
        node.call("Auth/UserGrantRole", user=name, role=name)
    mine = dict(key=b"mine/", range_end=b"mine0")
    node.call("Auth/AuthEnable")
    node.refused("INVALID_ARGUMENT etcdserver: user name is empty", "KV/Range", key=b"mine/a")

    def login(name):
        return dict(metadata=(("token", node.call("Auth/Authenticate", name=name, password="secret").token),))
    root, reader = login("root"), login("reader")
    node.call("KV/Put", key=b"theirs", value=b"2", **root)
    for _ in range(10):
        node.call("Auth/RoleGrantPermission", name="reader", perm=dict(mine, permType=0), **root)
        until_an_io_thread_serves(node, **mine, **reader)
        node.refused(DENIED, "KV/Range", key=b"theirs", **reader)
        node.refused(DENIED, "KV/Range", key=b"mine/", range_end=b"\0", **reader)
        node.call("Auth/RoleRevokePermission", role="reader", **mine, **root)
        node.refused(DENIED, "KV/Range", **mine, **reader)
    node.call("Auth/RoleGrantPermission", name="reader", perm=dict(mine, permType=0), **root)
    until_an_io_thread_serves(node, **mine, **reader)
    node.call("Auth/UserChangePassword", name="reader", password="another", **root)
    for token in (reader, dict(metadata=(("token", "made up.1"),))):
        node.refused("UNAUTHENTICATED etcdserver: invalid auth token", "KV/Range", **mine, **token)


def test_json_over_http2(scenario):
    """I/O threads also carry calls of the JSON gateway, and respect the client's flow control."""
    node = scenario.cluster(1, flags=IO_THREADS)[1]
    for number in range(60):
        node.put(b"k%02d" % number, bytes(100_000))
    text = subprocess.run(
        ["curl", "-sS", "--max-time", "120", "--http2-prior-knowledge", "--noproxy", "*", "-d", '{"key":"aw==","range_end":"bA=="}',
         "http://%s:%d/v3/kv/range" % (node.host, CLIENT_PORT)], stdout=subprocess.PIPE, check=True).stdout
    expect(len(json.loads(text)["kvs"]) == 60, "all pairs arrive")
