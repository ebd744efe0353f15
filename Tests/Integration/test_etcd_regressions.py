"""Reproduces bugs that etcd has fixed, to show that Covey does not have them. docs/spec/etcd-history.md is the index.

With `--subject=etcd35 --etcd35=.deps/etcd-3.5.1` the tests run against etcd 3.5.1, where those for later fixes must fail.
"""

import base64
import hashlib
import hmac
import http.client
import http.server
import json
import os
import queue
import socket
import struct
import subprocess
import threading

import grpc

from harness import cleanup
from harness.checks import Failure, expect
from harness.cluster import CHANNEL, CLIENT_PORT, PEER_PORT, TIMEOUT_FACTOR, error_text, until
from harness.websocket import TEXT, WebSocket

DENIED = "PERMISSION_DENIED etcdserver: permission denied"
INVALID_TOKEN = "UNAUTHENTICATED etcdserver: invalid auth token"
NO_SPACE = "RESOURCE_EXHAUSTED etcdserver: mvcc: database space exceeded"
READ, WRITE, READWRITE = 0, 1, 2
GET, ACTIVATE, DEACTIVATE = 0, 1, 2
NOSPACE = 1
DELETE_EVENT = 1
FAST_BCRYPT = ["--bcrypt-cost", "4"]
SHORT_LOG = {"covey": FAST_BCRYPT + ["--snapshot-count", "20", "--snapshot-catchup-entries", "5"]}


# Helpers

def start(scenario, size=1, flags=()):
    return scenario.cluster(size, flags={"all": FAST_BCRYPT + list(flags)})


def start_with_jwt(scenario):
    c = scenario.unstarted(1)
    secret = os.path.join(c.directory, "secret")
    with open(secret, "w") as file:
        file.write("the signing key")
    c.extra = {"all": FAST_BCRYPT + ["--log-level", "debug", "--auth-token", "jwt,sign-method=HS256,priv-key=" + secret]}
    return c.start()[1]


def login(node, name):
    return (("token", node.call("Auth/Authenticate", name=name, password="password of " + name).token),)


def enable_auth(node):
    """Returns the metadata of root and of a user who may read and write u/*, read the key r, and write the key w."""
    for name in ("root", "user"):
        node.call("Auth/UserAdd", name=name, password="password of " + name)
        node.call("Auth/RoleAdd", name=name)
        node.call("Auth/UserGrantRole", user=name, role=name)
    for kind, key, end in ((READWRITE, b"u/", b"u0"), (READ, b"r", b""), (WRITE, b"w", b"")):
        node.call("Auth/RoleGrantPermission", name="user", perm=dict(permType=kind, key=key, range_end=end))
    node.call("Auth/AuthEnable")
    return login(node, "root"), login(node, "user")


def put(key, **fields):
    return {"request_put": dict(key=key, value=b"v", **fields)}


def read(key, **fields):
    return {"request_range": dict(key=key, **fields)}


def nested(*operations):
    return {"request_txn": dict(success=operations)}


def restart(node, flags=()):
    node.kill()
    node.start(flags=flags)
    until("%s serves again" % node.name, lambda: node.http("/health")[0] == 200)


def write_and_truncate_log(leader, count, metadata=()):
    """Writes entries that the leader then drops from its log. It drops only what its store has committed, and a physical
    compaction waits for that."""
    for number in range(count):
        leader.put("u/1", number, metadata=metadata)
    leader.call("KV/Compact", revision=1, physical=True, metadata=metadata)


