"""Membership changes while clients write: replacing live and dead members, restarts, reboots and scaling."""

import json
import re
import time

import pytest

from drills import gaps, invariants
from drills.cluster import NAME, UNIT
from drills.fleet import MEMBERS_CHANGED
from drills.gaps import LEADER_ELECTED, longest_gap_summary
from drills.suites import FLEET, UPSTREAM, runs_on, under_load
from harness.checks import expect
from systemdlab.processes import LabError, until

pytestmark = under_load


def expect_quarantined(fleet, host):
    expect(host.property(UNIT, "ActiveState") == "inactive", f"{host.name}: the replaced member still runs")
    expect("removed" in fleet.quarantined(host), f"{host.name}: the replaced member's data is not quarantined")


@runs_on(FLEET)
@pytest.mark.qualify("drills-membership")
def test_host_names_and_order_do_not_change_the_membership(testbed):
    """Drill 15: reordering or renaming hosts is not a membership change; only addresses matter."""
    fleet = testbed.cluster
    fleet.all_hosts.reverse()
    fleet.write_inventory()
    output = fleet.operate("apply")
    fleet.all_hosts.reverse()
    expect("Nothing to do" in output, f"reordering the hosts causes a change:\n{output}")
    fleet.write_inventory()
    original = fleet.inventory.read_text()
    fleet.inventory.write_text(re.sub(r"(?m)^    h(\d):", r"    kv\1:", original))
    output = fleet.operate("apply", "--dry-run", status=range(4))
    fleet.inventory.write_text(original)
    expect(not re.search(r"(?m)^ *\d+ +(?:add|remove) ", output), f"renaming the hosts changes the membership:\n{output}")
    print(output.strip().splitlines()[-1])


def expect_transfer_before_removal(remaining, member_id, since):
    """Checks in a remaining member's journal that leadership moved before the old leader was removed."""
    args = ["journalctl", "--no-pager", "-o", "json", f"--since=@{since:.3f}", f"--unit={UNIT}"]
    leader = None
    for line in remaining.text(*args, f"MESSAGE_ID={LEADER_ELECTED}", f"MESSAGE_ID={MEMBERS_CHANGED}").splitlines():
        entry = json.loads(line)
        leader = entry.get("COVEY_LEADER", leader)
        if entry.get("COVEY_CHANGE") == f"removed member {member_id:x}":
            return expect(leader not in (None, f"{member_id:x}"), f"{remaining.name}: {member_id:x} was removed while it was the leader")
    raise LabError(f"{remaining.name} has not seen that {member_id:x} was removed")


@runs_on(FLEET)
@pytest.mark.qualify("drills-membership")
def test_all_members_are_replaced_one_by_one(testbed):
    """Replaces each member with the current spare. A leader first transfers leadership to a remaining member (drill 17)."""
    fleet = testbed.cluster
    baseline = gaps.baseline(testbed.writer)
    gap_report, started_at, term = gaps.GapReport(testbed.writer), time.monotonic(), raft_term(fleet)
    for old in list(fleet.hosts):
        new, at, was_leader = fleet.spare, time.monotonic(), fleet.leader().name == old.name
        member_id = fleet.client(old).status()["member_id"]
        started, kept = time.time(), fleet.others(old)[0]
        command = fleet.start_command("member", "replace", old.name, new.name, "--yes")
        command.finish()
        if was_leader:
            expect_transfer_before_removal(kept, member_id, started)
        testbed.writer.wait_for_more()
        gap_report.add(at, gaps.phase_starts(fleet, command, kept, started))
        expect_quarantined(fleet, old)
        fleet.set_members(*fleet.others(old), new)
        expect("Nothing to do" in fleet.operate("apply"), "a second apply is not a no-op")
    took, terms = time.monotonic() - started_at, raft_term(fleet) - term
    median_interval = f"median write interval {testbed.writer.median_interval(started_at) * 1000:.0f} ms"
    print(f"{took:.1f} s, {gap_report}; {baseline}; {median_interval}; {terms + 1} terms")


@runs_on(*UPSTREAM)
def test_a_live_member_is_replaced(testbed):
    fleet, since = testbed.cluster, time.monotonic()
    old, new = fleet.leader(), fleet.spare
    fleet.operate("member", "replace", old.name, new.name, "--yes")
    gap = longest_gap_summary(testbed, since)
    expect_quarantined(fleet, old)
    fleet.set_members(*fleet.others(old), new)
    print(gap)


@runs_on(FLEET, *UPSTREAM)
@pytest.mark.qualify("drills-membership")
def test_all_members_restart_one_by_one(testbed):
    fleet = testbed.cluster
    leader = fleet.leader()
    before = {host.name: host.property(UNIT, "MainPID") for host in fleet.hosts}
    started_at = time.monotonic()
    output = fleet.operate("restart", "--soak", "1s")
    gap = longest_gap_summary(testbed, started_at)
    for host in fleet.hosts:
        expect(host.property(UNIT, "MainPID") != before[host.name], f"the member of {host.name} was not restarted")
    order = re.findall(r"\] \d/\d restart (h\d)", output)
    expect(order and order[-1] == leader.name, f"the leader {leader.name} was not last: {order}")
    print(gap)


