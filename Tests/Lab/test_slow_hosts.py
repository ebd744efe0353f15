"""Slow or one-way networks and slow disks, while members change."""

import contextlib
import json
import os
import re
import time

import pytest

from drills.cluster import NAME, UNIT
from drills.fleet import AGENT, interrupt
from drills.gaps import longest_gap_summary
from drills.suites import FLEET, runs_on, under_load
from harness.checks import expect
from systemdlab.processes import until

pytestmark = [runs_on(FLEET), under_load, pytest.mark.qualify("drills-hosts")]

MEGABYTE = 1 << 20
SLOW_DISK = "1f864de6b6274e5f9f1701904ddad520"
LEADERSHIP_MOVED = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a16"


def test_the_learner_is_cut_off_while_it_is_promoted(testbed):
    """Drill 9: the outcome of the promotion is unknown for a while. The member list resolves it, and only one promotion happens."""
    fleet = testbed.cluster
    print(replace_with_fault_at_promotion(testbed, lambda old, new: new.partition(fleet.hosts), lambda new: new.heal(), 4))


def test_responses_to_the_operator_are_lost_while_a_learner_is_promoted(testbed):
    """Drill 9, one-way partition: requests arrive at the agents, but their responses are lost."""
    fleet, lines = testbed.cluster, []
    for _ in range(3):
        members = list(fleet.hosts)

        def drop_responses(old, new):
            for host in members:
                host.drop_responses(fleet.lab.operator_address, 2378)

        def heal(new):
            for host in members:
                host.heal()

        lines.append(replace_with_fault_at_promotion(testbed, drop_responses, heal, 13))
    print("; ".join(lines))


def replace_with_fault_at_promotion(testbed, fault, heal, seconds):
    fleet, started_at, since = testbed.cluster, time.monotonic(), time.time()
    old, new = fleet.followers()[0], fleet.spare
    kept = fleet.others(old)
    command = fleet.start_command("member", "replace", old.name, new.name, "--yes")
    seen = until(lambda: fleet.find_member(new, kept), 60, f"{new.name} does not become a member", pause=0.005)
    # Once the learner responds, it catches up and is promoted within moments.
    until(lambda: fleet.statuses_of([new])[new.name], 60, f"the member of {new.name} does not respond", pause=0.005)
    fault(old, new)
    at_fault = fleet.find_member(new, [new]) or seen
    time.sleep(seconds)
    heal(new)
    output = command.finish((0, 4))
    if "STOPPED" in output:
        fleet.operate("op", "resume", "--yes")
    changes = fleet.member_changes(kept[0], since)
    expect(len(changes) == 3, f"expected one addition, one promotion and one removal: {changes}")
    fleet.set_members(*kept, new)
    when = "before" if at_fault["learner"] else "after"
    outcome = "resumed" if "STOPPED" in output else "continued automatically"
    return f"fault injected {when} the promotion, {outcome}; {longest_gap_summary(testbed, started_at)}"


