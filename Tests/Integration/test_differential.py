"""Sends the same random operations to Covey and to etcd 3.5, and compares every response.

Operations: puts, deletes, ranges with every option, nested transactions, leases, compactions, HashKV, users and permissions. Watchers
stay open throughout, and their events are compared in order. `--seed` and `--operations` reproduce a run.
"""

import contextlib
import queue
import random
import threading

import grpc
import pytest
from google.protobuf import json_format

from harness import cleanup
from harness.server import ALWAYS_MASKED, UNLIMITED, Server, masked

pytestmark = pytest.mark.background

KV, LEASE, AUTH = "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Auth/"
MAINTENANCE = "/etcdserverpb.Maintenance/"


class ServerExited(Exception):
    """One of the servers has exited, so the comparison cannot continue."""


class Side:
    """One of the two servers, with its clients and watchers."""

    def __init__(self, name, command, methods):
        self.name, self.methods = name, methods
        self.server = Server(command, ["--bcrypt-cost", "4"])
        self.channel = grpc.insecure_channel("127.0.0.1:%d" % self.server.client, options=UNLIMITED)
        self.calls, self.tokens, self.watchers = {}, {}, []
        cleanup.defer(self.stop)

    def start(self, method, request, user=None):
        """Sends a request; `finish` waits for the response."""
        if method not in self.calls:
            self.calls[method] = self.channel.unary_unary(method)
        metadata = [("token", self.tokens[user])] if user else None
        return self.calls[method].future(request, timeout=30, metadata=metadata)

    def call(self, method, request, user=None):
        return self.finish(method, self.start(method, request, user))

    def finish(self, method, future):
        """Returns the status code, the status message and the decoded response."""
        try:
            data = future.result()
        except grpc.RpcError as e:
            return e.code().value[0], e.details(), None
        message = self.methods[method][1]()
        message.ParseFromString(data)
        return 0, "", message

    def watch(self, create):
        watcher = Watcher(self, create)
        self.watchers.append(watcher)
        return watcher

    def stop(self):
        for w in self.watchers:
            w.call.cancel()
        self.channel.close()
        self.server.stop()


class Watcher:
    """A watch on its own stream that collects events in order of arrival."""

    def __init__(self, side, create):
        self.sending, self.events, self.end = queue.Queue(), [], None
        self.changed = threading.Condition()
        method = "/etcdserverpb.Watch/Watch"
        self.response = side.methods[method][1]
        self.sending.put(create)

        def requests():
            while True:
                item = self.sending.get()
                if item is None:
                    return
                yield item
        self.call = side.channel.stream_stream(method)(requests())
        threading.Thread(target=self.read, daemon=True).start()
        with self.changed:
            self.changed.wait_for(lambda: self.events or self.end, 20)

    def read(self):
        try:
            for data in self.call:
                message = self.response()
                message.ParseFromString(data)
                with self.changed:
                    if message.created or message.canceled:
                        self.events.append(("response", message.created, message.canceled, message.compact_revision,
                                            message.watch_id, message.cancel_reason))
                    for e in message.events:
                        self.events.append(("event", e.SerializeToString(deterministic=True).hex(), e.kv.mod_revision))
                    if message.canceled:
                        self.end = "canceled"
                    self.changed.notify_all()
        except grpc.RpcError as e:
            with self.changed:
                self.end = str(e.code())
                self.changed.notify_all()

    def wait_for_revision(self, revision):
        """Waits for an event of this revision or a later one. Returns False on timeout."""
        def has_arrived():
            return self.end or any(e[0] == "event" and e[2] >= revision for e in reversed(self.events[-300:]))
        with self.changed:
            return self.changed.wait_for(has_arrived, 20)


