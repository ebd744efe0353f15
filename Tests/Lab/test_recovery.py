"""Disaster recovery: first a majority of the disks is lost, then everything since the last backup. These drills run late in their suite,
because they create a new cluster."""

import functools
import re
import subprocess
import time

import pytest

from drills import invariants
from drills.backups import KEY, disable_backups, enable_backups
from drills.cluster import DATA, NAME, UNIT
from drills.recovery import expect_settled, stored, write
from drills.suites import FLEET, UPSTREAM, runs_on
from harness.checks import expect
from systemdlab.processes import until

pytestmark = [runs_on(FLEET, *UPSTREAM), pytest.mark.qualify("drills-recovery")]
CLUSTER_REPLACED = "6f0c2f4f1d5b4f0e9a7c3b8d2e1f4a61"


def watch_from(fleet, revision):
    """Returns the output of a watch that resumes at `revision`."""
    args = fleet.lab.wrap_command(fleet.ctl_args("watch", "--prefix", "before/", f"--rev={revision}"))
    done = subprocess.run(args, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=20)
    return done.stdout + done.stderr


@functools.cache
def recover_from_two_lost_disks(testbed):
    """One host loses its data. The other returns only after the recovery. Runs once per testbed. Returns a snapshot of the old cluster,
    and the keys in it."""
    fleet = testbed.cluster
    expect_settled(fleet)
    snapshot = fleet.directory / "before.db"
    before = write(fleet, b"before")
    leader = fleet.leader()
    args = fleet.ctl_args("snapshot", "save", snapshot)
    # A snapshot needs a single endpoint.
    args[2] = f"--endpoints=https://{leader.address}:2379"
    fleet.lab.operator(args)
    after = write(fleet, b"after")
    wiped, offline = fleet.followers()
    started_at = time.monotonic()
    wiped.run(["systemctl", "kill", "-s", "KILL", UNIT])
    wiped.run(["systemctl", "stop", UNIT])
    wiped.run(["rm", "-rf", f"{DATA}/member"])
    offline.power_loss(lose_unsynced=True, silent=False)
    output = fleet.operate("recover", "plan")
    expect(f"NOTHING IS LOST if {offline.name} comes back" in output, f"the plan does not mention the lossless option:\n{output}")
    # etcd's files do not say which member was the leader.
    estimate = "Data loss: unknown since" if fleet.engine else f"{leader.name} was the leader, so it has every write that was acknowledged"
    expect(estimate in output, f"the expected data loss is not reported:\n{output}")
    plan = f"recovery-{NAME}.json"
    expect("--yes" in fleet.operate("recover", "apply", plan, status=3), "the refusal does not mention --yes")
    fleet.operate("recover", "apply", plan, "--yes")
    took = time.monotonic() - started_at
    fleet.hosts = fleet.others(offline)
    kept = {**stored(fleet, b"before"), **stored(fleet, b"after")}
    lost = [key for key, revision in {**before, **after}.items() if kept.get(key, (b"", 0))[1] != revision]
    expect(not lost, f"{len(lost)} acknowledged writes are lost without being reported, {lost[:1]}")
    expect("compacted" in watch_from(fleet, max(after.values())), "a resumed watch does not get a compaction error")
    # The host returns with its old data and the old cluster's certificates.
    offline.boot()
    until(
        lambda: offline.property(UNIT, "LoadState") == "masked", 60,
        f"the server of {offline.name} is not masked, although its cluster was replaced")
    invariants.expect_journal_documented(offline, f"MESSAGE_ID={CLUSTER_REPLACED}")
    fleet.hosts = sorted([*fleet.hosts, offline], key=lambda host: host.name)
    fleet.operate("apply", "--yes")
    expect_settled(fleet)
    # The cluster has a new ID from here on.
    testbed.cluster_ids = set()
    print(f"{leader.name} had all writes; serving again after {took:.1f} s")
    return snapshot, before


@pytest.mark.usefixtures("cluster")
def test_two_of_three_disks_are_lost(testbed):
    """Drill 37."""
    recover_from_two_lost_disks(testbed)


@pytest.mark.usefixtures("cluster")
def test_the_cluster_is_restored_from_a_snapshot(testbed):
    """Drill 35. The snapshot is from before a recovery, so it has another cluster ID."""
    fleet = testbed.cluster
    snapshot, before = recover_from_two_lost_disks(testbed)
    # The disks are small, and earlier drills have left quarantined data.
    fleet.clear_quarantine()
    revision = fleet.client(fleet.leader()).status()["revision"]
    started_at = time.monotonic()
    output = fleet.operate("restore", snapshot, "--yes")
    took = time.monotonic() - started_at
    expect("LOST: everything since then" in output, f"the expected data loss is not reported:\n{output}")
    expect(stored(fleet, b"before").keys() == before.keys(), "keys from the backup are missing")
    expect(not stored(fleet, b"after"), "keys written after the backup exist")
    now = fleet.client(fleet.leader()).status()["revision"]
    expect(now > revision, f"the revision went from {revision} to {now}")
    expect_settled(fleet)
    # The cluster has a new ID from here on.
    testbed.cluster_ids = set()
    print(f"serves again after {took:.1f} s")


@pytest.mark.usefixtures("cluster")
def test_a_backup_has_more_than_the_survivor(testbed):
    """The survivor was stopped before the last writes, and the other members lose their data."""
    fleet = testbed.cluster
    fleet.clear_quarantine()
    uploader = enable_backups(fleet)
    survivor = next(host for host in fleet.followers() if host is not uploader)
    survivor.run(["systemctl", "stop", UNIT])
    client = fleet.client(uploader)
    written = {key: client.put(key, b"x") for key in (b"late/%03d" % number for number in range(200))}
    until(lambda: f"newest data: revision {max(written.values())}," in fleet.operate("backup", "ls"), 30, "the writes are not uploaded")
    for host in fleet.others(survivor):
        host.run(["systemctl", "stop", UNIT])
        host.run(["rm", "-rf", f"{DATA}/member"])
    output = fleet.operate("recover", "plan")
    expect(re.search(r"(?m)^backup near.* chosen", output), f"the plan does not choose the backup:\n{output}")
    key = fleet.directory / "backup.key"
    key.touch(0o600)
    key.write_text(KEY)
    fleet.operate("recover", "apply", f"recovery-{NAME}.json", "-i", key, "--yes")
    expect({key: value[1] for key, value in stored(fleet, b"late").items()} == written, "writes that the backup has were lost")
    disable_backups(fleet)
    expect_settled(fleet)
    testbed.cluster_ids = set()
