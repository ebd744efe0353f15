"""Compares the HTTP endpoints of Covey and etcd 3.5 after the same load: the metric families with their types, labels and buckets,
the values that must agree, and the headers of every kind of response.

Each side is a cluster of two members, so that peer metrics exist.
"""

import concurrent.futures
import http.client
import json
import os
import re
import shlex
import subprocess

import grpc
import pytest

from harness.addresses import free_ports
from harness.checks import Failure, expect
from harness.environment import ETCD351
from harness.server import becomes_true, launch

pytestmark = pytest.mark.background

# Metrics of the Go runtime, which Covey lacks. Its go_threads is the kernel's thread count.
GO_RUNTIME = re.compile(r"go_(?!threads$)")
# Metrics of the v2 store, which Covey does not keep.
V2_STORE = re.compile(r"etcd_debugging_store_(reads|writes)_total$")
# Present but always zero in Covey: an LMDB commit has no such phases.
BBOLT_ONLY = re.compile(r"etcd_debugging_disk_backend_commit_(rebalance|spill)_duration_seconds$")
# Metrics that only Covey has here: those added after etcd 3.5.1, peer metrics that it exports from the start, and its own.
COVEY_ONLY = re.compile(
    r"(covey_.*"
    r"|etcd_debugging_server_alarms|etcd_disk_wal_write_duration_seconds|etcd_server_feature_enabled|etcd_server_healthcheck"
    r"|etcd_server_healthchecks_total|etcd_debugging_server_watch_send_loop_.*|etcd_server_(range|request)_duration_seconds"
    r"|process_network_(receive|transmit)_bytes_total|etcd_network_(known_peers|disconnected_peers_total|peer_(received|sent)_failures_total"
    r"|peer_round_trip_time_seconds|snapshot_send_.*))$")
MUST_HAVE = """
    etcd_server_has_leader etcd_server_leader_changes_seen_total etcd_server_proposals_applied_total
    etcd_server_proposals_committed_total etcd_server_proposals_failed_total etcd_server_proposals_pending
    etcd_server_quota_backend_bytes etcd_mvcc_db_total_size_in_bytes etcd_mvcc_db_total_size_in_use_in_bytes
    etcd_disk_backend_commit_duration_seconds etcd_disk_wal_fsync_duration_seconds
    etcd_network_client_grpc_received_bytes_total etcd_network_client_grpc_sent_bytes_total
    etcd_network_peer_received_bytes_total etcd_network_peer_round_trip_time_seconds etcd_network_peer_sent_bytes_total
    etcd_network_peer_sent_failures_total grpc_server_handled_total grpc_server_handling_seconds grpc_server_started_total
    process_resident_memory_bytes
""".split()
# Series that must have exactly the same value after the same load.
EQUAL_VALUES = re.compile(
    r"(grpc_server_(started|handled|msg_received|msg_sent)_total\{.*(KV|Lease|Watch|Auth|Cluster|Maintenance)\".*"
    r"|etcd_server_client_requests_total\{.*|etcd_server_apply_duration_seconds_count\{.*version=\"v3\".*"
    r"|etcd_mvcc_(put|delete|txn)_total|etcd_debugging_lease_(granted|revoked|renewed)_total"
    r"|etcd_debugging_lease_ttl_total_(bucket\{.*|sum|count)|etcd_debugging_mvcc_(current|compact)_revision"
    r"|etcd_debugging_mvcc_(keys|total_put_size_in_bytes|db_compaction_keys|watcher|watch_stream|events)(_total)?"
    r"|etcd_mvcc_hash(_rev)?_duration_seconds_count|etcd_disk_backend_(snapshot|defrag)_duration_seconds_count"
    r"|etcd_debugging_auth_revision)$")
# Exceptions: the number of snapshot chunks differs, and etcd 3.5.1 counts some streams that clients canceled as Unavailable.
# etcdctl ends a keep-alive stream and then cancels it, and either can arrive first.
UNEQUAL_VALUES = re.compile(
    r'msg_sent_total\{grpc_method="Snapshot"|handled_total\{grpc_code="(Canceled|Unavailable|OK",grpc_method="LeaseKeepAlive)"')

