"""Converts etcd's data directory to Covey's format in place, and back: in a running cluster, on a single member, and with crashes at
every step."""

import glob
import hashlib
import io
import os
import pathlib
import shutil
import subprocess
import time

import grpc
import pytest

from harness.checks import expect
from harness.cluster import Writer, until
from harness.migration import IMPORT_FLAG, convert_to, util

FREQUENT_SNAPSHOTS = {kind: ["--snapshot-count", "100"] for kind in ("covey", "etcd34", "etcd35", "etcd36", "etcd37")}
# EX_CONFIG of sysexits.h, and the exit status of Failpoint.swift.
EX_CONFIG, AT_FAILPOINT = 78, 86


def fingerprint(directory):
    """Returns a hash of the names and contents of all files in the tree."""
    found = hashlib.sha256()
    for root, subdirectories, names in os.walk(directory):
        subdirectories.sort()
        for name in sorted(names):
            path = os.path.join(root, name)
            with open(path, "rb") as file:
                found.update(os.path.relpath(path, directory).encode() + b"\0" + hashlib.sha256(file.read()).digest())
    return found.hexdigest()


def convert_and_revert(scenario, kind, together):
    """Converts `together` members to Covey one by one while a client writes, and then converts them back."""
    c = scenario.cluster(kind=[kind] * 3, flags=FREQUENT_SNAPSHOTS)
    writer = Writer(lambda: c.running)
    until("writes flow", lambda: len(writer.acknowledged) > 150)
    identity = {node: (node.id, node.status().raftTerm) for node in c}
    changing = list(c)[:together]
    for to in ("covey", kind):
        for node in changing:
            convert_to(node, to)
            expect(node.id == identity[node][0], "%s has a different member ID" % node.name)
            expect(node.status().raftTerm >= identity[node][1], "%s forgot its term" % node.name)
            count = len(writer.acknowledged)
            until("writes continue", lambda: len(writer.acknowledged) > count + 50)
        c.same(5)
    writer.stop()
    newest = {}
    for number in writer.acknowledged:
        newest[number % 50] = number
    failed = {number for number, _, _ in writer.failed}
    for place, number in newest.items():
        value = int(c[1].get("w/%d" % place))
        # An unacknowledged write may still have been applied.
        expect(value == number or value in failed, "w/%d is %d, and %d was acknowledged" % (place, value, number))
    kept = sorted(name for name in os.listdir(changing[0].data) if name != "member")
    expect(kept == ["member.covey", "member.etcd"], "what is kept of %s: %s" % (changing[0].name, kept))
    linked = [path for path in pathlib.Path(changing[0].data).rglob("*") if path.is_file() and path.stat().st_nlink > 1]
    expect(not linked, "an agent could not take these from root: %s" % linked)
    return "%d writes, %d failed, longest silence %.1f s" % (len(writer.acknowledged), len(writer.failed), writer.longest)


def test_rolling_conversion_of_etcd35(scenario):
    print(convert_and_revert(scenario, "etcd35", 3))


def test_rolling_conversion_of_etcd34(scenario):
    """Converts only two members: a cluster of three Covey members would upgrade to 3.5, and etcd 3.4 could not rejoin."""
    print(convert_and_revert(scenario, "etcd34", 2))


@pytest.mark.qualify("etcd36")
def test_rolling_conversion_of_etcd36(scenario):
    print(convert_and_revert(scenario, "etcd36", 3))


@pytest.mark.qualify("etcd37")
def test_rolling_conversion_of_etcd37(scenario):
    print(convert_and_revert(scenario, "etcd37", 3))


@pytest.mark.qualify("etcd37")
@pytest.mark.parametrize("kind", ["etcd34", "etcd35", "etcd36", "etcd37"])
def test_a_snapshot_of_the_newest_etcd_is_restored_for_each_release(scenario, env, kind):
    snapshot = scenario.directory + "/snapshot.db"
    source = scenario.cluster(kind=["etcd37"])[1]
    source.put(b"kept", b"1")
    covey = env.commands["covey"][0]
    subprocess.run([covey, "ctl", "--endpoints", source.client_url, "snapshot", "save", snapshot], check=True)
    source.kill()

    c = scenario.cluster(kind=[kind])
    node = c[1]
    node.kill()
    shutil.rmtree(node.data)
    subprocess.run(
        [covey, "util", "snapshot", "restore", snapshot, "--for-etcd", "--data-dir", node.data, "--name", node.name,
         "--initial-cluster", f"{node.name}={node.peer_url}", "--initial-advertise-peer-urls", node.peer_url], check=True)
    # The second start finds the versions that the first one has written.
    for _ in range(2):
        node.start()
        c.ready()
        assert [pair.value for pair in node.call("KV/Range", key=b"kept").kvs] == [b"1"]
        node.put(b"later", b"")
        node.kill()