def post_to_peer(node, path, body, more_headers=()):
    """Sends a request to the peer port as another member would. Returns the status and the body of the response."""
    connection = http.client.HTTPConnection(node.host, PEER_PORT, timeout=20)
    try:
        connection.request("GET", "/members")
        response = connection.getresponse()
        response.read()
        headers = {"X-Etcd-Cluster-ID": response.getheader("X-Etcd-Cluster-ID"), "X-Min-Cluster-Version": "3.0.0",
                   "X-Server-Version": json.loads(node.http("/version")[1])["etcdcluster"]}
        connection.request("POST", path, body, {**headers, **dict(more_headers)})
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, value):
    """Encodes one protobuf field, for messages that only members exchange."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def tool(scenario, name, *arguments, stdin="", environment=None):
    """Runs etcdctl ("ctl") or etcdutl ("util") of the implementation under test."""
    env = scenario.env
    command = [env.covey, name] if env.subject == "covey" else [
        os.path.join(env.etcd35, {"ctl": "etcdctl", "util": "etcdutl"}[name])]
    return subprocess.run(
        command + list(arguments), input=stdin, capture_output=True, text=True, timeout=60, env={**os.environ, **(environment or {})})


class WatchStream:
    """One watch stream, driven request by request."""

    def __init__(self, node, metadata=()):
        self.request, self.requests = node.type("Watch/Watch"), queue.Queue()
        self.responses = node.stream("Watch/Watch", iter(self.requests.get, None), metadata=metadata, seconds=30 * TIMEOUT_FACTOR)

    def send(self, **request):
        self.requests.put(self.request(**request))

    def create(self, **fields):
        self.send(create_request=fields)
        return self.next()

    def next(self):
        return next(self.responses)

    def close(self):
        self.requests.put(None)
        self.responses.cancel()


# Authentication and permissions

def test_transactions_need_every_permission(scenario):
    """CVE-2026-33343 (nested transactions), etcd 21681 and 21685 (prev_kv and leases of puts in transactions)."""
    node = start(scenario)[1]
    root, user = enable_auth(node)
    lease = node.call("Lease/LeaseGrant", TTL=600, metadata=root).ID
    revision = node.put("secret", "1", lease=lease, metadata=root).header.revision
    forbidden = [
        put(b"secret"), read(b"secret"), read(b"r", range_end=b"\0"), {"request_delete_range": dict(key=b"secret")},
        {"request_delete_range": dict(key=b"w", prev_kv=True)}, put(b"w", prev_kv=True), put(b"u/1", lease=lease),
        {"request_txn": dict(compare=[dict(key=b"secret")])}, {"request_txn": dict(compare=[dict(key=b"r", range_end=b"t")])}]
    for operation in forbidden:
        for depth in range(4):
            for branch in ("success", "failure"):
                node.refused(DENIED, "KV/Txn", metadata=user, **{branch: [put(b"u/2"), operation]})
            operation = {"request_txn": {("success", "failure")[depth % 2]: [operation]}}
    expect(node.call("KV/Range", key=b"r", metadata=root).header.revision == revision, "a refused transaction wrote")
    node.call("KV/Txn", success=[nested(nested(put(b"u/1", prev_kv=True), put(b"w"), read(b"r")))], metadata=user)


def test_every_method_checks_its_caller(scenario):
    """CVE-2026-33413 and etcd 14663; 21550, 21815 and 20802 (what stays open). New methods are covered automatically."""
    node = start(scenario)[1]
    _, user = enable_auth(node)
    key = dict(key=b"secret")
    leader = dict(leader=dict(name=b"e", key=b"secret", rev=1))
    requests = {
        "Range": key, "RangeStream": key, "Put": key, "DeleteRange": key, "Unlock": key, "Txn": dict(success=[put(b"secret")]),
        "Watch": dict(create_request=key), "Lock": dict(name=b"l"), "Campaign": dict(name=b"e"), "Proclaim": leader, "Resign": leader,
        "Alarm": dict(action=ACTIVATE, alarm=NOSPACE), "UserGet": dict(name="root"), "RoleGet": dict(role="root")}
    for_everybody = {"Authenticate", "AuthStatus"}
    for_users = {"MemberList", "Status", "LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases", "List"}

    def outcome(method, metadata):
        request, response = scenario.env.methods[method]
        call = node.open().stream_stream(
            method, request_serializer=request.SerializeToString, response_deserializer=response.FromString)
        responses = call(iter([request(**requests.get(method.rsplit("/", 1)[1], {}))]), metadata=metadata, timeout=10)
        try:
            return getattr(next(responses), "cancel_reason", "served")
        except grpc.RpcError as error:
            return error_text(error)
        finally:
            responses.cancel()

    wrong = []
    methods = [m for m in sorted(scenario.env.methods) if not m.startswith(("/grpc.health.", "/coveyagentpb."))]
    for method in methods:
        name = method.rsplit("/", 1)[1]
        anonymous, as_user = outcome(method, ()), outcome(method, user)
        if ("user name is empty" in anonymous) == (name in for_everybody):
            wrong.append("%s without a token: %s" % (method, anonymous))
        if ("permission denied" in as_user) == (name in for_everybody | for_users):
            wrong.append("%s as a user: %s" % (method, as_user))
    expect(not wrong, "\n".join(wrong))
    node.call("Maintenance/Alarm", action=GET, metadata=user)
    node.refused("INVALID_ARGUMENT etcdserver: user name is empty", "Maintenance/Alarm", action=GET)
    print("%d methods" % len(methods))


def test_leases_are_guarded_by_their_keys(scenario):
    """CVE-2023-32082 (etcd 15815); the lease calls of CVE-2026-33413."""
    node = start(scenario)[1]
    root, user = enable_auth(node)
    lease = node.call("Lease/LeaseGrant", TTL=600, metadata=root).ID
    for key in ("u/1", "secret"):
        node.put(key, "1", lease=lease, metadata=root)
    node.refused(DENIED, "Lease/LeaseTimeToLive", ID=lease, keys=True, metadata=user)
    node.refused(DENIED, "Lease/LeaseRevoke", ID=lease, metadata=user)
    renewal = node.stream("Lease/LeaseKeepAlive", iter([node.type("Lease/LeaseKeepAlive")(ID=lease)]), metadata=user, seconds=10)
    expect(renewal.code() == grpc.StatusCode.PERMISSION_DENIED, "the renewal ended with %s" % renewal.code())
    node.call("KV/DeleteRange", key=b"secret", metadata=root)
    expect(node.call("Lease/LeaseTimeToLive", ID=lease, keys=True, metadata=user).keys == [b"u/1"], "readable keys are listed")


def test_watches_need_permission_for_their_whole_range(scenario):
    """GHSA-xg4h-6gfc-h4m8 (open-ended watch); etcd 14563 (a refusal must not name watch 0); 14547 (its reason)."""
    node = start(scenario)[1]
    root, user = enable_auth(node)
    stream = WatchStream(node, user)
    expect(not stream.create(key=b"r").canceled, "the permitted key can be watched")
    for key, end in ((b"r", b"\0"), (b"r", b"s"), (b"u/", b"\0"), (b"", b"\0"), (b"w", b"")):
        response = stream.create(key=key, range_end=end)
        expect(response.canceled and "permission denied" in response.cancel_reason, "%r to %r can be watched" % (key, end))
        expect(response.watch_id == -1, "the refusal names watch %d" % response.watch_id)
    for key in ("secret", "r"):
        node.put(key, "1", metadata=root)
    expect([e.kv.key for e in stream.next().events] == [b"r"], "watch 0 continues, with its own key only")
    response = WatchStream(node, (("token", "abcdefghijklmnop.1"),)).create(key=b"r")
    expect(response.canceled and "invalid auth token" in response.cancel_reason, "an unknown token: %s" % response)


def test_invalid_grants_are_refused(scenario):
    """etcd 15619 (empty permission ranges) and 13086 (a grant without a permission)."""
    node = start(scenario)[1]
    node.call("Auth/RoleAdd", name="r")
    node.refused("INVALID_ARGUMENT etcdserver: permission not given", "Auth/RoleGrantPermission", name="r")
    for key, end in ((b"", b""), (b"b", b"a"), (b"b", b"b")):
        node.refused(
            "INVALID_ARGUMENT etcdserver: invalid auth management", "Auth/RoleGrantPermission", name="r", perm=dict(key=key, range_end=end))


def test_incomplete_tokens_are_refused_and_no_secret_is_logged(scenario):
    """etcd 15676 (a JWT without a user or a revision); 20942, 21993 and CVE-2021-28235 (tokens and passwords in logs)."""
    node = start_with_jwt(scenario)
    root, user = enable_auth(node)

    def token(claims, key=b"the signing key"):
        def encode(data):
            return base64.urlsafe_b64encode(data).rstrip(b"=")
        text = encode(b'{"alg":"HS256","typ":"JWT"}') + b"." + encode(json.dumps({"exp": 1 << 40, **claims}).encode())
        return (text + b"." + encode(hmac.new(key, text, hashlib.sha256).digest())).decode()

    complete = dict(username="root", revision=node.call("Auth/AuthStatus", metadata=root).authRevision)
    node.get("r", metadata=(("token", token(complete)),))
    invalid = [token(complete, b"another key")] + [token(claims) for claims in (
        dict(username="root"), dict(revision=1000), dict(username=1, revision=1000), dict(username="root", revision="x"))]
    for text in invalid:
        node.refused(INVALID_TOKEN, "KV/Range", key=b"r", metadata=(("token", text),))
    node.refused("INVALID_ARGUMENT etcdserver: authentication failed, invalid user ID or password",
                 "Auth/Authenticate", name="root", password="password of nobody")
    node.stop()
    for text in invalid + [root[0][1], user[0][1], "password of"]:
        expect(text not in node.log(), "the log contains " + text)


def test_an_outdated_token_stays_refused(scenario):
    """etcd 14547 is about reporting an outdated JWT to a watcher. Covey reported it once, and then trusted the user's name."""
    node = start_with_jwt(scenario)
    root, user = enable_auth(node)
    revision = node.put("u/1", "before", metadata=root).header.revision
    node.call("Auth/UserChangePassword", name="user", password="another", metadata=root)
    accepted = []
    stream = WatchStream(node, user)
    for attempt in (1, 2):
        if not stream.create(key=b"u/1").canceled:
            accepted.append("watch %d" % attempt)
    leader = dict(name=b"u", key=b"u/1", rev=revision)
    lease = node.call("Lease/LeaseGrant", TTL=600, metadata=login(node, "root")).ID
    for method, fields in (
            ("/v3lockpb.Lock/Lock", dict(name=b"u/lock", lease=lease)),
            ("/v3electionpb.Election/Campaign", dict(name=b"u/election", lease=lease)),
            ("/v3electionpb.Election/Proclaim", dict(leader={**leader, "lease": lease}, value=b"after")),
            ("/v3electionpb.Election/Resign", dict(leader={**leader, "lease": lease}))):
        try:
            node.call(method, metadata=user, **fields)
            accepted.append(method)
        except grpc.RpcError as error:
            expect("revision" in error.details(), "%s: %s" % (method, error_text(error)))
    expect(not accepted, "the outdated token was accepted by %s" % accepted)


