"""One member's disk, link or CPU fails, and the clients of the other two go on (docs/adr/0046-sick-members.md).

With `--compare-etcd` (`make bench-faults`) each case also runs on etcd, and prints for how long the clients of both were disturbed.
"""

import contextlib
import glob
import os
import pathlib
import subprocess
import threading
import time

import grpc
import pytest

from harness import cleanup
from harness.checks import expect
from harness.cluster import error_text, until
from harness.mixed import put_many
from harness.network import BridgedNetwork

pytestmark = [pytest.mark.serial, pytest.mark.thorough, pytest.mark.requires("root")]
in_qualification = pytest.mark.qualify("sick-members")

MIB = 1 << 20
NOSPACE, DEACTIVATE = 1, 2
# A call that takes longer counts as disturbed, and one that is shorter as normal.
NORMAL_SECONDS = 0.5


# Faults


def delay_syncs(node, disk, seconds):
    """Delays every sync of the WAL or of the store. Returns a function that ends this."""
    store = "/member/store/data.mdb" if node.kind == "covey" else "/member/snap/db"
    files = glob.glob(node.data + "/member/wal/*.wal") if disk == "wal" else [node.data + store]
    # Later segments of the WAL do not exist yet.
    paths = [] if disk == "wal" and node.kind == "covey" else [option for file in files for option in ("-P", file)]
    threads = [
        task.name for task in pathlib.Path("/proc/%d/task" % node.process.pid).iterdir()
        if paths or (task / "comm").read_text().strip() == "log"]
    expect(threads, "%s has a thread for its WAL" % node.name)
    injection = "inject=fdatasync,fsync:delay_enter=%dms" % (seconds * 1000)
    tracer = subprocess.Popen(
        ["strace", "-qq", "-o", "/dev/null", "-e", "trace=fdatasync,fsync", "-e", injection]
        + paths + (["-f", "-p", str(node.process.pid)] if paths else ["-p", threads[0]]))

    def end():
        tracer.kill()
        tracer.wait()
    cleanup.defer(end)
    status = pathlib.Path("/proc/%d/task/%s/status" % (node.process.pid, threads[-1]))
    until("strace has attached", lambda: "TracerPid:\t0\n" not in status.read_text())
    return end


def starve(node):
    """Lets the process run for 10 ms in every 700."""
    done = threading.Event()

    def alternate():
        while not done.wait(0.01):
            node.pause()
            done.wait(0.69)
            node.resume()
    thread = threading.Thread(target=alternate, daemon=True)
    thread.start()
    cleanup.defer(lambda: (done.set(), thread.join()))


def cut_off(node):
    for other in node.cluster:
        if other is not node:
            node.cluster.network.cut(node.number, other.number)


def return_from_far_behind(node):
    node.stop()
    overwrite(node.cluster.leader(), 400)
    node.cluster.network.throttle(node.number, 100)
    node.start("existing")


FAULTS = {
    "slow_wal": lambda node: delay_syncs(node, "wal", 1.2),
    "hung_wal": lambda node: delay_syncs(node, "wal", 600),
    "slow_store": lambda node: delay_syncs(node, "store", 3),
    "hung_store": lambda node: delay_syncs(node, "store", 600),
    "slow_link": lambda node: node.cluster.network.throttle(node.number, 1),
    "black_hole": cut_off,
    "starved_cpu": starve,
    "far_behind": return_from_far_behind,
}