def test_data_that_etcdutl_has_restored_with_a_revision_bump_has_the_same_hash(scenario, env):
    tools, snapshot = os.path.dirname(env.commands["etcd35"][0]), scenario.directory + "/snapshot.db"
    c = scenario.cluster(kind=["etcd35"] * 3)
    c[1].put(b"kept", b"1")
    # The second restore supersedes the first one's record.
    for _ in range(2):
        c.same()
        subprocess.run([tools + "/etcdctl", "--endpoints", c[1].client_url, "snapshot", "save", snapshot], check=True)
        for node in c:
            node.kill()
        for node in c:
            shutil.rmtree(node.data)
            subprocess.run(
                [tools + "/etcdutl", "snapshot", "restore", snapshot, "--data-dir", node.data, "--name", node.name,
                 "--initial-cluster", ",".join(f"{one.name}={one.peer_url}" for one in c), "--initial-advertise-peer-urls", node.peer_url,
                 "--bump-revision=1000", "--mark-compacted"], check=True)
            node.start()
        c.ready()
    convert_to(c[3], "covey")

    for step in ("compact", "restart", "delete", "compact"):
        revision = c[1].put(b"kept", b"2").header.revision
        c[1].put(b"kept", b"3")
        if step == "compact":
            c[1].call("KV/Compact", revision=revision, physical=True)
        elif step == "delete":
            c[1].call("KV/DeleteRange", key=b"kept")
        else:
            c[3].stop()
            c[3].start()
            c.ready()
        c.same(5)


@pytest.mark.parametrize("source", ["covey", "etcd351"])
def test_members_that_different_tools_have_restored_have_the_same_hash(scenario, env, source):
    tools, snapshot = env.etcd35, scenario.directory + "/snapshot.db"
    old = scenario.cluster(1, kind=source)[1]
    for key in (b"kept", b"deleted"):
        old.put(key, b"1")
    # etcd 3.5.1 is then left without a record of its newest revision.
    old.call("KV/Compact", revision=old.call("KV/DeleteRange", key=b"deleted").header.revision, physical=True)
    subprocess.run([tools + "/etcdctl", "--endpoints", old.client_url, "snapshot", "save", snapshot], check=True)
    os.symlink(env.covey, scenario.directory + "/etcdutl")
    c = scenario.unstarted(kind=["covey", "etcd35"])
    for node in c:
        subprocess.run(
            [(scenario.directory if node.kind == "covey" else tools) + "/etcdutl", "snapshot", "restore", snapshot, "--data-dir", node.data,
             "--name", node.name, "--initial-cluster", ",".join(f"{one.name}={one.peer_url}" for one in c),
             "--initial-advertise-peer-urls", node.peer_url, "--bump-revision=1000", "--mark-compacted"], check=True)
        node.start("new", list(c))
    until("the members serve", lambda: c[1].put(b"later", b"2"))
    c.same(5)