def test_websockets_accept_bearer_tokens(scenario):
    """etcd 21935."""
    node = start(scenario)[1]
    _, user = enable_auth(node)
    for header in ("Sec-WebSocket-Protocol: Bearer, ", "Authorization: Bearer "):
        for token, is_valid in ((user[0][1], True), ("abcdefghijklmnop.1", False)):
            client = WebSocket(CLIENT_PORT, "/v3/watch", header + token, host=node.host)
            client.send(TEXT, json.dumps({"create_request": {"key": base64.b64encode(b"r").decode()}}))
            result = client.expect_json()["result"]
            expect(result.get("canceled", False) != is_valid, "%s%s: %s" % (header, token, result))


def test_revoked_certificates_are_refused_by_every_listener(scenario):
    """GHSA-3wh4-j44w-pg92: the gRPC listener ignored the revocation list when HTTP had a listener of its own."""
    c = scenario.unstarted(1, tls=True)
    node, ca, http_port = c[1], c.certificates, CLIENT_PORT + 10
    ca.issue("revoked")
    with open(ca.path("ca.conf"), "w") as file:
        file.write("[ca]\ndefault_ca=own\n[own]\ndatabase=%s\ndefault_md=sha256\ndefault_crl_days=1\n" % ca.path("index"))
    open(ca.path("index"), "w").close()
    as_ca = ["ca", "-config", ca.path("ca.conf"), "-cert", ca.ca_file, "-keyfile", ca.path("ca.key")]
    ca.openssl(*as_ca, "-revoke", ca.path("revoked.pem"))
    ca.openssl(*as_ca, "-gencrl", "-out", ca.path("crl.pem"))
    node.start("new", [node], [
        "--client-crl-file", ca.path("crl.pem"), "--listen-client-http-urls", "https://%s:%d" % (node.host, http_port)])

    def over_grpc(name):
        with ca.channel("%s:%d" % (node.host, CLIENT_PORT), CHANNEL, name) as channel:
            return channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=10)

    def over_http(name):
        connection = http.client.HTTPSConnection(node.host, http_port, timeout=10, context=ca.context(name))
        connection.request("GET", "/version")
        return connection.getresponse().status == 200

    for request in (over_grpc, over_http):
        until("a valid certificate is accepted " + request.__name__, lambda: request("client"))
        try:
            request("revoked")
        except (grpc.RpcError, OSError):
            continue
        raise Failure("a revoked certificate is accepted " + request.__name__)


