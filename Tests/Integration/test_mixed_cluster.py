"""Runs Covey and etcd members in one cluster: joins, leadership, snapshots in both directions, load with faults, rolling replacement of
one implementation by the other, and restoring each other's backups."""

import collections
import contextlib
import json
import os
import random
import re
import subprocess
import threading
import time

import grpc
import pytest

from harness import cleanup
from harness.checks import Failure, expect
from harness.cluster import CLIENT_PORT, PEER_PORT, Watch, Writer, error_text, until
from harness.mixed import ETCD_RETAINED_ENTRIES, SHORT_LOG, put_many, snapshots_received, try_remove

pytestmark = pytest.mark.thorough


def join_etcd_cluster(scenario, kind):
    """A Covey member joins a running etcd cluster, is promoted, leads it, and sends and receives snapshots."""
    c = scenario.cluster(kind=[kind] * 3, flags=SHORT_LOG)
    put_many(c.leader(), 400)
    lease = c[1].call("Lease/LeaseGrant", TTL=1000).ID
    c[1].put("leased", "1", lease=lease)
    ours = c.add(4, kind="covey", learner=True)
    until("the learner has the data", lambda: ours.get("leased", serializable=True) == b"1")
    expect(snapshots_received(ours) == 1, "the member received them as a snapshot")
    c.promote(ours)
    expect([m.name for m in c[1].call("Cluster/MemberList").members if m.ID == ours.member] == ["n4"], "the member has published its name")
    c.lead(ours)
    for node in c:
        node.put("led/" + node.name, "by covey")
    expect(ours.get("led/n1") == b"by covey" and c[3].get("led/n2") == b"by covey", "writes on all members go through the Covey leader")
    expect(c[2].call("Lease/LeaseTimeToLive", ID=lease, keys=True).keys[0] == b"leased", "the member serves lease calls")
    c.same(5)
    # An etcd member that was down receives a snapshot from Covey.
    away = c[2]
    before = snapshots_received(away)
    away.stop()
    # Covey truncates its log in steps of 1000 entries.
    put_many(ours, 2500)
    away.start()
    until("the member that was away is healthy", lambda: away.http("/health")[0] == 200)
    c.same(5)
    expect(snapshots_received(away) > before, "the member received a snapshot")
    expect(c.leader() is ours, "by the Covey leader")
    # The Covey member that was down receives a snapshot from an etcd leader.
    here = ours.call("Maintenance/Status").raftIndex
    ours.kill()
    leader = c.leader()
    put_many(leader, ETCD_RETAINED_ENTRIES, keys=500)

    def is_truncated():
        """etcd snapshots and truncates its log in the background, and not within 30 s after sending a snapshot."""
        put_many(leader, 300, keys=500)
        return any(int(index) > here for index in re.findall(r'"compacted Raft logs","compact-index":(\d+)', leader.log()))

    until("the etcd leader has compacted the entries that Covey lacks", is_truncated, 120)
    ours.start()
    until("we are healthy again", lambda: ours.http("/health")[0] == 200)
    c.same(5)
    expect(snapshots_received(ours) == 2, "from a snapshot of the etcd leader: %d" % snapshots_received(ours))
    # The member restored from the snapshot can lead and revoke the snapshot's leases.
    c.lead(ours)
    c[1].call("Lease/LeaseRevoke", ID=lease)
    expect(c[3].get("leased") is None, "revoked with its key")
    c.same()


def test_covey_joins_etcd35(scenario):
    join_etcd_cluster(scenario, "etcd35")


def test_covey_joins_etcd34(scenario):
    join_etcd_cluster(scenario, "etcd34")