def test_a_restored_etcd_learns_the_cluster_version_from_a_covey_leader(scenario, env):
    snapshot = scenario.directory + "/snapshot.db"
    old = scenario.cluster(1, kind="etcd35")[1]
    until("the cluster has a version", lambda: '"etcdcluster":"3.5.0"' in old.http("/version")[1])
    subprocess.run([env.etcd35 + "/etcdctl", "--endpoints", old.client_url, "snapshot", "save", snapshot], check=True)
    c = scenario.unstarted(kind=["covey", "covey", "etcd35"], flags={"covey": ["--compatibility-version=3.5"]})
    for node in c:
        subprocess.run(
            [*([env.covey, "util"] if node.kind == "covey" else [env.etcd35 + "/etcdutl"]), "snapshot", "restore", snapshot,
             "--data-dir", node.data, "--name", node.name, "--initial-cluster", ",".join(f"{one.name}={one.peer_url}" for one in c),
             "--initial-advertise-peer-urls", node.peer_url], check=True)
    assert '"needs-etcd-of-at-least": "3.5.0"' in util(c[1], "export", c[1].data, "--data-dir", scenario.directory + "/exported")
    for node in (c[1], c[2]):
        node.start("new", list(c))
    until("Covey leads", lambda: c[1].put(b"later", b"2"))
    c[3].start("new", list(c))
    until("etcd knows the version", lambda: '"etcdcluster":"3.5.0"' in c[3].http("/version")[1], 15)


def fill(node, count=300):
    for number in range(count):
        node.put("k/%d" % (number % 100), "%d" % number * 50)
    lease = node.call("Lease/LeaseGrant", TTL=5000).ID
    node.put("leased", "1", lease=lease)
    node.call("KV/Compact", revision=100)


def test_separate_wal_directory(scenario):
    """A separate --wal-dir stays in place and is converted too."""
    c = scenario.unstarted(1, kind="etcd35", flags=FREQUENT_SNAPSHOTS)
    node = c[1]
    wal = ["--wal-dir", os.path.join(node.directory, "log-disk")]
    node.start("new", [node], flags=wal)
    c.ready()
    fill(node)
    expected_hash, id = node.hash(), node.id
    convert_to(node, "covey", wal)
    expect((node.hash(), node.id) == (expected_hash, id), "the same data of the same member")
    node.put("ours", "1")
    expected_hash = node.hash()
    expect(os.listdir(os.path.join(node.data, "member.etcd", "wal")), "its log is kept with the rest")
    convert_to(node, "etcd35", wal)
    expect((node.hash(), node.id) == (expected_hash, id) and node.get("ours") == b"1", "etcd has the same data, including the later writes")


def test_import_needs_the_flag(scenario):
    c = scenario.cluster(1, kind="etcd35")
    node = c[1]
    fill(node)

    def refused(flags, status, *messages):
        node.kind = "covey"
        node.start(flags=flags)
        expect(node.ended() == status, "%s exited with %s, not %s" % (node.name, node.process.returncode, status))
        for text in messages:
            expect(text in node.log().rsplit("----", 1)[1], "the output does not contain %r: %s" % (text, node.log()[-1500:]))
    running, node.process = node.process, None
    refused([IMPORT_FLAG], 1, "a running etcd is using")
    running.terminate()
    running.wait()
    before = fingerprint(node.data)
    refused([], EX_CONFIG, IMPORT_FLAG, "covey util import")
    refused([IMPORT_FLAG, "--expected-member-id", "1"], EX_CONFIG, "holds the data of member", "Nothing was changed")
    expect(fingerprint(node.data) == before, "who is refused changes nothing")


def test_an_import_that_would_exhaust_the_quota_is_refused(scenario):
    """Values just above a page take two in Covey's store."""
    node = scenario.cluster(1, kind="etcd35")[1]
    for number in range(3000):
        node.call("KV/Put", key=b"%d" % number, value=scenario.random.randbytes(4100))
    node.call("Maintenance/Defragment")
    quota = "--quota-backend-bytes=%d" % (node.status().dbSize * 1.15)
    node.stop()
    before = fingerprint(node.data)
    node.kind = "covey"
    assert node.start(flags=[IMPORT_FLAG, quota]).ended() == 1 and "Raise --quota-backend-bytes" in node.log()
    assert fingerprint(node.data) == before


def test_a_log_whose_tail_force_new_cluster_has_replaced_is_imported(scenario):
    c = scenario.cluster(3, kind="etcd35")
    leader, followers = c.leader(), c.followers()
    leader.put("committed", "1")
    for node in followers:
        node.kill()
    with pytest.raises(grpc.RpcError):
        leader.call("KV/Put", seconds=1, key=b"uncommitted")
    leader.kill()
    leader.start("existing", flags=["--force-new-cluster"])
    until("etcd serves alone", lambda: leader.put("forced", "1"))
    leader.stop()
    leader.kind = "covey"
    leader.start("existing", flags=[IMPORT_FLAG])
    until("Covey serves the data", lambda: leader.get("forced") == b"1")