def test_permissions_survive_a_snapshot_and_a_restart(scenario):
    """etcd 14571 and 13205 (permissions and tokens after a snapshot), 14409 (after a restart)."""
    c = scenario.cluster(3, flags=SHORT_LOG)
    leader, behind = c.leader(), c.followers()[0]
    behind.kill()
    root, _ = enable_auth(leader)
    write_and_truncate_log(leader, 50, root)
    for step in ("a snapshot", "a restart"):
        restart(behind)
        until("a snapshot is installed", lambda: '"applied snapshot"' in behind.log())
        user = login(behind, "user")
        leader.put("u/2", step, metadata=user)
        expect(behind.get("u/2", metadata=user) == step.encode(), "a permitted write is missing after " + step)
        behind.refused(DENIED, "KV/Range", key=b"secret", metadata=user)


# Transactions and alarms

def test_nospace_refuses_nested_puts(scenario):
    """etcd 22139: a put inside a nested transaction cost nothing, so it passed the NOSPACE alarm."""
    node = start(scenario)[1]
    node.call("Maintenance/Alarm", action=ACTIVATE, alarm=NOSPACE, memberID=node.id)
    for operation in (put(b"k"), nested(put(b"k")), nested({"request_txn": dict(failure=[put(b"k")])})):
        node.refused(NO_SPACE, "KV/Txn", success=[operation])
    expect(node.get("k") is None, "a refused transaction wrote")
    node.call("Maintenance/Alarm", action=DEACTIVATE, alarm=NOSPACE, memberID=node.id)
    node.call("KV/Txn", success=[nested(put(b"k"))])


