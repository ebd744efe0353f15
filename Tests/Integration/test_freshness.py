"""Checks docs/spec/freshness.md: writes through one member, and immediately reads from another one whose disk is slow."""

import concurrent.futures
import itertools
import os
import re
import threading

import grpc
import pytest

from harness import ROOT
from harness.checks import expect
from harness.cluster import error_text, until

SLOW_DISK = "log.sync=delay:150@1+"
QUOTAS, LIST_QUOTAS = b"covey.io/quotas/", "/coveypb.Quotas/List"
# Served by the agent, not by a member.
OTHER_SERVICES = ("Agent.", "Enrollment.")
PORTS = itertools.count(2)


def with_slow_member(scenario):
    """Yields a cluster, a fast follower and the slow member: first as a follower, then as the leader."""
    c = scenario.unstarted(3, flags={"covey": ["--bcrypt-cost", "4"]})
    for node in c:
        node.start("new", list(c), failpoints=SLOW_DISK if node is c[3] else None)
    c.ready()
    for leader in (c[2], c[3]):
        c.lead(leader)
        until("the new leader has applied its first entry", lambda: leader.put("settled", "1"))
        yield c, c[1], c[3]


def renew(node, *leases):
    requests = [node.type("Lease/LeaseKeepAlive")(ID=lease) for lease in leases]
    responses = list(node.stream("Lease/LeaseKeepAlive", iter(requests), seconds=30))
    expect([r.ID for r in responses] == list(leases), "one response for each request, in order")
    return [r.TTL for r in responses]


def test_reads_are_current(scenario):
    for number, (c, fast, slow) in enumerate(with_slow_member(scenario)):
        key = b"key %d" % number
        fast.put(key, "range")
        expect(slow.get(key) == b"range", "Range")
        fast.put(key, "txn")
        response = slow.call("KV/Txn", success=[{"request_range": {"key": key}}])
        expect(response.responses[0].response_range.kvs[0].value == b"txn", "read-only Txn")
        fast.put(key, "stream")
        chunks = list(slow.stream("KV/RangeStream", iter([slow.type("KV/RangeStream")(key=key)])))
        expect(chunks[0].range_response.kvs[0].value == b"stream", "RangeStream")
        fast.put(key + b"/candidate", "elected")
        expect(slow.call("/v3electionpb.Election/Leader", name=key).kv.value == b"elected", "Election.Leader")
        fast.put(QUOTAS + key, "1000000")
        expect(key in [q.prefix for q in slow.call(LIST_QUOTAS).quotas], "Quotas.List")
        check_members(c, fast, slow)
        check_authentication(fast, slow, "user %d" % number)


def check_members(c, fast, slow):
    def add(node):
        # The second URL makes the member ID unique.
        urls = ["http://127.0.0.1:1", "http://127.0.0.1:%d" % next(PORTS)]
        return node.call("Cluster/MemberAdd", peerURLs=urls, isLearner=True).member.ID
    learner = until("a learner can be added", lambda: add(fast), every=0.2)
    expect(learner in [m.ID for m in slow.call("Cluster/MemberList", linearizable=True).members], "MemberList")
    fast.call("Cluster/MemberRemove", ID=learner)
    # The slow member still knows the old learner with this URL, and then does not know the new one yet.
    slow.call("Cluster/MemberRemove", ID=add(slow))
    slow.call("Cluster/MemberRemove", ID=add(fast))


