"""Corrupts stores in the older format without record checksums. The compact-hash check must identify the corrupt member, and the
CORRUPT alarm must stop writes. For stores with checksums, see test_bit_rot.py."""

import os
import signal

import grpc
import pytest

from harness.checks import expect
from harness.cluster import error_text, until
from harness.mixed import try_remove

pytestmark = pytest.mark.thorough

CORRUPT = 2
FLAGS = {"covey": ["--feature-gates", "CompactHashCheck=true", "--compact-hash-check-time", "300ms"]}
ALL_MATCH, SOME_MATCH = "successfully checked hash on whole cluster", "successfully checked hash in part of the cluster"


def cluster_without_checksums(scenario, *values, **options):
    """Starts a cluster whose data directories have the format without checksums."""
    c = scenario.unstarted(*values, **options)
    for node in c:
        if node.kind == "covey":
            os.makedirs(os.path.join(node.data, "member"), mode=0o700)
            with open(os.path.join(node.data, "member", "covey.json"), "w") as file:
                file.write('{"format":1}\n')
    return c.start()


def damage(node, old, new):
    """Replaces bytes in the store files of a stopped member."""
    expect(len(old) == len(new), "the replacement has the same length")
    directory, found = os.path.join(node.data, "member", "store"), 0
    for name in os.listdir(directory):
        path = os.path.join(directory, name)
        with open(path, "rb") as file:
            data = file.read()
        found += data.count(old)
        if old in data:
            with open(path, "wb") as file:
                file.write(data.replace(old, new))
    expect(found, "%r is in the store of %s" % (old, node.name))


def restart_with_damage(c, victims):
    """Restarts each victim with a different corrupt value of the key k7."""
    for number, node in enumerate(victims):
        expect(node.stop() in (0, -15), "%s stops" % node.name)
        damage(node, b"the value 07", b"the vxlue 0%d" % number)
        node.start()
        c.ready()
    for number, node in enumerate(victims):
        expect(node.get("k7") == b"the vxlue 0%d" % number, "%s serves what is on its disk" % node.name)


def fill(c):
    for number in range(20):
        c[1].put("k%d" % number, "the value %02d" % number)
    c[1].put("k3", "written again")
    until("all members have the new value", lambda: all(n.get("k3") == b"written again" for n in c))


def compact(c):
    """Compacts up to the revision before the latest. Retries, because a leader change can lose the response."""
    revision = until("a revision", lambda: c.leader().call("KV/Range", key=b"k").header.revision) - 1

    def attempt():
        try:
            c.leader().call("KV/Compact", revision=revision, physical=True)
        except grpc.RpcError as error:
            return any(text in error_text(error) for text in ("has been compacted", "corrupt cluster"))
        return True
    until("compacted", attempt)
    return revision


def has_logged(node, text, revision):
    """Returns whether the node's log has a line with `text` about this revision."""
    return any(text in line and '"revision":"%d"' % revision in line for line in node.log().split("\n"))


def alarms(node):
    return sorted((a.memberID, a.alarm) for a in node.call("Maintenance/Alarm").alarms)


def expect_corrupt_alarm(c):
    """Expects etcd's behavior under the CORRUPT alarm: writes fail, reads succeed, and /health names the alarm."""
    for node in c:
        for method, fields in (
                ("KV/Put", {"key": b"k", "value": b"v"}), ("KV/DeleteRange", {"key": b"k1"}), ("Lease/LeaseGrant", {"TTL": 100}),
                ("KV/Compact", {"revision": 3})):
            node.refused("DATA_LOSS etcdserver: corrupt cluster", method, **fields)
        expect(node.get("k1") == b"the value 01", "reads continue")
        status, body = node.http("/health")
        expect(status == 503 and "ALARM CORRUPT" in body, "health: %d %s" % (status, body))


