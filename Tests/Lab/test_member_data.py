"""Data belongs to one member on one host. These drills copy it between hosts, restore an old copy, or delete it or its records."""

import time

from systemdlab.processes import until

from . import bootstrap, invariants
from .suites import FLEET, expect
from .cluster import NAME, UNIT

drill = FLEET.drill
DATA = f"/var/lib/covey/{NAME}"
FOREIGN = "3b0d5f5f7c0d4d3f9f2c8a54e1b7c6d2"
LOST = "e4c1d1b9f0a8475f8f2d6b3a7c5e9d10"


def expect_settled(stage):
    stage.cluster.wait_healthy()
    expect("Nothing to do" in stage.cluster.operate("apply"), "apply is not a no-op")


def give_data_of(fleet, owner, victim):
    """Starts `victim` on a copy of the data of `owner`. Only one member is stopped at a time, so the cluster keeps its quorum."""
    archive, there = fleet.directory / "member.tar", "/var/tmp/member.tar"
    owner.run(["systemctl", "stop", UNIT])
    owner.run(["tar", "-C", DATA, "-Scf", there, "member"])
    owner.run(["systemctl", "start", UNIT])
    owner.get(there, archive)
    fleet.wait_healthy()
    victim.run(["systemctl", "stop", UNIT])
    victim.run(["mv", f"{DATA}/member", f"{DATA}/own"])
    victim.put(archive, there)
    victim.run(["tar", "-C", DATA, "-xf", there])
    owner.run(["rm", there])
    victim.run(["rm", there])
    archive.unlink()
    victim.run(["systemctl", "start", "--no-block", UNIT])
    until(lambda: victim.property(UNIT, "ActiveState") == "failed", 30, f"{victim.name} does not refuse the data of {owner.name}")


def give_back_data(victim):
    victim.run(["rm", "-rf", f"{DATA}/member"])
    victim.run(["mv", f"{DATA}/own", f"{DATA}/member"])
    victim.run(["systemctl", "start", UNIT])


def return_to_old_copy(stage, old):
    """Restarts a member on an older copy of its data, as after a file-level restore. Returns the time of the restart."""
    fleet = stage.cluster
    old.run(["systemctl", "stop", UNIT])
    old.run(["cp", "-a", f"{DATA}/member", f"{DATA}/copy"])
    old.run(["systemctl", "start", UNIT])
    fleet.wait_healthy()
    stage.writer.wait_for_more()
    old.run(["systemctl", "kill", "-s", "KILL", UNIT])
    old.run(["systemctl", "stop", UNIT])
    old.run(["rm", "-rf", f"{DATA}/member"])
    old.run(["mv", f"{DATA}/copy", f"{DATA}/member"])
    since = time.monotonic()
    old.run(["systemctl", "start", "--no-block", UNIT])
    return since


@drill()
def a_member_does_not_start_on_the_data_of_another(stage):
    """The member refuses to start, and systemd does not keep restarting it."""
    fleet, begun = stage.cluster, time.time()
    victim, owner = fleet.followers()
    give_data_of(fleet, owner, victim)
    expect(victim.property(UNIT, "ExecMainStatus") == "78", f"exit {victim.property(UNIT, 'ExecMainStatus')}")
    output = fleet.journal_entries(victim, begun, FOREIGN)
    expect(
        output and all(name in output[0]["COVEY_ERROR"] for name in (victim.name, owner.name)),
        f"the error does not name both hosts: {output}")
    invariants.expect_journal_documented(victim, f"MESSAGE_ID={FOREIGN}")
    give_back_data(victim)
    expect_settled(stage)
    return output[0]["COVEY_ERROR"].split(". ")[0]


@drill()
def an_old_copy_of_the_data_does_not_vote(stage):
    fleet, begun = stage.cluster, time.time()
    old = fleet.followers()[0]
    since = return_to_old_copy(stage, old)
    until(lambda: fleet.journal_entries(old, begun, LOST), 30, f"{old.name} does not notice that its data is old")
    expect_settled(stage)
    stage.writer.wait_for_more()
    return f"without an acknowledged write at most {stage.writer.longest_gap(since, time.monotonic()):.2f} s"


@drill()
def records_of_an_agent_are_deleted(stage):
    """The records are recreated. The member is not restarted, and doctor does not advise moving its data."""
    fleet = stage.cluster
    host = fleet.followers()[0]
    process = host.property(UNIT, "MainPID")
    host.run(["systemctl", "stop", "covey-agent.service"])
    # Keep the audit log, because `covey audit --verify` would rightly report its loss.
    host.run(["rm", f"/var/lib/covey-agent/{NAME}/ledger.json", f"{DATA}.identity.json"])
    host.run(["systemctl", "start", "covey-agent.service"])
    fleet.wait_for_agent(host)
    output = fleet.operate("doctor", status=(0, 1))
    expect("away" not in output and f"mv {DATA}" not in output, f"doctor advises to move live data:\n{output}")
    expect_settled(stage)
    expect(host.property(UNIT, "MainPID") == process, f"{host.name}: the member was restarted")


@drill()
def a_host_is_reinstalled(stage):
    """A host is reinstalled with the same name and address and an empty disk. `apply` refuses and names the command to run. The host's
    audit log starts over."""
    fleet = stage.cluster
    host = fleet.followers()[0]
    fleet.operate("audit", "--verify")
    bootstrap.wipe(host)
    bootstrap.install(fleet, host)
    fleet.enroll(host)
    output = fleet.operate("apply", status=3)
    expect(f"covey member rebuild {host.name}" in output, f"apply does not suggest member rebuild:\n{output}")
    since = time.monotonic()
    output = fleet.operate("member", "rebuild", host.name)
    expect("can lose 0" in output, f"the output does not report the reduced fault tolerance:\n{output}")
    took = time.monotonic() - since
    output = fleet.operate("audit", "--verify")
    expect("the host was enrolled again" in output, f"audit --verify does not report the missing records:\n{output}")
    expect_settled(stage)
    return f"{took:.1f} s"


@drill()
def no_member_is_removed_while_a_remaining_one_is_partitioned(stage):
    """A remaining member is reachable by the operator but not by its peers. Only the members' own peer connectivity reveals this."""
    fleet, new = stage.cluster, stage.cluster.spare
    cut, old = fleet.followers()
    command = fleet.begin("member", "replace", old.name, new.name, "--catch-up-timeout", "10s")
    command.wait_for(r"\[ok \] \d+/\d+ prepare ")
    cut.partition([host for host in fleet.all_hosts if host is not cut])
    output = command.end(status=(1, 3, 4))
    kept = fleet.listed(old, [fleet.leader([old, *fleet.others(old, cut)])])
    cut.heal()
    expect(kept == {"learner": False}, f"{old.name} was removed although {cut.name} was cut off:\n{output}")
    fleet.wait_healthy()
    if "covey op abort" in output:
        fleet.operate("op", "abort")
    expect_settled(stage)
    return output.strip().splitlines()[-1][:200]