def check_authentication(fast, slow, user):
    if "root" not in fast.call("Auth/UserList").users:
        fast.call("Auth/UserAdd", name="root", password="secret")
        fast.call("Auth/UserGrantRole", user="root", role="root")
    fast.call("Auth/UserAdd", name=user, password="secret")
    fast.call("Auth/RoleAdd", name=user)
    fast.call("Auth/UserGrantRole", user=user, role=user)
    fast.call("Auth/AuthEnable")
    token = [("token", slow.call("Auth/Authenticate", name=user, password="secret").token)]
    root = [("token", fast.call("Auth/Authenticate", name="root", password="secret").token)]
    permission = dict(permType=2, key=b"granted")
    fast.call("Auth/RoleGrantPermission", name=user, perm=permission, metadata=root)
    slow.put("granted", "1", metadata=token)
    fast.call("Auth/RoleRevokePermission", role=user, key=b"granted", metadata=root)
    slow.refused("PERMISSION_DENIED etcdserver: permission denied", "KV/Range", key=b"granted", metadata=token)
    fast.call("Auth/UserGrantRole", user=user, role="root", metadata=root)
    slow.call("Maintenance/HashKV", metadata=token)
    fast.call("Auth/AuthDisable", metadata=root)
    expect(not slow.call("Auth/AuthStatus").enabled, "AuthStatus")


def test_leases_are_current(scenario):
    for c, fast, slow in with_slow_member(scenario):
        for target in (slow, fast):
            lease = fast.call("Lease/LeaseGrant", TTL=600).ID
            expect(renew(target, lease, 12345, lease) == [600, 0, 600], "a lease that was just granted is renewed at %s" % target.name)
            fast.call("Lease/LeaseRevoke", ID=lease)
            expect(renew(target, lease) == [0], "a lease that was just revoked is not renewed at %s" % target.name)
        lease = fast.call("Lease/LeaseGrant", TTL=600).ID
        expect(slow.call("Lease/LeaseTimeToLive", ID=lease).TTL > 0, "TimeToLive after a grant")
        fast.put("leased", "1", lease=lease)
        expect(slow.call("Lease/LeaseTimeToLive", ID=lease, keys=True).keys == [b"leased"], "TimeToLive after a put")
        fast.call("Lease/LeaseRevoke", ID=lease)
        expect(slow.call("Lease/LeaseTimeToLive", ID=lease).TTL == -1, "TimeToLive after a revocation")
        lease = fast.call("Lease/LeaseGrant", TTL=600).ID
        expect(lease in [status.ID for status in slow.call("Lease/LeaseLeases").leases], "Leases")


def test_lease_calls_survive_elections(scenario):
    """Lease calls succeed during leader changes, also when the forwarding member becomes the leader."""
    c = scenario.cluster(3)
    lease = c[1].call("Lease/LeaseGrant", TTL=600).ID
    done, problems = threading.Event(), []

    def query(node):
        try:
            while not done.is_set():
                expect(renew(node, *[lease] * 5) == [600] * 5, "renewed")
                expect(node.call("Lease/LeaseTimeToLive", ID=lease, seconds=30).TTL > 0, "has time left")
        except Exception as error:  # noqa: BLE001: reported by the scenario's thread
            problems.append(error_text(error) if isinstance(error, grpc.RpcError) else repr(error))
    threads = [threading.Thread(target=query, args=(node,)) for node in c]
    for thread in threads:
        thread.start()
    try:
        for _ in range(15):
            c.lead(c.random.choice(c.followers()))
    finally:
        done.set()
        for thread in threads:
            thread.join()
    expect(not problems, str(problems))


def test_large_revocations_are_atomic(scenario):
    node, count = scenario.cluster(1, flags={"covey": ["--max-txn-ops", "5000"]})[1], 40_000
    lease = node.call("Lease/LeaseGrant", TTL=600).ID
    for start in range(0, count, 5000):
        node.call("KV/Txn", success=[{"request_put": dict(key=b"%06d" % i, lease=lease)} for i in range(start, start + 5000)], seconds=60)
    request, response = node.cluster.env.methods["/etcdserverpb.Lease/LeaseTimeToLive"]
    query = node.open().unary_unary("/etcdserverpb.Lease/LeaseTimeToLive", request.SerializeToString, response.FromString)
    revocation = threading.Thread(target=lambda: node.call("Lease/LeaseRevoke", ID=lease, seconds=60))
    revocation.start()
    seen = set()
    while (False, 0) not in seen:
        # Several at a time, so that some arrive between the slices of the revocation.
        for pending in [query.future(request(ID=lease, keys=True), timeout=60) for _ in range(8)]:
            seen.add((pending.result().TTL > 0, len(pending.result().keys)))
    revocation.join()
    expect(seen <= {(True, count), (False, 0)}, "all keys or none: %s" % sorted(seen))


