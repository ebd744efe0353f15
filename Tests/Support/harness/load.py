"""Clients that record a history of operations on registers, and the check that it is linearizable.

The operations are writes of unique values, linearizable reads, and compare-and-set transactions. An operation without a response may
have taken effect at any later time.
"""

import itertools
import random
import threading
import time

import grpc

from harness import cleanup, linearizability
from harness.checks import Violation
from harness.cluster import error_text

CLIENTS, KEYS = 8, 4
# Errors which prove that the request was never sent or never proposed.
NEVER_HAPPENED = (
    "failed to connect", "Connection refused", "etcdserver: no leader", "etcdserver: too many requests",
    "etcdserver: mvcc: database space exceeded")
# Members have different numbers of I/O threads, so that every run checks both read paths.
FLAGS = {
    "covey": ["--snapshot-count", "500", "--snapshot-catchup-entries", "100"],
    ("covey", 1): ["--io-threads", "2"], ("covey", 2): ["--io-threads", "1"], ("covey", 3): ["--io-threads", "3"]}


class Client(threading.Thread):
    """Runs one operation after another on random registers and members, and records when each began and ended."""

    def __init__(self, cluster, number, seed, values, registers):
        super().__init__(daemon=True)
        self.cluster, self.number, self.random, self.values = cluster, number, random.Random(seed * 1000 + number), values
        self.registers = registers
        self.history, self.stopped, self.seen, self.errors = [], False, {}, {}

    def run(self):
        while not self.stopped:
            nodes = list(self.cluster)
            # Prefer one member, but sometimes use any other, even a paused or dead one, as a real client would.
            node = nodes[self.number % len(nodes)] if self.random.random() < 0.6 else self.random.choice(nodes)
            self.run_operation(node, self.random.choice(self.registers))

    def run_operation(self, node, key):
        kind = self.random.choice(("write", "read", "read", "swap"))
        argument, result, end = None, None, None
        began = time.monotonic()
        try:
            if kind == "write":
                argument = next(self.values)
                node.put(key, argument, seconds=2)
            elif kind == "read":
                value = node.get(key, seconds=2)
                result = int(value) if value is not None else None
            else:
                argument = (self.seen.get(key), next(self.values))
                result = self.swap(node, key, *argument)
            end = time.monotonic()
        except grpc.RpcError as error:
            message = error_text(error)
            self.errors[message] = self.errors.get(message, 0) + 1
            if kind == "read" or any(text in message for text in NEVER_HAPPENED):
                time.sleep(0.01)
                return
        except ValueError:
            return  # The channel was already closed because the member has been replaced.
        if end is not None:
            self.seen[key] = result if kind == "read" else argument if kind == "write" else argument[1] if result else self.seen.get(key)
        self.history.append((key, (began, end, kind, argument, result)))

    def swap(self, node, key, old, new):
        request = node.type("KV/Txn")()
        compare = request.compare.add()
        compare.key = key.encode()
        if old is None:
            compare.target, compare.create_revision = 1, 0
        else:
            compare.target, compare.value = 3, b"%d" % old
        put = request.success.add().request_put
        put.key, put.value = key.encode(), b"%d" % new
        return node.call("KV/Txn", message=request, seconds=2).succeeded


class Load:
    """A set of clients and their history. Each load uses new registers, so that pending operations of an earlier load cannot affect it."""
    count = itertools.count(1)

    def __init__(self, cluster, seed):
        values, number = itertools.count(1), next(Load.count)
        registers = ["r%d/%d" % (number, key) for key in range(KEYS)]
        self.clients = [Client(cluster, n, seed, values, registers) for n in range(CLIENTS)]
        for client in self.clients:
            client.start()
        cleanup.defer(self.stop)

    def operations(self):
        return sum(len(c.history) for c in self.clients)

    def last_end(self):
        return max((c.history[-1][1][1] or 0 for c in self.clients if c.history), default=0)

    def stop(self):
        for client in self.clients:
            client.stopped = True
        for client in self.clients:
            client.join(15)

    def check_history(self):
        """Returns the number of operations checked. Raises a Violation for the first register whose history is not linearizable."""
        known = 0
        for key in sorted({k for c in self.clients for k, _ in c.history}):
            history = [o for c in self.clients for k, o in c.history if k == key]
            known += len(history)
            problem = linearizability.check(history)
            if problem:
                value, operations = problem
                lines = "\n".join("  %.6f %s %s %s -> %s" % (
                    o[0], "%.6f" % o[1] if o[1] else "never", o[2], o[3], o[4]) for o in sorted(operations)[:30])
                raise Violation("history of %s is not linearizable: with %s there, none of these fits:\n%s" % (key, value, lines))
        return known

    def unknown(self):
        return sum(o[1] is None for c in self.clients for _, o in c.history)

    def errors(self):
        total = {}
        for client in self.clients:
            for text, count in client.errors.items():
                text = text.split(" ipv4")[0].split("; last")[0][:80]
                total[text] = total.get(text, 0) + count
        return total
