"""Adds, removes and moves members, wipes their disks, and takes away the quorum.

With `--subject=etcd35` the same tests run on etcd members, which shows that they expect only what etcd does.
"""

import json
import shutil
import threading
import time

import grpc
import pytest

from harness.checks import Failure, expect
from harness.cluster import Watch, Writer, error_text, until

REMOVED = "the member has been permanently removed from the cluster"
NOT_LEARNER = "UNAVAILABLE etcdserver: rpc not supported for learner"
NOT_FOUND = "NOT_FOUND etcdserver: member not found"
NOT_STARTED = "UNKNOWN etcdserver: re-configuration failed due to not enough started members"
UNHEALTHY = "UNAVAILABLE etcdserver: unhealthy cluster"


def remove(via, node, member):
    """Removes a member and expects its process to exit."""
    def attempt():
        try:
            via.call("Cluster/MemberRemove", ID=member)
        except grpc.RpcError as error:
            # The strict reconfiguration check fails until all peer connections are five seconds old.
            if error_text(error) == UNHEALTHY:
                return False
            # Any other error is a failure: even a member that removes itself must respond before it exits.
            raise Failure("MemberRemove: " + error_text(error)) from None
        return True
    until("%s may be removed" % node.name, attempt, 30, 0.2)
    expect(node.ended(20) == 0, "%s exited with status %s" % (node.name, node.process.returncode))
    expect(REMOVED in node.log(), "%s did not log that it was removed" % node.name)


def test_add_and_remove_members(scenario):
    c = scenario.cluster(3)
    for number in range(200):
        c.running[number % 3].put("k%d" % (number % 20), number)
    c.add(4)
    expect(c[4].get("k19") == b"199", "the new member has the data")
    c[4].put("from", "n4")
    # Remove a follower through another follower.
    leader = c.leader()
    followers = c.followers()
    gone = followers[0]
    remove(followers[1], gone, gone.id)
    for node in c.running:
        # Each member lists the membership that it has applied, which can lag on a slow disk.
        until("%s no longer lists the removed member" % node.name,
              lambda: len(node.call("Cluster/MemberList").members) == 3)
    # Remove the leader through a follower: another member takes over, and writes continue.
    via = next(n for n in c.running if n is not leader)
    remove(via, leader, leader.id)
    until("a new leader", lambda: c.leader() is not leader)
    until("writes continue", lambda: via.put("after", "leader removed", seconds=2))
    # The new leader removes itself.
    self_removed = c.leader()
    remaining = next(n for n in c.running if n is not self_removed)
    remove(self_removed, self_removed, self_removed.id)
    until("the last member accepts writes alone", lambda: remaining.put("after", "all removed", seconds=2))
    expect(len(remaining.call("Cluster/MemberList").members) == 1, "one member is left")
    remaining.refused(NOT_STARTED, "Cluster/MemberRemove", ID=remaining.id)
    # A removed member cannot return with its old data, even if no peer is left to reject it.
    gone.start()
    expect(gone.ended(30) is not None, "a removed member came back")
    expect(REMOVED in gone.log().rsplit("----", 1)[1], "the removed member logs the reason")
    expect(remaining.get("after") == b"all removed", "the data is unchanged")


def wait_connected(c):
    """Waits until all peer connections are five seconds old, as the strict reconfiguration check requires."""
    time.sleep(5.2)