def overwrite(node, megabytes):
    """Makes the log long, and keeps the store small."""
    value = node.cluster.random.randbytes(MIB // 2)
    for number in range(2 * megabytes):
        revision = node.put("overwritten", value).header.revision
        if number % 20 == 19:
            node.call("KV/Compact", revision=revision)


# Clients


class Client:
    """Repeats one kind of call through the given members, and records when it was disturbed."""

    def __init__(self, nodes, call):
        self.normal_in_a_row, self.errors, self.disturbed_seconds = 0, [], 0
        self.done = threading.Event()
        self.thread = threading.Thread(target=self.run, args=(nodes, call), daemon=True)
        self.thread.start()
        cleanup.defer(self.stop)

    def run(self, nodes, call):
        number = 0
        while not self.done.wait(0.02):
            number += 1
            began, has_failed = time.monotonic(), False
            try:
                call(nodes[number % len(nodes)])
            except grpc.RpcError as error:
                self.errors.append(error_text(error))
                has_failed = True
            took = time.monotonic() - began
            is_normal = not has_failed and took < NORMAL_SECONDS
            self.normal_in_a_row = self.normal_in_a_row + 1 if is_normal else 0
            self.disturbed_seconds += 0 if is_normal else took

    def stop(self):
        self.done.set()
        self.thread.join()


class Clients:
    """Small and large writes, linearizable reads, and renewals of a lease."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.lease = nodes[0].call("Lease/LeaseGrant", TTL=15).ID
        large = nodes[0].cluster.random.randbytes(MIB // 4)
        self.large_writes = 0

        def write_large(node):
            node.put("large", large)
            self.large_writes += 1
        self.all = {
            "small writes": Client(nodes, lambda node: node.put("small", "1")), "large writes": Client(nodes, write_large),
            "reads": Client(nodes, lambda node: node.get("small")), "renewals": Client(nodes, self.renew)}

    def renew(self, node):
        next(node.stream("Lease/LeaseKeepAlive", iter([node.type("Lease/LeaseKeepAlive")(ID=self.lease)]), seconds=10))

    def expect_recovery(self):
        """Waits until more was written than a member with a hung store accepts, and all clients are served normally."""
        wanted = self.large_writes + 200
        until("large writes go on", lambda: self.large_writes >= wanted)
        until("all clients are served normally", lambda: all(client.normal_in_a_row >= 30 for client in self.all.values()))
        self.expect_progress()

    def expect_progress(self):
        wanted = self.large_writes + 20
        until("large writes commit", lambda: self.large_writes >= wanted)
        expect(self.nodes[0].call("Lease/LeaseTimeToLive", ID=self.lease).TTL > 0, "the lease lives")

    def stop(self):
        """Returns the longest time for which one of the clients was disturbed, and the number of errors."""
        for client in self.all.values():
            client.done.set()
        for client in self.all.values():
            client.stop()
        return max(client.disturbed_seconds for client in self.all.values()), sum(len(client.errors) for client in self.all.values())


def bridged_network():
    network = BridgedNetwork(3)
    cleanup.defer(network.end)
    return network


def strike(scenario, kind, fault, role):
    """Makes one member of a new cluster sick, and returns the clients of the others."""
    c = scenario.cluster(3, kind=kind, network=bridged_network())
    sick = c.leader() if role == "leader" else c.followers()[0]
    healthy = [node for node in c if node is not sick]
    if fault == "far_behind":
        FAULTS[fault](sick)
        return Clients(healthy)
    clients = Clients(healthy)
    FAULTS[fault](sick)
    return clients


IN_CI = [("hung_store", "leader"), ("slow_wal", "leader"), ("slow_link", "leader")]
CASES = [
    pytest.param(fault, role, marks=() if (fault, role) in IN_CI else in_qualification)
    for fault in FAULTS for role in ("leader", "follower") if (fault, role) != ("far_behind", "leader")]


@pytest.mark.network_namespace
@pytest.mark.parametrize("fault, role", CASES)
def test_clients_of_healthy_members_are_served(scenario, fault, role):
    if not scenario.options.compare_etcd:
        clients = strike(scenario, "covey", fault, role)
        # A leader without CPU keeps its role, so calls stay slow (docs/PERFORMANCE.md).
        return clients.expect_progress() if (fault, role) == ("starved_cpu", "leader") else clients.expect_recovery()
    row = "\n%-12s %-9s" % (fault, role)
    for kind in ("covey", "etcd36" if scenario.options.etcd36 else "etcd35"):
        clients = strike(scenario, kind, fault, role)
        threading.Event().wait(scenario.seconds or 15)
        row += "  %s: disturbed for %4.1f s, %2d errors" % (kind, *clients.stop())
        cleanup.run()
    print(row)


@pytest.mark.parametrize("disk, seconds", [("store", 600), ("wal", 600), pytest.param("wal", 1.2, marks=in_qualification)])
def test_a_stalled_leader_says_why_and_recovers(scenario, disk, seconds):
    c = scenario.cluster(3)
    sick, follower = c.leader(), c.followers()[0]
    end = delay_syncs(sick, disk, seconds)
    Client([follower], lambda node: node.put("key", "1"))
    until("the leader has handed over", lambda: follower.status().leader not in (0, sick.id))
    reason = "syncs of the WAL" if disk == "wal" else "commits of the store"
    for path in ("/readyz", "/health"):
        until("%s names the cause" % path, lambda: sick.http(path)[0] == 503 and reason in sick.http(path)[1])
    expect(sick.http("/livez")[0] == 200, "a restart would not help, so the member is live")
    expect(any(reason in error for error in sick.status().errors), "the status names the cause")
    expect("handing over the leadership" in sick.log() and "the member is stalled" in sick.log(), "the log says what happened")
    expect(sick.metric('covey_leadership_handovers_total{cause="%s"}' % disk) >= 1, "the handover is counted")
    end()
    until("the member has recovered", lambda: sick.http("/readyz")[0] == 200 and not sick.status().errors)


@in_qualification
def test_a_follower_stays_stalled_between_two_slow_syncs(scenario):
    c = scenario.cluster(3)
    sick = c.followers()[0]
    delay_syncs(sick, "wal", 10)
    Client([c.leader()], lambda node: node.put("key", "1"))
    for count in (1, 2):
        until("a slow sync has ended", lambda: sick.log().count("slow fdatasync") >= count)
    expect(sick.log().count("the member is stalled") == 1 and "keep up again" not in sick.log(), "the stall is reported once")


@in_qualification
@pytest.mark.network_namespace
@pytest.mark.parametrize("earlier", ["disk", "link"])
def test_an_earlier_stall_does_not_keep_a_leader_on_a_slow_link(scenario, earlier):
    c = scenario.cluster(3, network=bridged_network(), flags={"all": ["--election-timeout=2000"]})
    first = c.leader()
    end = delay_syncs(first, "wal", 600) if earlier == "disk" else c.network.throttle(first.number, 1)
    writer = Client(c.followers(), lambda node: node.put("large", scenario.random.randbytes(MIB // 2)))
    until("the first leader has handed over", lambda: c.leader() is not first)
    end() if earlier == "disk" else c.network.throttle(first.number, 1000)
    writer.stop()
    c.same()
    second = c.leader()
    c.network.throttle(second.number, 1)
    writer = Client([second], lambda node: node.put("large", scenario.random.randbytes(MIB // 2)))
    until("the second leader has handed over", lambda: c.leader() is not second)
    # The first one declines to lead for a minute.
    expect(c.leader() is not first and len(writer.errors) < 4, "the leader has waited for the end of the other's rest")


@in_qualification
@pytest.mark.network_namespace
def test_the_leadership_stops_moving_when_all_links_are_slow(scenario):
    """Members cannot compare their links, so each but the last may hand over once."""
    c = scenario.cluster(3, network=bridged_network(), flags={"all": ["--election-timeout=2000"]})
    value = scenario.random.randbytes(MIB // 2)
    for node in c:
        c.network.throttle(node.number, 2)
    for _ in range(5):
        until("a write commits", lambda: c.leader().put("large", value, seconds=30), 60)
    handovers = [node.metric('covey_leadership_handovers_total{cause="network"}') for node in c]
    expect(0 in handovers, "every member has handed over: %s" % handovers)


@in_qualification
@pytest.mark.network_namespace
def test_a_leader_whose_link_is_saturated_hands_over(scenario):
    c = scenario.cluster(3, network=bridged_network())
    leader, value = c.leader(), scenario.random.randbytes(MIB)
    c.network.throttle(leader.number, 30)
    for _ in range(12):
        Client(c.followers(), lambda node: node.put("large", value))
    until("the leader has handed over", lambda: "handing over the leadership" in leader.log() and c.leader() is not leader)


def test_a_former_leader_releases_the_renewals_of_etcd_members(scenario):
    """etcd does not notice a change of leader while it waits for the response to a renewal."""
    c = scenario.cluster(kind=["covey", "etcd35", "etcd35"])
    c.lead(c[1])
    renewal = c[2].type("Lease/LeaseKeepAlive")(ID=c[2].call("Lease/LeaseGrant", TTL=600).ID)
    delay_syncs(c[1], "wal", 600)
    c[2].put("key", "committed, but not applied on the leader")
    response = next(c[2].stream("Lease/LeaseKeepAlive", iter([renewal]), seconds=60))
    expect(response.TTL == 600, "the lease was renewed")


@in_qualification
@pytest.mark.parametrize("disk", ["wal", "store"])
def test_equally_slow_members_keep_their_leader(scenario, disk):
    c = scenario.cluster(3)
    leader, follower = c.leader(), c.followers()[0]
    term, lease = leader.status().raftTerm, leader.call("Lease/LeaseGrant", TTL=10).ID
    for node in c.followers() + [leader]:
        delay_syncs(node, disk, 1.2)
    writer = Client([follower], lambda node: node.put("key", "1"))
    syncs = "etcd_disk_wal_fsync_duration_seconds_count" if disk == "wal" else "etcd_disk_backend_commit_duration_seconds_count"
    wanted = leader.metric(syncs) + 10
    renewal = follower.type("Lease/LeaseKeepAlive")(ID=lease)
    while leader.metric(syncs) < wanted:
        expect(next(follower.stream("Lease/LeaseKeepAlive", iter([renewal]), seconds=60)).TTL > 0, "the lease lives")
    expect(leader.status().raftTerm == term and not writer.errors, "the leader has changed, or writes have failed: %s" % writer.errors)


# Catching up


def received_until_caught_up(c, follower):
    """Starts the follower behind a link of 100 Mbit/s. Reads make the leader send many heartbeats meanwhile."""
    leader, before = c.leader(), c.network.received_bytes(follower.number)
    c.network.throttle(follower.number, 100)
    Client([leader], lambda node: [node.get("none") for _ in range(10)])
    began = time.monotonic()
    follower.start("existing")
    until("the follower has caught up", lambda: follower.get("none") is None, 60)
    received = c.network.received_bytes(follower.number) - before
    print("received %d MiB in %.1f s" % (received // MIB, time.monotonic() - began))
    return received


def bytes_read(node):
    return int(pathlib.Path("/proc/%d/io" % node.process.pid).read_text().split()[1])


@pytest.mark.network_namespace
def test_entries_cross_a_slow_link_once(scenario):
    c = scenario.cluster(3, network=bridged_network(), flags={"covey": ["--snapshot-count=100", "--snapshot-catchup-entries=20"]})
    leader, follower = c.leader(), c.followers()[0]
    for number in range(66):
        leader.put("ballast%d" % number, bytes(MIB))
    c.same()
    follower.stop()
    for number in range(1200):
        leader.put("key%d" % number, scenario.random.randbytes(MIB // 20))
    read_before, term = bytes_read(leader), leader.status().raftTerm
    received = received_until_caught_up(c, follower)
    read = bytes_read(leader) - read_before
    expect(read < 4 * 60 * MIB and leader.status().raftTerm == term, "the leader has read %d MiB, or lost its role" % (read // MIB))
    expect("sending entries from the WAL" in leader.log() and "database snapshot" not in leader.log(), "the log was cheaper")
    expect(received < 1.25 * 60 * MIB, "%d MiB were sent for 60" % (received // MIB))


@pytest.mark.network_namespace
def test_a_compressed_snapshot_replaces_a_longer_log(scenario):
    c = scenario.cluster(3, network=bridged_network())
    leader, follower = c.leader(), c.followers()[0]
    follower.stop()
    for number in range(40):
        leader.put("ballast%d" % number, bytes(MIB))
    overwrite(leader, 120)
    leader.call("KV/Compact", revision=leader.put("key", "").header.revision, physical=True)
    received = received_until_caught_up(c, follower)
    expect("applied snapshot" in follower.log(), "the snapshot was cheaper")
    expect(received < 10 * MIB, "%d MiB were sent for a store that is mostly zeros" % (received // MIB))
    c.same()


@pytest.mark.network_namespace
def test_a_slow_snapshot_raises_no_alarm(scenario):
    quota = 64 * MIB
    flags = ["--quota-backend-bytes=%d" % quota, "--snapshot-count=20", "--snapshot-catchup-entries=5"]
    c = scenario.cluster(3, network=bridged_network(), flags={"covey": flags})
    leader, follower = c.leader(), c.followers()[0]
    follower.stop()
    for number in range(25):
        leader.put("ballast%d" % number, scenario.random.randbytes(MIB))
    overwrite(leader, 30)
    c.network.throttle(follower.number, 2)
    follower.start("existing")
    until("the transfer has begun", lambda: "receiving database snapshot" in follower.log())
    overwrite(leader, 200)
    expect("the store has grown by its quota" in leader.log(), "the transfer was cancelled")
    size = os.stat(leader.data + "/member/store/data.mdb").st_blocks * 512
    expect(size < 3 * quota, "the store takes %d MiB" % (size // MIB))


@pytest.mark.network_namespace
def test_a_member_that_is_behind_starts_no_hash(scenario):
    c = scenario.cluster(3, network=bridged_network())
    leader, follower = c.leader(), c.followers()[0]
    follower.pause()
    for number in range(12):
        revision = leader.put("key%d" % number, scenario.random.randbytes(MIB)).header.revision
    c.network.throttle(follower.number, 20)
    follower.resume()
    until("the follower knows that it is behind", lambda: follower.metric("covey_catching_up"))
    response = until("the follower has computed a hash", lambda: follower.call("Maintenance/HashKV", seconds=60))
    expect(response.hash == leader.hash(revision)[0], "the hash is that of revision %d" % response.header.revision)


@in_qualification
def test_a_follower_catches_up_during_an_overload(scenario):
    c = scenario.cluster(3)
    leader, follower = c.leader(), c.followers()[0]
    follower.stop()
    overwrite(leader, 100)
    done = threading.Event()

    def flood():
        while not done.is_set():
            with contextlib.suppress(grpc.RpcError):
                put_many(leader, 200, keys=20, size=MIB // 16)
                leader.call("KV/Compact", revision=leader.put("key", "").header.revision)
    floods = [threading.Thread(target=flood, daemon=True) for _ in range(3)]
    for thread in floods:
        thread.start()
    cleanup.defer(lambda: (done.set(), [thread.join() for thread in floods]))
    follower.start("existing")
    until("the follower serves a linearizable read", lambda: follower.get("none") is None)


@pytest.mark.parametrize("absence", ["stopped", "paused"])
def test_a_replayed_incident_raises_no_alarm(scenario, absence):
    c = scenario.cluster(3, flags={"covey": ["--quota-backend-bytes=%d" % (8 * MIB), "--election-timeout=3000"]})
    leader, follower = c.leader(), c.followers()[0]
    follower.stop() if absence == "stopped" else follower.pause()

    def is_full():
        try:
            for _ in range(100):
                leader.put("key", scenario.random.randbytes(20_000))
        except grpc.RpcError as error:
            return "space exceeded" in error.details()
    until("the store is full", is_full)
    revision = leader.call("KV/DeleteRange", key=b"key").header.revision
    leader.call("KV/Compact", revision=revision, physical=True)
    until("the alarms are disarmed", lambda: disarm(leader))

    follower.start("existing") if absence == "stopped" else follower.resume()
    until("the follower has freed the space", lambda: follower.get("key") is None and follower.status().dbSizeInUse < 4 * MIB)
    follower.put("key", "1")
    expect(not follower.call("Maintenance/Alarm").alarms, "the alarm was raised again")


def disarm(node):
    """Returns true if there was no alarm left, and a write succeeds."""
    alarms = node.call("Maintenance/Alarm").alarms
    for alarm in alarms:
        node.call("Maintenance/Alarm", action=DEACTIVATE, memberID=alarm.memberID, alarm=NOSPACE)
    return not alarms and node.put("small", "1")
