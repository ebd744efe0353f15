"""Records what an operator sees during a bootstrap, a replacement and a failure."""

import pytest

from drills.cluster import UNIT
from drills.fleet import AGENT
from drills.invariants import HEALTH
from drills.suites import TRANSCRIPTS, runs_on, under_load
from drills.transcripts import Page, journal
from systemdlab.processes import until

pytestmark = runs_on(TRANSCRIPTS)

REMOVED = "9f30512ff8ad4c04acb533b433d0acc0"


@pytest.mark.usefixtures("enrolled")
def test_a_bootstrap(testbed, options):
    fleet = testbed.cluster
    page = Page(fleet, options.transcripts, "A bootstrap", "Three bare hosts with the package and enrolled agents, and a spare.")
    page.block("$", "cat cluster.yaml", fleet.inventory.read_text(), 0)
    page.covey("host", "preflight")
    page.covey("apply", "--dry-run")
    page.paragraph("`covey apply` creates the cluster, and verifies that it works before reporting success.")
    page.covey("apply")
    fleet.is_bootstrapped = True
    page.paragraph("A second `covey apply` finds nothing to do.")
    page.covey("apply")
    fleet.wait_healthy()
    leader = fleet.leader()
    until(lambda: "HEALTHY" in leader.property(AGENT, "StatusText"), 60, "the agent does not report the cluster as healthy")
    fleet.wait_status_healthy()
    page.covey("status")
    page.covey("certs", "ls")
    page.paragraph("On a host, `systemctl` shows the state of its member and its agent.")
    page.on_host(leader, "systemctl", "status", "--no-pager", "-n", "0", UNIT)
    page.on_host(leader, "systemctl", "status", "--no-pager", "-n", "0", AGENT)
    page.on_host(leader, "systemctl", "is-failed", UNIT)
    page.on_host(leader, "systemctl", "--failed", "--no-pager")
    page.paragraph("The agent's journal records each step, with an explanation.")
    operation = fleet.operate("op", "ls").splitlines()[1].split()[0]
    page.on_host(leader, "journalctl", "--no-pager", "-o", "short", f"COVEY_OP={operation}")
    page.on_host(leader, "journalctl", "--no-pager", "-x", "-n", "1", "-o", "short", f"COVEY_OP={operation}")
    journal(page, leader, f"COVEY_OP={operation}", head=2)
    page.covey("op", "show")
    page.write("bootstrap")


@under_load
def test_a_replacement(testbed, options):
    fleet = testbed.cluster
    old, new = fleet.leader(), fleet.spare
    page = Page(
        fleet, options.transcripts, "A replacement",
        f"The leader, {old.name}, is replaced by the spare, {new.name}, while clients write.")
    page.covey("member", "replace", old.name, new.name, "--dry-run")
    page.covey("member", "replace", old.name, new.name, "--yes")
    page.paragraph("The command has updated the inventory file.")
    page.block("$", "cat cluster.yaml", fleet.inventory.read_text(), 0)
    fleet.set_members(*fleet.others(old), new)
    page.covey("status")
    page.paragraph(f"On {old.name} the server is stopped, and its data is quarantined.")
    page.on_host(old, "systemctl", "status", "--no-pager", "-n", "3", UNIT)
    page.covey("quarantine", "ls")
    page.paragraph(f"{new.name} is serving.")
    page.on_host(new, "systemctl", "status", "--no-pager", "-n", "3", UNIT)
    page.write("replacement")


@under_load
def test_a_failure(testbed, options):
    fleet = testbed.cluster
    dead, lost = fleet.followers()
    survivor, spare = fleet.others(dead, lost)[0], fleet.spare
    page = Page(
        fleet, options.transcripts, "A failure",
        f"{dead.name} is dead and is replaced by {spare.name}. In the middle of the replacement {lost.name} fails as well.")
    dead.power_loss(lose_unsynced=True, silent=False)
    until(lambda: "AT-RISK" in fleet.operate("status", status=range(16)), 60, f"status does not report that {dead.name} is missing")
    page.covey("status", status=12)
    page.paragraph("Removing a member needs confirmation.")
    page.covey("member", "replace", dead.name, spare.name, status=3)
    page.paragraph(
        f"The operator confirms the plan. Just after {dead.name} has been removed, {lost.name} fails.")
    args = ["member", "replace", dead.name, spare.name, "--yes"]
    command = fleet.start_command(*args)
    command.wait_for(rf"\[ok \] \d/\d remove {dead.name}")
    lost.power_loss(lose_unsynced=True, silent=False)
    page.block("$", f"covey {' '.join(args)}", command.finish(4), 4)
    page.covey("status", status=13)
    page.covey("doctor", status=1)
    page.paragraph(f"On {survivor.name}, the only remaining member:")
    survivor.run(["systemctl", "start", HEALTH], check=False)
    page.on_host(survivor, "systemctl", "is-failed", HEALTH)
    page.on_host(survivor, "systemctl", "--failed", "--no-pager")
    page.on_host(survivor, "systemctl", "status", "--no-pager", "-n", "4", UNIT)
    page.on_host(survivor, "systemctl", "status", "--no-pager", "-n", "8", HEALTH)
    page.on_host(survivor, "journalctl", "--no-pager", "-x", "-n", "1", "-p", "warning", "-o", "short", f"--unit={UNIT}")
    page.covey("op", "resume", status=3)
    page.paragraph(f"{lost.name} has power again, and the operation continues where it stopped.")
    lost.boot()
    fleet.wait_for_agent(lost)
    fleet.leader([survivor, lost])
    until(lambda: fleet.statuses()[lost.name], 30, f"{lost.name} does not come back")
    page.covey("op", "resume", "--yes")
    fleet.set_members(survivor, lost, spare)
    page.covey("status")
    survivor.run(["systemctl", "start", HEALTH], check=False)
    page.on_host(survivor, "systemctl", "is-failed", HEALTH)
    page.paragraph(f"{dead.name} has power again, too. It learns from the others that it is no longer a member, and stays down.")
    dead.boot()
    fleet.operate("apply", "--yes")
    until(lambda: dead.property(UNIT, "ActiveState") in ("inactive", "failed"), 30, "the member that was declared dead serves again")
    page.on_host(dead, "systemctl", "status", "--no-pager", "-n", "4", UNIT)
    page.on_host(dead, "journalctl", "--no-pager", "-x", "-n", "1", "-o", "short", f"MESSAGE_ID={REMOVED}")
    page.on_host(dead, "systemctl", "--failed", "--no-pager")
    page.write("failure")
    fleet.wait_status_healthy()