def test_learner_lifecycle(scenario):
    c = scenario.cluster(3)
    for number in range(50):
        c[1].put("k%d" % number, number)
    learner = c.add(4, learner=True, start=False)
    # Each member checks a promotion against what it has applied, and even the leader may apply after the member that responded.
    for node in c.running:
        until("%s lists the learner" % node.name, lambda: learner.member in [m.ID for m in node.call("Cluster/MemberList").members])
    c[1].refused("FAILED_PRECONDITION etcdserver: too many learner members in cluster",
                 "Cluster/MemberAdd", peerURLs=["http://127.0.0.1:1"], isLearner=True)
    for node in c.running:
        node.refused("FAILED_PRECONDITION etcdserver: can only promote a learner member which is in sync with leader",
                     "Cluster/MemberPromote", ID=learner.member)
    voter = c[2].id
    for node in c.running:
        node.refused("FAILED_PRECONDITION etcdserver: can only promote a learner member", "Cluster/MemberPromote", ID=voter)
        node.refused(NOT_FOUND, "Cluster/MemberPromote", ID=12345)
        node.refused(NOT_FOUND, "Cluster/MemberRemove", ID=12345)
        node.refused(NOT_FOUND, "Cluster/MemberUpdate", ID=12345, peerURLs=["http://127.0.0.1:2"])
    c[1].refused("FAILED_PRECONDITION etcdserver: Peer URLs already exists", "Cluster/MemberAdd", peerURLs=[c[2].peer_url])
    c[1].refused("FAILED_PRECONDITION etcdserver: Peer URLs already exists",
                 "Cluster/MemberUpdate", ID=c[1].id, peerURLs=[c[2].peer_url])
    c[1].refused("INVALID_ARGUMENT etcdserver: given member URLs are invalid", "Cluster/MemberAdd", peerURLs=["nonsense"])
    c.leader().refused("FAILED_PRECONDITION etcdserver: bad leader transferee", "Maintenance/MoveLeader", targetID=learner.member)
    c.followers()[0].refused("FAILED_PRECONDITION etcdserver: not leader", "Maintenance/MoveLeader", targetID=voter)

    learner.start("existing", list(c))
    until("the learner has the data", lambda: learner.get("k49", serializable=True) == b"49")
    expect(learner.status().isLearner, "status reports a learner")
    learner.refused(NOT_LEARNER, "KV/Range", key=b"k1")
    learner.refused(NOT_LEARNER, "KV/Put", key=b"k1", value=b"no")
    learner.refused(NOT_LEARNER, "Cluster/MemberList")
    learner.refused(NOT_LEARNER, "Lease/LeaseGrant", TTL=10)
    assert error_text(learner.open().stream_stream("/etcdserverpb.Watch/Watch")(iter([b""])).exception()) == NOT_LEARNER
    if learner.kind == "covey":
        put = learner.open().unary_unary("/etcdserverpb.KV/Put").future(b"", metadata=[("client-api-version", "3.6")])
        assert put.code() == grpc.StatusCode.FAILED_PRECONDITION
    # The learner does not count toward the quorum: writes continue with one of three voters down.
    down = c.followers()
    down = [n for n in down if n is not learner][:2]
    down[0].kill()
    until("writes continue", lambda: c.leader().put("one away", "1", seconds=3))
    down[0].start()
    c.ready()
    c.promote(learner, via=next(n for n in c.followers() if n is not learner))
    learner.refused("FAILED_PRECONDITION etcdserver: can only promote a learner member",
                    "Cluster/MemberPromote", ID=learner.member)
    until("no longer a learner", lambda: not learner.status().isLearner)
    c.lead(learner)
    learner.put("led by", "learner")
    # The promoted member is a full voter, and the others follow it.
    expect(c[1].get("led by") == b"learner", "the others follow")
    c.same(5)
    # A learner can be removed without the quorum check.
    other = c.add(5, learner=True)
    until("the second learner has the data", lambda: other.get("led by", serializable=True) == b"learner")
    remove(c[1], other, other.member)


def test_peer_url_changes_while_member_is_down(scenario):
    c = scenario.cluster(3)
    moved = c.followers()[0]
    member = moved.id
    moved.stop()
    c.leader().put("while", "away")
    moved.peer_url = "http://%s:%d" % (moved.host, 34381)
    via = c.running[0]
    response = via.call("Cluster/MemberUpdate", ID=member, peerURLs=[moved.peer_url])
    expect([list(m.peerURLs) for m in response.members if m.ID == member] == [[moved.peer_url]], "the list shows the new URL")
    moved.start()
    until("the moved member is back", lambda: moved.get("while") == b"away", 30)
    expect(moved.id == member, "the member keeps its ID")
    c.lead(moved)
    moved.put("led", "from the new address")
    c.same(3)
    # Every member lists the new peer URL.
    for node in c.running:
        urls = [u for m in node.call("Cluster/MemberList").members for u in m.peerURLs]
        expect(moved.peer_url in urls, "%s knows the new URL" % node.name)


def test_join_with_a_lagging_peer(scenario):
    """The first peer that the new member contacts has a slow disk and has not applied the MemberAdd yet."""
    c = scenario.cluster(3)
    c.lead(c[3])
    c[1].kill()
    c[1].start(failpoints="log.sync=delay:1000")
    c.ready()
    new = c.add(4, via=c[3])
    expect("member count is unequal" not in new.log(), "the new member tried another peer")
    c.same()


