"""Runs the attacks in Tests/Adversary, which test what a hostile client can do to a member.

An attack is a test function that takes a `Victim` and is decorated with `attack`. It may return a line for the report. Besides the
attack's own expectations, the harness checks what other clients would notice:

- A `Bystander` keeps putting a small key, and none of its puts may be rejected.
- Afterwards the same process must still run and accept a put.
- Peak memory may grow by at most `memory_max` megabytes. CPU time and the bystander's slowest put are printed but not asserted.

`--compare-etcd` repeats each attack on etcd 3.5 and prints its results. `--endpoint` attacks a server that is already running.
"""

import os
import random
import socket
import threading
import time
import types

import grpc
import pytest

from harness.checks import Failure, expect
from harness.cluster import CLIENT_PORT, Node, error_text
from harness.http2 import HTTP2


def attack(size=1, flags=(), memory_max=100, tls=False, refusals=(), descriptors=None, alone=False):
    """Turns a function of a `Victim` into a test. `size` and `flags` configure the cluster, and `descriptors` is the members' file
    descriptor limit. `refusals` lists errors that the bystander may get. `alone` marks a timing-sensitive attack as `serial`."""
    settings = types.SimpleNamespace(
        size=size, flags=list(flags), memory_max=memory_max, tls=tls, refusals=refusals, descriptors=descriptors)

    def decorate(function):
        def test(scenario):
            if scenario.options.endpoint and (size != 1 or flags or tls or descriptors):
                pytest.skip("needs a server with settings of its own, so it cannot use --endpoint")
            try:
                print("\n    covey: " + run_attack(function, settings, "covey", scenario))
            finally:
                if scenario.options.compare_etcd:
                    print("    etcd:  " + describe_attack_on_etcd(function, settings, scenario))
        test.__name__, test.__doc__ = function.__name__, function.__doc__
        return pytest.mark.serial(test) if alone else test
    return decorate


class Bystander:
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
                if not any(text in error_text(error) for text in self.refusals):
                    self.refused.append(error_text(error))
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

    def reset_peak(self):
        if self.pid:
            try:
                with open("/proc/%d/clear_refs" % self.pid, "w") as file:
                    file.write("5")
            except OSError:
                pass  # The process belongs to another user. Its lifetime peak is then an upper bound for the attack's.

    def cpu_time(self):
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


class ExternalServer(Node):
    """A server that the test did not start."""

    def __init__(self, env, endpoint):
        self.cluster = types.SimpleNamespace(env=env)
        self.name, self.certificates, self.channel, self.lock = endpoint, None, None, threading.Lock()
        self.host, port = endpoint.split("//")[-1].rsplit(":", 1)
        self.port = int(port)

    def open(self):
        with self.lock:
            self.channel = self.channel or grpc.insecure_channel("%s:%d" % (self.host, self.port))
            return self.channel

    def http(self, path, port=None):
        return super().http(path, port or self.port)


def run_attack(function, settings, kind, scenario):
    """Attacks one kind of server, and returns the measurements."""
    cluster, options = None, scenario.options
    if options.endpoint:
        node, pid = ExternalServer(scenario.env, options.endpoint), options.pid
    else:
        cluster = scenario.unstarted(settings.size, kind, flags={"all": settings.flags}, tls=settings.tls)
        if settings.descriptors:
            cluster.network.command_prefix = lambda _: ["prlimit", "--nofile=%d" % settings.descriptors]
        cluster.start()
        node, pid = cluster[1], cluster[1].process.pid
        node.port = CLIENT_PORT
    victim = Victim(node, cluster, pid, scenario.seed)
    try:
        victim.put(b"before", b"1", seconds=30)
        victim.reset_peak()
        memory, cpu_time = victim.memory(), victim.cpu_time()
        bystander = Bystander(node.put, settings.refusals)
        try:
            summary = function(victim)
        finally:
            bystander.stop()
        grown, spent = victim.peak() - memory, victim.cpu_time() - cpu_time
        for member in cluster or []:
            expect(member.running, "%s still runs" % member.name)
        victim.put(b"after", b"1", seconds=30)
        expect(not bystander.refused, "%d puts of the bystander were rejected: %s" % (len(bystander.refused), bystander.refused[:1]))
        figures = "%+.0f MB, %.1f s of CPU time, slowest of the bystander's %d puts %.0f ms" % (
            grown, spent, bystander.count, 1000 * bystander.slowest)
        if kind == "covey":
            expect(not pid or grown <= settings.memory_max, "at most %d MB more: %s" % (settings.memory_max, figures))
        return figures + ("; " + summary if summary else "")
    finally:
        if cluster:
            cluster.close()


def describe_attack_on_etcd(function, settings, scenario):
    """etcd's result is only reported: it may fail where Covey must not."""
    try:
        return run_attack(function, settings, "etcd35", scenario)
    except (Failure, grpc.RpcError, OSError) as error:
        return "fails: %s" % (error_text(error) if isinstance(error, grpc.RpcError) else error)
