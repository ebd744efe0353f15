"""Data belongs to one member on one host. These drills copy it between hosts, restore an old copy, or delete it or its records."""

import time

import pytest

from drills import invariants
from drills.cluster import AGENT_STATE, DATA, UNIT
from drills.damage import FOREIGN_DATA, DATA_LOST, restore_own_data, start_on_foreign_data, restart_on_old_data
from drills.fleet import wipe
from drills.suites import FLEET, runs_on, under_load
from harness.checks import expect
from systemdlab.processes import until

pytestmark = [runs_on(FLEET), under_load]


def expect_settled(testbed):
    testbed.cluster.wait_healthy()
    expect("Nothing to do" in testbed.cluster.operate("apply"), "apply is not a no-op")


@pytest.mark.qualify("drills-hosts")
def test_a_member_does_not_start_on_the_data_of_another(testbed):
    """The member refuses to start, and systemd does not keep restarting it."""
    fleet, started_at = testbed.cluster, time.time()
    victim, owner = fleet.followers()
    start_on_foreign_data(fleet, owner, victim)
    expect(victim.property(UNIT, "ExecMainStatus") == "78", f"exit {victim.property(UNIT, 'ExecMainStatus')}")
    output = fleet.journal_entries(victim, started_at, FOREIGN_DATA)
    expect(
        output and all(name in output[0]["COVEY_ERROR"] for name in (victim.name, owner.name)),
        f"the error does not name both hosts: {output}")
    invariants.expect_journal_documented(victim, f"MESSAGE_ID={FOREIGN_DATA}")
    restore_own_data(victim)
    expect_settled(testbed)
    print(output[0]["COVEY_ERROR"].split(". ")[0])


@pytest.mark.thorough
def test_an_old_copy_of_the_data_does_not_vote(testbed):
    fleet, started_at = testbed.cluster, time.time()
    old = fleet.followers()[0]
    since = restart_on_old_data(testbed, old)
    until(lambda: fleet.journal_entries(old, started_at, DATA_LOST), 30, f"{old.name} does not notice that its data is old")
    expect_settled(testbed)
    testbed.writer.wait_for_more()
    print(f"longest write gap {testbed.writer.longest_gap(since, time.monotonic()):.2f} s")


@pytest.mark.qualify("drills-hosts")
def test_records_of_an_agent_are_deleted(testbed):
    """The records are recreated. The member is not restarted, and doctor does not advise moving its data."""
    fleet = testbed.cluster
    host = fleet.followers()[0]
    process = host.property(UNIT, "MainPID")
    host.run(["systemctl", "stop", "covey-agent.service"])
    # Keep the audit log, because `covey op audit --verify` would rightly report its loss.
    host.run(["rm", f"{AGENT_STATE}/record", f"{AGENT_STATE}/promise", f"{DATA}.identity.json"])
    host.run(["systemctl", "start", "covey-agent.service"])
    fleet.wait_for_agent(host)
    until(lambda: host.run(["test", "-s", f"{AGENT_STATE}/record"], check=False).returncode == 0, 30, "the record is not restored")
    output = fleet.operate("doctor", status=(0, 1))
    expect("away" not in output and f"mv {DATA}" not in output, f"doctor advises to move live data:\n{output}")
    expect_settled(testbed)
    expect(host.property(UNIT, "MainPID") == process, f"{host.name}: the member was restarted")


@pytest.mark.qualify("drills-hosts")
def test_a_host_is_reinstalled(testbed):
    """A host is reinstalled with the same name and address and an empty disk. `apply` rebuilds its member, after confirmation. The
    host's audit log starts over."""
    fleet = testbed.cluster
    host = fleet.followers()[0]
    fleet.operate("op", "audit", "--verify")
    wipe(host)
    fleet.install_on(host)
    fleet.enroll(host)
    output = fleet.operate("apply", status=3)
    expect(f"REMOVES member {host.name}" in output and "--yes" in output, f"apply does not ask for confirmation:\n{output}")
    since = time.monotonic()
    output = fleet.operate("apply", "--yes")
    expect("can lose 0" in output, f"the output does not report the reduced fault tolerance:\n{output}")
    took = time.monotonic() - since
    output = fleet.operate("op", "audit", "--verify")
    expect("the host was enrolled again" in output, f"audit --verify does not report the missing records:\n{output}")
    expect_settled(testbed)
    print(f"{took:.1f} s")


@pytest.mark.qualify("drills-hosts")
def test_no_member_is_removed_while_a_remaining_one_is_partitioned(testbed):
    """A remaining member is reachable by the operator but not by its peers. Only the members' own peer connectivity reveals this."""
    fleet, new = testbed.cluster, testbed.cluster.spare
    cut, old = fleet.followers()
    command = fleet.start_command("member", "replace", old.name, new.name, "--yes", "--catch-up-timeout", "10s")
    command.wait_for(r"\[ok \] \d+/\d+ prepare ")
    cut.partition([host for host in fleet.all_hosts if host is not cut])
    output = command.finish(status=(1, 3, 4))
    kept = fleet.find_member(old, [fleet.leader([old, *fleet.others(old, cut)])])
    cut.heal()
    expect(kept == {"learner": False}, f"{old.name} was removed although {cut.name} was cut off:\n{output}")
    fleet.wait_healthy()
    if "covey op abort" in output:
        fleet.operate("op", "abort", "--yes")
    expect_settled(testbed)
    print(output.strip().splitlines()[-1][:200])
