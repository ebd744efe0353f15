#!/usr/bin/env python3
"""Tests the reads that I/O threads serve without the member's main thread. They are never older than an acknowledged write, and they
enforce the same permissions.

The tests check in the metrics that I/O threads did serve reads. test_faults.py and test_partitions.py also use I/O threads.
"""

import concurrent.futures
import copy
import json
import subprocess
import threading

from cluster import CLIENT_PORT, expect, scenario_main, until

LOOPS = {"covey": ["--io-threads", "3"]}
DENIED = "PERMISSION_DENIED etcdserver: permission denied"


def another_connection(node):
    other = copy.copy(node)
    other.channel, other.lock = None, threading.Lock()
    return other


def loop_reads(node):
    return node.metric("covey_loop_reads_total")


def until_a_loop_answers(node, **request):
    def answers():
        before = loop_reads(node)
        node.call("KV/Range", **request)
        return loop_reads(node) > before
    until("a further loop answers", answers)


def read_what_was_acknowledged(stage, size):
    c = stage.cluster(size, flags=LOOPS)
    nodes = list(c)

    def client(number):
        writer, reader = another_connection(nodes[number % size]), another_connection(nodes[(number + 1) % size])
        keys = [b"%d/%s" % (number, half) for half in (b"a", b"b")]
        for step in range(300):
            value = b"%d" % step
            revision = writer.call("KV/Txn", success=[{"request_put": dict(key=key, value=value)} for key in keys]).header.revision
            answer = reader.call("KV/Range", key=b"%d/" % number, range_end=b"%d0" % number)
            expect([pair.value for pair in answer.kvs] == [value] * 2 and answer.header.revision >= revision, "%s: %s" % (value, answer))
            if step % 50 == 49 and number == 0:
                writer.call("KV/Compact", revision=revision)
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(client, range(4)))
    for node in nodes:
        until_a_loop_answers(node, key=b"0/a")
    return "%d of 1200 reads were answered by further loops" % (sum(loop_reads(node) for node in nodes) - size)


def reads_of_one_member(stage):
    return read_what_was_acknowledged(stage, 1)


def reads_in_a_cluster(stage):
    return read_what_was_acknowledged(stage, 3)


def a_member_without_a_quorum_answers_only_what_may_be_old(stage):
    c = stage.cluster(3, flags=LOOPS)
    leader = c.leader()
    leader.put("a", "1")
    until_a_loop_answers(leader, key=b"a")
    for node in c.followers():
        node.pause()
    leader.refused(
        ["DEADLINE_EXCEEDED Deadline Exceeded", "DEADLINE_EXCEEDED context deadline exceeded", "UNAVAILABLE etcdserver: leader changed"],
        "KV/Range", key=b"a", seconds=1)
    expect(leader.get("a", serializable=True) == b"1", "a serializable read is answered")
    until("it has stepped down", lambda: leader.metric("etcd_server_has_leader") == 0)
    leader.refused("UNAVAILABLE etcdserver: no leader", "KV/Range", key=b"a", serializable=True, metadata=(("hasleader", "true"),))


def permissions_end_at_once(stage):
    node = stage.cluster(1, flags=LOOPS)[1]
    node.put("mine/a", "1")
    until_a_loop_answers(node, key=b"mine/a")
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
        until_a_loop_answers(node, **mine, **reader)
        node.refused(DENIED, "KV/Range", key=b"theirs", **reader)
        node.refused(DENIED, "KV/Range", key=b"mine/", range_end=b"\0", **reader)
        node.call("Auth/RoleRevokePermission", role="reader", **mine, **root)
        node.refused(DENIED, "KV/Range", **mine, **reader)
    node.call("Auth/RoleGrantPermission", name="reader", perm=dict(mine, permType=0), **root)
    until_a_loop_answers(node, **mine, **reader)
    node.call("Auth/UserChangePassword", name="reader", password="another", **root)
    for token in (reader, dict(metadata=(("token", "made up.1"),))):
        node.refused("UNAUTHENTICATED etcdserver: invalid auth token", "KV/Range", **mine, **token)


def json_over_http2(stage):
    """I/O threads also carry calls of the JSON gateway, and respect the client's flow control."""
    node = stage.cluster(1, flags=LOOPS)[1]
    for number in range(60):
        node.put(b"k%02d" % number, bytes(100_000))
    text = subprocess.run(
        ["curl", "-sS", "--max-time", "120", "--http2-prior-knowledge", "--noproxy", "*", "-d", '{"key":"aw==","range_end":"bA=="}',
         "http://%s:%d/v3/kv/range" % (node.host, CLIENT_PORT)], stdout=subprocess.PIPE, check=True).stdout
    expect(len(json.loads(text)["kvs"]) == 60, "all pairs arrive")


if __name__ == "__main__":
    scenario_main([
        reads_of_one_member, reads_in_a_cluster, a_member_without_a_quorum_answers_only_what_may_be_old, permissions_end_at_once,
        json_over_http2])
