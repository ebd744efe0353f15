"""Agents and members crash during an operation. The operation continues or is resumed, and no step is executed twice."""

import re
import time

import pytest

from drills import invariants
from drills.cluster import UNIT
from drills.gaps import longest_gap_summary
from drills.suites import FLEET, runs_on, under_load
from harness.checks import expect
from systemdlab.processes import LabError, until

pytestmark = [runs_on(FLEET), under_load, pytest.mark.qualify("drills-membership")]

# The agent steps of a replacement: on the spare, on a host that keeps its member, and on the leader. The steps for intermediate CAs are
# not first, because only a spare that has just lost its member is certain to need new ones.
STEPS = {
    "spare": ["certificates", "ca-key", "install-ca", "render", "unmask+enable+start"],
    "kept": ["render"],
    "leader": ["member-remove", "member-add", "member-promote"],
}
ALL_KILL_POINTS = [(role, f"{step}/{when}") for role, steps in STEPS.items() for step in steps for when in ("intent", "acted")]
# The record is stored but not acknowledged; the unit file is written, but systemd has not reloaded it.
ALL_KILL_POINTS += [("spare", "record/acted"), ("kept", "record/acted"), ("spare", "render/written")]
# Two points on the new host, and one on a host without which the record has no majority.
SAMPLE_KILL_POINTS = [("spare", "certificates/acted"), ("spare", "unmask+enable+start/intent"), ("kept", "record/acted")]


def replace_while_an_agent_dies(testbed, role, point):
    """Replaces a dead member and kills an agent at one step. Returns how the operation continued."""
    fleet = testbed.cluster
    dead = fleet.followers()[0]
    kept, spare = fleet.others(dead), fleet.spare
    # Connections are refused at once, which is faster than timing out. Another drill covers the timeouts.
    dead.power_loss(lose_unsynced=True, silent=False)
    victim = {"spare": spare, "kept": kept[-1], "leader": fleet.leader(kept)}[role]
    fleet.crash_agent_at(victim, point)
    since = time.time()
    _, outcome = fleet.run_to_completion("member", "replace", dead.name, spare.name, "--yes")
    fleet.wait_for_crash(victim)
    changes = fleet.member_changes(kept[0], since)
    expect(len(changes) == 3, f"killed at {point}: expected one removal, one addition and one promotion: {changes}")
    dead.boot()
    fleet.set_members(*kept, spare)
    fleet.wait_healthy()
    until(lambda: dead.property(UNIT, "ActiveState") in ("inactive", "failed"), 30, "the member that was declared dead serves again")
    fleet.clear_quarantine()
    return outcome


def replace_with_kills_at(testbed, points):
    started_at, outcomes = time.monotonic(), []
    for role, point in points:
        try:
            outcomes.append(replace_while_an_agent_dies(testbed, role, point))
        except Exception as error:
            raise LabError(f"agent of the {role} killed at {point}: {error}") from error
    resumed = outcomes.count("resumed")
    return f"{len(points)} kills, {resumed} resumed, the others continued automatically; {longest_gap_summary(testbed, started_at)}"


def test_an_agent_is_killed_at_some_steps_of_a_replacement(testbed):
    """Three cases of drill 6. Each uses the host that returned in the previous case as its spare, which tests that as well."""
    print(replace_with_kills_at(testbed, SAMPLE_KILL_POINTS))


def test_an_agent_is_killed_at_every_step_of_a_replacement(testbed):
    """Drill 6."""
    print(replace_with_kills_at(testbed, ALL_KILL_POINTS))


def test_the_quorum_is_lost_in_the_middle_of_a_replacement(testbed):
    """Drill 8: the operation stops, names the member that restores the quorum, and can be resumed once that member is back."""
    fleet, started_at = testbed.cluster, time.monotonic()
    dead, lost = fleet.followers()
    survivor, spare = fleet.others(dead, lost)[0], fleet.spare
    dead.power_loss(lose_unsynced=True, silent=False)
    since = time.time()
    command = fleet.start_command("member", "replace", dead.name, spare.name, "--yes")
    command.wait_for(rf"\[ok \] \d/\d remove {dead.name}")
    lost.power_loss(lose_unsynced=True, silent=False)
    output = command.finish(4)
    expect(
        "NO-QUORUM" in output and re.search(rf"bring back \d of: [h\d, ]*{lost.name}", output),
        f"the output does not report that starting {lost.name} restores the quorum:\n{output}")
    expect("covey op resume" in output, f"the output does not explain how to continue:\n{output}")
    status = fleet.operate("status", status=13)
    expect(lost.name in status and "covey recover" in status, f"status does not name {lost.name} and covey recover:\n{status}")
    invariants.expect_unhealthy(survivor, "NO-QUORUM")
    refused = fleet.operate("op", "resume", status=3)
    expect(lost.name in refused, f"resume without a quorum does not name {lost.name}:\n{refused}")
    lost.boot()
    fleet.wait_for_agent(lost)
    until(lambda: fleet.statuses()[lost.name], 30, f"the member of {lost.name} does not come back")
    fleet.leader([lost, survivor])
    fleet.operate("op", "resume", "--yes")
    fleet.expect_one_promotion(survivor, since, "after the quorum was back")
    dead.boot()
    fleet.set_members(survivor, lost, spare)
    print(longest_gap_summary(testbed, started_at))


def test_an_agent_is_killed_while_its_member_restarts(testbed):
    """Drill 22: the member is back within seconds, regardless of its agent."""
    fleet, started_at = testbed.cluster, time.monotonic()
    host = fleet.followers()[0]
    before = {one.name: one.property(UNIT, "MainPID") for one in fleet.hosts}
    fleet.crash_agent_at(host, "restart/acted")
    command = fleet.start_command("restart", "--soak", "1s")
    fleet.wait_for_crash(host)
    at = time.monotonic()
    until(lambda: fleet.statuses()[host.name], 30, f"the member of {host.name} does not come back")
    downtime = time.monotonic() - at
    output = command.finish((0, 4))
    if "STOPPED" in output:
        fleet.wait_for_agent(host)
        fleet.operate("op", "resume", "--soak", "1s")
    for one in fleet.hosts:
        expect(one.property(UNIT, "MainPID") != before[one.name], f"the member of {one.name} was not restarted")
    outcome = "resumed" if "STOPPED" in output else "continued automatically"
    print(f"serves again after {downtime:.1f} s; {outcome}; {longest_gap_summary(testbed, started_at)}")
