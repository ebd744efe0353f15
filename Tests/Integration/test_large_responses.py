"""Checks that large responses, which Covey sends in chunks, equal etcd's byte for byte.

Both servers get the same random puts and deletes. Responses are compared as bytes, without the header. Watchers must receive a large
deletion as they do from etcd. Finally one range is read through a small flow-control window while keys are rewritten and compacted; it
must still reflect its own revision.
"""

import base64
import http.client
import json
import queue
import random
import socket
import struct

import grpc
import pytest

from harness.checks import expect
from harness.http2 import HTTP2
from harness.server import UNLIMITED, Server

pytestmark = pytest.mark.background

KV = "/etcdserverpb.KV/"
KEY, VERSION, CREATE, MOD, VALUE = range(5)
ASCEND, DESCEND = 1, 2
MEGABYTES = 3


class Client:
    def __init__(self, server, methods):
        self.channel = grpc.insecure_channel("127.0.0.1:%d" % server.client, options=UNLIMITED)
        self.methods = methods

    def call(self, method, **fields):
        request, response = self.methods[KV + method]
        return self.channel.unary_unary(
            KV + method, request_serializer=request.SerializeToString, response_deserializer=response.FromString)(
                request(**fields), timeout=120)

    def body(self, method="Range", **fields):
        """Returns the serialized response without its header."""
        request, _ = self.methods[KV + method]
        return without_header(self.channel.unary_unary(
            KV + method, request_serializer=request.SerializeToString, response_deserializer=bytes)(
                request(**fields), timeout=120))


def without_header(message):
    assert message[0] == 0x0a and message[1] < 0x80, message[:4]
    return message[2 + message[1]:]


EVERYTHING = {"key": base64.b64encode(b"k/").decode(), "range_end": base64.b64encode(b"k0").decode()}


def gateway(server, path="range", **fields):
    """Returns a response of the JSON gateway without its header."""
    connection = http.client.HTTPConnection("127.0.0.1", server.client, timeout=60)
    connection.request("POST", "/v3/kv/" + path, json.dumps(fields))
    response = json.loads(connection.getresponse().read())
    connection.close()
    del response["header"]
    return response


def reads(everything, more):
    """Builds a transaction of ranges, some of them nested."""
    ranges = [{"request_range": dict(everything, **one)} for one in more]
    return {"success": [ranges[0], {"request_txn": {"success": ranges[1:]}}, ranges[-1]]}


def fill(clients, methods, seed, megabytes):
    """Sends the same writes to all servers, one per revision, so that every sort order is deterministic."""
    rng = random.Random(seed)
    written, keys = 0, []
    while written < megabytes << 20:
        size = rng.choice([0, 20, 300, 1000, 1000, 4000, 70_000])
        key = b"k/%08x" % rng.randrange(1 << 32)
        value = rng.randbytes(8) + bytes(size)
        keys.append(key)
        written += size + 60
        for client in clients:
            client.call("Put", key=key, value=value)
        if rng.random() < 0.1:
            again, value = rng.choice(keys), rng.randbytes(500)
            for client in clients:
                client.call("Put", key=again, value=value)
        if rng.random() < 0.05:
            gone = rng.choice(keys)
            for client in clients:
                client.call("DeleteRange", key=gone)


