"""Unplanned operator actions: Ctrl-C, concurrent operations, changes while a member is down, and removing the package."""

import random
import re
import time

import pytest

from drills.cluster import NAME, UNIT
from drills.fleet import AGENT, interrupt
from drills.gaps import longest_gap_summary
from drills.suites import FLEET, runs_on, under_load
from harness.checks import expect
from systemdlab.processes import until

pytestmark = [runs_on(FLEET), under_load]


# Points at which to interrupt a replacement: a pattern in its output, or a predicate on the new host's entry in the member list.
INTERRUPTION_POINTS = {
    "the operation has started": r"\bop apply-",
    "the spare is prepared": r"\[ok \] 1/4 prepare",
    "there is a learner": lambda member: member is not None,
    "the learner is promoted": lambda member: member == {"learner": False},
    "the spare is added": r"\[ok \] 2/4 add",
    "the old data is quarantined": r"  data quarantined: ",
    "the old member is removed": r"\[ok \] 3/4 remove",
}


def wait_for_point(fleet, command, point, new, kept):
    """Waits for an interruption point. Also returns when the command exits, because a short-lived state can be missed."""
    if isinstance(point, str):
        return command.wait_for(point)
    return until(
        lambda: point(fleet.find_member(new, kept)) or command.process.poll() is not None, 60, f"{new.name} does not join", pause=0.01)


def interrupt_replacements(testbed, points, seed):
    """Checks that an interrupted replacement stops between two steps, explains how to continue, and repeats no step."""
    fleet, started_at, outcomes = testbed.cluster, time.monotonic(), []
    for name in points:
        old, new, since = fleet.followers()[0], fleet.spare, time.time()
        kept = fleet.others(old)
        args = ("member", "replace", old.name, new.name, "--yes")
        command = fleet.start_command(*args)
        wait_for_point(fleet, command, INTERRUPTION_POINTS[name], new, kept)
        interrupt(command)
        output = command.finish((0, 1, 4))
        context = f"seed {seed}, interrupted when {name}"
        if "STOPPED" in output:
            expect(
                "covey op resume" in output and "covey op abort" in output,
                f"{context}: the output does not explain how to continue:\n{output}")
            expect("STOPPED: interrupted" in output, f"{context}: the operation stopped for another reason:\n{output}")
            expect(" open " in fleet.operate("op", "ls"), f"{context}: the operation is not open any more")
            # A learner that has not started counts as a missing voter, which makes it worse than DEGRADED.
            expect("covey op resume" in fleet.operate("status", status=(11, 12)), f"{context}: status does not report the open operation")
            fleet.operate("op", "resume", "--yes")
        elif command.process.returncode == 1:
            expect("nothing was changed" in output.lower(), f"{context}: the output does not report that nothing was changed:\n{output}")
            fleet.operate(*args)
        outcome = {0: "was done already", 1: "restarted", 4: "resumed"}[command.process.returncode]
        outcomes.append(f"{name}: {outcome}")
        fleet.expect_one_promotion(kept[0], since, context)
        fleet.set_members(*kept, new)
        fleet.clear_quarantine()
    return f"seed {seed}: {', '.join(outcomes)}; {longest_gap_summary(testbed, started_at)}"


@pytest.mark.thorough
def test_an_operator_presses_ctrl_c(testbed, options):
    """Interrupts at a random point, and prints the seed."""
    seed = options.seed
    print(interrupt_replacements(testbed, [random.Random(seed).choice(list(INTERRUPTION_POINTS))], seed))


@pytest.mark.qualify("drills-membership")
def test_a_change_resumes_with_its_original_inventory(testbed):
    """The inventory may be edited or outdated when an operation is resumed. Here it lacks the new host."""
    fleet, started_at = testbed.cluster, time.monotonic()
    old, new = fleet.followers()[0], fleet.spare
    kept, original = fleet.others(old), fleet.inventory.read_text()
    command = fleet.start_command("member", "replace", old.name, new.name, "--yes")
    command.wait_for(r"\[ok \] 1/4 prepare")
    interrupt(command)
    command.finish(4)
    lines = [line for line in original.splitlines(keepends=True) if not line.startswith(f"    {new.name}:")]
    fleet.inventory.write_text("".join(lines).replace("quota: 256MiB", "quota: 300MiB"))
    output = fleet.operate("op", "resume", "--yes")
    fleet.operate("inventory", "pull")
    expect("the inventory that it was started with" in output, f"resume does not report which inventory it uses:\n{output}")
    expect(fleet.find_member(new, kept) == {"learner": False}, f"{new.name} is not a voter")
    expect(str(256 << 20) in new.text("cat", f"/etc/covey/{NAME}/server.yaml"), f"{new.name} has settings that were written later")
    fleet.set_members(*kept, new)
    print(longest_gap_summary(testbed, started_at))


@pytest.mark.qualify("drills-membership")
def test_a_change_is_interrupted_at_every_point(testbed, options):
    """Interrupts at every point, in random order."""
    seed = options.seed
    print(interrupt_replacements(testbed, random.Random(seed).sample(list(INTERRUPTION_POINTS), len(INTERRUPTION_POINTS)), seed))