def test_strict_reconfiguration(scenario):
    # A single member may add a second one, but no further change is allowed until that one has started.
    c = scenario.cluster(1)
    one = c[1]
    one.refused(NOT_STARTED, "Cluster/MemberRemove", ID=one.id)
    two = c.add(2, start=False)
    one.refused(NOT_STARTED, "Cluster/MemberAdd", peerURLs=["http://127.0.0.1:1"])
    two.start("existing", [one, two])
    until("two are healthy", lambda: all(n.http("/health")[0] == 200 for n in c))
    c.add(3)
    wait_connected(c)
    # With one of three members down, a live member cannot be removed, but the dead one can.
    dead = c.followers()[0]
    member = dead.id
    dead.kill()
    until("the cluster writes without the dead member", lambda: c.leader().put("x", "1", seconds=3))
    alive = c.running
    alive[0].refused(UNHEALTHY, "Cluster/MemberRemove", ID=alive[1].id)
    alive[0].refused(UNHEALTHY, "Cluster/MemberAdd", peerURLs=["http://127.0.0.1:1"])
    until("the dead member is removed", lambda: alive[0].call("Cluster/MemberRemove", ID=member))
    expect(len(alive[1].call("Cluster/MemberList", linearizable=True).members) == 2, "two are left")
    dead.start()
    dead.ended(30)
    expect(REMOVED in dead.log(), "the removed member logs why it stops")


def test_wiped_member(scenario):
    c = scenario.cluster(3)
    for number in range(100):
        c[1].put("k%d" % number, number)
    wiped = c.followers()[0]
    wiped.kill()
    # With "existing", a wiped etcd member starts, and panics when the leader refers to entries that it has lost.
    for state in ("new", "existing") if scenario.env.subject == "covey" else ("new",):
        wiped.wipe()
        wiped.start(state)
        expect(wiped.ended(30) not in (0, -4), "a wiped member exited with status %s" % wiped.process.returncode)
        expect("has already been bootstrapped" in wiped.log().rsplit("----", 1)[1], "the member logs the reason, as " + state)
    # The other members are unaffected. The wiped member can only return with a new member ID.
    remaining = c.running
    until("writes continue", lambda: remaining[0].put("without", "it", seconds=3))
    member = next(m.ID for m in remaining[0].call("Cluster/MemberList").members if m.name == wiped.name)
    remaining[0].call("Cluster/MemberRemove", ID=member)
    wiped.wipe()
    host = c.nodes.pop(wiped.number)
    again = c.add(host.number + 10)
    expect(again.get("without") == b"it", "the replacement has the data")
    c.same(3)


def test_restart_all(scenario):
    c = scenario.cluster(3, flags={"covey": ["--snapshot-count", "200", "--snapshot-catchup-entries", "50"]})
    lease = c[2].call("Lease/LeaseGrant", TTL=600).ID
    for number in range(600):
        c.running[number % 3].put("k%d" % (number % 50), number)
    c[1].put("leased", "1", lease=lease)
    c[1].call("KV/Compact", revision=300)
    revision = c[1].call("KV/Range", key=b"x").header.revision
    before = c[1].hash()
    for how in ("kill", "stop", "kill"):
        for node in c:
            if how == "stop":
                node.signal(15)
            else:
                node.kill()
        for node in c:
            status = node.ended()
            expect(how == "kill" or status in (0, -15), "%s exited with %s" % (node.name, status))
        for node in c:
            node.start()
        c.ready()
        for node in c:
            response = node.call("KV/Range", key=b"k49")
            expect(response.header.revision == revision, "%s is at %d, not %d, after %s" % (
                node.name, response.header.revision, revision, how))
            expect(response.kvs[0].value == b"599", "%s lost a key after %s" % (node.name, how))
            expect(node.call("Lease/LeaseTimeToLive", ID=lease, keys=True).keys[0] == b"leased", "the lease has its key")
        expect(c[1].hash() == before, "HashKV differs after " + how)
        c.same()


def test_a_member_whose_removal_was_not_committed_can_force_a_new_cluster(scenario):
    c = scenario.cluster(4, flags={"all": ["--strict-reconfig-check=false"]})
    leader, (survivor, *others) = c.leader(), c.followers()
    leader.put("key", "value")
    c.same()
    removed, index = survivor.id, survivor.status().raftIndex
    for node in others:
        node.pause()
    with pytest.raises(grpc.RpcError):
        leader.call("Cluster/MemberRemove", ID=removed, seconds=2)
    expect(survivor.status().raftIndex == index, "the removal was committed")
    for node in c:
        node.kill()
    for flags in (["--force-new-cluster"], []):
        survivor.start(flags=flags)
        until("the member serves alone", lambda: survivor.get("key") == b"value")
        survivor.kill()


def test_a_new_cluster_can_be_forced_on_another_members_host(scenario):
    c = scenario.cluster(2)
    c[1].put("key", "value")
    for node in c:
        node.kill()
    c[2].wipe()
    shutil.copytree(c[1].data, c[2].data)
    c[2].start(flags=["--force-new-cluster"])
    until("the member serves alone", lambda: c[2].get("key") == b"value")