def listed(node):
    return {member.ID: member.isLearner for member in node.call("Cluster/MemberList").members}


def add_learner(node, port):
    return node.call("Cluster/MemberAdd", peerURLs=[f"http://127.0.0.1:{port}"], isLearner=True).member.ID


@pytest.mark.parametrize("kind", ["covey", *(pytest.param(kind, marks=pytest.mark.qualify(kind)) for kind in ("etcd36", "etcd37"))])
def test_the_import_has_the_learners_that_a_raised_limit_admitted(scenario, kind):
    c = scenario.cluster(1, kind=kind, flags={name: ["--max-learners=3"] for name in (kind, "covey")})
    node = c[1]
    until("the first learner runs", c.add(2, kind, learner=True).responds)
    promoted = c.add(3, kind, learner=True)
    until("the second learner runs", promoted.responds)
    add_learner(node, 1)
    node.refused("FAILED_PRECONDITION etcdserver: too many learner members in cluster",
                 "Cluster/MemberAdd", peerURLs=["http://127.0.0.1:3"], isLearner=True)
    c.promote(promoted)
    before = listed(node)
    assert sorted(before.values()) == [False, False, True, True]
    for member in (node, promoted):
        until("the promotion is applied", lambda: listed(member) == before)
        member.stop()
        if kind == "covey":
            util(member, "export", member.data, "--in-place")
        member.kind = "covey"
        member.start("existing", flags=[IMPORT_FLAG])
        until("the member accepts writes", lambda: member.put("key", "value"))
        assert listed(member) == before


@pytest.mark.parametrize("kind", ["covey", pytest.param("etcd36", marks=pytest.mark.qualify("etcd36"))])
def test_a_new_member_has_the_learners_that_its_own_limit_would_refuse(scenario, kind):
    c = scenario.cluster(1, kind=kind)
    node = c[1]
    node.stop()
    node.start("existing", flags=["--max-learners=2"])
    c.ready()
    until("the first learner runs", c.add(2, kind, learner=True, flags=["--max-learners=2"]).responds)
    voter = c.add(3, kind, learner=True, flags=["--max-learners=2"])
    c.promote(voter)
    node.call("Cluster/MemberRemove", ID=c[2].member)
    c.forget(c[2])
    if kind != "covey":
        for member in c:
            convert_to(member, "covey")
    new = c.add(4, "covey")
    assert listed(new) == listed(node) == {member.id: False for member in c}


@pytest.mark.qualify("etcd36")
def test_a_new_member_follows_an_etcd_leader_that_has_a_higher_limit_of_learners(scenario):
    c = scenario.cluster(1, kind="etcd36", flags={"etcd36": ["--max-learners=3"]})
    until("the first learner runs", c.add(2, "etcd36", learner=True).responds)
    c.promote(c.add(3, "etcd36", learner=True))
    until("the second learner runs", c.add(4, "etcd36", learner=True).responds)
    new = c.add(5, "covey", learner=True)
    c.promote(new)
    new.put("key", "value")
    assert listed(new) == listed(c[1])


@pytest.mark.qualify("etcd36")
def test_a_member_that_was_down_catches_up_on_the_learners_that_its_own_limit_refuses(scenario):
    c = scenario.cluster(3, kind="etcd36", flags={"etcd36": ["--max-learners=3", "--strict-reconfig-check=false"]})
    leader, late = c.leader(), c.followers()[0]
    late.stop()
    for number in (4, 5, 6):
        until("the learner runs", c.add(number, "etcd36", learner=True, via=leader).responds)
    c.promote(c[5])
    late.kind = "covey"
    late.start("existing", flags=[IMPORT_FLAG])
    until("the member accepts writes", lambda: late.put("key", "value"))
    assert listed(late) == listed(leader)
    leader.call("Maintenance/MoveLeader", targetID=late.id)
    c.promote(c[6])
    late.kill()
    late.start("existing")
    until("the member accepts writes", lambda: late.put("key", "value"))
    assert listed(late) == listed(leader) == {member.id: member is c[4] for member in c}