class MixedLoad:
    """Background threads that send puts, deletes, transactions, lease calls, compactions and user changes to all members."""

    def __init__(self, c, rng):
        self.c, self.random, self.stopped = c, rng, False
        self.done, self.problems = collections.Counter(), collections.Counter()
        self.token = ()
        self.threads = [threading.Thread(target=self.run, args=(what, seed), daemon=True) for seed, what in enumerate(
            (self.put, self.put, self.delete, self.transaction, self.transaction, self.lease, self.compact, self.users))]
        for thread in self.threads:
            thread.start()
        cleanup.defer(self.stop)

    def run(self, what, seed):
        rng = random.Random(self.random.random() + seed)
        while not self.stopped:
            nodes = [n for n in self.c if n.running]
            try:
                what(rng.choice(nodes), rng)
                self.done[what.__name__] += 1
            except grpc.RpcError as error:
                self.problems["%s %s" % (what.__name__, error_text(error)[:70])] += 1
                time.sleep(0.02)
            except ValueError:
                pass

    def stop(self):
        self.stopped = True
        for thread in self.threads:
            thread.join(20)

    def call(self, node, method, **fields):
        return node.call(method, seconds=3, metadata=self.token, **fields)

    def put(self, node, rng):
        self.call(node, "KV/Put", key=b"k/%d" % rng.randrange(200), value=rng.randbytes(rng.randrange(100)))

    def delete(self, node, rng):
        start = rng.randrange(200)
        self.call(node, "KV/DeleteRange", key=b"k/%d" % start, range_end=b"k/%d" % (start + rng.randrange(1, 4)))
        time.sleep(0.01)

    def transaction(self, node, rng):
        request = node.type("KV/Txn")()
        key = b"k/%d" % rng.randrange(200)
        compare = request.compare.add()
        compare.key, compare.target, compare.result, compare.version = key, 0, 1, rng.randrange(3)
        for branch in (request.success, request.failure):
            put = branch.add().request_put
            put.key, put.value = key, rng.randbytes(10)
            branch.add().request_range.key = key
            put = branch.add().request_put
            put.key, put.value = b"t/%d" % rng.randrange(50), b"%d" % rng.randrange(1000)
            branch.add().request_delete_range.key = b"x/%d" % rng.randrange(50)
            nested = branch.add().request_txn
            inner = nested.success.add().request_put
            inner.key, inner.value = b"n/%d" % rng.randrange(50), b"nested"
        self.call(node, "KV/Txn", message=request)

    def lease(self, node, rng):
        lease = self.call(node, "Lease/LeaseGrant", TTL=rng.choice((2, 3, 100))).ID
        for number in range(3):
            self.call(node, "KV/Put", key=b"x/%d" % rng.randrange(50), value=b"leased %d" % number, lease=lease)
        if rng.random() < 0.5:
            self.call(node, "Lease/LeaseRevoke", ID=lease)
        time.sleep(0.05)

    def compact(self, node, rng):
        time.sleep(rng.uniform(0.5, 1.5))
        revision = self.call(node, "KV/Range", key=b"k").header.revision
        self.call(node, "KV/Compact", revision=max(1, revision - rng.randrange(200, 800)))

    def users(self, node, rng):
        time.sleep(0.1)
        name = "u%d" % rng.randrange(5)
        what = rng.randrange(6)
        if what == 0:
            self.call(node, "Auth/UserAdd", name=name, password="p")
        elif what == 1:
            self.call(node, "Auth/RoleAdd", name=name)
        elif what == 2:
            self.call(node, "Auth/UserGrantRole", user=name, role=name)
        elif what == 3:
            request = node.type("Auth/RoleGrantPermission")(name=name)
            request.perm.permType, request.perm.key, request.perm.range_end = 2, b"a", b"c"
            self.call(node, "Auth/RoleGrantPermission", message=request)
        elif what == 4:
            self.call(node, "Auth/UserDelete", name=name)
        else:
            self.call(node, "Auth/RoleDelete", name=name)