# Collected rather than raised, so that one run shows all differences.
differences = []


def compare(condition, what):
    if not condition:
        differences.append(what)


class Side:
    """Two members of one kind."""

    def __init__(self, name, command, directory):
        self.name, self.directory, self.processes = name, directory, []
        ports = free_ports(4)
        self.port, self.peer, other = ports[0], ports[1], ports[2]
        cluster = "a=http://127.0.0.1:%d,b=http://127.0.0.1:%d" % (ports[1], ports[3])
        for member, client, peer in (("a", ports[0], ports[1]), ("b", ports[2], ports[3])):
            log = open("%s/%s-%s.log" % (directory, name, member), "w")
            args = command + [
                "--name", member, "--data-dir", "%s/%s-%s" % (directory, name, member), "--metrics", "extensive",
                "--listen-client-urls", "http://127.0.0.1:%d" % client, "--advertise-client-urls", "http://127.0.0.1:%d" % client,
                "--listen-peer-urls", "http://127.0.0.1:%d" % peer, "--initial-advertise-peer-urls",
                "http://127.0.0.1:%d" % peer, "--initial-cluster", cluster, "--initial-cluster-token", name]
            self.processes.append(launch(args, log))
        self.other = other

    def prepare(self):
        for port in (self.port, self.other):
            self.wait_for(lambda: self.send("GET", "/health", port=port)[0] == 200, "serves")
        # Compare both sides on the leader, so that leader-only metrics have values.
        self.move_leader(self.other)

    def wait_for(self, condition, what):
        if not becomes_true(condition, self.processes[0]):
            with open("%s/%s-a.log" % (self.directory, self.name)) as log:
                raise Failure("%s: never %s\n%s" % (self.name, what, "".join(log.readlines()[-20:])))

    def move_leader(self, other):
        status = json.loads(self.send("POST", "/v3/maintenance/status", body="{}")[2])
        if status["leader"] == status["header"]["member_id"]:
            return
        body = json.dumps({"targetID": status["header"]["member_id"]})
        self.wait_for(
            lambda: self.send("POST", "/v3/maintenance/transfer-leadership", body=body, port=other)[0] == 200, "hands over")
        self.wait_for(lambda: self.metrics()[1].get("etcd_server_is_leader") == 1, "leads")

    def send(self, method, path, body=None, headers=(), port=None):
        connection = http.client.HTTPConnection("127.0.0.1", port or self.port, timeout=20)
        connection.request(method, path, body=body, headers=dict(headers))
        response = connection.getresponse()
        data = response.read()
        connection.close()
        return response.status, response.getheaders(), data.decode("utf8", "replace")

    def control(self, etcdctl, *args, stdin=None):
        result = subprocess.run(
            [etcdctl, "--endpoints", "127.0.0.1:%d" % self.port, "--dial-timeout=60s", "--command-timeout=60s"] + list(args),
            input=stdin, capture_output=True, text=True, env=dict(os.environ, ETCDCTL_API="3"), timeout=120)
        if result.returncode != 0:
            raise Failure("%s: etcdctl %s: %s" % (self.name, " ".join(args), result.stderr))
        return result.stdout

    def load(self, etcdctl, directory):
        run = lambda *args, **more: self.control(etcdctl, *args, **more)
        for i in range(5):
            run("put", "k%d" % (i % 3), "value%d" % i)
        run("get", "k1")
        run("get", "k", "--prefix", "--consistency=s")
        run("del", "k2")
        lease = run("lease", "grant", "100").split()[1]
        run("lease", "grant", "5000")
        run("put", "leased", "x", "--lease=" + lease)
        run("lease", "timetolive", lease)
        run("lease", "keep-alive", "--once", lease)
        run("lease", "revoke", lease)
        run("txn", stdin='value("k1") = "value4"\n\nput a b\n\nput c d\n\n')
        run("compact", "5", "--physical")
        run("defrag")
        run("snapshot", "save", "%s/%s.db" % (directory, self.name))
        run("endpoint", "hashkv")
        run("endpoint", "status")
        run("member", "list")
        run("user", "add", "root:secret")
        run("role", "add", "r")
        self.send("POST", "/v3/kv/range", '{"key":"azE="}')
        self.send("POST", "/v3/kv/range", '{"key":""}')
        self.send("POST", "/v3/maintenance/hash", "{}")
        self.send("POST", "/v3/lease/keepalive", '{"ID":"7"}')

    def metrics(self):
        text = self.send("GET", "/metrics")[2]
        families, series = {}, {}
        for line in text.splitlines():
            if line.startswith("# TYPE "):
                name, kind = line.split(" ")[2:]
                compare(name not in families, "%s declares %s once" % (self.name, name))
                families[name] = kind
            elif line and not line.startswith("#"):
                match = re.match(r"([^ {]+)(?:\{(.*)\})? (\S+)$", line)
                if not match:
                    raise Failure("%s: not a line of metrics: %r" % (self.name, line))
                labels = re.sub(r'(server_id|To|From|Local|Remote|server_go_version|server_version)="[^"]*"', r'\1="X"', match[2] or "")
                series[match[1] + ("{%s}" % labels if labels else "")] = float(match[3])
        return families, series


