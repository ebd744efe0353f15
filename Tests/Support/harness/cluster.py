"""Runs clusters of Covey members, etcd members or both on the loopback interface.

Every cluster reserves a subnet 127.a.b.0/24, and every member listens on fixed ports at its own address in it. A member therefore keeps
its URLs across restarts and cannot collide with another test. Calls are raw gRPC, with messages compiled from our .proto files. Tests
do not sleep for a guessed time: `until` polls a condition and names it if it times out.
"""

import collections
import http.client
import os
import random
import shlex
import shutil
import signal
import subprocess
import tempfile
import threading
import time

import grpc

from harness import cleanup
from harness.addresses import free_subnet
from harness.certificates import Certificates
from harness.checks import Failure, Violation, expect

CLIENT_PORT, PEER_PORT = 34379, 34380
# Every member gets its own channel with a short reconnect backoff; the default backoff grows to two minutes.
CHANNEL = [
    ("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1), ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1), ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 1000), ("grpc.max_reconnect_backoff_ms", 200),
]


class Tally:
    """Counts the operations and faults of a test. The summary at the end of a run adds them up."""

    def __init__(self):
        self.operations, self.faults, self.violations, self.gaps = 0, collections.Counter(), 0, []

    def as_json(self):
        return {**vars(self), "faults": dict(self.faults)}

    def add(self, other):
        """Adds a tally in the form of `as_json`."""
        self.operations += other["operations"]
        self.faults.update(other["faults"])
        self.violations += other["violations"]
        self.gaps += other["gaps"]

    def count_error(self, error):
        self.violations += isinstance(error, Violation)

    def gap_line(self):
        """Describes how long writes were unavailable after the leader was lost."""
        gaps = sorted(self.gaps)
        return "write gaps: median %.2f s, longest %.2f s of %d" % (
            gaps[len(gaps) // 2], gaps[-1], len(gaps)) if gaps else "no write gaps measured"

    def __str__(self):
        return "%d operations, %d faults, %d violations, %s" % (
            self.operations, sum(self.faults.values()), self.violations, self.gap_line())


# Multiplies timeouts, so that tests pass on a loaded machine. It only costs time when a test fails.
TIMEOUT_FACTOR = 4


def until(what, condition, seconds=30, every=0.02):
    """Polls until `condition` returns a true value, and returns that value. RPC and connection errors count as false."""
    seconds *= TIMEOUT_FACTOR
    deadline, last = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            value = condition()
            if value:
                return value
            last = value
        except (grpc.RpcError, OSError, http.client.HTTPException) as error:
            last = error_text(error) if isinstance(error, grpc.RpcError) else repr(error)
        time.sleep(every)
    raise Failure("not within %d s: %s (last: %s)" % (seconds, what, last))


def error_text(error):
    """Returns the status code and message of a failed call, such as `UNAVAILABLE etcdserver: no leader`."""
    return "%s %s" % (error.code().name, error.details())


class Node:
    """One member: its process, data directory and log, and a client for it."""

    def __init__(self, cluster, number, kind):
        cluster.env.require(kind)
        self.cluster, self.number, self.kind = cluster, number, kind
        self.name = "n%d" % number
        self.host = cluster.network.host(number)
        self.certificates = cluster.certificates
        scheme = "https" if self.certificates else "http"
        self.client_url = "%s://%s:%d" % (scheme, self.host, CLIENT_PORT)
        self.peer_url = "%s://%s:%d" % (scheme, self.host, PEER_PORT)
        if self.certificates:
            self.certificates.issue(self.name, self.host)
        self.directory = os.path.join(cluster.directory, self.name)
        self.data = os.path.join(self.directory, "data")
        self.log_path = os.path.join(self.directory, "log")
        os.makedirs(self.directory, exist_ok=True)
        self.process, self.channel, self.paused = None, None, False
        self.lock = threading.Lock()

    # The process

    def start(self, state="new", initial=None, flags=(), failpoints=None):
        """Starts the process. `initial` lists the nodes for --initial-cluster and defaults to those of the previous start. `failpoints`
        injects disk faults into a Covey member; see Failpoint.swift."""
        if initial is not None:
            self.flags = flags
            self.initial = ",".join("%s=%s" % (n.name, n.peer_url) for n in initial)
        argv = self.cluster.network.command_prefix(self.number) + self.cluster.env.commands[self.kind] + [
            "--name", self.name, "--data-dir", self.data,
            "--listen-client-urls", self.client_url, "--advertise-client-urls", self.client_url,
            "--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url,
            "--initial-cluster", self.initial, "--initial-cluster-state", state,
            "--initial-cluster-token", "scenario"]
        argv += self.cluster.env.flags(self.kind) + self.cluster.flags(self.kind) + list(flags)
        argv += self.cluster.extra.get((self.kind, self.number), [])
        argv += self.certificates.flags(self.name) if self.certificates else []
        with open(self.log_path, "ab") as log:
            log.write(("---- " + shlex.join(argv) + "\n").encode())
            log.flush()
            environment = {**os.environ, "COVEY_FAILPOINTS": failpoints} if failpoints else None
            self.process = subprocess.Popen(
                argv, stdout=log, stderr=log, stdin=subprocess.DEVNULL, cwd=self.directory, env=environment)
        return self

    def rejoin(self):
        """Restarts a joining etcd member that exited because the peer it contacted had not applied the MemberAdd yet."""
        if self.kind != "covey" and not self.running and "member count is unequal" in self.log().rsplit("----", 1)[1]:
            self.start("existing", flags=self.flags)

    @property
    def running(self):
        return self.process is not None and self.process.poll() is None

    def signal(self, number):
        if self.running:
            self.process.send_signal(number)

    def kill(self):
        """Kills the process without a graceful shutdown."""
        self.signal(signal.SIGKILL)
        self.paused = False
        if self.process:
            self.process.wait()

    def stop(self):
        self.signal(signal.SIGTERM)
        return self.ended(30)

    def pause(self):
        self.signal(signal.SIGSTOP)
        self.paused = True

    def resume(self):
        self.signal(signal.SIGCONT)
        self.paused = False

    def ended(self, seconds=30):
        """Waits for the process to exit, and returns its exit status."""
        try:
            return self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            raise Failure("%s still runs after %d s" % (self.name, seconds)) from None

    def wipe(self):
        shutil.rmtree(self.data, ignore_errors=True)

    def switch_to(self, kind):
        """Wipes the data and switches to another kind of server at the same address."""
        self.wipe()
        self.kind = kind

    def log(self):
        with open(self.log_path, "rb") as file:
            return file.read().decode(errors="replace")

    # Calls

    def open(self):
        with self.lock:
            if self.channel is None:
                target = "%s:%d" % (self.host, CLIENT_PORT)
                self.channel = (
                    self.certificates.channel(target, CHANNEL) if self.certificates
                    else grpc.insecure_channel(target, options=CHANNEL))
            return self.channel

    def call(self, method, seconds=10, metadata=(), **fields):
        """Returns the response or raises grpc.RpcError. Example: `call("KV/Put", key=b"a", value=b"b")`."""
        method = method if method.startswith("/") else "/etcdserverpb." + method
        request, response = self.cluster.env.methods[method]
        message = fields.pop("message", None) or request(**fields)
        call = self.open().unary_unary(
            method, request_serializer=request.SerializeToString, response_deserializer=response.FromString)
        return call(message, timeout=seconds, metadata=metadata)

    def stream(self, method, requests, metadata=(), seconds=None):
        method = "/etcdserverpb." + method
        request, response = self.cluster.env.methods[method]
        call = self.open().stream_stream(
            method, request_serializer=request.SerializeToString, response_deserializer=response.FromString)
        return call(requests, metadata=metadata, timeout=seconds)

    def type(self, method):
        return self.cluster.env.methods["/etcdserverpb." + method][0]

    def put(self, key, value, **more):
        return self.call("KV/Put", key=as_bytes(key), value=as_bytes(value), **more)

    def get(self, key, serializable=False, **more):
        response = self.call("KV/Range", key=as_bytes(key), serializable=serializable, **more)
        return response.kvs[0].value if response.kvs else None

    def refused(self, wanted, method, **fields):
        """Expects the call to fail with exactly the status code and message in `wanted` (a string, or a list of alternatives)."""
        wanted = [wanted] if isinstance(wanted, str) else wanted
        try:
            until("%s accepts a connection" % self.name, self.responds)
            self.call(method, **fields)
        except grpc.RpcError as error:
            expect(error_text(error) in wanted, "%s on %s: %s, wanted %s" % (method, self.name, error_text(error), wanted))
            return error_text(error)
        raise Failure("%s on %s succeeded, wanted %s" % (method, self.name, wanted))

    def status(self):
        return self.call("Maintenance/Status", seconds=3)

    def responds(self):
        """Returns a true value if the member responds to RPCs, even with an error."""
        try:
            return self.status()
        except grpc.RpcError as error:
            return error.code() is not grpc.StatusCode.UNAVAILABLE

    def http(self, path, port=CLIENT_PORT, body=None):
        connection = (
            http.client.HTTPSConnection(self.host, port, timeout=8, context=self.certificates.context()) if self.certificates
            else http.client.HTTPConnection(self.host, port, timeout=8))
        try:
            connection.request("GET", path, body)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def metric(self, name):
        for line in self.http("/metrics")[1].split("\n"):
            if line.startswith(name + " ") or line.startswith(name + "{"):
                return float(line.rsplit(" ", 1)[1])
        return None

    @property
    def id(self):
        return self.status().header.member_id

    def hash(self, revision=0):
        response = self.call("Maintenance/HashKV", revision=revision)
        return response.hash, response.compact_revision

    def close(self):
        with self.lock:
            if self.channel:
                self.channel.close()
                self.channel = None


class Loopback:
    """The default network of a cluster: every member has its own address on the loopback device."""

    def __init__(self):
        self.subnet = free_subnet()

    def host(self, number):
        return "%s.%d" % (self.subnet, number)

    def command_prefix(self, number):
        """Returns the prefix for a member's command line that runs it in this network."""
        return []


class Cluster:
    """The members of a test, by number: `cluster[1]` is n1. `flags` maps a kind, "all" or (kind, number) to extra server flags."""

    def __init__(self, env, seed, size=3, kind=None, flags=None, network=None, tls=False, below=None):
        self.env, self.random = env, random.Random(seed)
        self.network = network or Loopback()
        self.directory = tempfile.mkdtemp(prefix="covey-cluster-", dir=below)
        self.certificates = Certificates(os.path.join(self.directory, "certificates")) if tls else None
        self.extra = flags or {}
        self.nodes = {}
        cleanup.defer(self.close)
        kinds = kind if isinstance(kind, (list, tuple)) else [kind or env.subject] * size
        for number, each in enumerate(kinds, 1):
            self.nodes[number] = Node(self, number, each)

    def start(self):
        for node in self:
            node.start("new", list(self))
        self.ready()
        return self

    def flags(self, kind):
        return self.extra.get(kind, self.extra.get("all", []))

    def __iter__(self):
        return iter(list(self.nodes.values()))

    def __getitem__(self, number):
        return self.nodes[number]

    @property
    def running(self):
        return [n for n in self if n.running and not n.paused]

    def ready(self, seconds=40, health="/health"):
        for node in self.running:
            until("%s is healthy" % node.name, lambda: node.http(health)[0] == 200, seconds)
            until("%s knows the cluster version" % node.name, lambda: "not_decided" not in node.http("/version")[1], seconds)

    def leader(self, seconds=30):
        """Waits for a member that reports itself as the leader and that a majority of the running members follows."""
        def find():
            seen = {}
            for node in self.running:
                try:
                    status = node.status()
                except grpc.RpcError:
                    continue
                if status.leader:
                    seen.setdefault((status.raftTerm, status.leader), []).append((node, status))
            for (_, leader), followers in sorted(seen.items(), key=lambda item: item[0], reverse=True):
                if len(followers) * 2 > len([s for s in self.running]):
                    for node, status in followers:
                        if status.header.member_id == leader:
                            return node
            return None
        return until("there is a leader", find, seconds)

    def followers(self):
        leader = self.leader()
        return [n for n in self.running if n is not leader]

    def node_of(self, member):
        """The running node with this member id."""
        return next(n for n in self.running if n.id == member)

    def lead(self, node, seconds=20):
        """Transfers leadership to `node`."""
        target = until("%s reports its ID" % node.name, lambda: node.id, seconds)

        def moved():
            leader = self.leader()
            if leader is node:
                return True
            leader.call("Maintenance/MoveLeader", targetID=target)
            return False
        until("%s leads" % node.name, moved, seconds)

    def add(self, number, kind=None, learner=False, via=None, start=True, flags=()):
        """Calls MemberAdd until the cluster accepts it, then starts the new member."""
        node = Node(self, number, kind or self.env.subject)
        via = via or self.running[0]

        def attempt():
            try:
                return via.call("Cluster/MemberAdd", peerURLs=[node.peer_url], isLearner=learner).member.ID
            except grpc.RpcError as error:
                if "unhealthy cluster" in error_text(error):
                    return None
                raise Failure("MemberAdd: " + error_text(error)) from None
        node.member = until("n%d may be added" % number, attempt, 30, 0.2)
        by_url = {n.peer_url: n for n in self}
        members = via.call("Cluster/MemberList").members
        self.nodes[number] = node
        if start:
            named = [by_url[u] for m in members for u in m.peerURLs if u in by_url]
            node.start("existing", named + [node], flags=flags)
            if not learner:
                until("n%d is healthy" % number, lambda: node.rejoin() or node.http("/health")[0] == 200, 40)
        return node

    def promote(self, node, via=None):
        def attempt():
            node.rejoin()
            try:
                (via or self.leader()).call("Cluster/MemberPromote", ID=node.member)
                return True
            except grpc.RpcError as error:
                if "in sync with leader" in error_text(error) or error.code() == grpc.StatusCode.UNAVAILABLE:
                    return False
                raise Failure("MemberPromote: " + error_text(error)) from None
        until("%s can be promoted" % node.name, attempt, 40, 0.1)
        until("%s is healthy" % node.name, lambda: node.http("/health")[0] == 200, 40)

    def same(self, revisions=0, seconds=40):
        """Expects equal HashKV on all running members, at the latest revision and at `revisions` random older ones."""
        nodes = self.running

        def same_revision():
            responses = [n.call("KV/Range", key=b"none", seconds=5) for n in nodes]
            return len({a.header.revision for a in responses}) == 1 and responses[0]
        revision = until("all members are at the same revision", same_revision, seconds).header.revision
        compacted = until(
            "all members compacted alike",
            lambda: len({n.hash()[1] for n in nodes}) == 1 and nodes[0].hash(), seconds)[1]
        # Releases before 3.4.27 and 3.5.10 refuse the compacted revision itself.
        oldest = max(compacted, 1) + 1
        chosen = [revision] + [self.random.randint(oldest, revision) for _ in range(revisions) if revision >= oldest]
        for at in chosen:
            hashes = {n.name: n.hash(at) for n in nodes}
            if len(set(hashes.values())) != 1:
                raise Violation("HashKV at revision %d differs: %s" % (at, hashes))
        return len(chosen)

    def forget(self, node):
        node.kill()
        node.close()
        del self.nodes[node.number]

    def close(self):
        """Kills all members, and leaves their data and logs."""
        for node in self:
            node.close()
            node.kill()

    def destroy(self):
        self.close()
        shutil.rmtree(self.directory, ignore_errors=True)


def as_bytes(value):
    return value if isinstance(value, bytes) else str(value).encode()


class Watch:
    """A watch in a background thread. When its member fails, it resumes on another member from the next revision."""

    def __init__(self, nodes, key, range_end=b"", start=1):
        self.nodes, self.key, self.range_end, self.next = nodes, key, range_end, start
        self.events, self.problem, self.stopped = [], None, False
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()
        cleanup.defer(self.stop)

    def run(self):
        attempt = 0
        while not self.stopped:
            nodes = [n for n in self.nodes() if n.running and not n.paused]
            if nodes:
                attempt += 1
                try:
                    self.follow(nodes[attempt % len(nodes)])
                except grpc.RpcError:
                    pass
            time.sleep(0.02)

    def follow(self, node):
        request = node.type("Watch/Watch")()
        create = request.create_request
        create.key, create.range_end, create.start_revision = self.key, self.range_end, self.next
        hold = threading.Event()

        def requests():
            yield request
            hold.wait()
        self.call = node.stream("Watch/Watch", requests(), metadata=(("hasleader", "true"),))
        try:
            for response in self.call:
                if response.canceled:
                    return
                for event in response.events:
                    revision = event.kv.mod_revision
                    if revision < self.next:
                        self.problem = "event of revision %d after the one of %d" % (revision, self.next - 1)
                    self.events.append((revision, event.type, event.kv.key, event.kv.value))
                if response.events:
                    self.next = response.events[-1].kv.mod_revision + 1
        finally:
            hold.set()
            self.call.cancel()

    def stop(self):
        self.stopped = True
        if getattr(self, "call", None):
            self.call.cancel()
        self.thread.join(10)


class Writer:
    """Puts increasing numbers through all members in a background thread. Records acknowledged writes and the longest gap between them."""

    def __init__(self, nodes, key=b"w/", pause=0.002, seconds=3):
        self.nodes, self.key, self.pause, self.seconds = nodes, key, pause, seconds
        self.acknowledged, self.failed, self.count = {}, [], 0
        self.longest, self.last = 0.0, time.monotonic()
        self.stopped = False
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()
        cleanup.defer(self.stop)

    def run(self):
        while not self.stopped:
            nodes = [n for n in self.nodes() if n.running and not n.paused]
            if not nodes:
                time.sleep(0.01)
                continue
            self.count += 1
            node, number = nodes[self.count % len(nodes)], self.count
            try:
                response = node.put(self.key + b"%d" % (number % 50), b"%d" % number, seconds=self.seconds)
                self.acknowledged[number] = response.header.revision
                now = time.monotonic()
                self.longest, self.last = max(self.longest, now - self.last), now
            except grpc.RpcError as error:
                self.failed.append((number, node.name, error_text(error)))
            except ValueError:  # The channel was closed because the member is being replaced.
                pass
            time.sleep(self.pause)

    def reset(self):
        self.longest, self.last = 0.0, time.monotonic()

    def stop(self):
        self.stopped = True
        self.thread.join(20)


class Scenario:
    """The `scenario` fixture: creates the clusters of one test, and holds its seed, duration and tally."""

    def __init__(self, env, options, directory):
        self.env, self.options, self.directory = env, options, directory
        self.seed, self.random = options.seed, random.Random(options.seed)
        # None selects the test's own default.
        self.seconds = options.seconds
        self.tally = Tally()
        self.other_directories = []

    def unstarted(self, *args, below=None, **options):
        """Creates a cluster without starting it. `below` puts its data on another file system than the test's directory."""
        if below:
            below = tempfile.mkdtemp(prefix="covey-test-", dir=below)
            self.other_directories.append(below)
            if not self.options.keep_data:
                cleanup.defer(shutil.rmtree, below, ignore_errors=True)
        return Cluster(self.env, self.seed, *args, below=below, **options)

    def cluster(self, *args, **options):
        """Starts a cluster and waits until it is healthy. The arguments are those of `Cluster`."""
        return self.unstarted(*args, **options).start()