def test_watch_progress_is_never_below_the_start_revision(scenario):
    """A client that moves from a member that is ahead watches from a revision that this member does not have yet."""
    node = scenario.cluster(1, flags={"covey": ["--watch-progress-notify-interval", "100ms"]})[1]
    start, request, done = node.put("other", "1").header.revision + 3, node.type("Watch/Watch"), threading.Event()

    def requests():
        yield request(create_request=dict(key=b"k", watch_id=1, progress_notify=True, start_revision=start))
        yield request(create_request=dict(key=b"k", watch_id=2, progress_notify=True))
        yield request(progress_request={})
        done.wait()
    try:
        # The notifications of the second watch count the intervals. After each one the member gets one revision closer.
        for response in node.stream("Watch/Watch", requests(), seconds=60):
            if response.created:
                continue
            if response.watch_id != 2:
                return expect(response.header.revision >= start, "progress at %d, below %d" % (response.header.revision, start))
            node.put("other", "1")
    finally:
        done.set()


def test_every_method_is_specified(scenario):
    with open(os.path.join(ROOT, "docs/spec/freshness.md")) as file:
        named = set(re.findall(r"`(\w+\.\w+)`", file.read()))
    methods = {path.split(".")[-1].replace("/", ".") for path in scenario.env.methods}
    missing = sorted(method for method in methods - named if not method.startswith(OTHER_SERVICES))
    expect(not missing, "docs/spec/freshness.md does not list %s" % missing)


def test_a_restarted_member_serves_only_once_it_has_caught_up(scenario):
    # The member would give up waiting for a quorum after three election timeouts.
    c = scenario.cluster(3, flags={"covey": ["--election-timeout=5000"]})
    leader, follower = c.leader(), c.followers()[0]
    follower.stop()
    revision = [leader.put("key", number) for number in map(str, range(20))][-1].header.revision
    follower.start("existing", failpoints=SLOW_DISK)
    first = until("the member serves", lambda: follower.call("KV/Range", key=b"key", serializable=True), 60)
    assert first.header.revision == revision


@pytest.mark.parametrize("method", ["Cluster/MemberUpdate", "Maintenance/Alarm", "KV/Compact"])
def test_a_member_that_restarts_alone_authorizes_no_change_with_its_old_state(scenario, method):
    c = scenario.cluster(3, flags={"covey": ["--bcrypt-cost", "4"]})
    leader, (late, other) = c.leader(), c.followers()
    fields = {
        "Cluster/MemberUpdate": dict(ID=other.id, peerURLs=["http://127.0.0.1:1"]),
        "Maintenance/Alarm": dict(action="ACTIVATE", memberID=other.id, alarm="CORRUPT"),
        "KV/Compact": dict(revision=late.put("key", "value").header.revision)}[method]
    late.stop()
    leader.call("Auth/UserAdd", name="root", password="secret")
    leader.call("Auth/RoleAdd", name="root")
    leader.call("Auth/UserGrantRole", user="root", role="root")
    leader.call("Auth/AuthEnable")
    for node in (leader, other):
        node.pause()
    late.start("existing", failpoints=SLOW_DISK)
    until("the member serves alone", late.status)
    def change():
        try:
            return late.call(method, seconds=60, **fields)
        except grpc.RpcError as error:
            return error_text(error)

    # The call is most likely waiting when the leader appears.
    with concurrent.futures.ThreadPoolExecutor() as pool:
        early = pool.submit(change)
        late.status()
        for node in (leader, other):
            node.resume()
        assert isinstance(early.result(), str), "an anonymous caller has made the change"
    until("the change is refused for its caller", lambda: "user name is empty" in change(), 60)