def family_of(series):
    return re.sub(r"_(bucket|sum|count)$", "", series.split("{")[0])


def compare_metrics(ours, real):
    (our_families, our_series), (real_families, real_series) = ours.metrics(), real.metrics()
    for name, kind in sorted(real_families.items()):
        if GO_RUNTIME.match(name) or V2_STORE.match(name):
            compare(name not in our_families, "%s is claimed" % name)
        else:
            compare(our_families.get(name) == kind, "%s is %s, here %s" % (name, kind, our_families.get(name)))
    for name in sorted(set(our_families) - set(real_families)):
        compare(COVEY_ONLY.match(name), "%s is of no release" % name)
    for name in MUST_HAVE:
        compare(name in our_families, "%s is not there" % name)
    for series, value in sorted(real_series.items()):
        family = family_of(series)
        if GO_RUNTIME.match(series.split("{")[0]) or V2_STORE.match(family) or V2_STORE.match(series.split("{")[0]):
            continue
        # The number of v2 requests depends on when the members published their attributes.
        if 'version="v2"' in series:
            continue
        compare(series in our_series, "%s %s is not there" % (series, value))
        here = our_series.get(series)
        if here is None:
            continue
        if EQUAL_VALUES.match(series) and not UNEQUAL_VALUES.search(series):
            compare(here == value, "%s is %s, here %s" % (series, value, here))
        elif value > 0 and "_bucket" not in series and not BBOLT_ONLY.match(family) and not MAY_BE_ZERO.match(series):
            compare(here > 0, "%s is %s, here 0" % (series, value))


# Requests sent to both servers. Not covered: endpoints added after 3.5.1 (/livez), JSON error texts, and tokens while authentication is
# off.
CLIENT_REQUESTS = [
    ("GET", "/health"), ("HEAD", "/health"), ("POST", "/health", "x"), ("GET", "/health", None, {"Connection": "close"}),
    ("GET", "/version"), ("PUT", "/version", "x"), ("GET", "/metrics"), ("POST", "/metrics", ""), ("HEAD", "/metrics"),
    ("GET", "/nothing"), ("GET", "/"), ("GET", "/v2/keys"), ("OPTIONS", "/x"), ("OPTIONS", "/v3/kv/range"),
    ("GET", "/debug/vars"), ("POST", "/debug/vars", ""), ("GET", "/debug/pprof/"), ("GET", "/config/local/log"),
    ("GET", "/v3"), ("POST", "/v3", "{}"), ("GET", "/v3/"), ("POST", "/v3/nothing", "{}"), ("GET", "/v3/kv/range"),
    ("POST", "/v3/kv/range", '{"key":"YQ=="}'), ("POST", "/v3/kv/range", '{"key":""}'), ("POST", "/v3/kv/range", '{"key":'),
    ("POST", "/v3beta/kv/range", '{"key":"YQ=="}'), ("POST", "/v3/lease/revoke", '{"ID":"99"}'),
    ("POST", "/v3/lease/keepalive", '{"ID":"99"}'), ("POST", "/v3/maintenance/snapshot", "{}"), ("POST", "/v3/watch", '{"x":'),
    ("POST", "/v3/kv/put/", "{}"), ("GET", "//health?x=1"), ("GET", "/v3/../health"), ("GET", "/health/"),
    ("POST", "/v3//kv/range", "{}"), ("GET", "/./a%20b/../%3Cc%3E"), ("GET", "/health", None, {"Origin": "http://x:1"}),
    ("POST", "/v3/kv/range", '{"key":"YQ=="}', {"Grpc-Timeout": "1x"}),
    ("POST", "/v3/auth/authenticate", '{"name":"a","password":"b"}'),
]
PEER_REQUESTS = [
    ("GET", "/version"), ("GET", "/members"), ("GET", "/health"), ("GET", "/raft"), ("GET", "/leases"),
    ("GET", "/downgrade/enabled"), ("POST", "/members/promote/1", ""), ("GET", "/members/promote/1"), ("GET", "/nothing"),
]
DATE = re.compile(r"(Mon|Tue|Wed|Thu|Fri|Sat|Sun), \d\d [A-Z][a-z][a-z] \d{4} \d\d:\d\d:\d\d GMT$")


