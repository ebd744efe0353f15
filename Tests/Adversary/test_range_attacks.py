"""Attacks by clients that request large ranges and do not read the responses."""

import socket
import struct

import pytest

from harness.adversary import attack
from harness.checks import expect
from harness.cluster import CLIENT_PORT

pytestmark = [pytest.mark.background, pytest.mark.thorough]

DESCEND, BY_REVISION = 2, 3


def fill(victim, megabytes):
    """Writes values of 1 kB, 100 per transaction."""
    for first in range(0, megabytes * 1000, 100):
        request = victim.node.type("KV/Txn")()
        for i in range(first, first + 100):
            put = request.success.add().request_put
            put.key, put.value = b"list/%06d" % i, bytes(1000)
        victim.call("KV/Txn", message=request, seconds=60)


def request_ranges(victim, connection, count, **fields):
    """Requests all keys `count` times, without extending the initial flow-control window of 64 kB."""
    request = victim.node.type("KV/Range")(key=b"list/", range_end=b"list0", **fields).SerializeToString()
    for _ in range(count):
        stream = connection.open("/etcdserverpb.KV/Range")
        connection.send(connection.DATA, connection.END_STREAM, stream, connection.message(request))


@attack(memory_max=150)
def test_unread_ranges(victim):
    """An unread range response uses some tens of kilobytes, regardless of its length."""
    fill(victim, 10)
    victim.reset_peak()
    connections = [victim.http2() for _ in range(10)]
    for connection in connections:
        request_ranges(victim, connection, 40)
    for connection in connections:
        got = 0
        while got < 65535:
            kind, _, _, payload = connection.read()
            got += len(payload) if kind == connection.DATA else 0
    text = "400 lists of 10 MB under way"
    for connection in connections:
        connection.socket.close()
    return text


@attack(memory_max=400)
def test_sorted_ranges(victim):
    """Sorted ranges share a memory budget, and requests that exceed it are rejected."""
    fill(victim, 50)
    victim.reset_peak()
    connections, refused = [victim.http2() for _ in range(10)], 0
    for connection in connections:
        request_ranges(victim, connection, 40, sort_order=DESCEND, sort_target=BY_REVISION)
    for connection in connections:
        # The headers of a response arrive once it is sorted.
        begun = set()
        connection.socket.settimeout(300)
        while len(begun) < 40:
            kind, flags, stream, _ = connection.read()
            if kind == connection.HEADERS:
                begun.add(stream)
                refused += flags & connection.END_STREAM
    for connection in connections:
        connection.socket.close()
    expect(refused < 400, "some are served")
    return "of 400 sorted lists of 50,000 keys %d were refused" % refused


@attack(memory_max=100)
def test_stalled_range_does_not_block_compaction(victim):
    """A compaction waits for active readers, but not indefinitely for a stalled one."""
    fill(victim, 4)
    with victim.http2() as connection:
        request_ranges(victim, connection, 1)
        body = b""
        while not body:
            kind, _, _, payload = connection.read()
            body += payload if kind == connection.DATA else b""
        fill(victim, 4)
        revision = victim.put(b"x", b"1").header.revision
        victim.call("KV/Compact", revision=revision, physical=True, seconds=60)
        # The queued data arrives first, then the status.
        connection.socket.sendall(b"".join(
            connection.frame(connection.WINDOW, 0, stream, struct.pack(">I", 1 << 24)) for stream in (0, 1)))
        while True:
            kind, flags, _, payload = connection.read()
            body += payload if kind == connection.DATA else b""
            if kind == connection.HEADERS and flags & connection.END_STREAM:
                break
        announced = struct.unpack(">I", body[1:5])[0]
        expect(len(body) - 5 == announced or b"read too slowly" in payload, "the list ends whole or with its reason: %r" % payload)
        return "%d of %d bytes came" % (len(body) - 5, announced)


@attack(memory_max=100)
def test_stalled_json_range_does_not_block_compaction(victim):
    fill(victim, 20)
    body = b'{"key":"AA==","range_end":"AA=="}'
    with socket.create_connection((victim.node.host, CLIENT_PORT)) as connection:
        connection.sendall(b"POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        expect(connection.recv(12).endswith(b"200"), "the response begins")
        fill(victim, 20)
        victim.call("KV/Compact", revision=victim.put(b"x", b"1").header.revision, physical=True, seconds=60)
    return "the compaction ended"
