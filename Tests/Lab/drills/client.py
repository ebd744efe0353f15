"""A blocking gRPC client for one member. The JSON gateway is not used, because it refuses client certificates when authentication is on.
Neither is grpcio, whose background threads would not follow the caller into a lab's network namespace."""

import ctypes
import socket
import ssl
import struct
from collections import defaultdict

from harness.http2 import HTTP2

WINDOW_MAX, WINDOW_DEFAULT, FRAME_MAX = (1 << 31) - 1, 65_535, 16_384
INITIAL_WINDOW_SIZE = 4
AGENT_PORT = 2378


class CallError(ValueError):
    """The server has responded with an error. A failed connection raises OSError instead."""


def encode(*fields):
    """Encodes (number, value) pairs as a protobuf message. A value is an integer or bytes."""
    def varint(value):
        return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)

    return b"".join(
        varint(number << 3) + varint(value) if isinstance(value, int) else varint(number << 3 | 2) + varint(len(value)) + value
        for number, value in fields)


class Message:
    """A decoded protobuf message whose fields are integers or bytes."""

    def __init__(self, data):
        self.fields, position = defaultdict(list), 0

        def varint():
            nonlocal position
            value = shift = 0
            while True:
                byte, position = data[position], position + 1
                value, shift = value | (byte & 127) << shift, shift + 7
                if byte < 128:
                    return value

        while position < len(data):
            tag, value = varint(), varint()
            if tag & 7 == 2:
                value, position = data[position:position + value], position + value
            elif tag & 7:
                raise CallError(f"unexpected wire type {tag & 7}")
            self.fields[tag >> 3].append(value)

    def get(self, number, default=0):
        return (self.fields[number] or [default])[-1]

    def messages(self, number):
        return [Message(value) for value in self.fields[number]]

    @property
    def header(self):
        header = Message(self.get(1, b""))
        return {"cluster_id": header.get(1), "member_id": header.get(2), "revision": header.get(3)}


class HeaderDecoder:
    """Decodes one connection's HPACK blocks with libnghttp2, on which Covey depends anyway."""

    class Field(ctypes.Structure):
        _fields_ = [
            ("name", ctypes.c_void_p), ("value", ctypes.c_void_p), ("name_length", ctypes.c_size_t), ("value_length", ctypes.c_size_t),
            ("flags", ctypes.c_uint8)]

    FINAL, EMIT = 1, 2

    def __init__(self):
        self.inflater, self.library = ctypes.c_void_p(), ctypes.CDLL("libnghttp2.so.14")
        self.library.nghttp2_hd_inflate_hd2.restype = ctypes.c_ssize_t
        if self.library.nghttp2_hd_inflate_new(ctypes.byref(self.inflater)):
            raise MemoryError

    def __del__(self):
        self.library.nghttp2_hd_inflate_del(self.inflater)

    def decode(self, block):
        headers, field, flags = {}, self.Field(), ctypes.c_int()
        while not flags.value & self.FINAL:
            used = self.library.nghttp2_hd_inflate_hd2(
                self.inflater, ctypes.byref(field), ctypes.byref(flags), block, ctypes.c_size_t(len(block)), 1)
            if used < 0:
                raise ConnectionError(f"invalid header block: {used}")
            if flags.value & self.EMIT:
                name, value = ctypes.string_at(field.name, field.name_length), ctypes.string_at(field.value, field.value_length)
                headers[name.decode()] = value.decode(errors="replace")
            block = block[used:]
        self.library.nghttp2_hd_inflate_end_headers(self.inflater)
        return headers


def connect(address, port, credentials, timeout, protocol):
    """Opens a mutual TLS connection. `credentials` are the paths of the trusted CAs, the certificate and the key."""
    ca, certificate, key = map(str, credentials)
    context = ssl.create_default_context(cafile=ca)
    # An agent's certificate need only have its host's name.
    context.check_hostname = port != AGENT_PORT
    context.load_cert_chain(certificate, key)
    context.set_alpn_protocols([protocol])
    with socket.create_connection((address, port), timeout) as plain:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return context.wrap_socket(plain, server_hostname=address)