@pytest.mark.thorough
def test_two_operators_at_once(testbed):
    """Two replacements compete for the spare. One succeeds, the other is notified who holds the lock, and only one change happens."""
    fleet, started_at, since = testbed.cluster, time.monotonic(), time.time()
    first, second = fleet.followers()
    spare = fleet.spare
    commands = [(old, fleet.start_command("member", "replace", old.name, spare.name, "--yes")) for old in (first, second)]
    output = {old.name: command.finish((0, 3, 5, 6)) for old, command in commands}
    codes = {old.name: command.process.returncode for old, command in commands}
    winners = [old for old, command in commands if command.process.returncode == 0]
    expect(len(winners) <= 1, f"two operations were carried out: {codes}")
    for old, command in commands:
        expect(old in winners or "Nothing to do" not in output[old.name], f"the refused operator got no explanation:\n{output[old.name]}")
    if not winners:
        # Each got part of the lock. If one host has accepted a first record meanwhile, that operation is open, without any step.
        if "operation apply-" in fleet.operate("status", status=(0, 11)):
            fleet.operate("op", "abort", "--yes")
        fleet.operate("member", "replace", first.name, spare.name, "--yes")
        winners = [first]
    changes = fleet.member_changes(fleet.others(first, second)[0], since)
    expect(len(changes) == 3, f"expected one addition, one promotion and one removal: {changes}")
    fleet.set_members(*fleet.others(winners[0]), spare)
    print(f"exit codes {sorted(codes.values())}; {longest_gap_summary(testbed, started_at)}")


@pytest.mark.qualify("drills-membership")
def test_changes_are_refused_while_a_member_is_down(testbed):
    """The refusal names the member that is down, and nothing is changed."""
    fleet, started_at = testbed.cluster, time.monotonic()
    down = fleet.followers()[0]
    members = {host.name for host in fleet.hosts}
    down.power_loss(lose_unsynced=True, silent=False)
    until(lambda: fleet.statuses()[down.name] is None, 30, f"{down.name} still responds")
    output = fleet.operate("member", "add", fleet.spare.name, "--accept-even", status=3)
    expect(down.name in output and "nothing was changed" in output, f"the refusal does not name {down.name}:\n{output}")
    output = fleet.operate("restart", fleet.others(down)[0].name, status=3)
    expect(down.name in output, f"the refusal of a restart does not name {down.name}:\n{output}")
    down.boot()
    fleet.wait_healthy()
    listing = fleet.operate("member", "ls")
    expect(members == {line.split()[0] for line in listing.splitlines()[1:]}, f"the membership changed:\n{listing}")
    print(longest_gap_summary(testbed, started_at))


@pytest.mark.qualify("drills-membership")
def test_a_setting_is_changed(testbed):
    """`apply` restarts the affected members one by one, the leader last. An agent is killed between writing the unit file and the
    daemon-reload; its member must still start with the new settings."""
    fleet, started_at = testbed.cluster, time.monotonic()
    # Within the limit that the machine allows its containers.
    files, victim = 12345, fleet.followers()[0]
    original = fleet.inventory.read_text()
    before = {host.name: host.property(UNIT, "MainPID") for host in fleet.hosts}
    try:
        fleet.inventory.write_text(
            original.replace("quota: 256MiB", "quota: 300MiB").replace("  hosts:", f"  limits: {{openFiles: {files}}}\n  hosts:"))
        fleet.crash_agent_at(victim, "render/written")
        _, outcome = fleet.run_to_completion("apply", "--yes", "--soak", "1s")
        fleet.wait_for_crash(victim)
        for host in fleet.hosts:
            text = host.text("cat", f"/etc/covey/{NAME}/server.yaml")
            expect(str(300 << 20) in text, f"{host.name} has the wrong quota:\n{text}")
            expect(host.property(UNIT, "MainPID") != before[host.name], f"the member of {host.name} was not restarted")
            expect(host.property(UNIT, "NeedDaemonReload") == "no", f"systemd on {host.name} has not read the unit's file")
            limits = host.text("cat", f"/proc/{host.property(UNIT, 'MainPID')}/limits")
            expect(re.search(rf"Max open files +{files} ", limits), f"{host.name} runs with the old unit's limits:\n{limits}")
        expect("Nothing to do" in fleet.operate("apply"), "a second apply is not a no-op")
    finally:
        fleet.write_inventory()
    # The same crash while reverting, with no later step on that host: the agent's periodic check must trigger the daemon-reload.
    fleet.crash_agent_at(victim, "render/written")
    started = fleet.start_command("apply", "--yes", "--soak", "1s")
    fleet.wait_for_crash(victim)
    fleet.wait_for_agent(victim)
    until(lambda: victim.property(UNIT, "NeedDaemonReload") == "no", 30, f"systemd on {victim.name} does not read the unit's file")
    if "STOPPED" in started.finish((0, 4)):
        fleet.operate("op", "resume", "--soak", "1s")
    print(f"{outcome}; {longest_gap_summary(testbed, started_at)}")


@pytest.mark.qualify("drills-membership")
def test_the_package_is_removed_and_reinstalled(testbed):
    """Removing the package from one host puts the cluster at risk. Reinstalling it is enough to recover."""
    fleet, started_at = testbed.cluster, time.monotonic()
    host = fleet.followers()[0]
    host.run(["dpkg", "--remove", "covey"])
    until(lambda: fleet.statuses()[host.name] is None, 30, f"the member of {host.name} keeps running without its package")
    output = fleet.operate("status", status=12)
    expect(host.name in output, f"status does not name {host.name}:\n{output}")
    host.run(["dpkg", "--install", "/var/tmp/covey.deb"])
    fleet.wait_for_agent(host)
    expect(host.text("systemctl", "is-enabled", AGENT) == "enabled", f"{AGENT} would not start with {host.name}")
    took = fleet.wait_healthy()
    print(f"healthy {took:.1f} s after the reinstallation; {longest_gap_summary(testbed, started_at)}")