@runs_on(FLEET)
@pytest.mark.qualify("drills-membership")
def test_a_broken_member_is_restarted_first(testbed):
    """Drill 18: no second member is stopped while one is down."""
    fleet = testbed.cluster
    broken, started_at = fleet.followers()[0], time.monotonic()
    broken.run(["systemctl", "stop", UNIT])
    output = fleet.operate("restart", "--soak", "1s")
    order = re.findall(r"\] \d/\d restart (h\d)", output)
    expect(order and order[0] == broken.name and len(order) == 3, f"{broken.name} was not first: {order}")
    # The hosts share one monotonic clock. The broken member must have served before any other one stopped.
    served = int(broken.property(UNIT, "ActiveEnterTimestampMonotonic"))
    for host in fleet.others(broken):
        stopped = int(host.property(UNIT, "InactiveEnterTimestampMonotonic"))
        expect(stopped > served, f"{host.name} was stopped while {broken.name} was down")
    fleet.wait_healthy()
    print(longest_gap_summary(testbed, started_at))


@runs_on(FLEET, *UPSTREAM)
def test_a_dead_member_is_replaced(testbed):
    """Drill 5: a host loses power and drops all packets. When it returns, it is no longer a member."""
    fleet, started_at = testbed.cluster, time.monotonic()
    dead, spare = fleet.leader(), fleet.spare
    dead.power_loss(lose_unsynced=True)
    output = fleet.operate("member", "replace", dead.name, spare.name, status=3)
    expect(f"REMOVES member {dead.name}" in output and "--yes" in output, f"the command does not ask for confirmation:\n{output}")
    invariants.expect_unhealthy(fleet.others(dead)[0], "AT-RISK")
    fleet.operate("member", "replace", dead.name, spare.name, "--yes")
    took, gap = time.monotonic() - started_at, longest_gap_summary(testbed, started_at)
    dead.boot()
    fleet.set_members(*fleet.others(dead), spare)
    until(lambda: dead.property(UNIT, "ActiveState") in ("inactive", "failed"), 30, "the member that was declared dead serves again")
    print(f"{took:.1f} s, {gap}; the host that came back is not a member")


@runs_on(FLEET, *UPSTREAM)
def test_all_member_hosts_reboot_at_once(testbed):
    """Drill 4. Without their agents, the hosts do not wait for each other."""
    fleet = testbed.cluster
    for host in fleet.hosts:
        host.run(["systemctl", "stop", "covey-agent"])
    reboots = [(host, host.reboot()) for host in fleet.hosts]
    started_at = time.monotonic()
    for host, init_pid in reboots:
        host.wait_rebooted(init_pid)
    fleet.wait_healthy()
    healthy = time.monotonic() - started_at
    for host in fleet.hosts:
        fleet.wait_for_agent(host)
        text = host.text("cat", f"/etc/covey/{NAME}/server.yaml")
        expect(
            re.search(r'initial-cluster-state: "?existing', text), f"{host.name} would bootstrap a new cluster at its next start:\n{text}")
    print(f"healthy without intervention after {healthy:.1f} s")


def scale(testbed, *counts):
    """Drill 16: scales to each of `counts`, with one membership change at a time and no unnecessary elections."""
    fleet, lines = testbed.cluster, []
    for count in counts:
        started_at, names = time.monotonic(), {host.name for host in fleet.hosts}
        term = raft_term(fleet)
        if count > len(names):
            joining = [host for host in fleet.all_hosts if host.name not in names][:count - len(names)]
            output = fleet.operate("member", "add", *[host.name for host in joining])
            hosts = [*fleet.hosts, *joining]
        else:
            # Include the leader, which must transfer leadership first.
            leader = fleet.leader()
            leaving = [leader, *fleet.others(leader)][:len(names) - count]
            output = fleet.operate("member", "remove", *[host.name for host in leaving], "--yes")
            hosts = fleet.others(*leaving)
            for host in leaving:
                expect_quarantined(fleet, host)
        steps = re.findall(r"\[ok \] \d+/\d+ (?:add|remove) .*  voters (\d), can lose (\d)", output)
        between = range(len(names), count, 1 if count > len(names) else -1)
        wanted = [(str(voters), str((voters - 1) // 2)) for voters in [*list(between)[1:], count]]
        expect(steps == wanted, f"voters and tolerance were {steps}, not {wanted}:\n{output}")
        fleet.set_members(*hosts)
        fleet.wait_healthy()
        terms = raft_term(fleet) - term
        expect(terms <= len(steps), f"{terms} elections for {len(steps)} changes")
        fleet.clear_quarantine()
        testbed.writer.wait_for_more()
        lines.append(f"{count} after {time.monotonic() - started_at:.1f} s")
    return ", ".join(lines)


def raft_term(fleet):
    return max(status["term"] for status in fleet.statuses().values() if status)


@runs_on(FLEET)
@pytest.mark.qualify("drills-membership")
def test_the_cluster_scales_up_and_down(testbed):
    started_at = time.monotonic()
    print(f"{scale(testbed, 5, 3, 1, 3)}; {longest_gap_summary(testbed, started_at)}")


@runs_on(FLEET)
@pytest.mark.qualify("drills-membership")
def test_the_cluster_scales_up_and_down_five_times(testbed):
    started_at = time.monotonic()
    scale(testbed, 1)
    for _ in range(5):
        scale(testbed, 3, 5, 3, 1)
    scale(testbed, 3)
    print(f"{time.monotonic() - started_at:.0f} s, {longest_gap_summary(testbed, started_at)}")
