"""Connection attacks: an unauthenticated client must not exhaust file descriptors, memory for partial messages, or CPU time."""

import http.client
import json
import socket
import struct

import grpc
import pytest

from harness.adversary import attack
from harness.checks import expect
from harness.cluster import PEER_PORT
from harness.http2 import HTTP2

pytestmark = [pytest.mark.background, pytest.mark.thorough]

RANGE = "/etcdserverpb.KV/Range"
PUT = "/etcdserverpb.KV/Put"
WATCH = "/etcdserverpb.Watch/Watch"


def try_send(connection, data):
    """Returns whether the server accepted the data."""
    try:
        connection.sendall(data)
        return True
    except OSError:
        return False


def put_on_new_connection(victim, value=b"1"):
    """Opens a new connection and puts a key."""
    with grpc.insecure_channel("%s:%d" % (victim.host, victim.port)) as channel:
        call = channel.unary_unary(PUT)
        return call(b"\x0a\x08newcomer\x12" + varint(len(value)) + value, timeout=30)


def varint(value):
    out = bytearray()
    while value >= 128:
        out.append(value % 128 + 128)
        value //= 128
    return bytes(out + bytes([value]))


@attack(memory_max=60, descriptors=400)
def test_idle_connections(victim):
    """Idle connections lock out no client, and leave file descriptors for the WAL and for peers."""
    held = []
    try:
        for index in range(600):
            connection = socket.socket()
            connection.settimeout(20)
            connection.connect((victim.host, PEER_PORT if index % 4 == 3 else victim.port))
            if index % 3 == 1:
                try_send(connection, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + HTTP2.frame(4, 0, 0))
            held.append(connection)
            if index % 100 == 99:
                put_on_new_connection(victim)
        put_on_new_connection(victim)
        open_now = victim.descriptors()
        expect(open_now <= 400 - 44, "descriptors are left for the log and the members; %d of 400 are open" % open_now)
        return "%d descriptors open of 400" % open_now
    finally:
        for connection in held:
            connection.close()


@attack(memory_max=60, descriptors=400)
def test_busy_connections(victim):
    """Connections with open calls do not lock out clients from other addresses."""
    held = []
    try:
        for index in range(500):
            connection = socket.socket()
            connection.bind(("127.0.0.77", 0))
            connection.settimeout(20)
            held.append(connection)
            try:
                connection.connect((victim.host, victim.port))
                HTTP2(connection).open(WATCH)
            except OSError:
                pass  # The server may reject the attacker, but no other client.
            if index % 100 == 99:
                put_on_new_connection(victim)
        expect(victim.descriptors() <= 400 - 44, "descriptors are left")
    finally:
        for connection in held:
            connection.close()


@attack(memory_max=80)
def test_unfinished_messages(victim):
    """One client's partial messages do not use up the memory budget of other clients."""
    chunk = b"\0" + struct.pack(">I", 1_500_000) + bytes(16_379)
    with victim.http2() as connection:
        streams = [connection.open(PUT) for _ in range(300)]
        more = HTTP2.frame(0, 0, 0, bytes(16_384))
        sent = 0
        for stream in streams:
            frames = HTTP2.frame(0, 0, stream, chunk)
            frames += b"".join(more[:5] + struct.pack(">I", stream) + more[9:] for _ in range(59))
            if not try_send(connection.socket, frames):
                break
            sent += len(frames)
            if stream % 100 == 1:
                put_on_new_connection(victim, bytes(200_000))
        put_on_new_connection(victim, bytes(1_000_000))
    return "%d MB were sent" % (sent >> 20)


