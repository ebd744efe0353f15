"""Runs the attacks in Tests/Adversary, which test what a hostile client can do to a member.

An attack is a test function that takes a `Victim` and is decorated with `attack`. It may return a line for the report. Besides the
attack's own expectations, the harness checks what other clients would notice:

- A `Bystander` keeps putting a small key, and none of its puts may be rejected.
- Afterwards the same process must still run and accept a put.
- Peak memory may grow by at most `memory_max` megabytes. CPU time and the bystander's slowest put are printed but not asserted.

`--compare-etcd` repeats each attack on etcd 3.5.1 and prints its results. `--endpoint` attacks a server that is already running.
"""

import argparse
import concurrent.futures
import glob
import importlib
import os
import random
import socket
import struct
import sys
import threading
import time
import types

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.insert(0, os.path.join(HERE, "..", "BlackBox"))
import grpc  # noqa: E402
from cluster import (  # noqa: E402
    CLIENT_PORT, PEER_PORT, Cluster, Failure, Node, Programs, expect, unblocked, until, words)

__all__ = ["attack", "expect", "until", "words", "grpc", "Failure", "HTTP2", "CLIENT_PORT", "PEER_PORT"]
ATTACKS = []


def attack(size=1, flags=(), memory_max=100, tls=False, refusals=(), descriptors=None, alone=False):
    """Turns a function of a `Victim` into a test. `size` and `flags` configure the cluster, and `descriptors` is the members' file
    descriptor limit. `refusals` lists errors that the bystander may get. `alone` marks a timing-sensitive attack as `serial`."""
    def register(function):
        ATTACKS.append(types.SimpleNamespace(
            name=function.__name__, run=function, about=(function.__doc__ or "").strip().split("\n")[0], size=size,
            flags=list(flags), memory_max=memory_max, tls=tls, refusals=refusals, descriptors=descriptors, alone=alone))
        return function
    return register


class Witness:
    """A well-behaved client that sends one small put after another on one connection."""

    def __init__(self, put, refusals):
        self.put, self.refusals = put, refusals
        self.count, self.slowest, self.refused, self.stopped = 0, 0.0, [], False
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        while not self.stopped:
            began = time.monotonic()
            try:
                self.put(b"witness", b"%d" % self.count, seconds=60)
                self.count += 1
            except grpc.RpcError as error:
                if not any(text in words(error) for text in self.refusals):
                    self.refused.append(words(error))
            self.slowest = max(self.slowest, time.monotonic() - began)
            time.sleep(0.005)

    def stop(self):
        self.stopped = True
        self.thread.join(70)


