"""A raw HTTP/2 client."""

import struct


class HTTP2:
    """A raw HTTP/2 client for frames that no library would send. It has no flow control, Huffman coding or dynamic table."""
    DATA, HEADERS, PRIORITY, RESET, SETTINGS, PING, GOAWAY, WINDOW, CONTINUATION = 0, 1, 2, 3, 4, 6, 7, 8, 9
    END_STREAM, ACK, END_HEADERS = 1, 1, 4

    def __init__(self, connection, settings=None):
        self.socket, self.next = connection, 1
        self.buffer = b""
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + self.frame(
            self.SETTINGS, 0, 0, b"".join(struct.pack(">HI", k, v) for k, v in (settings or {}).items())))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    @staticmethod
    def frame(kind, flags, stream, payload=b""):
        return struct.pack(">I", len(payload))[1:] + bytes([kind, flags]) + struct.pack(">I", stream) + payload

    def send(self, kind, flags, stream, payload=b""):
        self.socket.sendall(self.frame(kind, flags, stream, payload))

    @staticmethod
    def integer(value, prefix, first=0):
        limit = (1 << prefix) - 1
        if value < limit:
            return bytes([first | value])
        out, value = bytearray([first | limit]), value - limit
        while value >= 128:
            out.append(value % 128 + 128)
            value //= 128
        return bytes(out + bytes([value]))

    @classmethod
    def field(cls, name, value, first=0):
        """Encodes a literal header field with a new name. With `first` = 0x40 it is added to the dynamic table."""
        name, value = (x if isinstance(x, bytes) else x.encode() for x in (name, value))
        return bytes([first]) + cls.integer(len(name), 7) + name + cls.integer(len(value), 7) + value

    @classmethod
    def head(cls, method, more=()):
        """Encodes the headers of a gRPC call."""
        return b"".join(cls.field(*pair) for pair in [
            (":method", "POST"), (":scheme", "http"), (":path", method), (":authority", "covey"),
            ("content-type", "application/grpc"), ("te", "trailers"), *more])

    def open(self, method, more=(), flags=END_HEADERS):
        """Starts a call and returns its stream ID."""
        stream, self.next = self.next, self.next + 2
        self.send(self.HEADERS, flags, stream, self.head(method, more))
        return stream

    @staticmethod
    def message(body):
        return b"\0" + struct.pack(">I", len(body)) + body

    def read(self):
        """Returns the next frame as (kind, flags, stream, payload), or None if the server has closed the connection."""
        while True:
            if len(self.buffer) >= 9:
                length = int.from_bytes(self.buffer[:3], "big")
                if len(self.buffer) >= 9 + length:
                    head, payload = self.buffer[:9], self.buffer[9:9 + length]
                    self.buffer = self.buffer[9 + length:]
                    return head[3], head[4], int.from_bytes(head[5:], "big") & 0x7fffffff, payload
            try:
                more = self.socket.recv(65536)
            except ConnectionError:
                return None
            if not more:
                return None
            self.buffer += more
