"""Tests Covey's compatibility versions in clusters with etcd 3.5 to 3.7: joins in both directions, promotion, leadership, snapshots,
and step-by-step upgrades and downgrades while a client writes. At the end all members must hold the same data with every acknowledged
write, and none may have panicked.

Tests that need etcd 3.6 or 3.7 run only with `--etcd36=BINARY` and `--etcd37=BINARY`.
"""

import contextlib
import json

import grpc
import pytest

from harness import mixed
from harness.checks import expect
from harness.cluster import PEER_PORT, Writer, until

pytestmark = pytest.mark.thorough

RELEASE = {"etcd34": "3.4", "etcd35": "3.5", "etcd36": "3.6", "etcd37": "3.7"}
# From 3.6 on, etcd can also be configured to truncate its log early.
SHORT_LOG_FLAGS = ["--snapshot-count", "100", "--snapshot-catchup-entries", "10"]
LATER_KINDS = [pytest.param(kind, marks=pytest.mark.qualify(kind)) for kind in ("etcd36", "etcd37")]
FLAGS = {**mixed.SHORT_LOG, "etcd36": SHORT_LOG_FLAGS, "etcd37": SHORT_LOG_FLAGS}


def compatibility(name):
    return ["--compatibility-version", name]


def versions(node):
    """Returns the server, cluster and storage version. Status and /version must agree on them."""
    def stable_reading():
        # The versions can change between two requests, so /version is read before and after Status.
        before, status, after = node.http("/version")[1], node.status(), node.http("/version")[1]
        return before == after and (json.loads(after), status)
    reported, status = until("the versions of %s are stable" % node.name, stable_reading)
    expect(status.version == reported["etcdserver"], "Status and /version of %s: %s, %s" % (node.name, status, reported))
    if "storage" in reported:
        expect(status.storageVersion == reported["storage"], "storage version of %s: %s, %s" % (node.name, status, reported))
    return reported["etcdserver"], reported["etcdcluster"], reported.get("storage", "")


def wait_for_version(c, release):
    """Waits until all members report this cluster version and storage version."""
    for node in c.running:
        def has_version():
            _, cluster, storage = versions(node)
            return cluster == release + ".0" and storage in ("", release + ".0")
        until("%s is at %s" % (node.name, release), has_version, 40, 0.1)


def expect_no_panic(c):
    for node in c:
        expect(node.running, "%s (%s) runs" % (node.name, node.kind))
        log = node.log()
        expect('"level":"panic"' not in log and "\npanic: " not in log, "%s (%s) panicked" % (node.name, node.kind))


class Load:
    """A writer that runs during the whole test. `end` checks that acknowledged writes are in the members' history."""

    def __init__(self, c):
        self.c, self.writer = c, Writer(lambda: c.running, pause=0.01)
        until("writes flow", lambda: len(self.writer.acknowledged) > 10)

    def end(self, revisions=5):
        count = len(self.writer.acknowledged)
        until("writes continue", lambda: len(self.writer.acknowledged) > count + 10)
        self.writer.stop()
        compared = self.c.same(revisions)
        for number, revision in list(self.writer.acknowledged.items())[-50:]:
            node = self.c.random.choice(self.c.running)
            response = node.call("KV/Range", key=b"w/%d" % (number % 50), revision=revision)
            expect([kv.value for kv in response.kvs] == [b"%d" % number], "write %d of revision %d at %s" % (number, revision, node.name))
        expect_no_panic(self.c)
        return "%d writes, %d refused, alike at %d revisions" % (len(self.writer.acknowledged), len(self.writer.failed), compared)


@pytest.mark.parametrize("kind", LATER_KINDS)
def test_covey_joins_etcd(scenario, kind):
    """A Covey member joins three etcd members and leads them. Snapshots are sent in both directions."""
    c = scenario.cluster(kind=[kind] * 3, flags=FLAGS)
    release = RELEASE[kind]
    wait_for_version(c, release)
    load = Load(c)
    mixed.put_many(c.leader(), 300)
    ours = c.add(4, kind="covey", learner=True)
    c.promote(ours)
    wait_for_version(c, release)
    expect(mixed.snapshots_received(ours) == 1, "Covey received a snapshot from etcd")
    c.lead(ours)
    away = c[2]
    before = mixed.snapshots_received(away)
    away.stop()
    mixed.put_many(ours, 2500)
    away.start()
    until("the etcd member is back", lambda: away.http("/health")[0] == 200)
    expect(mixed.snapshots_received(away) > before, "etcd received a snapshot from Covey")
    c.lead(c[1])
    ours.kill()
    mixed.put_many(c[1], 500)
    ours.start()
    until("the Covey member is back", lambda: ours.http("/health")[0] == 200)
    summary = load.end()
    expect(versions(c[1])[1] == release + ".0", "the cluster stays at %s" % release)
    print(summary)


