"""Continues test_etcd_regressions.py with the fixes about listeners, files and restarts. docs/spec/etcd-history.md is the index."""

import http.client
import http.server
import json
import os
import pathlib
import re
import shutil
import socket
import subprocess
import threading

import grpc
import pytest

from harness import cleanup
from harness.checks import expect
from harness.cluster import CHANNEL, CLIENT_PORT, PEER_PORT, TIMEOUT_FACTOR, Writer, until
from harness.mixed import put_many, snapshots_received

pytestmark = pytest.mark.thorough

FAST_BCRYPT = {"all": ["--bcrypt-cost=4"]}
SHORT_LOG = {"covey": ["--snapshot-count=20", "--snapshot-catchup-entries=5"]}


def post(node, path, body, port=CLIENT_PORT):
    connection = http.client.HTTPConnection(node.host, port, timeout=60)
    cleanup.defer(connection.close)
    connection.request("POST", path, json.dumps(body))
    return connection.getresponse().status


def ctl(node, *arguments, **options):
    command = [node.cluster.env.covey, "ctl", "--endpoints", node.client_url, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, **options)


def files_below(directory):
    return {path: path.read_bytes() for path in pathlib.Path(directory).rglob("*") if path.is_file()}


# Secrets


def test_no_password_is_stored_in_clear_text(scenario):
    """etcd 11943."""
    node = scenario.cluster(1, flags=FAST_BCRYPT)[1]
    node.call("Auth/UserAdd", name="root", password="first secret")
    node.call("Auth/UserChangePassword", name="root", password="second secret")
    node.call("Auth/UserGrantRole", user="root", role="root")
    node.put("key", "a visible value")
    node.call("Auth/AuthEnable")
    node.call("Auth/Authenticate", name="root", password="second secret")
    node.stop()
    contents = files_below(node.data).values()
    expect(any(b"a visible value" in content for content in contents), "the search finds what is stored")
    expect(not any(b"first secret" in content or b"second secret" in content for content in contents), "a password is stored")


def test_the_gateway_adds_a_user_without_a_password(scenario):
    """etcd 11418."""
    node = scenario.cluster(1, flags=FAST_BCRYPT)[1]
    expect(post(node, "/v3/auth/user/add", {"name": "root", "options": {"no_password": True}}) == 200, "the user is added")
    node.call("Auth/UserGrantRole", user="root", role="root")
    node.call("Auth/AuthEnable")
    node.refused("UNKNOWN auth: authentication failed, password was given for no password user", "Auth/Authenticate", name="root")


@pytest.mark.parametrize("arguments, variables", [
    (["--user=root:hidden"], {}), (["--user=root", "--password=hidden"], {}), (["--auth-jwt-token=hidden"], {}),
    ([], {"ETCDCTL_USER": "root:hidden"}), ([], {"ETCDCTL_USER": "root", "ETCDCTL_PASSWORD": "hidden"})])
def test_debug_output_has_no_secret(scenario, arguments, variables):
    done = ctl(scenario.cluster(1)[1], "--debug", "get", "key", *arguments, env={**os.environ, **variables})
    expect("ETCDCTL_USER=" in done.stderr and "hidden" not in done.stdout + done.stderr, done.stdout + done.stderr)


# Listeners and peers


@pytest.mark.background
def test_a_stalled_tls_handshake_is_closed(scenario):
    """GHSA-6vch-q96h-7gc3."""
    node = scenario.cluster(1, tls=True)[1]
    sockets = [socket.create_connection((node.host, port), timeout=60 * TIMEOUT_FACTOR) for port in (CLIENT_PORT, PEER_PORT)]
    for each in sockets:
        each.sendall(b"\x16\x03\x01\x02\x00\x01")
    for each in sockets:
        with each:
            while each.recv(4096):
                pass


