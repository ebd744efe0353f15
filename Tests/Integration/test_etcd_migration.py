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