@pytest.mark.parametrize("kind", LATER_KINDS)
def test_etcd_joins_covey(scenario, kind):
    """An etcd member joins three Covey members with the default compatibility version and leads them. Snapshots are sent in both
    directions."""
    c = scenario.cluster(flags={**FLAGS, "covey": SHORT_LOG_FLAGS})
    wait_for_version(c, "3.5")
    release = "3.7" if kind == "etcd37" else "3.5"
    load = Load(c)
    # The first new member receives the whole log, and the second a snapshot.
    for number in (4, 5):
        real = c.add(number, kind=kind, learner=True)
        c.promote(real)
        wait_for_version(c, release)
        mixed.put_many(c[1], 2500)
    c.lead(real)
    ours = c[3]
    before = mixed.snapshots_received(ours)
    ours.kill()
    mixed.put_many(real, 2500 if kind in ("etcd36", "etcd37") else 6000)
    ours.start()
    until("the Covey member is back", lambda: ours.http("/health")[0] == 200)
    if kind in ("etcd36", "etcd37"):
        expect(mixed.snapshots_received(ours) > before, "Covey received a snapshot from etcd")
    real.call("Cluster/MemberUpdate", ID=real.id, peerURLs=[real.peer_url])
    print(load.end())


@pytest.mark.qualify("etcd37")
def test_covey_refuses_what_etcd_3_7_refuses(scenario):
    """etcd 3.7 applies entries by its own rules at every cluster version."""
    c = scenario.cluster(kind=["etcd37", "covey", "covey"])
    wait_for_version(c, "3.7")
    revision = [c[1].put("key", "1") for _ in range(3)][-1].header.revision
    c[1].call("KV/Compact", revision=revision, physical=True)
    put = dict(request_put=dict(key=b"refused"))
    for unreadable, error in ((2, "has been compacted"), (99, "is a future revision")):
        read = dict(request_range=dict(key=b"key", revision=unreadable))
        c[1].refused("OUT_OF_RANGE etcdserver: mvcc: required revision " + error, "KV/Txn", success=[put, read])
    c[1].call("Maintenance/Alarm", action=1, memberID=c[1].id, alarm=1)
    nested = dict(request_txn=dict(success=[put]))
    c[1].refused("RESOURCE_EXHAUSTED etcdserver: mvcc: database space exceeded", "KV/Txn", success=[nested])
    expect([node.get("refused") for node in c] == [None] * 3, "a member has applied a write that was refused")


@pytest.mark.parametrize("kind, flags, remedy", [
    ("etcd351", [], "upgrade it to 3.4.44, 3.5.30"),
    pytest.param("etcd37", compatibility("3.5"), "--compatibility-version auto", marks=pytest.mark.qualify("etcd37"))],
    ids=["etcd351", "etcd37"])
def test_a_member_warns_of_an_etcd_that_can_diverge(scenario, kind, flags, remedy):
    c = scenario.cluster(kind=["covey", kind], flags={"covey": flags})
    c[1].call("Auth/UserAdd", name="root", password="secret")
    c[1].call("Auth/UserGrantRole", user="root", role="root")
    c[1].call("Auth/AuthEnable")
    until("the log names the remedy", lambda: remedy in c[1].log())


def test_a_covey_member_is_not_taken_for_etcd(scenario):
    c = scenario.cluster(1)
    c.add(2, flags=compatibility("3.7") + ["--peer-compression=false"])
    c[2].put("key", "1")
    expect(versions(c[1])[0].startswith("3.5."), "the member has adopted the version of its peer")


def downgrade(c, release, replace):
    """Downgrades as an operator would: validate, enable, wait, and replace each member. The downgrade then ends automatically."""
    node = c.running[0]
    node.refused("INVALID_ARGUMENT etcdserver: invalid downgrade target version", "Maintenance/Downgrade", action=1, version="3.1")
    expect(node.call("Maintenance/Downgrade", action=0, version=release).version in (
        versions(node)[1], versions(node)[1][:-2]), "the downgrade is allowed")
    node.call("Maintenance/Downgrade", action=1, version=release)
    wait_for_version(c, release)
    for node in c.running:
        until(
            "%s logs that it is ready to downgrade" % node.name,
            lambda: "The server is ready to downgrade" in node.log() or node.kind == "etcd35")
        expect(node.kind == "etcd35" or node.status().downgradeInfo.enabled, "%s reports the downgrade" % node.name)
    for node in list(c):
        node.stop()
        replace(node)
        node.start("existing")
        until("%s is healthy as %s" % (node.name, node.kind), lambda: node.http("/health")[0] == 200, 40)
        until("%s is of %s" % (node.name, release), lambda: versions(node)[0].startswith(release + "."))
    until("the downgrade is over", lambda: all(n.http("/downgrade/enabled", 34380)[1] == "false" for n in c), 30, 0.2)
    wait_for_version(c, release)