class Channel:
    """Makes unary calls on a persistent connection, and reconnects after a failure. Its thread must have joined the lab's network."""

    def __init__(self, host, port, credentials, timeout):
        self.host, self.name, self.port, self.credentials, self.timeout = host, host.name, port, credentials, timeout
        self.connection = None

    def close(self):
        if self.connection:
            self.connection.socket.close()
        self.connection = None

    def call(self, method, *fields):
        try:
            if not self.connection:
                self._connect()
            headers, body = self._exchange(method, HTTP2.message(encode(*fields)))
        except OSError:
            self.close()
            raise
        if headers.get("grpc-status") != "0":
            raise CallError(f"{self.name} {method}: status {headers.get('grpc-status')}: {headers.get('grpc-message', headers)}")
        return Message(body[5:])

    def _connect(self):
        self.connection = HTTP2(
            connect(self.host.address, self.port, self.credentials, self.timeout, "h2"), {INITIAL_WINDOW_SIZE: WINDOW_MAX})
        self.connection.send(HTTP2.WINDOW, 0, 0, struct.pack(">I", WINDOW_MAX - WINDOW_DEFAULT))
        self.decoder, self.window, self.initial_window = HeaderDecoder(), WINDOW_DEFAULT, WINDOW_DEFAULT

    def _exchange(self, method, request):
        connection, headers, body, block = self.connection, {}, [], b""
        # `credit` is the stream's send window relative to the initial one, which the server may change at any time.
        stream, credit = connection.open(method), 0
        while True:
            while (size := min(len(request), FRAME_MAX, self.window, self.initial_window + credit)) > 0:
                connection.send(HTTP2.DATA, HTTP2.END_STREAM if size == len(request) else 0, stream, request[:size])
                request, credit, self.window = request[size:], credit - size, self.window - size
            frame = connection.read()
            if frame is None:
                raise ConnectionError("the server has closed the connection")
            kind, flags, target, payload = frame
            if kind == HTTP2.SETTINGS and not flags & HTTP2.ACK:
                self.initial_window = dict(struct.iter_unpack(">HI", payload)).get(INITIAL_WINDOW_SIZE, self.initial_window)
                connection.send(HTTP2.SETTINGS, HTTP2.ACK, 0)
            elif kind == HTTP2.PING and not flags & HTTP2.ACK:
                connection.send(HTTP2.PING, HTTP2.ACK, 0, payload)
            elif kind == HTTP2.WINDOW and target == 0:
                self.window += int.from_bytes(payload, "big")
            elif kind == HTTP2.WINDOW and target == stream:
                credit += int.from_bytes(payload, "big")
            elif kind == HTTP2.GOAWAY or kind == HTTP2.RESET and target == stream:
                raise ConnectionError("the server has ended the call")
            elif kind == HTTP2.DATA:
                body.append(payload)
            elif kind in (HTTP2.HEADERS, HTTP2.CONTINUATION):
                block += payload
                if flags & HTTP2.END_HEADERS:
                    headers, block = headers | self.decoder.decode(block), b""
                    if "grpc-status" in headers or flags & HTTP2.END_STREAM:
                        return headers, b"".join(body)


class MemberClient(Channel):
    def __init__(self, host, credentials, timeout):
        super().__init__(host, 2379, credentials, timeout)

    def status(self):
        """Returns the response header, with the leader (0 if there is none) and the term."""
        response = self.call("/etcdserverpb.Maintenance/Status")
        return response.header | {"leader": response.get(4), "term": response.get(6)}

    def put(self, key, value):
        """Returns the revision of the write."""
        return self.call("/etcdserverpb.KV/Put", (1, key), (2, value)).header["revision"]

    def put_all(self, pairs):
        self.call("/etcdserverpb.KV/Txn", *[(2, encode((2, encode((1, key), (2, value))))) for key, value in pairs])

    def _range(self, prefix, since, *fields):
        return self.call("/etcdserverpb.KV/Range", (1, since or prefix), (2, prefix[:-1] + bytes([prefix[-1] + 1])), *fields)

    def all_keys(self, prefix, since=None):
        """Returns {key: (value, mod revision)} for a prefix, starting at the key `since`."""
        return {kv.get(1): (kv.get(5, b""), kv.get(3)) for kv in self._range(prefix, since).messages(2)}

    def count(self, prefix):
        return self._range(prefix, None, (9, True)).get(4)

    def hash(self, revision):
        """Returns the hash, the compacted revision and the cluster ID."""
        response = self.call("/etcdserverpb.Maintenance/HashKV", (1, revision))
        # An uncompacted store reports -1 or 0, depending on the server.
        compacted = response.get(3)
        return response.get(2), compacted if compacted < 1 << 63 else 0, response.header["cluster_id"]

    def members(self):
        """Returns {peer URL: whether the member is a learner}."""
        members = self.call("/etcdserverpb.Cluster/MemberList").messages(2)
        return {url.decode(): bool(member.get(5)) for member in members for url in member.fields[3]}