def read_slowly(server, methods, step, between, **fields):
    """Reads a range with a flow-control window of `step` bytes, and calls `between` after every 100 frames."""
    request, _ = methods[KV + "Range"]
    with HTTP2(socket.create_connection(("127.0.0.1", server.client), timeout=60), settings={4: step}) as connection:
        stream = connection.open(KV + "Range")
        connection.send(connection.DATA, connection.END_STREAM, stream, connection.message(request(**fields).SerializeToString()))
        body, frames = bytearray(), 0
        while True:
            frame = connection.read()
            if frame is None:
                raise RuntimeError("the connection ended after %d bytes" % len(body))
            kind, flags, _, payload = frame
            if kind == connection.DATA:
                body += payload
                frames += 1
                if payload:
                    more = struct.pack(">I", len(payload))
                    connection.socket.sendall(
                        connection.frame(connection.WINDOW, 0, 0, more) + connection.frame(connection.WINDOW, 0, stream, more))
                if frames % 100 == 0:
                    between(frames // 100)
            if kind == connection.RESET:
                raise RuntimeError("reset after %d bytes" % len(body))
            if kind == connection.HEADERS:
                trailers = payload
            if flags & connection.END_STREAM and kind in (connection.DATA, connection.HEADERS):
                break
    length = struct.unpack(">I", body[1:5])[0]
    if body[0] != 0 or length != len(body) - 5:
        raise RuntimeError("a message of %d bytes announced %d; %s" % (len(body) - 5, length, trailers))
    return without_header(bytes(body[5:])), frames


def watched_deletions(client, keys):
    """Deletes `keys` keys in one request. Returns the events and the number of messages of each watcher on one stream."""
    request, response = client.methods["/etcdserverpb.Watch/Watch"]
    for start in range(0, keys, 100):
        puts = [{"request_put": {"key": b"w/%050d" % i, "value": b"%050d" % i}} for i in range(start, start + 100)]
        client.call("Txn", success=puts)
    requests, received, messages = queue.Queue(), {}, {}
    stream = client.channel.stream_stream(
        "/etcdserverpb.Watch/Watch", request_serializer=request.SerializeToString, response_deserializer=response.FromString)(
            iter(requests.get, None), timeout=300)
    everything = dict(key=b"w/", range_end=b"w0")
    revision = client.call("Range", key=b"x").header.revision
    kinds = [{}, {}, {"fragment": True}, {"prev_kv": True}, {"fragment": True, "prev_kv": True}, {"key": b"w/%050d" % 7, "range_end": b""}]
    for number, kind in enumerate(kinds):
        requests.put(request(create_request=dict(dict(everything, watch_id=number + 1), **kind)))
        next(stream)
    client.call("DeleteRange", **everything)
    # This watcher starts at a past revision while the others are still receiving their events.
    requests.put(request(create_request=dict(everything, watch_id=len(kinds) + 1, start_revision=revision + 1)))
    wanted = dict.fromkeys(range(1, len(kinds) + 2), keys)
    wanted[len(kinds)] = 1
    while any(len(received.get(number, [])) < count for number, count in wanted.items()):
        message = next(stream)
        received.setdefault(message.watch_id, []).extend(event.SerializeToString() for event in message.events)
        messages[message.watch_id] = messages.get(message.watch_id, 0) + (1 if message.events else 0)
    requests.put(None)
    return received, messages


@pytest.mark.qualify("compatibility")
def test_large_responses_match_etcd(env, options, etcd35):
    methods = env.methods
    servers = [Server(env.server, []), Server(etcd35 + "/etcd", [])]
    clients = [Client(server, methods) for server in servers]
    fill(clients, methods, options.seed, MEGABYTES)
    revision = clients[0].call("Range", key=b"x").header.revision
    expect(revision == clients[1].call("Range", key=b"x").header.revision, "both are at one revision")
    everything = dict(key=b"k/", range_end=b"k0")
    for more in [
            {}, {"serializable": True}, {"limit": 10 ** 6}, {"limit": 700}, {"keys_only": True}, {"revision": revision // 2},
            {"revision": revision // 2, "limit": 400}, {"revision": revision // 2, "keys_only": True},
            {"sort_order": DESCEND}, {"sort_order": DESCEND, "sort_target": MOD}, {"sort_target": CREATE},
            {"sort_order": ASCEND, "sort_target": VALUE, "limit": 900}, {"min_mod_revision": revision // 3},
            {"max_create_revision": revision // 2, "limit": 600}, {"range_end": b"\0"}]:
        ours, theirs = (client.body(**dict(everything, **more)) for client in clients)
        expect(ours == theirs, "the same %d bytes for %s" % (len(theirs), more), (len(ours), ours[:200], theirs[:200]))

    for more in [{}, {"limit": 500}, {"sort_order": "DESCEND"}, {"keys_only": True}, {"revision": revision // 2}]:
        ours, theirs = (gateway(server, **dict(EVERYTHING, **more)) for server in servers)
        expect(ours == theirs and len(theirs["kvs"]) > 100, "the same JSON for %s" % more, (str(ours)[:300], str(theirs)[:300]))

    for more in [[{}], [{"limit": 3}, {}, {"revision": revision // 2}], [{"keys_only": True}, {"sort_order": DESCEND}, {"limit": 200}]]:
        ours, theirs = (client.body("Txn", **reads(everything, more)) for client in clients)
        expect(ours == theirs, "the same %d bytes for a transaction of %s" % (len(theirs), more), (len(ours), ours[:200], theirs[:200]))
        ours, theirs = (gateway(server, "txn", **reads(EVERYTHING, more)) for server in servers)
        expect(ours == theirs, "the same transaction in JSON", (str(ours)[:300], str(theirs)[:300]))

    # The ranges in this transaction are streamed after its later writes have been applied, and must not see them.
    some = dict(key=b"k/4", range_end=b"k/c")
    writes = [
        {"request_range": everything}, {"request_put": dict(key=b"k/0", value=b"new")}, {"request_range": everything},
        {"request_delete_range": dict(some, prev_kv=True)}, {"request_range": dict(everything, sort_order=DESCEND)},
        {"request_put": dict(key=b"k/1", value=b"last", prev_kv=True)}]
    exist = dict(everything, result="GREATER", target="VERSION", version=0)
    ours, theirs = (client.body("Txn", compare=[exist], success=writes) for client in clients)
    expect(ours == theirs, "the same %d bytes for a transaction that writes" % len(theirs), (len(ours), ours[:200], theirs[:200]))
    ours, theirs = (client.body("DeleteRange", key=b"k/c", range_end=b"k0", prev_kv=True) for client in clients)
    expect(ours == theirs, "the same %d bytes of deleted pairs" % len(theirs), (len(ours), ours[:200], theirs[:200]))
    fill(clients, methods, options.seed + 1, MEGABYTES)

    ours, theirs = (watched_deletions(client, 20_000) for client in clients)
    expect(ours[0] == theirs[0], "watchers receive the same deletions", {number: len(events) for number, events in ours[0].items()})
    expect(ours[1] == theirs[1], "in as many messages", (ours[1], theirs[1]))

    whole = clients[1].body(**everything)
    client = clients[0]
    first = [kv.key for kv in client.call("Range", keys_only=True, limit=300, **everything).kvs]

    def keep_writing(round):
        key = first[round % len(first)]
        client.call("Put", key=key, value=b"new")
        client.call("DeleteRange", key=first[-1 - round % len(first)])
        if round % 10 == 5:
            client.call("Compact", revision=client.call("Range", key=b"x").header.revision)

    slow, frames = read_slowly(servers[0], methods, 900, keep_writing, **everything)
    expect(slow == whole, "a range read slowly is that of its revision", (len(slow), len(whole)))
    expect(frames > len(whole) // 900, "through small windows")
    now = client.call("Range", key=b"x").header.revision
    client.call("Compact", revision=now, physical=True)
    expect(client.body(**everything) != whole, "the store changed meanwhile")