def test_the_peer_port_serves_no_client(scenario):
    """etcd 13565."""
    node = scenario.cluster(1)[1]
    expect(post(node, "/v3/kv/put", {"key": "aw=="}, PEER_PORT) == 404, "the peer port has a gateway")
    with grpc.insecure_channel("%s:%d" % (node.host, PEER_PORT), CHANNEL) as channel, pytest.raises(grpc.RpcError):
        channel.unary_unary("/etcdserverpb.KV/Put")(node.type("KV/Put")(key=b"k").SerializeToString(), timeout=60)
    expect(node.get("k") is None, "the key was written")


def test_responses_of_peers_are_bounded(scenario):
    """etcd 22146: a joining member stops reading an endless member list."""
    c = scenario.unstarted(2)
    results = []

    class Endless(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            megabytes = 0
            try:
                for megabytes in range(256):
                    self.wfile.write(b" " * (1 << 20))
            except OSError:
                pass
            results.append(megabytes)

        def log_message(self, *_):
            pass
    server = http.server.ThreadingHTTPServer((c[1].host, PEER_PORT), Endless)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    cleanup.defer(server.shutdown)
    c[2].start("existing", list(c))
    # The socket buffers hold some more than the limit of 8 MiB.
    expect(until("the response has ended", lambda: results)[0] < 64, "the member has read %s MiB" % results)


def test_equal_peer_urls_need_not_resolve(scenario):
    """etcd 14573."""
    url = "http://member.invalid:2380"
    scenario.cluster(1, flags={"all": ["--initial-cluster", "n1=" + url, "--initial-advertise-peer-urls", url]})


def test_a_member_joins_over_unix_sockets(scenario, directory):
    c = scenario.unstarted(1)
    first = c[1]
    first.peer_url = "unix://%s/first:1" % directory
    c.start()
    first.put("key", "1")
    second = type(first)(c, 2, first.kind)
    second.peer_url = "unix://%s/second:2" % directory
    first.call("Cluster/MemberAdd", peerURLs=[second.peer_url])
    c.nodes[2] = second.start("existing", [first, second])
    until("the new member serves", lambda: second.get("key") == b"1")


def test_member_commands_print_json(scenario):
    """etcd 19602 and 13727."""
    c = scenario.cluster(1)
    learner = c.add(2, learner=True)
    promoted = until("the learner is promoted", lambda: ctl(c[1], "member", "promote", "%x" % learner.member, "-w", "json").stdout)
    expect(learner.member in [member["ID"] for member in json.loads(promoted)["members"]], promoted)
    listed = ctl(c[1], "member", "list", "-w", "json", "--hex").stdout
    expect("%x" % learner.member in [member["ID"] for member in json.loads(listed)["members"]], listed)


# Reads


@pytest.mark.parametrize("version, has_lease", [("3.6", True), ("3.7", False)])
def test_keys_only_ranges_omit_the_lease_at_3_7(scenario, version, has_lease):
    node = scenario.cluster(1, flags={"covey": ["--compatibility-version", version]})[1]
    lease = node.call("Lease/LeaseGrant", TTL=600).ID
    node.put("key", "1", lease=lease)
    request = dict(key=b"key", keys_only=True)
    responses = [
        node.call("KV/Range", **request), node.call("KV/Range", serializable=True, **request),
        node.call("KV/Txn", success=[dict(request_range=request)]).responses[0].response_range,
        node.call("KV/Txn", success=[dict(request_range=request), dict(request_put=dict(key=b"other"))]).responses[0].response_range]
    leases = [response.kvs[0].lease for response in responses]
    expect(leases == [lease if has_lease else 0] * 4, "the leases are %s" % leases)


def test_a_keys_only_stream_is_consistent_during_writes(scenario):
    """etcd 22601."""
    c = scenario.cluster(1)
    put_many(c[1], 5000, prefix="w", keys=5000)
    writer = Writer(lambda: [c[1]], pause=0)
    fields = dict(key=b"w/", range_end=b"w0", keys_only=True)
    while len(writer.acknowledged) < 200:
        chunks = [chunk.range_response for chunk in c[1].stream("KV/RangeStream", iter([c[1].type("KV/RangeStream")(**fields)]))]
        wanted = c[1].call("KV/Range", revision=chunks[-1].header.revision, **fields)
        expect([pair for chunk in chunks for pair in chunk.kvs] == list(wanted.kvs), "the stream mixes revisions")


# Snapshots and restarts


def outrun(nodes):
    """Writes more than the connection to a paused member holds. The members then drop it from their logs."""
    for _ in range(20):
        nodes[0].put("large", nodes[0].cluster.random.randbytes(1 << 20))
    put_many(nodes[0], 1000, keys=1000)
    for node in nodes:
        node.call("KV/Compact", revision=node.put("key", "").header.revision, physical=True)


def test_snapshots_in_quick_succession_are_installed_beside_hashes(scenario):
    """etcd 18055 (a second snapshot during the install of the first) and 22640 (a hash during an install)."""
    c = scenario.cluster(3, flags=SHORT_LOG)
    leader, (follower, successor) = c.leader(), c.followers()
    follower.stop()
    outrun([leader])
    follower.start("existing", failpoints="snapshot.swap=delay:3000@1;member.hash=delay:50@1+")
    done, hashes = threading.Event(), {}

    def hash_again_and_again():
        while not done.wait(0.01):
            try:
                response = follower.call("Maintenance/HashKV")
                hashes[response.header.revision, response.compact_revision] = response.hash
            except grpc.RpcError:
                pass
    hasher = threading.Thread(target=hash_again_and_again, daemon=True)
    hasher.start()
    cleanup.defer(lambda: (done.set(), hasher.join()))
    until("the leader has sent a snapshot", lambda: "sent database snapshot" in leader.log())
    follower.pause()
    outrun([leader, successor])
    c.lead(successor)
    follower.resume()
    until("both snapshots are installed", lambda: snapshots_received(follower) >= 2)
    c.same()
    until("the follower hashes again", lambda: leader.hash()[0] in list(hashes.values()))


@pytest.mark.requires("root")
def test_a_received_snapshot_is_durable_before_the_wal_names_it(scenario, directory):
    """etcd 22472: the rename of the received store is synced before the next sync of the WAL."""
    c = scenario.cluster(2, flags=SHORT_LOG)
    put_many(c[1], 200)
    c[1].call("KV/Compact", revision=2, physical=True)
    trace = os.path.join(directory, "trace")
    c.network.command_prefix = lambda _: ["strace", "-D", "-f", "-y", "-o", trace, "-e", "trace=/^rename,fsync,fdatasync"]
    c.promote(c.add(3, learner=True))
    expect(snapshots_received(c[3]) == 1, "the new member got a snapshot")
    calls = pathlib.Path(trace).read_text()
    kept = re.search(r'rename\w*\(.*"([^"]*)/[^"/]*\.received"', calls)
    expect(kept, calls)
    after = calls[kept.end():]
    synced = re.search(r"fsync\(\d+<%s>" % re.escape(kept.group(1)), after)
    expect(synced and "rename" not in after[:synced.start()] and ".wal>" not in after[:synced.start()], after)


def test_force_new_cluster_changes_nothing_if_the_store_is_ahead_of_the_log(scenario):
    """etcd 22688."""
    node = scenario.cluster(1)[1]
    wal, old, current = (os.path.join(node.data, "member", "wal"), *(os.path.join(node.directory, name) for name in ("old", "current")))
    node.stop()
    shutil.copytree(wal, old)
    node.start().cluster.ready()
    node.put("key", "1")
    node.stop()
    os.rename(wal, current)
    shutil.copytree(old, wal)
    expect(node.start(flags=["--force-new-cluster"]).ended() != 0 and "Nothing was changed" in node.log(), "the start is refused")
    shutil.rmtree(wal)
    os.rename(current, wal)
    node.start(flags=["--force-new-cluster"]).cluster.ready()
    expect(node.get("key") == b"1", "the member works again with its own log")
