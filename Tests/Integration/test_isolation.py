"""Checks that one client cannot harm others: disconnects, prefix quotas, the access log, anonymous endpoints and proxy namespaces."""

import contextlib
import glob
import http.client
import json
import os
import resource
import socket
import struct
import subprocess
import time

import grpc
import pytest

from harness.checks import Failure, expect
from harness.cluster import CHANNEL, CLIENT_PORT, until

pytestmark = pytest.mark.thorough

PROXY_PORT, METRICS_PORT = 34390, 34381


def reset(connection):
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


def cpu_ticks(process):
    with open("/proc/%d/stat" % process.pid) as file:
        fields = file.read().rsplit(")", 1)[1].split()
    return int(fields[11]) + int(fields[12])


def increase(counter):
    """Returns the counter's increase in half a second. This is a sampling window: a slow machine can only make the result smaller."""
    before = counter()
    time.sleep(0.5)
    return counter() - before


@contextlib.contextmanager
def proxy(scenario, host, kind, endpoint, *flags, prefix=()):
    args = [
        *prefix, *scenario.env.commands["covey"], kind, "start", "--endpoints", endpoint, "--listen-addr", "%s:%d" % (host, PROXY_PORT),
        *flags]
    process = subprocess.Popen(args, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield process, until("the proxy listens", lambda: socket.create_connection((host, PROXY_PORT)))
    finally:
        process.kill()
        process.wait()


def test_client_reset_does_not_spin_a_member(scenario):
    """A put waits for a quorum. Its client first closes its sending side, and then resets the connection."""
    # A member without a leader would drop the put of such a client.
    cluster = scenario.cluster(2, tls=True, flags={"all": ["--election-timeout", "10000", "--heartbeat-interval", "100"]})
    node = cluster.leader()
    cluster.followers()[0].pause()
    pending = node.metric("etcd_server_proposals_pending")
    connection = cluster.certificates.context().wrap_socket(socket.create_connection((node.host, CLIENT_PORT)), server_hostname=node.host)
    body = b'{"key":"YQ==","value":"Yg=="}'
    connection.sendall(b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
    connection.shutdown(socket.SHUT_WR)
    until("the put waits", lambda: node.metric("etcd_server_proposals_pending") > pending)
    reset(connection)
    iterations = increase(lambda: node.metric("covey_loop_iteration_duration_seconds_count"))
    expect(iterations < 1000, "%d loop iterations without any request" % iterations)
    print("%d loop iterations" % iterations)


def test_client_reset_does_not_spin_the_tcp_proxy(scenario):
    """The client has ended its input and resets the connection, while the member keeps its side open."""
    host = scenario.unstarted(1)[1].host
    with socket.create_server((host, CLIENT_PORT)) as member:
        member.settimeout(60)
        with proxy(scenario, host, "gateway", "%s:%d" % (host, CLIENT_PORT)) as (process, client):
            accepted = member.accept()[0]
            accepted.settimeout(60)
            client.shutdown(socket.SHUT_WR)
            expect(accepted.recv(1) == b"", "the end of input is passed on")
            reset(client)
            ticks = increase(lambda: cpu_ticks(process))
            accepted.close()
    expect(ticks < 4, "%d CPU ticks without any traffic" % ticks)
    print("%d CPU ticks" % ticks)


def test_the_tcp_proxy_tries_every_address_of_a_name(scenario, tmp_path):
    """The resolver decides the order of the addresses, so the member listens on each of them in turn."""
    first, second = (node.host for node in scenario.unstarted(2))
    (tmp_path / "hosts").write_text("%s member.test\n%s member.test\n" % (first, second))
    (tmp_path / "host.conf").write_text("multi on\n")
    script = 'cd %s && mount --bind hosts /etc/hosts && RESOLV_HOST_CONF=$PWD/host.conf exec "$@"' % tmp_path
    prefix = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh"]
    for host in (first, second):
        with socket.create_server((host, CLIENT_PORT)) as member:
            member.settimeout(30)
            with proxy(scenario, host, "gateway", "member.test:%d" % CLIENT_PORT, prefix=prefix):
                member.accept()[0].close()


def test_client_reset_does_not_spin_the_grpc_proxy(scenario):
    """The client resets its connection while its HTTP request waits for a member that never responds."""
    host = scenario.unstarted(1)[1].host
    with socket.create_server((host, CLIENT_PORT)) as member:
        member.settimeout(60)
        with proxy(scenario, host, "grpc-proxy", "%s:%d" % (host, CLIENT_PORT)) as (process, client):
            client.sendall(b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n")
            client.shutdown(socket.SHUT_WR)
            accepted = [member.accept()[0]]
            while not accepted[-1].recv(3).startswith(b"GET"):
                accepted.append(member.accept()[0])
            reset(client)
            ticks = increase(lambda: cpu_ticks(process))
    expect(ticks < 4, "%d CPU ticks without any traffic" % ticks)
    print("%d CPU ticks" % ticks)


def test_deletions_earn_no_quota(scenario):
    node = scenario.cluster(1)[1]
    node.put("covey.io/quotas/team/", "100000")
    node.put("team/old", bytes(50_000))
    deletions = [{"request_delete_range": {"key": b"team/old"}}] * 100
    try:
        node.call("KV/Txn", success=deletions + [{"request_put": {"key": b"team/new", "value": bytes(1_000_000)}}])
        raise Failure("1 MB was stored under a quota of 100 kB")
    except grpc.RpcError as error:
        expect("quota exceeded" in error.details(), error.details())
    node.call("KV/Txn", success=[
        {"request_put": {"key": b"team/old", "value": b"x"}}, {"request_delete_range": {"key": b"team/", "range_end": b"\0"}}])
    used = node.call("/coveypb.Quotas/List").quotas[0].used
    expect(used == 0, "an empty prefix uses %d bytes" % used)


def enable_auth(node):
    """Users: root, and tenant, who may use the keys below /tenant/. Returns their tokens."""
    for name in ("root", "tenant"):
        node.call("Auth/UserAdd", name=name, password=name)
        node.call("Auth/RoleAdd", name=name)
        node.call("Auth/UserGrantRole", user=name, role=name)
    node.call("Auth/RoleGrantPermission", name="tenant", perm={"permType": 2, "key": b"/tenant/", "range_end": b"/tenant0"})
    node.call("Auth/AuthEnable")
    return [node.call("Auth/Authenticate", name=name, password=name).token for name in ("root", "tenant")]


def test_refusals_do_not_rotate_the_access_log(scenario):
    cluster = scenario.unstarted(1)
    node = cluster[1]
    cluster.extra["all"] = [
        "--access-log", node.directory + "/access.log", "--access-log-max-size", "1", "--access-log-max-files", "2", "--bcrypt-cost", "4"]
    cluster.start()
    root, tenant = enable_auth(node)
    node.put("/evidence", "x", metadata=[("token", root)])
    flood = [{"request_put": {"key": b"%d" % number + bytes(1000)}} for number in range(4)]
    for number in range(600):
        try:
            node.call("KV/Txn", success=flood, metadata=[[], [("token", "forged.1")], [("token", tenant)]][number % 3])
            raise Failure("a call without permission succeeded")
        except grpc.RpcError:
            pass
    node.put("/later", "x", metadata=[("token", root)])
    node.stop()
    records = []
    for path in glob.glob(os.path.join(node.directory, "access*.log")):
        with open(path) as file:
            records += map(json.loads, file)
    written = [record["keys"] for record in records if record.get("outcome") == "ok"]
    expect(written == [[{"put": "/evidence"}], [{"put": "/later"}]], "successful calls in the log: %s" % written)
    logged, omitted = sum(record.get("call") == "Txn" for record in records), sum(record.get("omittedRefusals", 0) for record in records)
    expect(logged > 0 and logged + omitted == 600, "%d refusals were logged and %d counted" % (logged, omitted))
    print("%d refusals logged, %d counted" % (logged, omitted))


def test_anonymous_endpoints_name_no_keys(scenario):
    cluster = scenario.unstarted(1, tls=True)
    node = cluster[1]
    cluster.extra["all"] = [
        "--listen-metrics-urls", "http://%s:%d" % (node.host, METRICS_PORT), "--access-log", node.directory + "/access.log",
        "--access-log-prefixes", "/secret/", "--access-log-prefixes=/secret/", "--bcrypt-cost", "4"]
    cluster.start()
    cluster.certificates.issue("root")
    node.put("covey.io/quotas//secret/", "10000000")
    node.put("/secret/team/key", bytes(200_000))

    def names_keys(path, certificate=None, token=None):
        # Only the client port has that page.
        certificate = certificate or ("client" if path == "/debug/vars" else None)
        connection = (
            http.client.HTTPSConnection(node.host, CLIENT_PORT, timeout=30, context=cluster.certificates.context(certificate))
            if certificate else http.client.HTTPConnection(node.host, METRICS_PORT, timeout=30))
        with contextlib.closing(connection):
            connection.request("GET", path, headers={"Authorization": "Bearer " + token} if token else {})
            response = connection.getresponse()
            expect(response.status == 200, "%s: %d" % (path, response.status))
            return b"secret" in response.read()

    expect(names_keys("/metrics") and names_keys("/debug/vars"), "prefixes are shown while authentication is off")
    root, tenant = enable_auth(node)
    for path in ("/metrics", "/debug/vars"):
        for who in ({}, {"certificate": "client"}, {"token": "forged.1"}, {"token": tenant}):
            expect(not names_keys(path, **who), "%s shows key prefixes to %s" % (path, who))
        for who in ({"certificate": "root"}, {"token": root}):
            expect(names_keys(path, **who), "%s hides key prefixes from %s" % (path, who))


def check_locks_and_elections(node, channel, methods):
    def call(method, **fields):
        request, response = methods[method]
        return response.FromString(next(channel.unary_stream(method)(request(**fields).SerializeToString(), timeout=20)))
    election = "/v3electionpb.Election/"
    key = call("/v3lockpb.Lock/Lock", name=b"l").key
    expect(key.startswith(b"l/") and node.get(b"/ns/" + key) is not None, "the lock is in the namespace")
    for unlocked in (b"/other", key):
        call("/v3lockpb.Lock/Unlock", key=unlocked)
    expect(node.get("/other") and node.get(b"/ns/" + key) is None, "Unlock deletes keys of the namespace only")
    leader = call(election + "Campaign", name=b"e", value=b"1").leader
    call(election + "Proclaim", leader=leader, value=b"2")
    expect(node.get(b"/ns/" + leader.key) == b"2", "the election is in the namespace")
    expect([call(election + method, name=b"e").kv.key for method in ("Leader", "Observe")] == [leader.key] * 2, "its leader is found")
    foreign = dict(key=b"/other", rev=node.call("KV/Range", key=b"/other").kvs[0].create_revision)
    for resigned in (foreign, leader):
        call(election + "Resign", leader=resigned)
    expect(node.get("/other") and node.get(b"/ns/" + leader.key) is None, "Resign deletes keys of the namespace only")


def test_nothing_escapes_a_namespace(scenario):
    allowed = {
        "Range", "RangeStream", "Put", "DeleteRange", "Txn", "Watch", "LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive",
        "Authenticate", "AuthStatus", "MemberList", "Status", "Alarm", "Check", "Compact", "Lock", "Unlock", "Campaign", "Proclaim",
        "Leader", "Observe", "Resign"}
    node = scenario.cluster(1)[1]
    methods = scenario.env.methods
    with proxy(scenario, node.host, "grpc-proxy", node.client_url, "--namespace", "/ns/") as (_, probe):
        probe.close()
        channel = grpc.insecure_channel("%s:%d" % (node.host, PROXY_PORT), options=CHANNEL)

        def outcome(method, **fields):
            method = method if method.startswith("/") else "/etcdserverpb." + method
            try:
                list(channel.unary_stream(method)(methods[method][0](**fields).SerializeToString(), timeout=20, wait_for_ready=True))
                return "OK"
            except grpc.RpcError as error:
                return error.code().name

        others = [method for method in methods if method.rsplit("/", 1)[1] not in allowed]
        expect("/coveypb.Changes/Read" in others, "the list of methods is incomplete")
        for method in others:
            expect(outcome(method) == "PERMISSION_DENIED", "%s is passed on" % method)
        expect(outcome("Maintenance/Alarm") == "OK", "alarms can be listed")
        expect(outcome("Maintenance/Alarm", action=1, alarm=1) == "PERMISSION_DENIED", "an alarm can be raised")
        for lease, key in ((1, "/other"), (2, "/ns/own")):
            node.call("Lease/LeaseGrant", ID=lease, TTL=600)
            node.put(key, "x", lease=lease)
        expect(outcome("Lease/LeaseRevoke", ID=1) == "PERMISSION_DENIED" and node.get("/other"), "a foreign lease can be revoked")
        expect(outcome("Lease/LeaseRevoke", ID=2) == "OK" and not node.get("/ns/own"), "the namespace's own lease can be revoked")
        expect(outcome("Lease/LeaseRevoke", ID=3) == "NOT_FOUND", "an unknown lease is not found")
        check_locks_and_elections(node, channel, methods)
        channel.close()
        for path, status in (("/metrics", 403), ("/proxy/metrics", 200)):
            with contextlib.closing(http.client.HTTPConnection(node.host, PROXY_PORT, timeout=30)) as connection:
                connection.request("GET", path)
                expect(connection.getresponse().status == status, "%s does not respond with %d" % (path, status))
    print("%d methods are refused" % len(others))


def test_the_watchdog_is_served_without_a_free_descriptor(scenario):
    """Otherwise clients that hold enough connections make systemd kill the server."""
    cluster = scenario.unstarted(1)
    path = os.path.join(cluster.directory, "notify")
    cluster.network.command_prefix = lambda _: ["env", "NOTIFY_SOCKET=" + path, "WATCHDOG_USEC=400000"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(path)
        systemd.settimeout(30)
        node = cluster[1].start("new", [cluster[1]])

        def await_ping():
            while systemd.recv(4096) != b"WATCHDOG=1":
                pass

        await_ping()
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (0, 0))
        with contextlib.suppress(BlockingIOError):
            systemd.setblocking(False)
            while True:
                await_ping()
        systemd.settimeout(30)
        # The first one may have been on its way.
        for _ in range(3):
            await_ping()