def test_an_update_stores_no_url_that_etcd_could_not_parse(scenario):
    node = scenario.cluster(1)[1]
    members = node.call("Cluster/MemberUpdate", ID=node.id, peerURLs=[" " + node.peer_url]).members
    assert members[0].peerURLs == [node.peer_url]


def test_force_new_cluster(scenario):
    c = scenario.cluster(3)
    for number in range(100):
        c[1].put("k%d" % number, number)
    c.same()
    survivor, *lost = list(c)
    for node in c:
        node.kill()
    survivor.start(flags=["--force-new-cluster"])
    until("the member serves alone", lambda: survivor.put("alone", "1", seconds=2))
    expect(survivor.get("k99") == b"99", "the data exists")
    members = survivor.call("Cluster/MemberList").members
    expect(len(members) == 1 and members[0].name == survivor.name, "the member is the only one: %s" % members)
    expect(survivor.stop() in (0, -15), "the member exits")
    survivor.start()
    until("the member serves after a plain restart", lambda: survivor.get("alone") == b"1")
    for node in lost:
        c.forget(node)
    for number in (12, 13):
        c.add(number)
    until("three are healthy", lambda: all(n.http("/health")[0] == 200 for n in c))
    expect(c[13].get("k50") == b"50", "the new members have the data")
    c.same(5)
    # A member of the old cluster cannot affect the new one.
    lost[0].start()
    old_member = lost[0]
    time.sleep(1)
    old_member.kill()
    expect(len(c[12].call("Cluster/MemberList", linearizable=True).members) == 3, "the old member changed nothing")


def test_leases(scenario):
    c = scenario.cluster(3)
    leader, (a, b) = c.leader(), c.followers()
    lease = a.call("Lease/LeaseGrant", TTL=6).ID
    short = b.call("Lease/LeaseGrant", TTL=4).ID
    for number in range(5):
        b.put("leased/%d" % number, number, lease=lease)
    b.put("short", "1", lease=short)
    expect(a.call("Lease/LeaseTimeToLive", ID=12345).TTL == -1, "a lease that was never granted")
    left = b.call("Lease/LeaseTimeToLive", ID=lease, keys=True)
    expect(left.grantedTTL == 6 and len(left.keys) == 5 and 3 <= left.TTL <= 6, "time to live on a follower: %s" % left)
    # The member that receives the request lists the keys of a large lease itself, so it must not lag behind the writes.
    large, keys = a.call("Lease/LeaseGrant", TTL=600).ID, [b"many/%04d" % i for i in range(1500)]
    for start in range(0, len(keys), 100):
        a.call("KV/Txn", success=[{"request_put": dict(key=key, lease=large)} for key in keys[start:start + 100]])
        left = b.call("Lease/LeaseTimeToLive", ID=large, keys=True)
        expect(list(left.keys) == keys[:start + 100] and left.grantedTTL == 600 >= left.TTL > 0, "%d keys of a lease" % len(left.keys))
    a.call("Lease/LeaseRevoke", ID=large)
    left = b.call("Lease/LeaseTimeToLive", ID=large, keys=True)
    expect(left.TTL == -1 and not left.keys, "a large lease that was revoked")
    # The leader expires leases for the whole cluster.
    until("the short lease expired", lambda: all(n.get("short", serializable=True) is None for n in c), 30)
    until("the short lease is gone on all members", lambda: all(n.call("Lease/LeaseTimeToLive", ID=short).TTL == -1 for n in c), 30)
    # Keep the lease alive through a follower, across a leader change, for longer than its TTL.
    stopped, responses, problems = threading.Event(), [], []

    def keep():
        while not stopped.is_set():
            try:
                requests = [a.type("Lease/LeaseKeepAlive")(ID=lease)]
                responses.extend(r.TTL for r in a.stream("Lease/LeaseKeepAlive", iter(requests), seconds=4))
            except grpc.RpcError as error:
                problems.append(error_text(error))
            stopped.wait(1)
    renewer = threading.Thread(target=keep, daemon=True)
    renewer.start()
    leader.kill()
    end = time.monotonic() + 9
    while time.monotonic() < end:
        until("a leased key", lambda: b.get("leased/3") == b"3", 10)
        time.sleep(0.1)
    stopped.set()
    renewer.join(10)
    expect(responses and set(responses) == {6}, "keep-alives returned %s, failed %s" % (responses, problems))
    leader.start()
    c.ready()
    # Without keep-alives the lease expires on all members, and its keys are deleted in one revision.
    until("the lease expired", lambda: all(n.get("leased/3", serializable=True) is None for n in c), 25)
    watch = Watch(lambda: [c[1]], b"leased/", b"leased0", 1)
    until("its keys were deleted", lambda: sum(e[1] == 1 for e in watch.events) == 5, 30)
    watch.stop()
    expect(len({e[0] for e in watch.events if e[1] == 1}) == 1, "in one revision: %s" % watch.events)
    # Revoke a lease through a follower.
    lease = a.call("Lease/LeaseGrant", TTL=100).ID
    b.put("revoked", "1", lease=lease)
    c.followers()[0].call("Lease/LeaseRevoke", ID=lease)
    expect(b.get("revoked") is None, "revoking deletes")
    c.followers()[0].refused("NOT_FOUND etcdserver: requested lease not found", "Lease/LeaseRevoke", ID=lease)
    c.same()