def test_a_full_store_serves_what_needs_no_space(scenario):
    """etcd 14884 (transactions without puts), 13476 (excluding an alarm of several members), 20790 (the reported quota)."""
    expect(start(scenario)[1].status().dbSizeQuota == 2 << 30, "the default quota is reported")
    node = start(scenario, flags=["--quota-backend-bytes", "1"])[1]
    node.refused(NO_SPACE, "KV/Put", key=b"k")
    node.call("Maintenance/Alarm", action=ACTIVATE, alarm=NOSPACE, memberID=7)
    until("two alarms are raised", lambda: len(node.call("Maintenance/Alarm", action=GET).alarms) == 2)
    for operation in (read(b"k"), nested(read(b"k")), {"request_delete_range": dict(key=b"k")}):
        node.call("KV/Txn", success=[operation])
    expect((node.http("/health")[0], node.http("/health?exclude=NOSPACE")[0]) == (503, 200), "both alarms are excluded")


def test_ranges_decide_about_transactions_at_3_7(scenario):
    """etcd 18667 (21432). A 3.7 member proposes a transaction without checking it; every member then rejects it if one of its ranges
    cannot be read. This test sends such proposals."""
    c = scenario.cluster(2, flags={"covey": FAST_BCRYPT + ["--compatibility-version", "3.7"]})
    leader, follower = c.leader(), c.followers()[0]
    until("the cluster is at 3.7", lambda: all('"etcdcluster":"3.7.0"' in n.http("/version")[1] for n in c))
    leader_id, follower_id = leader.id, follower.id
    for number in range(3):
        revision = leader.put("r", number).header.revision
    leader.call("KV/Compact", revision=revision)
    root, _ = enable_auth(leader)
    auth_revision = leader.call("Auth/AuthStatus", metadata=root).authRevision
    cases = {
        b"u/compacted": read(b"r", revision=revision - 1), b"u/future": read(b"r", revision=revision + 100),
        b"u/denied": read(b"secret"), b"u/valid": read(b"r", revision=revision)}
    for number, (key, operation) in enumerate(cases.items(), 1):
        txn = leader.type("KV/Txn")(success=[put(key), operation]).SerializeToString()
        request = field(100, field(1, number) + field(2, b"user") + field(3, auth_revision)) + field(6, txn)
        proposal = field(1, 2) + field(2, leader_id) + field(3, follower_id) + field(7, field(4, request))
        expect(post_to_peer(leader, "/raft", proposal)[0] == 204, "the proposal is accepted")
    for node in c:
        until("the last transaction is applied", lambda: node.get("u/valid", metadata=root))
        written = [pair.key for pair in node.call("KV/Range", key=b"u/", range_end=b"u0", metadata=root).kvs]
        expect(written == [b"u/valid"], "%s wrote %s" % (node.name, written))


