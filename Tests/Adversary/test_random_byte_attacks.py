"""Attacks with random bytes."""

import pytest

from harness.adversary import attack
from harness.cluster import PEER_PORT

pytestmark = [pytest.mark.background, pytest.mark.thorough]


@attack(memory_max=20)
def test_random_bytes(victim):
    """Random bytes on any port close that connection and have no other effect."""
    ports = [victim.port] if victim.cluster is None else [victim.port, PEER_PORT]
    responded = 0
    for round in range(200):
        with victim.socket(ports[round % len(ports)]) as connection:
            try:
                if round % 3 == 0:
                    connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
                connection.sendall(victim.random.randbytes(victim.random.randrange(1, 20_000)))
                connection.shutdown(1)
                responded += bool(connection.recv(65536))
                while connection.recv(65536):
                    pass
            except OSError:
                pass  # The server may close the connection before it has read everything.
    return "%d of 200 connections got a response before they were closed" % responded
