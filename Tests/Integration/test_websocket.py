"""Tests the JSON gateway over WebSockets: requests, streams, protocol violations and random frames."""

import base64
import json
import random
import signal
import struct

import pytest

from harness.checks import expect
from harness.server import Server
from harness.websocket import BINARY, CLOSE, PING, PONG, TEXT, WebSocket, frame

pytestmark = pytest.mark.background


def b64(text):
    return base64.b64encode(text.encode()).decode()


@pytest.fixture
def server(env):
    return Server(env.server, [])


@pytest.fixture
def port(server):
    return server.client


def fill(port):
    """Writes a small and a large value."""
    for key, value in (("a", "1"), ("large", "x" * 1_000_000)):
        put = WebSocket(port, "/v3/kv/put")
        put.send(TEXT, json.dumps({"key": b64(key), "value": b64(value)}))
        put.expect_json()
        put.close()


def expect_serving(port):
    read = WebSocket(port, "/v3/kv/range")
    read.send(TEXT, '{"key":"YQ=="}')
    expect(read.expect_json()["count"] == "1", "the server still serves")


def test_handshakes(port):
    for what, status, socket in (
        ("another version", 400, WebSocket(port, "/v3/watch", version="12")), ("no key", 400, WebSocket(port, "/v3/watch", key="")),
        ("a short key", 400, WebSocket(port, "/v3/watch", key="AAAA")), ("a POST", 405, WebSocket(port, "/v3/watch", method="POST")),
        ("no gateway path", 200, WebSocket(port, "/health")),
    ):
        expect(socket.status == status, what, socket.head)
        if status >= 400:
            expect("Sec-WebSocket-Version: 13" in socket.head, "with the version", socket.head)
        socket.close()
    nowhere = WebSocket(port, "/v3/nothing")
    expect(nowhere.receive() == (TEXT, b"Not Found"), "an unknown path returns its error through the socket")
    nowhere.expect_close(1000)


def test_unary_calls(port):
    def call(path, *frames):
        socket = WebSocket(port, path)
        for one in frames:
            socket.socket.sendall(one)
        response = socket.expect_json()
        socket.expect_close(1000)
        return response

    response = call("/v3/kv/put", frame(TEXT, json.dumps({"key": b64("a"), "value": b64("1")})))
    expect(response["header"]["revision"] == "2", "a put", response)
    response = call("/v3/kv/range", frame(TEXT, '{"key":', final=False), frame(PING, "x")[:0], frame(0, '"YQ=="}'))
    expect(response["kvs"][0]["value"] == b64("1"), "a request in two frames", response)
    response = call("/v3/kv/range", frame(BINARY, '{"key":"YQ=="}'))
    expect(response["count"] == "1", "a binary request", response)
    expect(call("/v3/kv/range", frame(TEXT, '{"key":""}'))["code"] == 3, "an error")
    expect(call("/v3/kv/range", frame(TEXT, '{"key":'))["code"] == 3, "what is no JSON")
    large = b64("x" * 1_000_000)
    expect("header" in call("/v3/kv/put", frame(TEXT, json.dumps({"key": b64("large"), "value": large}))), "a large value")
    response = call("/v3/kv/range", frame(TEXT, json.dumps({"key": b64("large")})))
    expect(response["kvs"][0]["value"] == large, "comes back")
    early = WebSocket(port, "/v3beta/kv/range", early=frame(TEXT, '{"key":"YQ=="}'))
    expect(early.expect_json()["count"] == "1", "a request in the packet of the handshake")
    early.expect_close(1000)


def test_streams(port):
    fill(port)
    watch = WebSocket(port, "/v3/watch")
    watch.send(TEXT, json.dumps({"create_request": {"key": b64("w")}}))
    expect(watch.expect_json()["result"]["created"], "a watch")
    watch.send(PING, b"are you there")
    expect(watch.receive() == (PONG, b"are you there"), "a ping gets a pong")
    watch.send(PONG, b"")
    watch.send(TEXT, json.dumps({"create_request": {"key": b64("v"), "watch_id": "7"}}) + json.dumps({"progress_request": {}}))
    expect(watch.expect_json()["result"]["watch_id"] == "7", "a second watch is created")
    expect("header" in watch.expect_json()["result"], "the progress request in the same message gets a response")
    for i in range(3):
        put = WebSocket(port, "/v3/kv/put")
        put.send(TEXT, json.dumps({"key": b64("w"), "value": b64(str(i))}))
        put.expect_json()
        event = watch.expect_json()["result"]["events"][0]
        expect(event["kv"]["value"] == b64(str(i)), "an event", event)
        put.close()
    watch.send(CLOSE, struct.pack(">H", 1000) + b"bye")
    watch.expect_close(1000)

    wrong = WebSocket(port, "/v3/watch")
    wrong.send(TEXT, "nonsense")
    expect(wrong.expect_json()["code"] == 2, "a first message that is no JSON")
    wrong.expect_close(1000)
    wrong = WebSocket(port, "/v3/watch")
    wrong.send(TEXT, json.dumps({"create_request": {"key": b64("w")}}))
    wrong.expect_json()
    wrong.send(TEXT, "nonsense")
    expect(wrong.expect_json()["error"]["grpc_code"] == 3, "a later invalid message returns an error")
    wrong.expect_close(1000)

    alive = WebSocket(port, "/v3/lease/keepalive")
    for lease in ("7", "8"):
        alive.send(TEXT, json.dumps({"ID": lease}))
        expect(alive.expect_json()["result"]["ID"] == lease, "keepalives one after the other")
    alive.close()

    snapshot = WebSocket(port, "/v3/maintenance/snapshot")
    snapshot.send(TEXT, "{}")
    size = 0
    while True:
        opcode, payload = snapshot.receive()
        if opcode == CLOSE:
            break
        size += len(base64.b64decode(json.loads(payload)["result"]["blob"]))
    expect(size > 1_000_000 and size % 4096 == 32, "a snapshot, to its digest", size)

    observe = WebSocket(port, "/v3/election/observe")
    observe.send(TEXT, json.dumps({"name": b64("e")}))
    observe.send(TEXT, json.dumps({"name": b64("ignored")}))
    observe.send(PING, b"")
    expect(observe.receive() == (PONG, b""), "a stream in one direction stays open")
    observe.close()