def test_healthy_members_agree(scenario):
    c = cluster_without_checksums(scenario, 3, flags=FLAGS)
    fill(c)
    for _ in range(3):
        revision = compact(c)
        until("the leader found all alike", lambda: has_logged(c.leader(), ALL_MATCH, revision))
        c[2].put("more", "1")
        c[3].call("KV/DeleteRange", key=b"k1")
        c[3].put("k1", "the value 01")
    # For a compacted revision, every member returns the hash recorded during that compaction, also after later compactions.
    hashes = {n.hash(revision) for n in c}
    expect(len(hashes) == 1, "hashes of the compaction: %s" % hashes)
    later = compact(c)
    until("compacted everywhere", lambda: all(n.hash()[1] == later for n in c))
    expect({n.hash(revision) for n in c} == hashes, "the hashes are stored")
    expect(all(alarms(n) == [] for n in c), "no alarm")
    expect(not any("Detected compaction hash mismatch" in n.log() for n in c), "no mismatch")
    # A member that is down is skipped, and is compared at the first compaction after it has caught up.
    one = c.followers()[0]
    one.kill()
    until("a change", lambda: c.leader().put("while", "one is away", seconds=3))
    revision = compact(c)
    until("the rest is compared", lambda: has_logged(c.leader(), SOME_MATCH, revision))
    one.start()
    c.ready()
    until("the member has caught up", lambda: one.put("back", "1"))
    revision = compact(c)
    until("all are compared", lambda: has_logged(c.leader(), ALL_MATCH, revision))
    expect(alarms(c[1]) == [], "still no alarm")


def test_corrupt_follower(scenario):
    c = cluster_without_checksums(scenario, 3, flags=FLAGS)
    fill(c)
    victim = c.followers()[0]
    member = victim.id
    restart_with_damage(c, [victim])
    compact(c)
    until("the alarm names %s" % victim.name, lambda: alarms(c[1]) == [(member, CORRUPT)])
    expect_corrupt_alarm(c)
    expect("Detected compaction hash mismatch" in c.leader().log(), "the leader's log gives the reason")
    # Recovery: remove the corrupt member, disarm the alarm, and add a replacement.
    via = next(n for n in c if n is not victim)
    until("the member may be removed", lambda: try_remove(via, member), 30, 0.2)
    victim.ended(30)
    c.forget(victim)
    via.call("Maintenance/Alarm", action=2, memberID=member, alarm=CORRUPT)
    c.add(4, via=via)
    c[4].put("k7", "the value 07")
    compact(c)
    expect(c[4].get("k3") == b"written again", "served again")
    expect(alarms(via) == [], "no member reports corruption")


def test_corrupt_leader(scenario):
    c = cluster_without_checksums(scenario, 3, flags=FLAGS)
    fill(c)
    victim = c.followers()[0]
    restart_with_damage(c, [victim])
    c.lead(victim)
    compact(c)
    until("the leader accuses itself", lambda: alarms(c[1]) == [(victim.id, CORRUPT)])
    expect_corrupt_alarm(c)


def test_two_corrupt_members_raise_a_cluster_wide_alarm(scenario):
    c = cluster_without_checksums(scenario, 3, flags=FLAGS)
    fill(c)
    restart_with_damage(c, c.followers())
    compact(c)
    until("everybody is suspected", lambda: alarms(c[1]) == [(0, CORRUPT)])
    expect_corrupt_alarm(c)


def test_old_etcd_members_are_not_compared(scenario):
    """etcd 3.5.1 predates the check. It responds that the revision is compacted, so it has no vote."""
    c = cluster_without_checksums(scenario, kind=["covey", "covey", "etcd351"], flags=FLAGS)

    def compact_before_the_check():
        # etcd does respond with a hash until it has applied the compaction. It runs no check while it leads.
        c.lead(c[3])
        compact(c)
        c.lead(c[1])

    fill(c)
    compact_before_the_check()
    until("what can be compared is alike", lambda: SOME_MATCH in c[1].log())
    expect(alarms(c[3]) == [], "no alarm")
    restart_with_damage(c, [c[2]])
    c[3].put("more", "1")
    compact_before_the_check()
    # The two comparable members disagree, so there is no majority.
    until("the cluster is suspected", lambda: alarms(c[3]) == [(0, CORRUPT)])
    expect_corrupt_alarm(c)