class Comparison:
    def __init__(self, a, b, methods, seed):
        self.sides, self.methods, self.random = (a, b), methods, random.Random(seed)
        self.passed, self.failed, self.done = 0, 0, 0
        self.revision, self.compacted = 1, 0
        self.keys = [b"k%d" % i for i in range(12)] + [b"dir/%d/%d" % (i, j) for i in range(3) for j in range(4)] + [b"\x00", b"\xff\xff"]
        self.leases, self.granted = [], []
        self.opened = 0
        self.nests = True

    # -- comparing

    def both(self, method, request, user=None, masks=()):
        data = request.SerializeToString()
        futures = [side.start(method, data, user) for side in self.sides]
        responses = [side.finish(method, future) for side, future in zip(self.sides, futures)]
        self.done += 1
        gone = [side.name for side in self.sides if side.server.process.poll() is not None]
        if gone:
            self.fail("%s: server %s ended itself:\n%s" % (method, gone, "".join(
                side.server.text() for side in self.sides if side.name in gone)))
            raise ServerExited()
        shown = []
        for code, text, message in responses:
            decoded = None
            if message is not None:
                decoded = masked(json_format.MessageToDict(message, preserving_proto_field_name=True),
                                 ALWAYS_MASKED + list(masks))
                if getattr(request, "sort_target", 0) and "kvs" in decoded:
                    decoded["kvs"] = self.break_ties(decoded["kvs"], request)
            shown.append((code, text, decoded))
        if shown[0] == shown[1]:
            self.passed += 1
        else:
            self.fail("%s %s (user %s)\n  %s: %s\n  %s: %s" % (
                method, json_format.MessageToJson(request, indent=None)[:1500], user,
                self.sides[0].name, str(shown[0])[:1500], self.sides[1].name, str(shown[1])[:1500]))
        message = responses[0][2]
        if message is not None and message.HasField("header"):
            self.revision = max(self.revision, message.header.revision)
        return responses

    @staticmethod
    def break_ties(kvs, request):
        """Orders pairs with equal sort keys by key, and keeps the order of the sort keys."""
        name = [None, "version", "create_revision", "mod_revision", "value"][request.sort_target]
        groups = []
        for kv in kvs:
            if groups and groups[-1][0].get(name) == kv.get(name):
                groups[-1].append(kv)
            else:
                groups.append([kv])
        return [kv for group in groups for kv in sorted(group, key=lambda kv: kv["key"])]

    def fail(self, text):
        self.failed += 1
        print("FAIL after %d operations: %s" % (self.done, text), flush=True)

    def message(self, method):
        return self.methods[method][0]()

    # -- random parts

    def key(self):
        return self.random.choice(self.keys)

    def key_range(self):
        """Returns a random (key, range_end)."""
        kind = self.random.randrange(8)
        if kind < 3:
            return self.key(), b""
        if kind == 3:
            return self.key(), b"\x00"
        if kind == 4:
            return b"\x00", b"\x00"
        if kind == 5:
            return b"dir/", b"dir0"
        ends = [self.key(), self.key()]
        # The servers check permissions differently for an inverted range, which selects nothing.
        return tuple(ends if self.nests else sorted(ends))

    def value(self):
        return bytes(self.random.getrandbits(8) for _ in range(self.random.choice([0, 1, 5, 40, 300])))

    def some_revision(self):
        return self.random.choice([0, 0, 0, self.revision, max(0, self.revision - self.random.randrange(40)),
                                   self.compacted, self.revision + 1, -3])

    def some_lease(self):
        return self.random.choice(self.leases + [0, 0, 0, 777]) if self.random.randrange(3) == 0 else 0

    def fill_put(self, p, in_txn=False):
        p.key = self.key()
        p.value = self.value()
        p.lease = self.some_lease() if self.nests else 0
        p.prev_kv = self.random.randrange(3) == 0 and (self.nests or not in_txn)
        # etcd 3.5.1 crashes when a transaction deletes a key and then puts it with an ignore flag.
        if in_txn:
            return
        if self.random.randrange(12) == 0:
            p.ignore_value = True
            if self.random.randrange(6):
                p.value = b""
        if self.random.randrange(12) == 0:
            p.ignore_lease = True
            if self.random.randrange(6):
                p.lease = 0

    def fill_delete(self, d):
        d.key, d.range_end = self.key_range()
        d.prev_kv = self.random.randrange(3) == 0

    def fill_range(self, r, in_txn=False):
        r.key, r.range_end = self.key_range()
        if not in_txn or self.random.randrange(8) == 0:
            r.revision = self.some_revision()
        r.limit = self.random.choice([0, 0, 0, 1, 2, 5, -1])
        # Pairs with equal sort keys may come in any order. `break_ties` normalizes that, which only works without a limit.
        r.sort_target = 0 if in_txn else self.random.choice([0, 0, 0, 1, 2, 3, 4])
        if r.sort_target:
            r.limit = 0
        r.sort_order = self.random.randrange(3)
        r.serializable = self.random.randrange(3) == 0
        r.keys_only = self.random.randrange(6) == 0
        r.count_only = self.random.randrange(8) == 0
        for name in ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
            if self.random.randrange(12) == 0:
                setattr(r, name, max(1, self.revision - self.random.randrange(60)))

    def fill_compare(self, c):
        c.key = self.key()
        if self.random.randrange(4) == 0:
            c.key, c.range_end = self.key_range()
        c.result = self.random.randrange(4)
        c.target = self.random.randrange(5)
        number = self.random.choice([0, 1, 2, self.revision, max(0, self.revision - self.random.randrange(20))])
        if c.target == 0:
            c.version = number
        elif c.target == 1:
            c.create_revision = number
        elif c.target == 2:
            c.mod_revision = number
        elif c.target == 3:
            c.value = self.value()
        else:
            c.lease = self.random.choice(self.leases + [0])

    def fill_txn(self, t, depth=0):
        for _ in range(self.random.choice([0, 1, 1, 2, 3])):
            self.fill_compare(t.compare.add())
        for branch in (t.success, t.failure):
            for _ in range(self.random.choice([0, 1, 2, 3, 4])):
                op = branch.add()
                kind = self.random.randrange(10)
                if kind < 4:
                    self.fill_put(op.request_put, in_txn=True)
                elif kind < 6:
                    self.fill_delete(op.request_delete_range)
                elif kind < 9 or depth == 2 or not self.nests:
                    self.fill_range(op.request_range, in_txn=True)
                else:
                    self.fill_txn(op.request_txn, depth + 1)

    # -- operations

    def step(self, user=None):
        kind = self.random.randrange(100)
        if kind < 35:
            m, fill = KV + "Put", self.fill_put
        elif kind < 45:
            m, fill = KV + "DeleteRange", self.fill_delete
        elif kind < 70:
            m, fill = KV + "Range", self.fill_range
        elif kind < 90:
            m, fill = KV + "Txn", self.fill_txn
        else:
            self.rare_step(self.random.randrange(8), user)
            return
        request = self.message(m)
        # When etcd 3.5.1 checks the permissions of a transaction, it ignores nested transactions and the lease and prev_kv of puts.
        # Current releases and Covey check them.
        self.nests = user in (None, "root")
        fill(request)
        self.both(m, request, user)

    def rare_step(self, kind, user):
        if kind <= 1:
            request = self.message(LEASE + "LeaseGrant")
            request.TTL, request.ID = self.random.choice([600, 1000, 0, -4]) + 3000, self.random.randrange(1, 40)
            responses = self.both(LEASE + "LeaseGrant", request, user and "root")
            if responses[0][0] == 0:
                self.leases.append(request.ID)
        elif kind == 2 and self.leases:
            request = self.message(LEASE + "LeaseRevoke")
            request.ID = self.random.choice(self.leases + [999])
            responses = self.both(LEASE + "LeaseRevoke", request, user and "root")
            if responses[0][0] == 0:
                self.leases.remove(request.ID)
        elif kind == 3 and self.leases:
            request = self.message(LEASE + "LeaseTimeToLive")
            request.ID, request.keys = self.random.choice(self.leases + [999]), True
            responses = self.both(LEASE + "LeaseTimeToLive", request, user and "root", masks=["TTL", "keys"])
            a, b = responses[0][2], responses[1][2]
            if a is not None and b is not None and sorted(a.keys) != sorted(b.keys):
                self.fail("keys of lease %d: %s and %s" % (request.ID, sorted(a.keys), sorted(b.keys)))
        elif kind == 4 and self.random.randrange(3) == 0 and self.done > self.opened + 300:
            # Not soon after a watch was opened: a watcher that is still catching up might be canceled on one server only.
            request = self.message(KV + "Compact")
            # Never revision 0: etcd would cache that compaction's hash, and return it whenever HashKV asks for the current one.
            request.revision = self.random.choice([self.revision - self.random.randrange(1, 30), self.compacted, self.revision + 5]) or 1
            request.physical = True
            responses = self.both(KV + "Compact", request, user and "root")
            if responses[0][0] == 0:
                self.compacted = request.revision
        elif kind == 5:
            request = self.message(MAINTENANCE + "HashKV")
            # Later releases return a hash at the compacted revision itself; 3.5.1 does not.
            request.revision = self.random.choice([0, self.revision, self.random.randint(self.compacted + 1, max(self.compacted + 1, self.revision))])
            self.both(MAINTENANCE + "HashKV", request, user and "root", masks=["hash_revision"])
        elif kind == 6 and user is None:
            self.open_watcher()
        elif kind == 7 and user is None and self.random.randrange(10) == 0:
            self.sync_watchers()

    def open_watcher(self):
        if len(self.sides[0].watchers) >= 40:
            return
        request = self.message("/etcdserverpb.Watch/Watch")
        create = request.create_request
        create.key, create.range_end = self.random.choice([(self.key(), b""), (b"dir/", b"dir0"), (b"\x00", b"\x00"), (b"k", b"l"), (b"k5", b"\x00")])
        create.start_revision = self.random.choice([0, 0, 1, self.compacted, self.revision, max(1, self.revision - 20)])
        create.prev_kv = self.random.randrange(2) == 0
        create.watch_id = self.random.choice([0, 7])
        if self.random.randrange(4) == 0:
            create.filters.append(self.random.randrange(2))
        self.opened = self.done
        data = request.SerializeToString()
        for side in self.sides:
            side.watch(data)

    def sync_watchers(self):
        """Writes and then deletes every key, waits for all watchers to catch up, and compares their events."""
        last = []
        for deletes in (False, True):
            request = self.message(KV + "Txn")
            for k in self.keys:
                op = request.success.add()
                if deletes:
                    op.request_delete_range.key = k
                else:
                    op.request_put.key, op.request_put.value = k, b"settled"
            last.append(self.both(KV + "Txn", request)[0][2].header.revision)
        for number, (a, b) in enumerate(zip(self.sides[0].watchers, self.sides[1].watchers)):
            # A watcher that filters deletes sees the puts only.
            for w, side in ((a, self.sides[0]), (b, self.sides[1])):
                if not w.wait_for_revision(last[0]):
                    self.fail("watcher %d on %s does not see revision %d; last %s" % (number, side.name, last[0], w.events[-2:]))
        # The deletes follow the puts. Wait until both watchers have reached the latest event that either has seen.
        for number, (a, b) in enumerate(zip(self.sides[0].watchers, self.sides[1].watchers)):
            wanted = max([e[2] for e in a.events + b.events if e[0] == "event"] or [0])
            a.wait_for_revision(wanted)
            b.wait_for_revision(wanted)
            self.done += 1
            if a.events == b.events:
                self.passed += 1
            else:
                at = next((i for i, (x, y) in enumerate(zip(a.events, b.events)) if x != y), min(len(a.events), len(b.events)))
                self.fail("watcher %d differs at event %d: %s and %s" % (number, at, a.events[at:at + 2], b.events[at:at + 2]))

    # -- users and permissions

    def enable_auth(self):
        def do(method, **fields):
            request = self.message(AUTH + method)
            for k, v in fields.items():
                setattr(request, k, v)
            return self.both(AUTH + method, request)
        do("UserAdd", name="root", password="r")
        do("UserGrantRole", user="root", role="root")
        for name in ("ann", "bob", "eve"):
            do("UserAdd", name=name, password=name)
            do("RoleAdd", name="role-" + name)
            do("UserGrantRole", user=name, role="role-" + name)
        for _ in range(14):
            self.grant(None)
        do("RoleList")
        do("UserList")
        for name in ("ann", "bob", "eve"):
            do("RoleGet", role="role-" + name)
            do("UserGet", name=name)
        do("AuthEnable")
        for side in self.sides:
            for name, password in (("root", "r"), ("ann", "ann"), ("bob", "bob"), ("eve", "eve")):
                request = self.message(AUTH + "Authenticate")
                request.name, request.password = name, password
                code, text, response = side.call(AUTH + "Authenticate", request.SerializeToString())
                if code or name not in ("root", "ann", "bob", "eve"):
                    self.fail("authenticate %s on %s: %s" % (name, side.name, text))
                    return False
                side.tokens[name] = response.token
        return True

    def grant(self, user):
        request = self.message(AUTH + "RoleGrantPermission")
        request.name = "role-" + self.random.choice(["ann", "bob", "eve"])
        key, end = self.key_range()
        if end not in (b"", b"\x00") and end <= key:
            end = b""
        request.perm.key, request.perm.range_end, request.perm.permType = key, end, self.random.randrange(3)
        self.granted.append((request.name, key, end))
        self.both(AUTH + "RoleGrantPermission", request, user)

    def change_permission(self):
        """Grants or revokes a random permission, so that the run covers many combinations."""
        if not self.granted or self.random.randrange(2):
            return self.grant("root")
        request = self.message(AUTH + "RoleRevokePermission")
        request.role, request.key, request.range_end = self.granted.pop(self.random.randrange(len(self.granted)))
        self.both(AUTH + "RoleRevokePermission", request, "root")

    def run(self, operations):
        while self.done < operations * 6 // 10 and self.failed < 20:
            self.step()
        self.sync_watchers()
        if self.enable_auth():
            while self.done < operations and self.failed < 20:
                if self.random.randrange(200) == 0:
                    self.change_permission()
                self.step(self.random.choice(["root", "ann", "bob", "eve"]))
            request = self.message(MAINTENANCE + "HashKV")
            self.both(MAINTENANCE + "HashKV", request, "root", masks=["hash_revision"])


# The operations are divided between independent runs, each with its own servers and seed.
SHARDS = 2


@pytest.mark.parametrize("shard", range(SHARDS))
def test_random_operations_match_etcd(env, options, etcd35, shard):
    covey, etcd = Side("covey", env.server35, env.methods), Side("etcd", etcd35 + "/etcd", env.methods)
    comparison = Comparison(covey, etcd, env.methods, options.seed + shard)
    with contextlib.suppress(ServerExited):
        comparison.run((options.operations + SHARDS - 1) // SHARDS)
    assert comparison.failed == 0, "%d responses differ; see the output. Reproduce with --seed=%d --operations=%d" % (
        comparison.failed, options.seed, options.operations)
    print("%d responses are equal" % comparison.passed)