def test_entries_without_effect_count_as_applied(scenario):
    """etcd 14429 (alarm list) and 13946 (failed requests): the applied index stayed behind a snapshot, and the next start failed."""
    node = start(scenario, flags=["--snapshot-count", "3"])[1]
    root, user = enable_auth(node)
    lease = node.call("Lease/LeaseGrant", TTL=600, metadata=root).ID
    node.put("secret", "1", lease=lease, metadata=root)
    for _ in range(20):
        node.refused(DENIED, "KV/Put", key=b"u/1", lease=lease, metadata=user)
    restart(node)
    root = login(node, "root")
    for _ in range(20):
        node.call("Maintenance/Alarm", action=GET, metadata=root)
    restart(node)
    expect(node.get("secret", metadata=login(node, "root")) == b"1", "the data exists")


# Watches and compaction

def test_watches_continue_across_a_snapshot(scenario):
    """etcd 15271 (a watch went back in time), 20290 (a watch from a future revision received older events)."""
    c = scenario.cluster(3, flags=SHORT_LOG)
    leader, behind = c.leader(), c.followers()[0]
    revision = leader.put("u/0", "1").header.revision
    behind.get("u/0")
    # More entries than the leader sends without an acknowledgement (512), so that the rest must come in a snapshot.
    missed = 600
    current, future = WatchStream(behind), WatchStream(behind)
    current.create(key=b"u/", range_end=b"u0")
    future.create(key=b"u/", range_end=b"u0", start_revision=revision + missed + 2)
    behind.pause()
    write_and_truncate_log(leader, missed)
    behind.resume()
    until("a snapshot is installed", lambda: '"applied snapshot"' in behind.log())
    for key in ("u/1", "u/2"):
        last = leader.put(key, "1").header.revision
    seen = []
    while last not in seen:
        seen += [e.kv.mod_revision for e in current.next().events]
    expect(seen == list(range(revision + 1, last + 1)), "the watch saw revisions %s" % seen)
    expect([e.kv.key for e in future.next().events] == [b"u/2"], "the watch from a future revision saw older events")


def test_a_deletion_at_the_compacted_revision_is_kept(scenario):
    """etcd 18089 and 19179 (a watch from that revision missed it), 17780 (the revision went back after a crash)."""
    node = start(scenario)[1]
    node.put("k", "1")
    revision = node.call("KV/DeleteRange", key=b"k").header.revision
    node.call("KV/Compact", revision=revision, physical=True)
    for step in ("the compaction", "a restart"):
        expect(node.call("KV/Range", key=b"k").header.revision == revision, "the revision changed after " + step)
        stream = WatchStream(node)
        stream.create(key=b"k", start_revision=revision)
        try:
            events = [(e.type, e.kv.mod_revision) for e in stream.next().events]
        except grpc.RpcError as error:
            events = error_text(error)
        expect(events == [(DELETE_EVENT, revision)], "after %s the watch saw %s" % (step, events))
        restart(node)


def test_a_negative_start_revision_is_refused(scenario):
    """etcd 20709."""
    node = start(scenario)[1]
    node.put("k", "1")
    response = WatchStream(node).create(key=b"k", start_revision=-1)
    expect(response.canceled and "compacted" in response.cancel_reason, "the response is %s" % response)


def test_progress_follows_the_events_of_a_watch(scenario):
    """etcd 15220 (a requested notification overtook events), 17566 (none for a watch without events), 20066 (the watcher gauge)."""
    node = start(scenario)[1]
    for number in range(50):
        revision = node.put("k", number).header.revision
    for key, count in ((b"k", 50), (b"idle", 0)):
        stream, seen, is_done = WatchStream(node), 0, threading.Event()
        stream.send(create_request=dict(key=key, start_revision=1))

        def request_progress():
            # A request is dropped while the watch is catching up.
            while not is_done.is_set():
                stream.send(progress_request={})
                is_done.wait(0.01)
        requester = threading.Thread(target=request_progress, daemon=True)
        requester.start()
        cleanup.defer(is_done.set)
        while (response := stream.next()).created or response.events:
            seen += len(response.events)
        is_done.set()
        requester.join()
        expect((seen, response.header.revision) == (count, revision), "progress to %d after %d events" % (response.header.revision, seen))
        stream.send(cancel_request=dict(watch_id=0))
        stream.close()
    until("no stream is left", lambda: node.metric("etcd_debugging_mvcc_watch_stream_total") == 0)
    expect(node.metric("etcd_debugging_mvcc_watcher_total") == 0, "the watcher gauge is not zero")