def test_protocol_violations(port):
    fill(port)
    for what, code, data in (
        ("no mask", 1002, frame(TEXT, "{}", mask=False)), ("reserved bits", 1002, bytes([0xc1, 0x80, 0, 0, 0, 0])),
        ("an opcode", 1002, frame(3, "")), ("a continuation of nothing", 1002, frame(0, "x")),
        ("a message in a message", 1002, frame(TEXT, "{", final=False) + frame(TEXT, "}")),
        ("a ping in fragments", 1002, frame(PING, "", final=False)), ("a long ping", 1002, frame(PING, "x" * 126)),
        ("a length too long", 1002, bytes([0x81, 0xfe, 0, 1, 0, 0, 0, 0, 65])),
        ("a bad close code", 1002, frame(CLOSE, struct.pack(">H", 1005))), ("no UTF-8", 1007, frame(TEXT, b"\xff")),
        ("too much", 1009, bytes([0x81, 0xff]) + struct.pack(">Q", 1 << 40) + b"mask"),
        ("too much in fragments", 1009, frame(TEXT, " " * (5 << 20), final=False) + frame(0, " " * (5 << 20), final=False)),
    ):
        socket = WebSocket(port, "/v3/watch")
        try:
            socket.socket.sendall(data)
        except ConnectionError:
            pass  # The server closed the connection while the data was being sent.
        try:
            socket.expect_close(code)
        except ConnectionResetError:
            expect(what == "too much in fragments", what + " is refused")
        socket.close()
    expect_serving(port)


def send_random_frames(port, seed, rounds):
    """Sends valid, truncated, bit-flipped and random frames. The server may respond or close the connection."""
    rng = random.Random(seed)
    good = [frame(TEXT, json.dumps({"create_request": {"key": b64("n")}})), frame(PING, "p"), frame(TEXT, "{}"), frame(PONG, ""),
            frame(TEXT, '{"progress_request":{}}'), frame(TEXT, "[1,", final=False), frame(0, "2]"), frame(CLOSE, b"")]
    paths = ["/v3/watch", "/v3/kv/range", "/v3/lease/keepalive", "/v3/maintenance/snapshot", "/v3/election/observe"]
    for _ in range(rounds):
        data = bytearray(b"".join(rng.choice(good) for _ in range(rng.randint(1, 6))))
        for _ in range(rng.randint(0, 4)):
            at = rng.randrange(len(data))
            kind = rng.randrange(4)
            if kind == 0:
                data[at] ^= 1 << rng.randrange(8)
            elif kind == 1:
                data[at:at + rng.randint(1, 8)] = b""
            elif kind == 2:
                data[at:at] = rng.randbytes(rng.randint(1, 16))
            else:
                data = data[:at]
            if not data:
                break
        socket = WebSocket(port, rng.choice(paths), early=bytes(data[:rng.randrange(3)]))
        try:
            socket.socket.sendall(bytes(data))
            if rng.random() < 0.3:
                socket.socket.shutdown(1)
            elif rng.random() < 0.3:
                socket.socket.settimeout(0.02)
                while socket.socket.recv(65536):
                    pass
        except OSError:
            pass
        socket.close()


def resident(pid):
    with open("/proc/%d/statm" % pid) as file:
        return int(file.read().split()[1]) * 4096


def test_random_frames(server, port, options):
    """Afterwards the server still serves, and its memory has not grown."""
    fill(port)
    before = resident(server.process.pid)
    send_random_frames(port, options.seed, options.rounds or 300)
    expect_serving(port)
    expect(resident(server.process.pid) < before + (64 << 20), "the server's memory has not grown", (before, resident(server.process.pid)))
    expect_graceful_shutdown(server)


def test_shutdown_sends_a_close_frame(server):
    expect_graceful_shutdown(server)


def expect_graceful_shutdown(server):
    watch = WebSocket(server.client, "/v3/watch")
    watch.send(TEXT, json.dumps({"create_request": {"key": b64("w")}}))
    watch.expect_json()
    server.process.send_signal(signal.SIGTERM)
    watch.expect_close(1001)
    expect(server.process.wait(30) in (0, -signal.SIGTERM), "the server stops")