def test_a_new_member_ignores_the_changes_that_etcd_has_refused(scenario):
    """etcd 3.5.1 logs a second learner, and the promotion of an unknown ID, before it refuses them."""
    c = scenario.cluster(1, kind="etcd35")
    node = c[1]
    first = add_learner(node, 1)
    node.refused("FAILED_PRECONDITION etcdserver: too many learner members in cluster",
                 "Cluster/MemberAdd", peerURLs=["http://127.0.0.1:2"], isLearner=True)
    node.refused("NOT_FOUND etcdserver: member not found", "Cluster/MemberPromote", ID=7)
    node.call("Cluster/MemberRemove", ID=first)
    new = c.add(2, "covey")
    assert listed(new) == listed(node) == {member.id: False for member in c}


@pytest.mark.parametrize("kind", ["etcd35", *(pytest.param(kind, marks=pytest.mark.qualify(kind)) for kind in ("etcd36", "etcd37"))])
def test_etcd_starts_on_the_export_of_a_cluster_that_had_two_learners(scenario, kind):
    c = scenario.cluster(1, kind=kind, flags={"covey": ["--max-learners=2"]})
    node = c[1]
    convert_to(node, "covey")
    first, second = add_learner(node, 1), add_learner(node, 2)
    node.call("Cluster/MemberUpdate", ID=second, peerURLs=["http://127.0.0.1:3"])
    node.call("Cluster/MemberRemove", ID=first)
    for to in (kind, "covey", kind):
        node.put("key", to)
        convert_to(node, to)
        assert node.get("key") == to.encode() and listed(node) == {node.id: False, second: True}


def test_the_limit_of_the_member_that_proposes_a_learner_holds_for_all(scenario):
    c = scenario.cluster(3, kind="covey")
    c[1].stop()
    c[1].start("existing", flags=["--max-learners=2"])
    c.ready()
    for number in (4, 5):
        c.add(number, learner=True, via=c[1], start=False)
    c[1].put("key", "value")
    for number in (2, 3):
        assert c[number].get("key") and listed(c[number]) == listed(c[1])


def test_the_import_ignores_the_voters_from_before_a_restore(scenario, env):
    c = scenario.cluster(3, kind="etcd35")
    node, former = c[1], c[2].id
    for member in c:
        member.stop()
    shutil.move(node.data, node.data + ".old")
    subprocess.run([
        env.etcd35 + "/etcdutl", "snapshot", "restore", node.data + ".old/member/snap/db", "--skip-hash-check", "--data-dir", node.data,
        "--name", node.name, "--initial-cluster", f"{node.name}={node.peer_url}", "--initial-advertise-peer-urls", node.peer_url,
    ], check=True)
    node.start("existing")
    until("etcd serves alone", lambda: node.put("key", "value"))
    node.refused("NOT_FOUND etcdserver: member not found", "Cluster/MemberRemove", ID=former)
    convert_to(node, "covey")


def test_the_import_refuses_a_member_list_whose_voters_raft_does_not_count(scenario):
    """When etcd 3.5.1 changes the URL of a learner, it lists it as a voter."""
    node = scenario.cluster(1, kind="etcd35", flags={"etcd35": ["--snapshot-count=3"]})[1]
    learner = add_learner(node, 1)
    node.call("Cluster/MemberUpdate", ID=learner, peerURLs=["http://127.0.0.1:2"])
    assert not listed(node)[learner]
    for number in range(20):
        node.put("key", str(number))
    node.stop()
    before = fingerprint(node.data)
    with pytest.raises(AssertionError, match="remove that member and add it again"):
        util(node, "import", node.data, "--in-place")
    assert fingerprint(node.data) == before
    node.start("existing")
    until("the learner is removed", lambda: node.call("Cluster/MemberRemove", ID=learner))
    convert_to(node, "covey")


def test_a_conversion_keeps_files_that_it_does_not_know(scenario, env):
    node = scenario.cluster(1, kind="etcd35")[1]
    fill(node)
    node.stop()
    names = ["backup.db", "store.bak", "wal.bak"]
    for name in names:
        with open(f"{node.data}/member/{name}", "w") as file:
            file.write(name)
    for tool, own in (("import", ["covey.json", "store"]), ("export", [])):
        subprocess.run([env.covey, "util", tool, node.data, "--in-place"], check=True)
        assert set(os.listdir(node.data + "/member")) - {"lock"} == {*names, *own, "snap", "wal"}