# Members

def learners(node):
    return [member.ID for member in node.call("Cluster/MemberList").members if member.isLearner]


def test_a_learner_stays_one_until_it_is_promoted(scenario):
    """etcd 21737 (an update promoted it), 19563 and 20797 (the promotion was not stored)."""
    c = start(scenario, flags=["--snapshot-count", "3"])
    learner = c.add(2, learner=True)
    until("the learner has joined", lambda: learner.rejoin() or learner.status().isLearner)
    c[1].call("Cluster/MemberUpdate", ID=learner.member, peerURLs=[learner.peer_url])
    expect(learners(c[1]) == [learner.member], "the update promoted the learner")
    restart(c[1])
    expect(learners(c[1]) == [learner.member], "the update promoted the learner in the store")
    c.promote(learner, via=c[1])
    for number in range(20):
        c[1].put("k", number)
    for node in c:
        restart(node)
        expect(learners(node) == [], "%s forgot the promotion" % node.name)


def test_force_new_cluster_removes_voters_and_learners(scenario):
    """etcd 20896 and 12288 (a learner that only a snapshot names), 20339 (a member whose addition was the last entry)."""
    c = start(scenario, flags=["--snapshot-count", "3"])
    node = c[1]
    for port, is_learner, later_writes in ((1, True, 20), (2, False, 0)):
        node.call("Cluster/MemberAdd", peerURLs=["http://127.0.0.1:%d" % port], isLearner=is_learner)
        for number in range(later_writes):
            node.put("k", number)
        for flags in (["--force-new-cluster"], []):
            restart(node, flags)
            members = node.call("Cluster/MemberList", linearizable=True).members
            expect([member.name for member in members] == [node.name], "the members are %s" % members)
    expect(node.get("k") == b"19", "the data exists")


class RecordingProxy:
    """Forwards TCP connections, and keeps what the clients sent."""

    def __init__(self, address, target):
        self.listener, self.target, self.sent = socket.create_server(address), target, []
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            try:
                server = socket.create_connection(self.target)
            except ConnectionRefusedError:
                client.close()
                continue
            self.sent.append(bytearray())
            for arguments in ((client, server, self.sent[-1]), (server, client, bytearray())):
                threading.Thread(target=self.copy, args=arguments, daemon=True).start()

    def copy(self, source, target, record):
        try:
            while data := source.recv(65536):
                record += data
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)
        except OSError:
            target.close()


def test_a_follower_forwards_a_promotion_with_its_token(scenario):
    """etcd 20874 and 21494: an etcd leader checks the caller of a forwarded promotion, so it needs the token."""
    c = scenario.unstarted(2, flags={"all": FAST_BCRYPT + ["--strict-reconfig-check=false"]})
    leader, follower = c[1], c[2]
    proxy = RecordingProxy((leader.host, PEER_PORT), (leader.host, PEER_PORT + 10))
    c.extra[(leader.kind, 1)] = ["--listen-peer-urls", "http://%s:%d" % proxy.target]
    c.start().lead(leader)
    learner = follower.call("Cluster/MemberAdd", peerURLs=["http://127.0.0.1:1"], isLearner=True).member.ID
    root, _ = enable_auth(follower)
    # This refusal comes from the leader, after its check of the caller.
    follower.refused(
        "FAILED_PRECONDITION etcdserver: can only promote a learner member which is in sync with leader", "Cluster/MemberPromote",
        ID=learner, metadata=root)
    requests = [bytes(sent).decode() for sent in proxy.sent if sent.startswith(b"POST /members/promote/")]
    expect(requests and all("\r\nAuthorization: %s\r\n" % root[0][1] in r for r in requests), "the leader received %s" % requests)


def test_the_peer_port_promotes_only_for_root(scenario):
    c = start(scenario, 1, ["--strict-reconfig-check=false"])
    root, user = enable_auth(c[1])
    learner = c[1].call("Cluster/MemberAdd", peerURLs=["http://127.0.0.1:1"], isLearner=True, metadata=root).member.ID
    for metadata, text in (((), b"user name is empty"), (user, b"permission denied"), (root, b"in sync with leader")):
        headers = {"Authorization": token for _, token in metadata}
        status, body = post_to_peer(c[1], "/members/promote/%d" % learner, b"", headers)
        expect(status != 200 and text in body, "the promotion got %d %r instead of %r" % (status, body, text))