def test_fuzzed_requests(scenario):
    """Fuzzed requests that a Covey member accepts crash no member, and all members apply them identically.

    Excluded is what old etcd releases handle differently: several simultaneous alarms, and permissions inside transactions.
    """
    c = scenario.cluster(kind=["covey", "etcd35", "etcd34"])
    generator = scenario.env.fuzzer
    output = subprocess.run(
        [generator, "--seed", str(scenario.seed), "--seconds", "3", "--members", "%s:%d" % (c[1].host, CLIENT_PORT),
         "--without", "/Alarm,/AuthEnable"],
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    for node in c:
        expect(node.running, "%s, a member of %s, still runs; %s" % (node.name, node.kind, output.stdout))
    expect(output.returncode == 0, output.stdout)

    hashes = []

    def hashes_match():
        responses = [json.loads(n.http("/members/hashkv", PEER_PORT, body=b'{"revision":0}')[1]) for n in c]
        hashes[:] = [(a["header"]["revision"], a["hash"], a.get("compact_revision")) for a in responses]
        return len(set(hashes)) == 1
    try:
        until("all members hold the same data", hashes_match)
    except Failure as failure:
        raise Failure("%s: revision, hash, compacted: %s" % (failure, hashes)) from failure
    print("%s, then revision %d everywhere" % (output.stdout.strip().split("\n")[-1], hashes[0][0]))


def expect_same_users(c):
    """Expects the same users and roles on all members. It avoids AuthStatus: etcd 3.5.1 proposes that request, and etcd 3.4 panics when
    it finds it in the log."""
    def users_and_roles(node):
        users = node.call("Auth/UserList").users
        roles = node.call("Auth/RoleList").roles
        return (
            [(u, list(node.call("Auth/UserGet", name=u).roles)) for u in users],
            # Only some releases list the permissions of the root role.
            [(r, [(p.permType, p.key, p.range_end) for p in node.call("Auth/RoleGet", role=r).perm]) for r in roles if r != "root"])
    by_member = {n.name: users_and_roles(n) for n in c.running}
    expect(len({repr(s) for s in by_member.values()}) == 1, "users and roles differ: %s" % by_member)


@pytest.mark.qualify("server-load")
def test_all_kinds_under_load(scenario):
    """Runs rounds of load on one member of each kind while members are killed, stopped and restarted, and compares all state."""
    c = scenario.cluster(kind=["covey", "etcd35", "etcd34"], flags=SHORT_LOG)
    c[1].call("Auth/UserAdd", name="root", password="r")
    c[1].call("Auth/RoleAdd", name="root")
    c[1].call("Auth/UserGrantRole", user="root", role="root")
    seconds, compared, total, problems, faults = scenario.seconds or 30, 0, collections.Counter(), collections.Counter(), 0
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        load = MixedLoad(c, scenario.random)
        round_end = min(end, time.monotonic() + 15)
        while time.monotonic() < round_end:
            time.sleep(scenario.random.uniform(0.3, 1.5))
            victim = scenario.random.choice(list(c))
            what = scenario.random.choice(("kill", "stop", "lead"))
            faults += 1
            scenario.tally.faults[what] += 1
            if what == "lead":
                try:
                    c.lead(victim)
                except grpc.RpcError:
                    pass
                continue
            # etcd 3.5.0 to 3.5.2 can lose their applied index when killed. That known etcd bug is not under test.
            if what == "stop" or victim.kind == "etcd35":
                victim.stop()
            else:
                victim.kill()
            time.sleep(scenario.random.uniform(0, 1.5))
            victim.start()
            until("%s is healthy" % victim.name, lambda: victim.http("/health")[0] == 200, 40)
        load.stop()
        total += load.done
        problems += load.problems
        # Each member issues its own token; see test_simple_tokens_are_valid_on_all_members.
        c[1].call("Auth/AuthEnable")
        for node in c:
            token = until("a token", lambda: node.call("Auth/Authenticate", name="root", password="r").token)
            until("the token holds on " + node.name, lambda: node.put("auth/on", node.name, metadata=(("token", token),)), 10)
            node.refused(["INVALID_ARGUMENT etcdserver: user name is empty"], "KV/Put", key=b"auth/no", value=b"x")
        c[3].call("Auth/AuthDisable", metadata=(("token", token),))
        until("auth is off everywhere", lambda: all(n.put("auth/off", "1") for n in c))
        compared += c.same(20)
        expect_same_users(c)
        print("so far %s, faults %d, refused %s" % (dict(total), faults, dict(problems.most_common(6))), flush=True)
    scenario.tally.operations += sum(total.values())
    expect(total["transaction"] > 50 and total["compact"] > 2 and total["lease"] > 10, "the load did little: %s" % total)
    print("HashKV alike at %d revisions after %s, %d faults" % (compared, dict(total), faults))


def test_rolling_replacement(scenario):
    """Replaces three etcd members with Covey members one by one, and back again, while a writer and a watcher run."""
    # Pin the version: a cluster of only Covey members would upgrade itself, and etcd 3.5 could not rejoin.
    c = scenario.cluster(kind=["etcd35"] * 3, flags={"covey": ["--compatibility-version", "3.5"]})
    writer = Writer(lambda: c.running)
    watch = Watch(lambda: c.running, b"w/", b"w0", 1)
    until("writes flow", lambda: len(writer.acknowledged) > 50)
    gaps, number = [], 3
    for kind in ("covey", "etcd35"):
        for old in list(c):
            writer.reset()
            number += 1
            new = c.add(number, kind=kind, learner=True, via=c.leader())
            c.promote(new)
            member = old.id
            via = next(n for n in c.running if n is not old)
            # Transfer leadership away first, as a careful operator would, except for every third member, which is removed as leader.
            if c.leader() is old and old.number % 3 != 0:
                c.lead(new)
            elif old.number % 3 == 0:
                c.lead(old)
            until("%s may be removed" % old.name, lambda: try_remove(via, member), 30, 0.2)
            old.ended(30)
            del c.nodes[old.number]
            count = len(writer.acknowledged)
            until("writes continue", lambda: len(writer.acknowledged) > count + 20)
            gaps.append("%s->%s %.0f ms" % (old.kind, new.kind, writer.longest * 1000))
        expect({n.kind for n in c} == {kind} and len(c.nodes) == 3, "all are " + kind)
        c.same(10)
    writer.stop()
    last = max(writer.acknowledged.values())
    until("the watcher has seen the last write", lambda: watch.next > last or None, 20)
    watch.stop()
    expect(watch.problem is None, "watch: %s" % watch.problem)
    seen = {}
    for revision, kind, key, value in watch.events:
        expect(revision not in seen, "event of revision %d twice" % revision)
        seen[revision] = (key, value)
    revisions = [e[0] for e in watch.events]
    expect(revisions == sorted(revisions), "events out of order")
    for number, revision in writer.acknowledged.items():
        expect(seen.get(revision) == (b"w/%d" % (number % 50), b"%d" % number), "write %d, acknowledged at %d: %s" % (
            number, revision, seen.get(revision)))
    print("%d writes, %d failed, %d events; longest silences: %s" % (
        len(writer.acknowledged), len(writer.failed), len(watch.events), ", ".join(gaps)))


class Flood:
    """Keeps many puts in flight through one member, and counts their errors."""
    WIDTH = 40

    def __init__(self, node):
        self.node, self.done, self.errors, self.stopped = node, 0, collections.Counter(), False
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()
        cleanup.defer(self.stop)

    def run(self):
        method = "/etcdserverpb.KV/Put"
        request, response = self.node.cluster.env.methods[method]
        put = self.node.open().unary_unary(
            method, request_serializer=request.SerializeToString, response_deserializer=response.FromString)
        in_flight = collections.deque()
        while in_flight or not self.stopped:
            while len(in_flight) < self.WIDTH and not self.stopped:
                in_flight.append(put.future(request(key=b"flood/" + self.node.name.encode(), value=b"x"), timeout=20))
            future = in_flight.popleft()
            if future.exception() is None:
                self.done += 1
            else:
                self.errors[error_text(future.exception()).split(";")[0]] += 1
                time.sleep(0.002)

    def stop(self):
        self.stopped = True
        self.thread.join(30)


@pytest.mark.serial
@pytest.mark.parametrize("others", [1, 2])
def test_covey_leader_removed_by_an_etcd_member(scenario, others):
    """An etcd member proposes the removal of a Covey leader without transferring leadership first. No put may time out because of that,
    on the leader or on a follower. With two members, the proposer must become the next leader."""
    # The time allowed for the leadership transfer grows with the election timeout. The default is too short on a busy machine.
    c = scenario.cluster(kind=["covey"] + ["etcd35"] * others, flags={"all": ["--election-timeout=3000"]})
    leader, via, member = c[1], c[2], c[1].id
    c.lead(leader)
    floods = [Flood(node) for node in c]
    until("puts flow on all", lambda: all(flood.done > 100 for flood in floods))

    def remove():
        # Rejected until the members have been connected for five seconds. Leadership may have moved in the meantime.
        c.lead(leader)
        return try_remove(via, member)
    until("the leader may be removed", remove, 40, 0.2)
    expect(leader.ended(20) == 0, "the removed leader exited with status %s" % leader.process.returncode)
    counts = [flood.done for flood in floods[1:]]
    until("puts continue", lambda: all(flood.done > count + 100 for flood, count in zip(floods[1:], counts)))
    for flood in floods:
        flood.stop()
    for flood in floods[1:]:
        expect(not flood.errors, "puts through %s: %s" % (flood.node.name, dict(flood.errors)))
    waited = [text for text in floods[0].errors if "timed out" in text or "DEADLINE" in text]
    expect(not waited, "puts through the leader waited: %s" % waited)


def tool(argv, environment=None, **more):
    done = subprocess.run(argv, capture_output=True, text=True, env={**os.environ, "ETCDCTL_API": "3", **(environment or {})}, **more)
    expect(done.returncode == 0, "%s: %s%s" % (" ".join(argv), done.stdout, done.stderr))
    return done.stdout


def test_backups_restore_across_implementations(scenario):
    """A snapshot saved from one implementation is restored with the other's tools and served by its members."""
    env = scenario.env
    etcdctl, etcdutl = (os.path.join(env.etcd35, name) for name in ("etcdctl", "etcdutl"))
    restores = {
        "etcd35": [etcdutl, "snapshot", "restore"], "covey": [env.covey, "util", "snapshot", "restore"],
        "etcd34": ["/usr/bin/etcdctl", "snapshot", "restore"]}
    for source, targets in (("covey", ("etcd35", "etcd34")), ("etcd35", ("covey",)), ("etcd34", ("covey",))):
        old = scenario.cluster(kind=[source] * 3, flags=SHORT_LOG)
        leader = old.leader()
        put_many(leader, 1200, size=200)
        lease = leader.call("Lease/LeaseGrant", TTL=5000).ID
        leader.put("leased", "1", lease=lease)
        leader.call("KV/DeleteRange", key=b"bulk/1", range_end=b"bulk/2")
        leader.call("KV/Compact", revision=700)
        leader.call("Auth/UserAdd", name="alice", password="wonder")
        leader.call("Auth/RoleAdd", name="reader")
        leader.call("Auth/UserGrantRole", user="alice", role="reader")
        load = Writer(lambda: old.running, key=b"during/")
        file = os.path.join(old.directory, "backup.db")
        until("writes flow", lambda: len(load.acknowledged) > 20)
        tool([etcdctl, "--endpoints", leader.client_url, "snapshot", "save", file])
        load.stop()
        status = tool([etcdutl, "snapshot", "status", file, "-w", "json"])
        expect('"totalKey"' in status, "status: " + status)
        for target in targets:
            new = scenario.unstarted(kind=[target] * 3)
            initial = ",".join("%s=%s" % (n.name, n.peer_url) for n in new)
            for node in new:
                tool(restores[target] + [
                    file, "--name", node.name, "--initial-cluster", initial, "--initial-advertise-peer-urls", node.peer_url,
                    "--initial-cluster-token", "scenario", "--data-dir", node.data])
            new.start()
            response = new[1].call("KV/Range", key=b"k")
            revision = response.header.revision
            expect(new[2].hash(revision)[0] == old[1].hash(revision)[0], "HashKV of the %s differs at %d" % (target, revision))
            expect(new[3].get("bulk/7") == old[1].get("bulk/7"), "a key")
            expect(new[2].call("Lease/LeaseTimeToLive", ID=lease, keys=True).keys[0] == b"leased", "the lease")
            expect(list(new[1].call("Auth/UserGet", name="alice").roles) == ["reader"], "the user")
            members = new[3].call("Cluster/MemberList").members
            expect(sorted(m.name for m in members) == ["n1", "n2", "n3"], "members: %s" % members)
            for node in new:
                node.put("after/" + node.name, "restored")
            new.same(10)
            for node in new:
                node.kill()
        for node in old:
            node.kill()


def test_crash_during_snapshot_install(scenario):
    """A member crashes at each step of installing a snapshot, and recovers after a restart. A snapshot from Covey is written to a store
    as it arrives; one from etcd is saved as a file first."""
    for kind in ("covey", "etcd35"):
        c = scenario.cluster(kind=[kind] * 3, flags=SHORT_LOG)
        leader = c.leader()
        # Cover pages with many pairs, pairs that span many pages, and inline buckets.
        put_many(leader, 2500 if kind == "covey" else ETCD_RETAINED_ENTRIES + 500, keys=1500)
        for number, size in enumerate((1, 4000, 100_000, 1_000_000)):
            leader.put("large/%d" % number, b"%d" % number * size)
        leader.call("Lease/LeaseGrant", TTL=1000)
        for number, failpoint in enumerate(("snapshot.kept", "snapshot.marked", "snapshot.swap")):
            node = c.add(10 + number, kind="covey", learner=True, start=False)
            node.start("existing", list(c), failpoints=failpoint + "=exit")
            expect(node.ended() == 86, "the member exits at " + failpoint)
            node.start("existing")
            until("the member has the data after " + failpoint, lambda: node.get("large/3", serializable=True) == b"3" * 1_000_000)
            c.promote(node)
            c.same(3)
            store = os.path.join(node.data, "member")
            left = [n for n in os.listdir(store) + os.listdir(os.path.join(store, "snap"))
                    if n.startswith("tmp") or n.endswith((".snap.db", ".received", ".old", ".new")) or "incoming" in n]
            expect(not left, "nothing is left over after %s: %s" % (failpoint, left))
            # A snapshot that is not yet recorded in the WAL is sent again; a recorded one is installed from disk.
            output = {"covey": "replacing the store with the one received", "etcd35": "restoring the store from the received"}[kind]
            expect(
                (output in node.log()) == (failpoint != "snapshot.kept"), "the member continues from the files on disk after " + failpoint)
            leader.call("Cluster/MemberRemove", ID=node.member)
            c.forget(node)
        for node in c:
            node.kill()


def test_a_crash_after_a_snapshot_install_keeps_the_right_voters(scenario):
    """The database of etcd 3.5.1 lists a promoted member as a learner. Only the snapshot's message has the truth."""
    c = scenario.cluster(1, kind="etcd351", flags={"etcd351": SHORT_LOG["etcd35"]})
    c.promote(c.add(2, "etcd351", learner=True))
    put_many(c.leader(), ETCD_RETAINED_ENTRIES + 500)
    # The store may have a commit before the snapshot arrives.
    for commit in (1, 2):
        node = c.add(2 + commit, "covey", learner=True, start=False)
        node.start("existing", list(c), failpoints=f"store.commit=exit@{commit}")
        assert node.ended() == 86
        node.start("existing")
        c.promote(node)
        until("all members are voters", lambda: not any(member.isLearner for member in node.call("Cluster/MemberList").members), 10)
    assert any("restoring the store from the received" in node.log() for node in c)


def test_a_snapshot_with_v2_keys_is_never_installed(scenario):
    c = scenario.cluster(1, kind="etcd35", flags={"etcd35": [*SHORT_LOG["etcd35"], "--enable-v2"]})
    subprocess.run(["curl", "--noproxy", "*", "--fail", "-XPUT", "--data", "value=1", c[1].client_url + "/v2/keys/old"], check=True)
    put_many(c[1], ETCD_RETAINED_ENTRIES + 500)
    node = c.add(2, "covey", learner=True)
    for starts in (1, 2):
        assert node.ended() != 0 and node.log().count("holds keys of the v2 API") >= starts
        node.start("existing")
    assert "applying snapshot" not in node.log()


def test_join_after_peer_urls_changed(scenario):
    """All members have moved to new peer URLs but still advertise the old ones, because the flag only matters at the first start and is
    rarely updated. A joining Covey member must use the URLs from the member list."""
    c = scenario.cluster(kind=["covey", "etcd35", "etcd34"])
    for node in c:
        old, node.peer_url = node.peer_url, node.peer_url.replace(":34380", ":34381")
        until("%s may move" % node.name, lambda: c.leader().call("Cluster/MemberUpdate", ID=node.id, peerURLs=[node.peer_url]))
        node.stop()
        node.start("existing", list(c), flags=["--initial-advertise-peer-urls", old])
        until("%s is healthy" % node.name, lambda: node.http("/health")[0] == 200)
    for number, leader in enumerate(c, 4):
        c.lead(leader)
        ours = c.add(number, kind="covey", learner=True)
        c.promote(ours)
        c.same()
        leader.call("Cluster/MemberRemove", ID=ours.member)
        c.forget(ours)


@pytest.mark.parametrize("issuer, receiver", [
    ("covey", "etcd35"), ("etcd35", "covey"), ("covey", "etcd351"), ("etcd351", "covey"),
    *(pytest.param(*kinds, marks=pytest.mark.qualify("etcd37")) for kinds in (("covey", "etcd37"), ("etcd37", "covey")))])
def test_simple_tokens_are_valid_on_all_members(scenario, issuer, receiver):
    c = scenario.cluster(kind=[issuer, receiver], flags={"all": ["--bcrypt-cost=4"]})
    c[1].call("Auth/UserAdd", name="root", password="secret")
    c[1].call("Auth/UserGrantRole", user="root", role="root")
    c[1].call("Auth/AuthEnable")
    metadata = [("token", c[1].call("Auth/Authenticate", name="root", password="secret").token)]
    c[1].put("key", "1", metadata=metadata)
    until("the receiver has applied the login", lambda: c[2].metric("etcd_mvcc_put_total"))
    c[2].put("key", "2", metadata=metadata)


def test_hashes_agree_when_the_only_key_was_deleted_and_created_at_once(scenario):
    c = scenario.cluster(kind=["covey", "etcd35"])
    c[1].call("KV/Compact", revision=c[1].put("old", "1").header.revision, physical=True)
    c[1].put("key", "1")
    c[1].call("KV/Txn", success=[dict(request_delete_range=dict(key=b"a", range_end=b"\0")), dict(request_put=dict(key=b"key"))])
    c.same()


# Unknown fields that only some decoders can skip.
ODD_FIELDS = [
    b"\x0d1234", b"\x7b\x74", b"\x7b\x00\x00\x7c", b"\x78" + b"\x80" * 9 + b"\x02", b"\xf8\xff\xff\xff\x3f\x00",
    b"\x7b" * 2000 + b"\x7c" * 2000]


@pytest.mark.parametrize("kind", ["etcd35", pytest.param("etcd37", marks=pytest.mark.qualify("etcd37"))])
def test_covey_applies_whatever_etcd_accepts(scenario, kind):
    """etcd writes the bytes that it does not understand to its log, and those in a user's options also to its store."""
    def field(number, payload):
        length = len(payload)
        return bytes([number << 3 | 2, length & 0x7f | 0x80, length >> 7]) + payload

    c = scenario.cluster(kind=[kind, kind, "covey"], flags={"all": ["--bcrypt-cost=4"]})
    c.lead(c[1])
    accepted = collections.Counter()
    for number, odd in enumerate(ODD_FIELDS):
        name = field(1, b"%d" % number)
        for method, request in [
            ("KV/Put", name + odd), ("KV/Txn", field(2, field(2, name + odd) + odd) + odd), ("KV/DeleteRange", name + odd),
            ("Auth/UserAdd", name + field(3, b"\x08\x01" + odd)),
        ]:
            with contextlib.suppress(grpc.RpcError):
                c[1].open().unary_unary("/etcdserverpb." + method)(request, timeout=30)
                accepted[method] += 1
    expect(len(accepted) == 4, "etcd has accepted only %s" % accepted)
    c.same(5)
    expect_same_users(c)
    # Covey converts the store of an etcd member.
    c[2].stop()
    c[2].kind = "covey"
    c[2].start("existing", flags=["--import-etcd-data"])
    c.ready()
    expect_same_users(c)