def refused_conversion(node, tool):
    """Returns the error, and checks that no file is gone."""
    def files():
        return {os.path.join(directory, name) for directory, _, names in os.walk(node.data) for name in names if name[-4:] != ".tmp"}
    before = files()
    done = subprocess.run([node.cluster.env.covey, "util", tool, node.data, "--in-place"], capture_output=True, text=True, check=False)
    assert done.returncode == 1 and before <= files(), done
    return done.stderr


def test_the_data_of_an_etcd_that_ran_without_an_export_is_kept(scenario):
    node = scenario.cluster(1, kind="covey", flags={"etcd35": ["--snapshot-count=20"]})[1]
    node.put("before", "1")
    node.stop()
    node.kind = "etcd35"
    node.start("existing")
    until("etcd has replayed the log", lambda: node.get("before"))
    assert "a running etcd" in refused_conversion(node, "export")
    for number in range(50):
        node.put("after", str(number))
    node.stop()
    advice = "move member/covey.json and member/store elsewhere"
    assert advice in refused_conversion(node, "export")
    node.kind = "covey"
    node.start("existing", flags=[IMPORT_FLAG])
    assert node.ended() != 0 and advice in node.log()
    os.rename(node.data + "/member/covey.json", node.data + "/covey.json")
    assert "both etcd's database and Covey's store" in refused_conversion(node, "import")
    os.rename(node.data + "/member/store", node.data + "/store")
    node.start("existing", flags=[IMPORT_FLAG])
    until("Covey serves all data", lambda: (node.get("before"), node.get("after")) == (b"1", b"49"))


@pytest.mark.parametrize("restorer", ["covey", "etcd"])
@pytest.mark.parametrize("kind", ["etcd35", *(pytest.param(kind, marks=pytest.mark.qualify(kind)) for kind in ("etcd36", "etcd37"))])
def test_etcd_starts_on_restored_data_only_after_an_export(scenario, env, kind, restorer):
    """The restored keys are in no entry, so etcd must not rebuild its database from the log."""
    node = scenario.cluster(1, kind="etcd35")[1]
    node.put("restored", "1")
    node.stop()
    shutil.move(node.data, node.data + ".old")
    subprocess.run([
        *([env.covey, "util"] if restorer == "covey" else [env.etcd35 + "/etcdutl"]),
        "snapshot", "restore", node.data + ".old/member/snap/db", "--skip-hash-check", "--data-dir", node.data,
        "--name", node.name, "--initial-cluster", f"{node.name}={node.peer_url}", "--initial-advertise-peer-urls", node.peer_url,
    ], check=True)
    node.kind = "covey"
    node.start("existing", flags=[IMPORT_FLAG, *(["--compatibility-version=3.5"] if kind == "etcd35" else [])])
    until("Covey accepts writes", lambda: node.put("written", "1"))
    node.stop()
    node.kind = kind
    node.start("existing")
    assert node.ended() != 0
    for to in (kind, "covey", kind):
        convert_to(node, to)
        assert node.get("restored") == node.get("written") == b"1"


def test_a_learner_refuses_to_force_a_new_cluster(scenario):
    learner = scenario.cluster(1, kind="covey").add(2, learner=True)
    until("the learner knows its role", lambda: learner.status().isLearner)
    learner.stop()
    learner.start("existing", flags=["--force-new-cluster"])
    assert learner.ended() != 0 and "this member is a learner" in learner.log()


