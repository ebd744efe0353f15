"""Tests the store under large operations, defragmentation, kills and restarts, with etcd 3.5 as the reference.

After each kind of operation a copy of the data directory must pass `covey util verify`, start, and have the same hash.
"""

import contextlib
import hashlib
import os
import shutil
import struct
import subprocess
import threading

import grpc
import pytest

from harness import cleanup
from harness.checks import Failure, expect
from harness.cluster import Writer, error_text, until
from harness.storage import puts, revision, run, single, util

pytestmark = [pytest.mark.background, pytest.mark.thorough]

NO_SPACE = "RESOURCE_EXHAUSTED etcdserver: mvcc: database space exceeded"
FAILPOINT_EXIT = 86


def state(node):
    """Returns the state to compare. The hash covers all values and their history."""
    count = node.call("KV/Range", key=b"\0", range_end=b"\0", count_only=True, seconds=60)
    leases = sorted(lease.ID for lease in node.call("Lease/LeaseLeases").leases)
    return count.header.revision, count.count, node.hash(), leases


def deletes(node, keys):
    txn = node.type("KV/Txn")()
    for key in keys:
        txn.success.add().request_delete_range.key = key
    return txn


def defragment(node):
    node.call("Maintenance/Defragment", seconds=120)


def save_snapshot(node, path):
    request, response = node.cluster.env.methods["/etcdserverpb.Maintenance/Snapshot"]
    call = node.open().unary_stream("/etcdserverpb.Maintenance/Snapshot", request.SerializeToString, response.FromString)
    with open(path, "wb") as file:
        for chunk in call(request(), timeout=120):
            file.write(chunk.blob)
    return path


def copy_data(node, target):
    """Copies the data directory as a kill at this instant would leave it."""
    node.pause()
    try:
        threads = "/proc/%d/task" % node.process.pid

        def is_stopped(thread):
            with open(os.path.join(threads, thread, "stat")) as file:
                return file.read().rsplit(")", 1)[1].split()[0] == "T"
        until("every thread has stopped", lambda: all(map(is_stopped, os.listdir(threads))), every=0.001)
        subprocess.run(["cp", "-a", "--sparse=always", node.data, target], check=True)
    finally:
        node.resume()


def expect_reopens(scenario, what, fill, expected):
    """`fill` creates a data directory, which must pass verification before and after a member has run on it."""
    node = single(scenario, flags=["--force-new-cluster"], start=False)
    fill(node.data)
    util(scenario, "verify", node.data)
    found = state(run(node))
    expect(found == expected, "after %s: %s, expected %s" % (what, found, expected))
    expect(node.stop() in (0, -15), "after %s: the member stops cleanly" % what)
    util(scenario, "verify", node.data)
    node.wipe()


def test_restart_after_compaction(scenario):
    """After this compaction, LMDB leaves the file shorter than its last page number implies. That is not truncation."""
    node = single(scenario)
    for first in range(0, 2000, 100):
        node.call("KV/Txn", message=puts(node, [(b"k/%d" % i, b"v" * 500) for i in range(first, first + 100)]))
    node.call("KV/DeleteRange", key=b"k/", range_end=b"k0")
    node.call("KV/Compact", revision=revision(node), physical=True)
    node.put("marker", "1")
    expected = state(node)
    expect_reopens(scenario, "compaction", lambda target: copy_data(node, target), expected)
    defragment(node)
    node.stop()
    expect(state(run(node)) == expected, "the data is the same after a restart")
    node.stop()
    data = os.path.join(node.data, "member", "store", "data.mdb")
    os.truncate(data, os.path.getsize(data) - 4096 * 2)
    expect("truncated" in util(scenario, "verify", node.data, status=1), "verify reports real truncation")
    node.start()
    expect(node.ended() > 0 and "truncated" in node.log(), "a start reports real truncation")