def test_the_majority_decides_at_start(scenario):
    """The member with different data is already running when the healthy ones start. They must not exit because of it."""
    c = cluster_without_checksums(scenario, 3, flags={"covey": ["--feature-gates", "InitialCorruptCheck=true"]})
    fill(c)
    for node in c:
        expect(node.stop() in (0, -15), "%s stops" % node.name)
    damage(c[1], b"the value 07", b"the vxlue 07")
    c[1].start()
    until("a single member cannot compare hashes", lambda: "cannot compare with a majority yet" in c[1].log().rsplit("----", 1)[1])
    c[2].start()
    until("a tie between two members decides nothing", lambda: all("no majority agrees yet" in n.log() for n in (c[1], c[2])))
    c[3].start()
    expect(c[1].ended() == 1 and "found data inconsistency with peers" in c[1].log(), "the minority exits")
    c.ready()
    expect([n.get("k7") for n in c.running] == [b"the value 07"] * 2, "the majority serves")


def test_a_divergent_member_never_serves_although_its_initial_check_is_slow(scenario):
    """A large store takes minutes to hash, and is compacted meanwhile."""
    c = cluster_without_checksums(scenario, 3)
    fill(c)
    for _ in range(100):
        c[1].call("KV/Txn", success=[{"request_put": {"key": b"filler %d" % number}} for number in range(125)])
    c.same()
    victim = c.followers()[0]
    victim.stop()
    damage(victim, b"the value 07", b"the vxlue 07")
    metrics_port = 34381
    victim.start(
        flags=["--feature-gates", "InitialCorruptCheck=true", f"--listen-metrics-urls=http://{victim.host}:{metrics_port}"],
        failpoints="member.hash=delay:150@1+")
    until("the check begins", lambda: "starting initial corruption check" in victim.log().rsplit("----", 1)[1])
    assert [victim.http(path, metrics_port)[0] for path in ("/readyz", "/health", "/livez")] == [503, 503, 200]
    healthy = next(node for node in c if node is not victim)
    healthy.call("KV/Compact", revision=healthy.put("more", "1").header.revision)
    expect(victim.ended() == 1 and "found data inconsistency with peers" in victim.log(), "the member exits when the check ends")
    expect("ready to serve client requests" not in victim.log().rsplit("----", 1)[1], "the member has not served", victim.log())


def test_the_initial_check_does_not_wait_for_a_member_that_hangs(scenario):
    c = scenario.cluster(3)
    fill(c)
    c.same()
    returning, hanging = c.followers()
    returning.stop()
    hanging.process.send_signal(signal.SIGSTOP)
    returning.start(flags=["--feature-gates", "InitialCorruptCheck=true"])
    until("the check passes", lambda: "no corruption" in returning.log())
    hanging.process.send_signal(signal.SIGCONT)
    expect(returning.get("k7") == b"the value 07", "the member serves")


def test_a_member_that_catches_up_during_the_initial_check_passes_it(scenario):
    """The compaction makes the first attempt inconclusive. The next one is due while the member is behind."""
    c = scenario.cluster(3)
    fill(c)
    c.same()
    leader, returning = c.leader(), c.followers()[0]
    revision = returning.call("KV/Range", key=b"k").header.revision
    returning.stop()
    leader.call("KV/Compact", revision=revision, physical=True)
    for number in range(30):
        leader.put("large %d" % number, scenario.random.randbytes(1 << 20))

    returning.start(flags=["--feature-gates", "InitialCorruptCheck=true"], failpoints="log.synced=delay:200@1+")
    until("the check ends", lambda: not returning.running or "no corruption" in returning.log(), 60)
    expect(returning.running and "different hash" not in returning.log(), "intact data passes", returning.log())


def test_the_periodic_check_does_not_trust_the_leader(scenario):
    c = cluster_without_checksums(scenario, 3)
    fill(c)
    victim = c.followers()[0]
    restart_with_damage(c, [victim])
    victim.stop()
    victim.start(flags=["--corrupt-check-time", "300ms"])
    c.ready()
    c.lead(victim)
    until("the leader accuses itself", lambda: alarms(c[1]) == [(victim.id, CORRUPT)])


def test_a_sole_member_passes_the_initial_check_only_after_hashing(scenario):
    node = scenario.unstarted(1)[1]
    node.start("new", [node], flags=["--feature-gates", "InitialCorruptCheck=true"], failpoints="member.hash=exit")
    until("the check hashes or ends", lambda: not node.running or "no corruption" in node.log())
    expect("no corruption" not in node.log() and node.ended() == 86, "the member exits at the failpoint in its hash")