def test_crash_during_conversion(scenario):
    """The conversion crashes at each step and at random times. The data stays usable: by etcd before the commit point, by Covey after
    it."""
    c = scenario.cluster(1, kind="etcd35", flags=FREQUENT_SNAPSHOTS)
    node = c[1]
    fill(node)
    expected_hash, id = node.hash(), node.id
    node.stop()
    copy = node.data + ".copy"
    os.rename(node.data, copy)

    def restore_copy():
        shutil.rmtree(node.data, ignore_errors=True)
        shutil.copytree(copy, node.data)
        node.kind = "covey"

    def serves(what, kind="covey", flags=()):
        node.kind = kind
        node.start(flags=flags)
        until("the member serves " + what, lambda: node.http("/health")[0] == 200)
        expect((node.hash(), node.id) == (expected_hash, id), "the data differs " + what)
        node.stop()
    for place, has_changed in (("snapshot.kept", False), ("snapshot.marked", True), ("snapshot.swap", True)):
        restore_copy()
        node.start(flags=[IMPORT_FLAG], failpoints=place + "=exit")
        expect(node.ended() == AT_FAILPOINT, "the member exits at " + place)
        # The implementation that now owns the data starts without a flag.
        serves("after " + place, "covey" if has_changed else "etcd35")
        serves("taken over after " + place, flags=[IMPORT_FLAG])
        expect(sorted(os.listdir(node.data)) == ["member", "member.etcd"], "left after %s: %s" % (place, os.listdir(node.data)))
    restore_copy()
    began = time.monotonic()
    serves("untroubled", flags=[IMPORT_FLAG])
    took, changed = time.monotonic() - began, 0
    for _ in range(3):
        restore_copy()
        node.start(flags=[IMPORT_FLAG])
        time.sleep(scenario.random.uniform(0, took * 0.7))
        node.kill()
        changed += os.path.exists(os.path.join(node.data, "member", "covey.json"))
        serves("after a kill", flags=[IMPORT_FLAG])
    # Crash the conversion back to etcd at the same steps.
    for place in ("snapshot.kept", "snapshot.marked", "snapshot.swap"):
        args = [node.cluster.env.covey, "util", "export", node.data, "--in-place"]
        restore_copy()
        serves("before the way back", flags=[IMPORT_FLAG])
        ended = subprocess.run(args, env={**os.environ, "COVEY_FAILPOINTS": place + "=exit"}, capture_output=True, check=False)
        expect(ended.returncode == AT_FAILPOINT, "export ends at %s: %s" % (place, ended))
        util(node, "export", node.data, "--in-place")
        serves("as etcd after " + place, "etcd35")
        names = sorted(os.listdir(node.data)) + sorted(os.listdir(os.path.join(node.data, "member")))
        expect(names == ["member", "member.covey", "member.etcd", "snap", "wal"], "left after %s: %s" % (place, names))
    print("%d of 3 kills came after it had changed hands" % changed)


def last_snapshot_index(data):
    """Returns the index in the WAL's last snapshot record. etcd 3.7 starts from it, and ignores the .snap files."""
    def varint(stream):
        byte = stream.read(1)[0]
        return byte if byte < 0x80 else byte & 0x7F | varint(stream) << 7
    index = None
    for path in sorted(glob.glob(data + "/member/wal/*.wal")):
        with open(path, "rb") as file:
            while length := int.from_bytes(file.read(8)[:7], "little"):
                record = io.BytesIO(file.read(length + -length % 8))
                if record.read(2) == b"\x08\x05":
                    # Each after its tag: the checksum, the length of the data, and the data's first field.
                    index = [varint(record) for _ in range(6)][-1]
    return index


@pytest.mark.parametrize("kind", ["etcd35", pytest.param("etcd37", marks=pytest.mark.qualify("etcd37"))])
def test_export_of_a_member_that_joined_by_snapshot(scenario, kind):
    c = scenario.cluster(1, flags={"covey": ["--compatibility-version", "3." + kind[-1]]})
    # A sole voter keeps about 1,000 stored entries. The defragmentation waits until all are stored.
    fill(c[1], 1500)
    c[1].call("Maintenance/Defragment")
    node = c.add(2, "covey", learner=True)
    c.promote(node)
    node.put("after the snapshot", "1")
    node.stop()
    newest = max(int(name[-21:-5], 16) for name in glob.glob(node.data + "/member/snap/*.snap"))
    util(node, "export", node.data, "--data-dir", node.data + ".copy")
    util(node, "export", node.data, "--in-place")
    found = [last_snapshot_index(data) for data in (node.data, node.data + ".copy")]
    expect(found == [newest] * 2, "the exported WALs end with the snapshots %s, not %d" % (found, newest))
    for to in (kind, "covey", kind):
        convert_to(node, to)
        node.put("written by", to)
        c.same(5)
