"""The grpcio application. It holds a lock, writes new keys under it, and watches them.

    recorder.py run FILE          appends what it observes to FILE, as JSON lines
    recorder.py read              prints the revision of each key whose value is intact
    recorder.py try ADDRESS...    reads through each of these members
"""

import json
import sys
import threading
import time
import uuid

import grpc

from connection import Connection, prefix_fields
from drills.client import encode

PREFIX = b"/app/writes/"
# The ID is fixed, so that a restarted process continues with its lease and its lock.
LEASE, TTL = 0xC0FE, 120
WRITE_INTERVAL, RETRY_INTERVAL = 0.2, 0.3
COMPARE_CREATE, GREATER = 1, 1


class Recorder:
    def __init__(self, path):
        self.connection = Connection()
        self.file = open(path, "ab", buffering=0)
        self.lock = None
        self.next_revision = None

    def record(self, kind, **fields):
        self.file.write(json.dumps({"kind": kind, **fields}).encode() + b"\n")

    def repeat(self, action, interval):
        while True:
            try:
                action()
            except grpc.RpcError as error:
                print(action.__name__, error.code(), error.details(), flush=True)
                self.record(f"{action.__name__} failed", error=error.details())
            time.sleep(interval)

    def renew(self):
        for response in self.connection.stream("/etcdserverpb.Lease/LeaseKeepAlive", (1, LEASE), timeout=5):
            if response.get(3) == 0:
                self.connection.call("/etcdserverpb.Lease/LeaseGrant", (1, TTL), (2, LEASE))
            return

    def write(self):
        self.lock = self.lock or self.connection.call("/v3lockpb.Lock/Lock", (1, b"/app/lock"), (2, LEASE), timeout=60).get(2)
        key = PREFIX + uuid.uuid4().hex.encode()
        lock_exists = encode((1, GREATER), (2, COMPARE_CREATE), (3, self.lock), (5, 0))
        response = self.connection.call("/etcdserverpb.KV/Txn", (1, lock_exists), (2, encode((2, encode((1, key), (2, key))))))
        if response.get(2):
            self.record("write", key=key.decode(), revision=response.header["revision"])
        else:
            self.record("write failed", error="the lock is lost")
            self.lock = None

    def watch(self):
        if self.next_revision is None:
            self.next_revision = self.connection.range(PREFIX, (3, 1)).header["revision"] + 1
            self.record("watch", revision=self.next_revision)
        for response in self.connection.stream("/etcdserverpb.Watch/Watch", (1, encode(*prefix_fields(PREFIX), (3, self.next_revision)))):
            for event in response.messages(11):
                [pair] = event.messages(2)
                self.record("event", key=pair.get(1).decode(), revision=pair.get(3))
                self.next_revision = pair.get(3) + 1
            is_cancelled, is_compacted = response.get(4), response.get(5)
            if is_compacted:
                self.next_revision = None
            if is_cancelled:
                return

    def run(self):
        for arguments in ((self.renew, 2), (self.watch, RETRY_INTERVAL)):
            threading.Thread(target=self.repeat, args=arguments, daemon=True).start()
        self.repeat(self.write, WRITE_INTERVAL)


if sys.argv[1] == "run":
    Recorder(sys.argv[2]).run()
elif sys.argv[1] == "try":
    for address in sys.argv[2:]:
        Connection(f"{address}:2379").range(PREFIX, (3, 1))
else:
    print(json.dumps({pair.get(1).decode(): pair.get(3) for pair in Connection().range(PREFIX).messages(2) if pair.get(5) == pair.get(1)}))