def test_a_slow_learner_is_not_promoted(testbed):
    """Drill 10: at 1 MiB/s the learner cannot catch up within the timeout, so the addition is rolled back."""
    fleet, started_at = testbed.cluster, time.monotonic()
    for number in range(64):
        until(lambda: put(fleet, b"large/%02d" % number, os.urandom(MEGABYTE // 4)), 60, "large values are not accepted")
    old, new = fleet.followers()[0], fleet.spare
    new.throttle(MEGABYTE)
    members = {host.name for host in fleet.hosts}
    command = fleet.start_command("member", "replace", old.name, new.name, "--yes", "--catch-up-timeout", "8s")
    until(lambda: fleet.find_member(new, fleet.hosts), 60, f"{new.name} does not become a learner")
    # The slow member must remain a learner for as long as the command runs.
    roles = set()
    while command.process.poll() is None:
        seen = fleet.find_member(new, fleet.hosts)
        roles |= {seen["learner"]} if seen else set()
        time.sleep(0.2)
    output = command.finish(1)
    expect(roles == {True}, f"a learner that had not caught up was promoted:\n{output}")
    expect(
        f"{new.name} is not a voter" in output and "the learner was removed" in output,
        f"the output does not report the timeout and the removal:\n{output}")
    expect(fleet.find_member(new, fleet.hosts) is None, "the learner is still a member")
    expect(new.property(UNIT, "ActiveState") == "inactive", f"the member of {new.name} still runs")
    expect("aborted" in fleet.quarantined(new), "the learner's data is not quarantined")
    listing = fleet.operate("member", "ls")
    expect(members == {line.split()[0] for line in listing.splitlines()[1:]}, f"the membership changed:\n{listing}")
    new.heal()
    fleet.operate("member", "replace", old.name, new.name, "--yes")
    fleet.set_members(*fleet.others(old), new)
    fleet.control("del", "--prefix", "large/")
    print(longest_gap_summary(testbed, started_at))


def test_a_spare_without_free_space_fails_early(testbed):
    """The DISK safety check refuses the spare. With an override, the operation fails early, and is rolled back or can be aborted."""
    fleet, started_at = testbed.cluster, time.monotonic()
    old, new = fleet.followers()[0], fleet.spare
    members = {host.name for host in fleet.hosts}
    args = ("member", "replace", old.name, new.name, "--yes")
    new.fill_disk()
    try:
        output = fleet.operate(*args, status=3)
        expect("DISK" in output and new.name in output, f"the safety check does not name {new.name}:\n{output}")
        started = time.monotonic()
        output = fleet.operate(*args, "--override", "DISK", "--reason", "drill", status=(1, 4))
        took = time.monotonic() - started
    finally:
        new.empty_disk()
    if "STOPPED" in output:
        fleet.operate("op", "abort", "--yes")
    expect("No space left on device" in output, f"the output does not give the reason:\n{output}")
    expect(fleet.find_member(new, fleet.hosts) is None, f"{new.name} is still a member")
    listing = fleet.operate("member", "ls")
    expect(members == {line.split()[0] for line in listing.splitlines()[1:]}, f"the membership changed:\n{listing}")
    print(f"failed after {took:.1f} s; {longest_gap_summary(testbed, started_at)}")


@contextlib.contextmanager
def full_state_disk(host):
    """Moves the agent's state to a small file system without free space, and back afterwards."""
    state, copy = "/var/lib/covey-agent", "/var/tmp/agent-state"
    host.run(["sh", "-ec", f"""
        systemctl stop {AGENT}
        cp -a {state} {copy}
        mount -t tmpfs -o size=32m,mode=700 drill {state}
        cp -a {copy}/. {state}
        rm -r {copy}
        systemctl start {AGENT}
        ! cat /dev/zero > {state}/.fill"""])
    yield
    host.run(["sh", "-ec", f"""
        systemctl stop {AGENT}
        rm {state}/.fill
        cp -a {state} {copy}
        umount {state}
        find {state} -mindepth 1 -delete
        cp -a {copy}/. {state}
        rm -r {copy}
        systemctl start {AGENT}"""])


def test_a_full_state_disk_does_not_block_the_replacement_of_its_host(testbed):
    """The host cannot store the cluster record. Its replacement is started, aborted, and then carried out."""
    fleet, started_at = testbed.cluster, time.monotonic()
    old, new = fleet.followers()[0], fleet.spare
    args = ("member", "replace", old.name, new.name, "--yes")
    with full_state_disk(old):
        command = fleet.start_command(*args)
        command.wait_for(r"\[ok \] \d/\d prepare")
        # Without its peers, the learner cannot be promoted before the interruption arrives.
        new.partition(fleet.hosts)
        until(lambda: fleet.find_member(new, fleet.hosts), 60, f"{new.name} does not become a learner")
        command.wait_for(f"{new.name} is not a voter yet")
        interrupt(command)
        command.finish(4)
        new.heal()
        output = fleet.operate("status", status=12)
        expect(f"{old.name}: cannot store the cluster record" in output, f"status does not report the full disk:\n{output}")
        fleet.operate("op", "abort", "--yes")
        expect(fleet.find_member(new, fleet.hosts) is None, f"{new.name} is still a member after the abort")
        fleet.operate(*args)
        expect(fleet.find_member(old, fleet.others(old)) is None, f"{old.name} is still a member")
    fleet.set_members(*fleet.others(old), new)
    print(longest_gap_summary(testbed, started_at))


def test_a_disk_that_syncs_slowly_is_reported(testbed):
    """Drill 27: strace delays each sync by 80 ms. Preflight fails, doctor and the member's warning name the disk, and status shows it,
    also on other hosts. Leadership is moved manually, because the applied inventory has a lax limit. Another drill covers the automatic
    transfer."""
    fleet = testbed.cluster
    slow = fleet.leader()
    started_at, since = time.monotonic(), time.time()
    original = fleet.inventory.read_text()
    # The check fails at 2.5 times this limit: 80 ms fails, while a busy machine's own disk passes.
    fleet.inventory.write_text(original.replace("maxFsyncP99: 1s", "maxFsyncP99: 32ms"))
    slow.slow_sync(UNIT, 80)
    slow.slow_sync(AGENT, 80)
    try:
        for subcommand in (["host", "preflight"], ["doctor"]):
            output = fleet.operate(*subcommand, status=1)
            lines = [line for line in output.splitlines() if line.startswith(f"FAIL disk.fdatasync {slow.name}: p99")]
            expect(lines and "/var/lib/covey" in lines[0], f"{subcommand} does not name the disk of {slow.name}:\n{output}")
        slow.normal_sync(AGENT)
        args = ["journalctl", "--no-pager", "-o", "json", f"--since=@{since:.3f}", f"--unit={UNIT}", f"MESSAGE_ID={SLOW_DISK}"]
        entries = until(lambda: slow.text(*args), 60, f"the member of {slow.name} does not report that its disk is slow")
        entry = json.loads(entries.splitlines()[-1])
        expect(
            entry["PRIORITY"] == "4" and entry.get("COVEY_PATH", "").startswith("/var/lib/covey"),
            f"the warning does not name the disk: {entry}")
        until(
            lambda: f"{slow.name}: its disk is slow" in fleet.operate("status", status=(0, 11, 12)), 60,
            f"status does not report that the disk of {slow.name} is slow", pause=1)
        other = fleet.others(slow)[0]
        until(
            lambda: reported_fsync_latency(other, slow) >= 80, 60,
            f"status on {other.name} does not show how slow the disk of {slow.name} is", pause=1)
        before = write_rate(testbed)
        # Name the target: on a busy machine leadership may have moved already, and must not move back.
        fleet.operate("member", "move-leader", "--to", fleet.others(slow)[0].name)
        after = write_rate(testbed)
    finally:
        fleet.write_inventory()
        slow.normal_sync(UNIT)
        slow.normal_sync(AGENT)
    # The speed-up depends on the machine, so it is not checked.
    expect(fleet.leader().name != slow.name, f"{slow.name} still leads")
    print(f"{lines[0]}; {before:.0f} writes/s before the transfer, {after:.0f} after; {longest_gap_summary(testbed, started_at)}")


def reported_fsync_latency(host, slow):
    """Returns the fsync latency of `slow` in milliseconds as `covey status` on `host` shows it, or -1."""
    lines = host.run(["covey", "status", f"/etc/covey/{NAME}/cluster.yaml"], check=False).stdout.splitlines()
    title = next((line for line in lines if line.startswith("HOST ")), "")
    row = next((line for line in lines if line.startswith(f"{slow.name} ")), "")
    at = title.find("FSYNC99")
    shown = re.match(r"(\d+) ms", row[at:]) if at >= 0 else None
    return int(shown[1]) if shown else -1


def test_leadership_moves_away_from_a_slow_disk(testbed):
    """Drill 27, automatic: the agent transfers leadership by policy, and the journal records why."""
    fleet, started_at, since = testbed.cluster, time.monotonic(), time.time()
    slow, original = fleet.leader(), fleet.inventory.read_text()
    # The check fails at 150 ms, so that the machine's own disk passes.
    fleet.inventory.write_text(original.replace("maxFsyncP99: 1s", "maxFsyncP99: 60ms"))
    try:
        fleet.operate("apply", "--yes")
        # From 300 ms on, the server hands over by itself, long before its agent would (ADR 46).
        slow.slow_sync(UNIT, 180)
        at = time.monotonic()
        until(lambda: fleet.leader().name != slow.name, 150, f"{slow.name} is still the leader", pause=1)
        took = time.monotonic() - at
        args = ["journalctl", "--no-pager", "-o", "json", f"--since=@{since:.3f}", f"MESSAGE_ID={LEADERSHIP_MOVED}"]
        entries = until(lambda: slow.text(*args), 20, f"the journal of {slow.name} does not give the reason")
        entry = json.loads(entries.splitlines()[-1])
        expect(entry["COVEY_MEMBER"] == slow.name and "transferred leadership to" in entry["MESSAGE"], f"unexpected journal entry: {entry}")
        expect("move-leader" in fleet.operate("op", "audit"), "the audit log does not record the transfer")
    finally:
        slow.normal_sync(UNIT)
        fleet.write_inventory()
        fleet.operate("apply", "--yes")
    print(f"after {took:.0f} s: {entry['MESSAGE']}; {longest_gap_summary(testbed, started_at)}")


def put(fleet, key, value):
    """Returns None if the write failed, which a leader change on a busy machine can cause."""
    try:
        return fleet.client(fleet.hosts[0], timeout=10).put(key, value)
    except (OSError, ValueError):
        return None


def write_rate(testbed, writes=30):
    started_at = time.monotonic()
    testbed.writer.wait_for_more(writes)
    return writes / (time.monotonic() - started_at)