class Workload:
    """Sends the same large operations to Covey and etcd. Only Covey is killed: etcd 3.5.1 can itself lose entries in a crash."""

    def __init__(self, scenario):
        self.scenario, self.random = scenario, scenario.random
        self.covey, self.etcd = single(scenario, flags=["--snapshot-count", "20"]), single(scenario, "etcd35")
        self.leases, self.next_lease, self.kills = [], 1, 0

    def both(self, method, message=None, **fields):
        message = message or self.covey.type(method)(**fields)
        responses = []
        for node in (self.covey, self.etcd):
            response = node.call(method, message=message, seconds=120)
            response.header.cluster_id = response.header.member_id = response.header.raft_term = 0
            responses.append(response)
        expect(responses[0] == responses[1], "%s: %.300s, etcd: %.300s" % (method, *responses))

    def compare(self, what):
        # etcd 3.5.1 has no hash at the compacted revision itself.
        self.both("KV/Put", key=b"marker", value=what.encode())
        found, expected = state(self.covey), state(self.etcd)
        expect(found == expected, "after %s: %s, etcd has %s" % (what, found, expected))
        return expected

    def keys(self, count):
        group = self.random.randrange(4)
        return [b"%d/%04d" % (group, i) for i in self.random.sample(range(3000), count)]

    def large_put(self, lease=0):
        size = self.random.choice([20, 200, 500, 1500, 6000])
        count = self.random.randint(1, 4) * min(400, 300_000 // size)
        return "KV/Txn", puts(self.covey, [(key, self.random.randbytes(size)) for key in self.keys(count)], lease)

    def scattered_delete(self):
        return "KV/Txn", deletes(self.covey, self.keys(800))

    def range_delete(self):
        group = self.random.randrange(4)
        return "KV/DeleteRange", self.covey.type("KV/DeleteRange")(key=b"%d/" % group, range_end=b"%d0" % group, prev_kv=True)

    def revoke(self):
        lease, self.next_lease = self.next_lease, self.next_lease + 1
        self.both("Lease/LeaseGrant", ID=lease, TTL=3600)
        self.both(*self.large_put(lease))
        self.leases.append(lease)
        return "Lease/LeaseRevoke", self.covey.type("Lease/LeaseRevoke")(ID=self.leases.pop(self.random.randrange(len(self.leases))))

    def change(self):
        return self.random.choice([self.large_put, self.large_put, self.scattered_delete, self.range_delete, self.revoke])()

    def compaction(self):
        self.both("KV/Put", key=b"marker", value=b"compaction")
        at = revision(self.covey)
        self.covey.call("KV/Compact", revision=at, physical=self.random.random() < 0.5, seconds=120)
        self.etcd.call("KV/Compact", revision=at, physical=True, seconds=120)

    def defragmentation(self):
        self.compaction()
        defragment(self.covey)

    def clean_restart(self):
        self.covey.stop()
        run(self.covey)

    def kill(self):
        self.covey.kill()
        self.kills += 1
        run(self.covey)

    def kill_after_compaction(self):
        self.compaction()
        self.kill()

    def kill_during_change(self):
        """The change is applied completely or not at all, and it is applied if it was acknowledged."""
        method, message = self.change()
        before = state(self.covey)
        killer = threading.Timer(self.random.uniform(0, 0.02), self.covey.process.kill)
        killer.start()
        try:
            acknowledged = bool(self.covey.call(method, message=message, seconds=120))
        except grpc.RpcError:
            acknowledged = False
        killer.join()
        self.kill()
        if acknowledged or state(self.covey) != before:
            self.etcd.call(method, message=message, seconds=120)

    def kill_during_defragmentation(self):
        self.covey.stop()
        run(self.covey, failpoints="store.defrag.%s=exit" % self.random.choice(["copy", "rename", "renamed"]))
        self.both(*self.change())
        self.compaction()
        with contextlib.suppress(grpc.RpcError):
            defragment(self.covey)
        expect(self.covey.ended() == FAILPOINT_EXIT, "the member exits at the failpoint")
        util(self.scenario, "verify", self.covey.data)
        self.kill()
        files = os.listdir(os.path.join(self.covey.data, "member", "store"))
        expect(not [name for name in files if name.startswith("defrag")], "the unfinished copy is removed: %s" % files)


@pytest.mark.qualify("server-load")
def test_large_operations_with_kills(scenario):
    w = Workload(scenario)
    w.both("Lease/LeaseGrant", ID=1 << 40, TTL=3600)
    w.leases.append(1 << 40)
    events = [w.compaction, w.defragmentation, w.clean_restart, w.kill_after_compaction, w.kill_during_change, w.kill_during_defragmentation]
    plan = events * (scenario.options.rounds or 2)
    scenario.random.shuffle(plan)
    for event in plan:
        w.both(*w.large_put())
        for _ in range(scenario.random.randint(1, 3)):
            w.both(*w.change())
        event()
        expected = w.compare(event.__name__)
        if event in (w.compaction, w.defragmentation):
            expect_reopens(scenario, event.__name__, lambda target: copy_data(w.covey, target), expected)
    w.both("KV/Range", key=b"\0", range_end=b"\0")
    for node in (w.covey, w.etcd):
        file = save_snapshot(node, os.path.join(node.directory, "snapshot.db"))
        expect_reopens(scenario, "a restore from " + node.kind, lambda target: util(
            scenario, "snapshot", "restore", file, "--data-dir", target, "--name", "n1", "--initial-cluster", "n1=http://localhost:2380"), expected)
    w.etcd.stop()
    expect_reopens(scenario, "an import", lambda target: util(scenario, "import", w.etcd.data, "--data-dir", target), expected)
    print("%d events, %d kills, revision %d, %d keys" % (len(plan), w.kills, *expected[:2]))


def test_snapshot_install_during_defragmentation(scenario):
    """A snapshot is installed while sender and receiver defragment continuously and a client writes."""
    c = scenario.cluster(3, flags={"covey": ["--max-txn-ops", "5000", "--snapshot-count", "10", "--snapshot-catchup-entries", "5"]})
    leader = c.leader()
    follower = c.followers()[0]
    follower.stop()
    for group in range(40):
        size = scenario.random.choice([100, 500, 3000])
        leader.call("KV/Txn", message=puts(leader, [(b"%d/%d" % (group % 8, i), scenario.random.randbytes(size)) for i in range(100)]))
    leader.call("KV/Compact", revision=revision(leader), physical=True)
    stopped, errors, passes = threading.Event(), [], []

    def keep_defragmenting(node):
        while not stopped.wait(0.005):
            try:
                defragment(node)
                passes.append(node.name)
            except grpc.RpcError as error:
                if error.code() is not grpc.StatusCode.UNAVAILABLE and "cancelled" not in error.details():
                    errors.append(error_text(error))
    threads = [threading.Thread(target=keep_defragmenting, args=(node,), daemon=True) for node in (leader, follower)]
    cleanup.defer(stopped.set)
    writer = Writer(lambda: [leader])
    for thread in threads:
        thread.start()
    until("the log is shortened", lambda: len(writer.acknowledged) >= 30)
    follower.start("existing")
    until("the snapshot is installed", lambda: "applied snapshot" in follower.log())
    until("both defragment", lambda: {leader.name, follower.name} <= set(passes))
    stopped.set()
    writer.stop()
    for thread in threads:
        thread.join()
    expect(not errors, "defragmentation failed: %s" % errors[:3])
    c.same(revisions=2)
    expected = state(follower)
    follower.stop()
    expect_reopens(scenario, "a snapshot install", lambda target: shutil.copytree(follower.data, target), expected)
    print("%d passes" % len(passes))


def recover_from_nospace(scenario, kind, quota):
    node = single(scenario, kind, ["--quota-backend-bytes", str(quota)])
    node.call("Lease/LeaseGrant", ID=1, TTL=3600)
    node.call("KV/Txn", message=puts(node, [(b"leased/%d" % i, b"v") for i in range(100)], lease=1))
    node.put("single", "v")
    count = 0
    try:
        while count < quota // 50:
            node.call("KV/Txn", message=puts(node, [(b"k/%07d" % i, b"v" * 200) for i in range(count, count + 500)]), seconds=60)
            count += 500
            # The quota sees only what is committed. Without waiting, the store could grow far beyond it.
            until("the store has the batch", lambda: count * 230 < quota * 0.6 or node.status().dbSizeInUse >= count * 240)
        raise Failure("%s never runs out of space" % kind)
    except grpc.RpcError as error:
        expect(error_text(error) == NO_SPACE, error_text(error))
    alarms = until("the alarm is raised", lambda: node.call("Maintenance/Alarm").alarms)
    full = node.status().dbSize
    expect(node.call("KV/DeleteRange", key=b"single").deleted == 1, "a full store deletes")
    node.call("Lease/LeaseRevoke", ID=1)
    keys = [b"k/%07d" % i for i in scenario.random.sample(range(count), count // 2)]
    if kind == "covey":
        for first in range(0, len(keys), 1000):
            node.call("KV/Txn", message=deletes(node, keys[first:first + 1000]), seconds=60)
    else:
        # etcd 3.5.1 refuses every transaction when it is over its quota; later releases accept those without puts.
        delete = node.open().unary_unary("/etcdserverpb.KV/DeleteRange")
        for first in range(0, len(keys), 200):
            for call in [delete.future(node.type("KV/DeleteRange")(key=key).SerializeToString()) for key in keys[first:first + 200]]:
                call.result()
    # Covey's defragmentation waits for the compaction by itself.
    node.call("KV/Compact", revision=revision(node), physical=kind != "covey", seconds=120)
    defragment(node)
    size = node.status().dbSize
    for alarm in alarms:
        node.call("Maintenance/Alarm", action=2, memberID=alarm.memberID, alarm=alarm.alarm)
    node.put("again", "v")
    expect(not node.call("Maintenance/Alarm").alarms, "the alarm stays off")
    node.stop()
    return node, full, size, count - len(keys)


def test_recovery_from_nospace(scenario):
    quota = (scenario.options.quota or 2) << 20
    node, full, online, keys = recover_from_nospace(scenario, "covey", quota)
    util(scenario, "defrag", "--data-dir", node.data)
    offline = os.path.getsize(os.path.join(node.data, "member", "store", "data.mdb"))
    expect(online <= offline * 1.1, "online %d bytes, offline %d" % (online, offline))
    _, _, reference, reference_keys = recover_from_nospace(scenario, "etcd35", quota)
    expect(
        online / keys <= reference / reference_keys * 1.1,
        "%d bytes for %d keys, etcd %d for %d" % (online, keys, reference, reference_keys))
    print("full %d, online %d, offline %d for %d keys; etcd %d for %d keys" % (full, online, offline, keys, reference, reference_keys))


def test_damaged_snapshot_is_not_restored(scenario):
    node = single(scenario)
    at = node.put("a", "1").header.revision
    path = save_snapshot(node, os.path.join(node.directory, "snapshot.db"))
    with open(path, "rb") as file:
        image = file.read()[:-32]
    key = struct.pack(">q", at) + b"_"
    expect(image.count(key + bytes(8)) == 1, "the snapshot has the revision")
    image = image.replace(key + bytes(8), key + struct.pack(">q", 1 << 32))
    with open(path, "wb") as file:
        file.write(image + hashlib.sha256(image).digest())
    target = os.path.join(node.directory, "restored")
    expect("not a revision" in util(scenario, "snapshot", "restore", path, "--data-dir", target, status=1), "restore names the record")
    expect(not os.path.exists(target), "no directory is left")


@contextlib.contextmanager
def mounted(node, *options):
    """Puts the member's data on a file system of its own."""
    os.makedirs(node.data, mode=0o700)
    done = subprocess.run(["mount", *options, "none", node.data], capture_output=True, text=True)
    expect(done.returncode == 0, "mounting needs root: " + done.stderr)
    try:
        yield
    finally:
        node.kill()
        subprocess.run(["umount", node.data], check=True)


def fill_disk(directory, leaving):
    status = os.statvfs(directory)
    path = os.path.join(directory, "filler")
    with open(path, "wb") as file:
        os.posix_fallocate(file.fileno(), 0, status.f_bavail * status.f_frsize - leaving)
    return path


def unrelated_start_error(node):
    """A start that fails for another reason than space must not blame the disk."""
    lock = os.path.join(node.data, "member", "store", "lock.mdb")
    os.remove(lock)
    os.mkdir(lock)
    node.start()
    expect(node.ended() > 0, "the start fails")
    log = node.log().rsplit("----", 1)[1]
    expect("s a directory" in log and "is full" not in log, "the error is the real one: " + log[-600:])


def test_inspect_leaves_the_copy_alone(scenario):
    """`util inspect` does not hold the directory's lock, so the copy may belong to a running defragmentation."""
    node = single(scenario)
    copy = os.path.join(node.data, "member", "store", "defrag.mdb")
    open(copy, "w").close()
    util(scenario, "inspect", node.data)
    expect(os.path.exists(copy), "inspect removes nothing")
    node.kill()
    run(node)
    expect(not os.path.exists(copy), "the next start removes it")


@pytest.mark.requires("root")
def test_defragmentation_on_a_full_disk(scenario):
    node = single(scenario, start=False)
    with mounted(node, "-t", "tmpfs", "-o", "size=200m,mode=700"):
        run(node)
        for group in range(6):
            node.call("KV/Txn", message=puts(node, [(b"%d/%d" % (group, i), b"v" * 1000) for i in range(1000)]))
        expected = state(node)
        defragment(node)
        node.stop()
        run(node)
        filler = fill_disk(node.data, leaving=3 << 20)
        try:
            defragment(node)
            raise Failure("defragmentation succeeds without space")
        except grpc.RpcError as error:
            expect("free disk space" in error.details(), error_text(error))
        expect(state(node) == expected, "the data is unchanged")
        node.put("still", "serving")
        os.remove(filler)
        defragment(node)
        node.stop()
        run(node, failpoints="store.defrag.copy=error:ENOSPC@2")
        try:
            defragment(node)
            raise Failure("defragmentation succeeds although a write failed")
        except grpc.RpcError as error:
            expect("No space left" in error.details(), error_text(error))
        expect(sorted(os.listdir(os.path.join(node.data, "member", "store"))) == ["data.mdb", "lock.mdb"], "the copy is removed")
        node.put("still", "serving")
        node.stop()
        fill_disk(node.data, leaving=1 << 20)
        unrelated_start_error(node)


@pytest.mark.requires("root")
def test_file_system_without_fallocate(scenario):
    """ramfs has no fallocate, and reports a size of zero."""
    node = single(scenario, start=False)
    with mounted(node, "-t", "ramfs", "-o", "mode=700"):
        run(node).put("a", "1")
        with open("/proc/%d/io" % node.process.pid) as file:
            writes = int(dict(line.split(": ") for line in file)["syscw"])
        expect(writes < 5000, "%d write calls for a start" % writes)
        defragment(node)
        node.stop()
        unrelated_start_error(node)
    print("%d write calls" % writes)


def test_the_longest_names_of_users_and_roles_reach_a_new_member(scenario):
    c = scenario.cluster(1)
    for method, more in (("Auth/RoleAdd", {}), ("Auth/UserAdd", dict(options=dict(no_password=True)))):
        c[1].refused("INVALID_ARGUMENT etcdserver: name length exceeds 32768 bytes", method, name="n" * 32769, **more)
        c[1].call(method, name="n" * 32768, **more)
    new = c.add(2)
    expect(list(new.call("Auth/UserList").users) == list(new.call("Auth/RoleList").roles) == ["n" * 32768], "the names are missing")