def test_no_quorum(scenario):
    c = scenario.cluster(3)
    one = c.followers()[0]
    one.put("k", "v")
    ended = []

    def follow(name, method, request):
        hold = threading.Event()

        def requests():
            yield request
            hold.wait(60)
        try:
            for _ in one.stream(method, requests(), metadata=(("hasleader", "true"),)):
                pass
            ended.append((name, "ended without an error"))
        except grpc.RpcError as error:
            ended.append((name, error_text(error)))
        hold.set()
    watch = one.type("Watch/Watch")()
    watch.create_request.key = b"k"
    threads = [threading.Thread(target=follow, args=("watch", "Watch/Watch", watch), daemon=True)]
    for t in threads:
        t.start()
    others = [n for n in c if n is not one]
    for node in others:
        node.kill()
    until("no leader", lambda: one.status().leader == 0, 20)
    status, body = one.http("/health")
    expect(status == 503 and json.loads(body) == {"health": "false", "reason": "RAFT NO LEADER"}, "health: %d %s" % (status, body))
    expect(json.loads(one.http("/health?serializable=true")[1])["health"] in ("true", "false"), "serializable health responds")
    one.refused("UNAVAILABLE etcdserver: no leader", "KV/Range", key=b"k", metadata=(("hasleader", "true"),))
    until("streams that require a leader are closed", lambda: len(ended) == 1, 20)
    expect(set(ended) == {("watch", "UNAVAILABLE etcdserver: no leader")}, "streams: %s" % ended)
    expect(one.get("k", serializable=True) == b"v", "serializable reads continue")
    expect("etcdserver: no leader" in list(one.status().errors), "status reports the missing leader")
    began = time.monotonic()
    write_error = one.refused([
        "UNAVAILABLE etcdserver: request timed out", "UNAVAILABLE etcdserver: request timed out, possibly due to connection lost",
        "UNAVAILABLE etcdserver: request timed out, possibly due to previous leader failure"],
        "KV/Put", key=b"k", value=b"w", seconds=20)
    waited = time.monotonic() - began
    read = one.refused([
        "UNAVAILABLE etcdserver: request timed out", "UNAVAILABLE etcdserver: leader changed"],
        "KV/Range", key=b"k", seconds=20)
    for node in others:
        node.start()
    c.ready()
    until("writes continue", lambda: one.put("k", "x", seconds=3))
    # The put that timed out may have been applied, but not after this later write.
    expect(one.get("k") == b"x", "the last write stands")
    c.same()
    print("put: %s after %.1f s; read: %s" % (write_error, waited, read))


def test_leadership_transfer_on_stop(scenario):
    c = scenario.cluster(3)
    gaps = []
    for _ in range(3):
        leader = c.leader()
        term = leader.status().raftTerm
        writer = Writer(lambda: [n for n in c if n is not leader], seconds=8)
        until("writes flow", lambda: len(writer.acknowledged) > 50)
        writer.reset()
        leader.signal(15)
        expect(leader.ended() in (0, -15), "%s exited with %s" % (leader.name, leader.process.returncode))
        until("writes continue", lambda count=len(writer.acknowledged): len(writer.acknowledged) > count + 100)
        writer.stop()
        gaps.append(writer.longest)
        expect(not writer.failed, "puts on the others failed: %s" % writer.failed[:5])
        now = c.leader().status().raftTerm
        expect(now == term + 1, "leadership was transferred in a single election: term %d to %d" % (term, now))
        leader.start()
        c.ready()
    c.same(3)
    print("longest silences of a writer: " + ", ".join("%.0f ms" % (g * 1000) for g in gaps))