@attack(memory_max=350)
def test_unfinished_bodies(victim):
    """HTTP/1.1 bodies that never end use a bounded amount of memory."""
    held = []
    try:
        for index in range(150):
            connection = victim.socket()
            held.append(connection)
            if index % 3:
                head = b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 3900000\r\n\r\n"
            else:
                # Open a WebSocket and start a message on it.
                try_send(connection, b"GET /v3/kv/put HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"
                     b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n")
                expect(b" 101 " in connection.recv(1000), "a WebSocket opens")
                head = b"\x81\xff" + struct.pack(">Q", 3_900_000) + bytes(4)
            try_send(connection, head + bytes(3_800_000))
        put_on_new_connection(victim, bytes(1_000_000))
        return "%d connections" % len(held)
    finally:
        for connection in held:
            connection.close()


@attack(memory_max=1400)
def test_unread_responses(victim):
    """Unread responses use a bounded amount of memory, however many connections request them."""
    victim.put(b"large", bytes(900_000))
    request = HTTP2.message(b"\x0a\x05large")
    held = []
    try:
        for _ in range(25):
            connection = victim.http2()
            held.append(connection)
            for _ in range(60):
                try:
                    stream = connection.open(RANGE)
                    connection.send(HTTP2.DATA, HTTP2.END_STREAM, stream, request)
                except OSError:
                    break
        # Give the server time to produce all responses.
        for _ in range(100):
            put_on_new_connection(victim)
    finally:
        for connection in held:
            connection.socket.close()


@attack(memory_max=150)
def test_repeated_header_fields(victim):
    """Headers that repeatedly refer to a large HPACK entry cost their encoded size, not their decoded size."""
    with victim.http2() as connection:
        large = HTTP2.field("x-large", b"a" * 3_900, 0x40)
        stream = connection.next
        connection.next += 2
        connection.send(HTTP2.HEADERS, HTTP2.END_HEADERS, stream, HTTP2.head(WATCH) + large)
        block = HTTP2.head(WATCH) + b"\xbe" * 15
        sent = 0
        for _ in range(200):
            frames = b""
            for _ in range(100):
                frames += HTTP2.frame(HTTP2.HEADERS, HTTP2.END_HEADERS, connection.next, block)
                connection.next += 2
            if not try_send(connection.socket, frames):
                break
            sent += len(frames)
        put_on_new_connection(victim)
        return "%.1f MB were sent" % (sent / 1e6)


@attack(memory_max=250)
def test_open_streams(victim):
    """Streams that are opened and abandoned use a bounded amount of memory."""
    with victim.http2() as connection:
        connection.socket.settimeout(5)
        head = HTTP2.head(PUT)
        sent = 0
        for _ in range(300):
            frames = bytearray()
            for _ in range(1000):
                frames += HTTP2.frame(HTTP2.HEADERS, HTTP2.END_HEADERS, connection.next, head)
                connection.next += 2
            if not try_send(connection.socket, frames):
                break
            sent += 1000
        put_on_new_connection(victim)
        return "%d streams were asked for" % sent


@attack(memory_max=100)
def test_settings_flood(victim):
    """A flood of SETTINGS frames does not keep the server busy."""
    with victim.http2() as connection:
        for _ in range(5000):
            connection.open(WATCH)
        sent = 0
        for index in range(20_000):
            if not try_send(connection.socket, HTTP2.frame(4, 0, 0, struct.pack(">HI", 4, 65_535 + index % 2))):
                break
            sent += 1
        put_on_new_connection(victim)
        return "%d changes were taken" % sent


@attack(memory_max=150)
def test_large_posts(victim):
    """JSON that is slow to parse does not block other clients."""
    responses = set()
    for index in range(10):
        # Alternate between invalid base64 (too much padding) and a value of nearly the maximum size.
        text = (b"Yg==", 900_000) if index % 2 else (b"YmJi", 480_000)
        body = b'{"key":"YQ==","value":"' + text[0] * text[1] + b'"}'
        with victim.socket() as connection:
            try_send(connection, b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % len(body) + body)
            responses.add(connection.recv(12)[9:].decode())
    put_on_new_connection(victim)
    expect(responses == {"200", "400"}, "responded with " + " ".join(sorted(responses)))


def post(victim, path, token="", **fields):
    """Sends a request to the JSON gateway. Returns the status and the decoded response."""
    connection = http.client.HTTPConnection(victim.host, victim.port, timeout=20)
    connection.request("POST", "/v3/" + path, json.dumps(fields), {"Authorization": token} if token else {})
    response = connection.getresponse()
    return response.status, json.loads(response.read())


@attack(memory_max=30, refusals=("user name is empty",))
def test_unauthenticated_posts(victim):
    """With authentication on, large JSON bodies of unauthenticated clients are rejected without being read."""
    post(victim, "auth/user/add", name="root", password="p")
    post(victim, "auth/user/grant", user="root", role="root")
    expect(post(victim, "auth/enable")[0] == 200, "authentication is on")
    token = post(victim, "auth/authenticate", name="root", password="p")[1]["token"]
    try:
        for name, status in (("", b"400"), ("Authorization: nobody.1\r\n", b"401"), ("Authorization: %s\r\n" % token, b"")):
            with victim.socket() as connection:
                try_send(connection, b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\n%sContent-Length: 3000000\r\n\r\n" % name.encode())
                connection.settimeout(20 if status else 0.5)
                try:
                    expect(connection.recv(12)[9:] == status, "%r is rejected immediately" % name)
                except TimeoutError:
                    expect(not status, "%r is rejected immediately" % name)
        expect(post(victim, "kv/put", token, key="YQ==", value="Yg==")[0] == 200, "a client with a token is served")
    finally:
        expect(post(victim, "auth/disable", token)[0] == 200, "authentication is off again")