def test_a_follower_promotes_for_a_caller_with_only_a_certificate(scenario):
    c = scenario.cluster(2, tls=True, flags={"all": ["--strict-reconfig-check=false"]})
    follower, learner = c.followers()[0], c.add(3, learner=True)
    for user in ("root", "client"):
        follower.call("Auth/UserAdd", name=user, options=dict(no_password=True))
        follower.call("Auth/UserGrantRole", user=user, role="root")
    follower.call("Auth/AuthEnable")
    c.promote(learner, via=follower)


def test_only_the_leader_reports_the_time_left_of_a_lease(scenario):
    """etcd 17704: a member that is not the leader does not know the remaining TTL, and must reject a forwarded request."""
    c = start(scenario, 2)
    leader, follower = c.leader(), c.followers()[0]
    lease = follower.call("Lease/LeaseGrant", TTL=600).ID
    request = field(1, field(1, lease))
    expect(post_to_peer(leader, "/leases/internal", request)[0] == 200, "the leader responds")
    status, body = post_to_peer(follower, "/leases/internal", request)
    expect(status not in (200, 404), "the follower responded with %d %r" % (status, body))


def test_requests_of_peers_are_bounded(scenario):
    """etcd 22147 (bodies of lease requests) and 22145 (the message in front of a snapshot)."""
    node = start(scenario)[1]
    for path in ("/leases", "/leases/internal"):
        status, _ = post_to_peer(node, path, bytes((1 << 20) + 1))
        expect(status == 413, "%s responded with %d" % (path, status))
    status, body = post_to_peer(node, "/raft/snapshot", struct.pack(">Q", (64 << 20) + 1))
    expect(status == 400 and b"too long" in body, "a long snapshot message: %d %r" % (status, body))


def test_a_joining_member_follows_no_redirect(scenario):
    """etcd 16986."""
    c = scenario.unstarted(2)
    paths = []

    class Redirect(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            paths.append(self.path.partition("?")[0])
            self.send_response(404 if self.path == "/elsewhere" else 302)
            self.send_header("Location", c[1].peer_url + "/elsewhere")
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_):
            pass
    server = http.server.ThreadingHTTPServer((c[1].host, PEER_PORT), Redirect)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    c[2].start("existing", list(c))
    until("the member exits or retries", lambda: not c[2].running or len(paths) > 1)
    expect(set(paths) == {"/members"}, "it requested %s" % paths)


def test_spellings_of_an_ipv6_address_are_one_peer(scenario):
    """etcd 15187."""
    start(scenario, flags=["--initial-cluster", "n1=http://[0:0::0001]:1", "--initial-advertise-peer-urls", "http://[::1]:1"])


# Tools

def test_tools_handle_their_arguments(scenario):
    """etcd 21403 (single quotes), 21769 (a missing file), 20121 (options in the environment), 14434 (move-leader with several
    endpoints), 21532 (--cluster with authentication)."""
    c = start(scenario, 2)
    leader, follower = c.leader(), c.followers()[0]
    endpoints = {"ETCDCTL_ENDPOINTS": follower.client_url + "," + leader.client_url}

    def ctl(*arguments, stdin=""):
        done = tool(scenario, "ctl", *arguments, stdin=stdin, environment=endpoints)
        expect(done.returncode == 0, "%s: %s" % (" ".join(arguments), done.stderr))
        return done.stdout + done.stderr
    ctl("txn", stdin="\nput k 'a quoted value'\n\n\n")
    expect(leader.get("k") == b"a quoted value", "the value is %r" % leader.get("k"))
    missing = os.path.join(c.directory, "missing")
    for arguments in (["snapshot", "status", missing], ["hashkv", missing], ["defrag", "--data-dir", missing]):
        done = tool(scenario, "util", *arguments)
        expect(done.returncode == 1 and missing in done.stderr and not os.path.exists(missing), "%s: %s" % (arguments, done))
    expect(ctl("endpoint", "health").count("is healthy") == 2, "both endpoints are healthy")
    ctl("move-leader", "%x" % follower.id)
    expect(c.leader() is follower, "the leadership has moved")
    enable_auth(follower)
    status = ctl("endpoint", "status", "--cluster", "--user", "root:password of root")
    expect(all(node.client_url in status for node in c), "the status is " + status)