def comparable(response):
    """Returns the comparable parts of a response: the status, the headers except for the body's framing, and fixed-text bodies."""
    status, headers, body = response
    fields = []
    for name, value in headers:
        if name == "Date":
            value = "a date" if DATE.match(value) else "no date: " + value
        if name == "X-Etcd-Cluster-Id" or name == "X-Etcd-Cluster-ID":
            name, value = name.lower(), "an id"
        if name not in ("Content-Length", "Transfer-Encoding", "X-Server-Version"):
            fields.append((name, value))
    text = body if body.startswith(("<a ", "404", "Not", "Method", '{"health')) else ""
    return status, sorted(fields), text


def compare_responses(ours, real):
    for port, requests in (("port", CLIENT_REQUESTS), ("peer", PEER_REQUESTS)):
        for request in requests:
            here, there = [comparable(side.send(*request, port=getattr(side, port))) for side in (ours, real)]
            compare(here == there, "%s\n  real %s\n  here %s" % (request, there, here))


# Series whose value depends on timing, and may be zero on one side only.
MAY_BE_ZERO = re.compile(
    r"etcd_(mvcc_db_open_read_transactions|server_slow|server_read_indexes_failed|server_heartbeat_send|server_proposals_"
    r"(failed|pending)|network_(peer_sent_failures|peer_received_failures|disconnected|peer_round_trip)|debugging_mvcc_"
    r"(db_compaction_pause|pending|slow)|grpc_proxy|snap_db|server_snapshot|debugging_snap|snap_fsync|server_leader_changes"
    r"|mvcc_range_total|debugging_mvcc_range_total)|grpc_server_|process_|os_fd|promhttp|etcd_server_apply")


def loaded_sides(env, etcd35, directory):
    """Covey and etcd after the same load."""
    differences.clear()
    both = [Side("ours", shlex.split(env.server35), directory), Side("real", [etcd35 + "/etcd"], directory)]

    def load(side):
        side.prepare()
        side.load(etcd35 + "/etcdctl", directory)
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        list(pool.map(load, both))
    return both


def test_metrics_match_etcd(env, etcd35, directory):
    compare_metrics(*loaded_sides(env, etcd35, directory))
    expect(not differences, "\n".join(differences))


@pytest.mark.parametrize("kind", ["etcd35", "covey"])
def test_health_list_is_served(scenario, kind):
    node = scenario.cluster(1, kind=kind)[1]
    assert node.open().unary_unary("/grpc.health.v1.Health/List")(b"", timeout=60)


def test_http_responses_match_etcd(env, directory):
    """Compares with upstream's own build of 3.5.1. Debian builds 3.5 with a newer JSON gateway, which responds like that of 3.6."""
    env.require("etcd351")
    compare_responses(*loaded_sides(env, ETCD351, directory))
    expect(not differences, "\n".join(differences))
