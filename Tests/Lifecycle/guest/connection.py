"""A grpcio channel with the files that `covey certs issue` writes."""

import re
import socket
from pathlib import Path

import grpc

from drills.client import Message, encode

FILES = Path("/etc/app")


class Connection:
    def __init__(self, *endpoints):
        endpoints = endpoints or re.findall(r"https://([\w.:]+)", (FILES / "env").read_text())
        # gRPC takes a list only of addresses.
        endpoints = [f"{socket.gethostbyname(host)}:{port}" for host, port in (endpoint.split(":") for endpoint in endpoints)]
        tls = grpc.ssl_channel_credentials(*((FILES / name).read_bytes() for name in ("ca.crt", "client.key", "client.crt")))
        self.channel = grpc.secure_channel("ipv4:" + ",".join(endpoints), tls, [
            # One channel verifies one name, and every member's certificate has this one.
            ("grpc.ssl_target_name_override", "localhost"),
            ("grpc.lb_policy_name", "round_robin"), ("grpc.max_reconnect_backoff_ms", 1000),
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