class Victim:
    """The member under attack: the first of its cluster, or the server at --endpoint."""

    def __init__(self, node, cluster, pid, seed):
        self.node, self.cluster, self.pid = node, cluster, pid
        self.random = random.Random(seed)
        self.host, self.port = node.host, node.port
        self.call, self.stream, self.put, self.get, self.http = node.call, node.stream, node.put, node.get, node.http

    def status(self, name):
        """Returns a field of /proc/PID/status, or 0 if the server's process is unknown."""
        if not self.pid:
            return 0
        with open("/proc/%d/status" % self.pid) as file:
            return int(next(line for line in file if line.startswith(name + ":")).split()[1])

    def memory(self):
        """Returns the resident memory in megabytes."""
        return self.status("VmRSS") / 1024

    def peak(self):
        return self.status("VmHWM") / 1024

    def forget_peak(self):
        if self.pid:
            try:
                with open("/proc/%d/clear_refs" % self.pid, "w") as file:
                    file.write("5")
            except OSError:
                pass  # The process belongs to another user. Its lifetime peak is then an upper bound for the attack's.

    def processor(self):
        """Returns the CPU time used so far, in seconds."""
        if not self.pid:
            return 0
        with open("/proc/%d/stat" % self.pid) as file:
            fields = file.read().rsplit(") ", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def descriptors(self):
        return len(os.listdir("/proc/%d/fd" % self.pid)) if self.pid else 0

    def socket(self, port=None, seconds=20):
        return socket.create_connection((self.host, port or self.port), timeout=seconds)

    def http2(self, **settings):
        return HTTP2(self.socket(), **settings)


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


class Elsewhere(Node):
    """A server that the test did not start."""

    def __init__(self, programs, endpoint):
        self.cluster = types.SimpleNamespace(programs=programs)
        self.name, self.certificates, self.channel, self.lock = endpoint, None, None, threading.Lock()
        self.host, port = endpoint.split("//")[-1].rsplit(":", 1)
        self.port = int(port)

    def open(self):
        with self.lock:
            self.channel = self.channel or grpc.insecure_channel("%s:%d" % (self.host, self.port))
            return self.channel

    def http(self, path, port=None):
        return super().http(path, port or self.port)


def suffer(one, kind, programs, arguments):
    """One attack on one kind of server: what was measured, or what did not hold."""
    cluster = None
    if arguments.endpoint:
        node, pid = Elsewhere(programs, arguments.endpoint), arguments.pid
    else:
        cluster = Cluster(programs, arguments.seed, one.size, kind, flags={"all": one.flags}, tls=one.tls)
        if one.descriptors:
            cluster.place.enter = lambda _: ["prlimit", "--nofile=%d" % one.descriptors]
        cluster.start()
        node, pid = cluster[1], cluster[1].process.pid
        node.port = CLIENT_PORT
    victim = Victim(node, cluster, pid, arguments.seed)
    try:
        victim.put(b"before", b"1", seconds=30)
        victim.forget_peak()
        memory, processor = victim.memory(), victim.processor()
        witness = Witness(node.put, one.refusals)
        try:
            said = one.run(victim) or ""
        finally:
            witness.stop()
        grown, spent = victim.peak() - memory, victim.processor() - processor
        if cluster:
            for each in cluster:
                expect(each.running, "%s still runs" % each.name)
        victim.put(b"after", b"1", seconds=30)
        expect(not witness.refused, "nobody else is refused; one was: %s (%d times)" % (
            witness.refused[:1], len(witness.refused)))
        figures = "%+.0f MB, %.1f s of processor time, others' slowest put %.0f ms of %d" % (
            grown, spent, 1000 * witness.slowest, witness.count)
        if kind == "covey":
            expect(not pid or grown <= one.memory_max, "at most %d MB more: %s" % (one.memory_max, figures))
        return True, figures + ("; " + said if said else "")
    except (Failure, grpc.RpcError, OSError) as error:
        text = words(error) if isinstance(error, grpc.RpcError) else str(error)
        return False, text + ("\n" + cluster.logs(15) if cluster and kind == "covey" else "")
    finally:
        if cluster:
            cluster.end()


def main():
    root = os.path.join(HERE, "..", "..")
    parser = argparse.ArgumentParser(prog="Tests/Adversary/run", description=__doc__.split("\n")[0])
    parser.add_argument("--covey", default=os.path.join(root, ".build/release/covey") + " server", help="the server's command")
    parser.add_argument("--beside", metavar="FOLDER", help="with a real etcd of 3.5, which suffers the same")
    parser.add_argument("--endpoint", metavar="HOST:PORT", help="a server that runs already, without TLS; it is written to")
    parser.add_argument("--pid", type=int, default=0, help="of that server, for figures")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 31))
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--list", action="store_true", help="what there is")
    parser.add_argument("words", nargs="*", help="attacks with all of these in their name")
    arguments = parser.parse_args()
    for path in sorted(glob.glob(os.path.join(HERE, "attacks_*.py"))):
        importlib.import_module(os.path.basename(path)[:-3])
    chosen = [a for a in ATTACKS if all(word in a.name for word in arguments.words)]
    if arguments.list:
        return print("\n".join("%-36s %s" % (a.name, a.about) for a in chosen))
    if arguments.endpoint:
        chosen = [a for a in chosen if a.size == 1 and not a.flags and not a.tls and not a.descriptors]
    unblocked()
    programs = Programs(types.SimpleNamespace(
        covey=arguments.covey, etcd35=os.path.abspath(arguments.beside or ""), etcd34="", subject="covey", seconds=0, members=None, tls=None,
        quota=None, protos=os.path.join(root, "Sources/Base/Protobuf/Protos")))
    print("seed %d" % arguments.seed, flush=True)
    failed = []

    def both(one):
        held, text = suffer(one, "covey", programs, arguments)
        lines = ["%s %s: %s\n    covey: %s" % ("passed" if held else "FAILED", one.name, one.about, text)]
        if arguments.beside:
            held35, text = suffer(one, "etcd35", programs, arguments)
            lines.append("    etcd:  %s%s" % ("" if held35 else "does not hold: ", text))
        if not held:
            failed.append(one.name)
        print("\n".join(lines), flush=True)

    with concurrent.futures.ThreadPoolExecutor(1 if arguments.endpoint else arguments.jobs) as pool:
        list(pool.map(both, [a for a in chosen if not a.alone]))
    for one in chosen:
        if one.alone:
            both(one)
    print("%d passed, %d failed%s" % (len(chosen) - len(failed), len(failed), ": " + " ".join(failed) if failed else ""))
    sys.exit(1 if failed or not chosen else 0)
