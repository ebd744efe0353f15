"""A grpcio channel with the settings that `covey connect` prints."""

import re
from pathlib import Path

import grpc

from drills.client import Message, encode

SETTINGS = dict(re.findall(r"ETCDCTL_(\w+)=(\S+)", Path("/etc/app/env").read_text()))


class Connection:
    def __init__(self, endpoint=SETTINGS["ENDPOINTS"].removeprefix("https://")):
        tls = grpc.ssl_channel_credentials(*(Path(SETTINGS[name]).read_bytes() for name in ("CACERT", "KEY", "CERT")))
        self.channel = grpc.secure_channel(endpoint, tls, [
            ("grpc.max_reconnect_backoff_ms", 1000),
            ("grpc.keepalive_time_ms", 10_000), ("grpc.keepalive_timeout_ms", 5000), ("grpc.http2.ping_timeout_ms", 5000),
            ("grpc.http2.max_pings_without_data", 0), ("grpc.max_receive_message_length", -1)])

    def call(self, method, *fields, timeout=5):
        return Message(self.channel.unary_unary(method)(encode(*fields), timeout=timeout))

    def stream(self, method, *fields, timeout=None):
        """Sends one request, and yields the responses."""
        return map(Message, self.channel.stream_stream(method)(iter([encode(*fields)]), timeout=timeout, metadata=[("hasleader", "true")]))

    def range(self, prefix, *fields):
        return self.call("/etcdserverpb.KV/Range", *prefix_fields(prefix), *fields, timeout=30)


def prefix_fields(prefix):
    return (1, prefix), (2, prefix[:-1] + bytes([prefix[-1] + 1]))