def test_downgrade_and_upgrade(scenario):
    """Downgrades a Covey cluster from 3.7 to 3.5, lets an etcd 3.5 member join and lead, and upgrades again."""
    flags = SHORT_LOG_FLAGS + ["--downgrade-check-time", "500ms"]
    c = scenario.cluster(flags={**FLAGS, "covey": flags + compatibility("3.7")})
    wait_for_version(c, "3.7")
    load = Load(c)
    for release in ("3.6", "3.5"):
        def replace(_):
            c.extra["covey"] = flags + compatibility(release)
        downgrade(c, release, replace)
    real = c.add(4, kind="etcd35", learner=True)
    c.promote(real)
    c.lead(real)
    wait_for_version(c, "3.5")
    c.extra["covey"] = flags + compatibility("3.7")
    for node in (c[1], c[2], c[3]):
        node.stop()
        node.start("existing")
        until("%s is healthy" % node.name, lambda: node.http("/health")[0] == 200)
    expect(versions(c[1])[1] == "3.5.0", "the etcd member holds the cluster at 3.5")
    c.lead(c[1])
    until("the member can be removed", lambda: mixed.try_remove(c[1], real.member))
    real.ended(30)
    del c.nodes[4]
    wait_for_version(c, "3.7")
    print(load.end())


def test_a_downgrade_to_34_stops_no_etcd_member(scenario):
    c = scenario.cluster(kind=["covey", "etcd35", "etcd35"])
    wait_for_version(c, "3.5")
    c[1].refused("FAILED_PRECONDITION etcdserver: not capable", "Maintenance/Downgrade", action=1, version="3.4")
    c.lead(c[2])

    def is_enabled():
        # etcd 3.5 applies the request, but never responds.
        with contextlib.suppress(grpc.RpcError):
            c[2].call("Maintenance/Downgrade", action=1, version="3.4", seconds=1)
        return c[1].http("/downgrade/enabled", PEER_PORT)[1] == "true"
    until("the downgrade is enabled", is_enabled)
    # A new leader checks the members' versions at once.
    for node in (c[1], c[2], c[1]):
        c.lead(node)
        node.put("key", node.name)
    c[1].call("Maintenance/Downgrade", action=2)
    c.same()
    assert [versions(node)[1] for node in c] == ["3.5.0"] * 3


@pytest.mark.qualify("etcd37")
def test_downgrade_with_etcd_members(scenario):
    """Downgrades two Covey members and one etcd member from 3.7 to 3.5, on the same data directories."""
    c = scenario.cluster(kind=["covey", "etcd37", "covey"], flags={**FLAGS, "covey": SHORT_LOG_FLAGS + compatibility("3.7")})
    wait_for_version(c, "3.7")
    load = Load(c)
    for release, kind in (("3.6", "etcd36"), ("3.5", "etcd35")):
        def replace(node):
            c.extra["covey"] = SHORT_LOG_FLAGS + compatibility(release)
            if node.kind != "covey":
                node.kind = kind
        downgrade(c, release, replace)
    print(load.end())


@pytest.mark.qualify("etcd37")
def test_replacement_across_releases(scenario):
    """etcd 3.5 writes log entries that crash etcd 3.7. After Covey members have replaced the 3.5 members, 3.7 can join."""
    # The Covey members keep as much of the log as they can.
    c = scenario.cluster(kind=["etcd35"] * 3, flags={"covey": compatibility("3.7")})
    load = Load(c)
    number = 3
    for kind in ("covey", "etcd37", "covey"):
        for old in list(c):
            number, member = number + 1, old.id
            new = c.add(number, kind=kind, learner=True, via=c.leader())
            c.promote(new)
            via = next(n for n in c.running if n is not old)
            if c.leader() is old:
                c.lead(new)
            until("%s may be removed" % old.name, lambda: mixed.try_remove(via, member), 30, 0.2)
            old.ended(30)
            del c.nodes[old.number]
    wait_for_version(c, "3.7")
    print(load.end())
