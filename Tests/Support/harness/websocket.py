"""A WebSocket client that can also send invalid frames."""

import base64
import hashlib
import json
import os
import socket
import struct

from harness.checks import expect

TEXT, BINARY, CLOSE, PING, PONG = 1, 2, 8, 9, 10


def frame(opcode, payload, final=True, mask=True):
    if isinstance(payload, str):
        payload = payload.encode()
    n, bit = len(payload), 0x80 if mask else 0
    head = bytes([(0x80 if final else 0) | opcode])
    head += bytes([bit | n]) if n < 126 else bytes([bit | 126]) + struct.pack(">H", n) if n < 65536 else (
        bytes([bit | 127]) + struct.pack(">Q", n))
    if not mask:
        return head + payload
    key = os.urandom(4)
    return head + key + bytes(b ^ key[i & 3] for i, b in enumerate(payload))


class WebSocket:
    """A minimal WebSocket client."""

    def __init__(self, port, path, *headers, version="13", method="GET", key=None, early=b"", host="127.0.0.1"):
        self.socket = socket.create_connection((host, port), timeout=20)
        key = key if key is not None else base64.b64encode(os.urandom(16)).decode()
        lines = ["%s %s HTTP/1.1" % (method, path), "Host: localhost", "Upgrade: websocket", "Connection: keep-alive, Upgrade",
                 "Sec-WebSocket-Key: " + key, "Sec-WebSocket-Version: " + version] + list(headers)
        # `early` frames are sent in the same packet as the handshake.
        self.socket.sendall(("\r\n".join(lines) + "\r\n\r\n").encode() + early)
        self.bytes = b""
        while b"\r\n\r\n" not in self.bytes:
            data = self.socket.recv(65536)
            if not data:
                break
            self.bytes += data
        head, _, self.bytes = self.bytes.partition(b"\r\n\r\n")
        self.head = head.decode()
        self.status = int(self.head.split(" ")[1])
        if self.status == 101:
            wanted = base64.b64encode(hashlib.sha1((key + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11").encode()).digest()).decode()
            expect("Sec-WebSocket-Accept: " + wanted in self.head, "the server proves itself", self.head)

    def send(self, opcode, payload, **more):
        self.socket.sendall(frame(opcode, payload, **more))

    def read_exactly(self, count):
        while len(self.bytes) < count:
            data = self.socket.recv(65536)
            if not data:
                raise EOFError
            self.bytes += data
        taken, self.bytes = self.bytes[:count], self.bytes[count:]
        return taken

    def next_frame(self):
        """Returns the first byte and the payload of the next frame."""
        first, second = self.read_exactly(2)
        expect(second < 128, "the server's frames are not masked")
        length = struct.unpack(">H", self.read_exactly(2))[0] if second == 126 else (
            struct.unpack(">Q", self.read_exactly(8))[0] if second == 127 else second)
        return first, self.read_exactly(length)

    def receive(self):
        first, payload = self.next_frame()
        expect(first & 0xf0 == 0x80, "a small message is one frame")
        return first & 15, payload

    def receive_message(self):
        """Returns a text message of any size, reassembled from its frames."""
        parts = []
        while True:
            first, payload = self.next_frame()
            expect(first & 0x7f == (0 if parts else TEXT), "a text is continued until its last frame", first)
            parts.append(payload)
            if first & 0x80:
                return b"".join(parts)

    def expect_json(self):
        opcode, payload = self.receive()
        expect(opcode == TEXT, "a response is a text frame", (opcode, payload))
        return json.loads(payload)

    def expect_close(self, code):
        opcode, payload = self.receive()
        expect(opcode == CLOSE and struct.unpack(">H", payload[:2])[0] == code, "closed with %d" % code, (opcode, payload))
        payload[2:].decode()
        try:
            expect(self.socket.recv(1) == b"", "nothing follows a close")
        except ConnectionResetError:
            pass

    def expect_end(self):
        """Discards input until the server closes the connection."""
        try:
            while self.socket.recv(65536):
                pass
        except ConnectionError:
            pass

    def close(self):
        self.socket.close()
