"""Attacks with unusually large amounts of work and data."""

import os
import time

import grpc
import pytest

from harness.adversary import attack
from harness.checks import expect
from harness.cluster import error_text, until

pytestmark = [pytest.mark.background, pytest.mark.thorough]

FULL = "RESOURCE_EXHAUSTED etcdserver: mvcc: database space exceeded"


def fill(victim, count, prefix=b"/many/", size=10):
    """Writes `count` keys in transactions."""
    for start in range(0, count, 1000):
        txn = victim.node.type("KV/Txn")()
        for number in range(start, min(start + 1000, count)):
            put = txn.success.add().request_put
            put.key, put.value = prefix + b"%09d" % number, b"v" * size
        victim.call("KV/Txn", message=txn, seconds=60)


@attack(size=3, flags=["--max-txn-ops", "1000", "--election-timeout", "500"], memory_max=400, alone=True)
def test_large_delete(victim):
    """A delete that takes longer than the election timeout does not cause an election."""
    leader = victim.cluster.leader()
    fill(victim, 300_000)
    term = leader.status().raftTerm
    began = time.monotonic()
    response = leader.call("KV/DeleteRange", key=b"/many/", range_end=b"/many0", seconds=120)
    took = time.monotonic() - began
    expect(response.deleted == 300_000, "%d keys are deleted" % response.deleted)
    applied = leader.status().raftAppliedIndex
    for node in victim.cluster:
        until("%s has applied it" % node.name, lambda: node.status().raftAppliedIndex >= applied, 60)
        expect(node.status().raftTerm == term, "%s is still in term %d" % (node.name, term))
        expect(node.call("KV/Range", key=b"/many/", range_end=b"/many0", serializable=True, count_only=True, seconds=60).count == 0,
               "%s has none of the keys" % node.name)
    return "it took %.1f s, with an election timeout of 0.5 s" % took


@attack(flags=["--quota-backend-bytes", str(48 << 20)], refusals=[FULL], memory_max=150)
def test_unread_snapshot(victim):
    """An unread snapshot makes the store grow, and the quota limits that growth."""
    for number in range(40):
        victim.put(b"large/%d" % number, os.urandom(200_000))
    with victim.http2() as connection:
        stream = connection.open("/etcdserverpb.Maintenance/Snapshot")
        connection.send(connection.DATA, connection.END_STREAM, stream, connection.message(b""))
        until("the store is read", lambda: victim.node.metric("etcd_mvcc_db_open_read_transactions") > 0)
        written = 0
        try:
            # Overwrite the same keys with up to ten times the quota, compacting old revisions.
            while written < 480 << 20:
                for number in range(40):
                    response = victim.put(b"large/%d" % number, os.urandom(200_000), seconds=30)
                    written += 200_000
                victim.call("KV/Compact", revision=response.header.revision, physical=True, seconds=30)
            raise AssertionError
        except grpc.RpcError as error:
            expect(error_text(error) == FULL, "the quota ends it, not %s" % error_text(error))
        except AssertionError:
            expect(False, "the quota ends it before ten times as much is written")
        size = victim.node.metric("etcd_mvcc_db_total_size_in_bytes")
        expect(size < 2 * (48 << 20), "the file is at most twice as large as the quota, not %d MB" % (size / 1e6))
    until("nobody reads any more", lambda: victim.node.metric("etcd_mvcc_db_open_read_transactions") == 0)
    victim.call("Maintenance/Alarm", action=2, memberID=victim.node.id, alarm=1)
    return "refused after %d MB, with a file of %d MB" % (written / 1e6, size / 1e6)
