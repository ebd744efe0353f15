"""Reserves loopback ports and subnets for the current test, exclusively among all test processes on the machine.

A reservation is a bound Unix socket with an abstract name. Only one process can hold it, and the kernel releases it if that
process dies.
"""

import errno
import random
import socket

from harness import cleanup

# The ports in the etcdctl recordings. Replays listen on some of them, because member IDs derive from peer URLs.
RECORDED_PORTS = range(27700, 27900)

# Independent of the seed: concurrent tests have the same seed but need different addresses.
_random = random.SystemRandom()


def reserve(name):
    """Returns whether `name` was free. If so, it is reserved until the end of the current test."""
    holder = socket.socket(socket.AF_UNIX)
    try:
        holder.bind("\0covey-tests/" + name)
    except OSError as error:
        holder.close()
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    cleanup.defer(holder.close)
    return True


def free_subnet():
    """Returns the first three bytes of an unused /24 in 127.0.0.0/8, such as "127.16.1"."""
    while True:
        subnet = "127.%d.%d" % (_random.randrange(16, 250), _random.randrange(1, 250))
        if reserve(subnet):
            return subnet


def free_port():
    """Returns a port of 127.0.0.1 for a server that is about to start. It is below the ephemeral range if possible, because the
    kernel could assign an ephemeral port to another socket before the server listens."""
    with open("/proc/sys/net/ipv4/ip_local_port_range") as file:
        first = int(file.read().split()[0])
    while True:
        port = _random.randrange(10240, first if first > 12000 else 65536)
        if port in RECORDED_PORTS or not reserve("port/%d" % port):
            continue
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        return port


def free_ports(count):
    return [free_port() for _ in range(count)]
