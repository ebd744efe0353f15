"""What the agents do without an operator, under a steady writer."""

import time

import pytest

from drills import invariants
from drills.cluster import UNIT
from drills.fleet import AGENT
from drills.gaps import longest_gap_summary
from drills.reboots import one_at_a_time
from drills.suites import FLEET, runs_on, under_load
from harness.checks import expect
from systemdlab.processes import start_time, until

pytestmark = [runs_on(FLEET), under_load]


def set_policy(fleet, *settings):
    fleet.settings = settings
    fleet.write_inventory()
    fleet.operate("apply", "--yes")


@pytest.mark.thorough
def test_hosts_that_reboot_at_once_take_turns(testbed):
    fleet, started_at = testbed.cluster, time.monotonic()
    for host in fleet.hosts:
        until(lambda: "Covey" in host.text("systemd-inhibit", "--list"), 30, f"the agent on {host.name} holds no inhibitor")
    with one_at_a_time(fleet.hosts, UNIT):
        for host, init_pid in [(host, host.reboot()) for host in fleet.hosts]:
            host.wait_rebooted(init_pid)
        fleet.wait_status_healthy()
    print(longest_gap_summary(testbed, started_at))


@pytest.mark.qualify("drills-hosts")
def test_a_reboot_waits_for_a_drained_host(testbed):
    fleet = testbed.cluster
    drained, waiting = fleet.leader(), fleet.followers()[0]
    fleet.operate("host", "drain", drained.name)
    init_pid = waiting.init_pid()
    waiting.run(["reboot"])
    invariants.wait_for_status_text(waiting, AGENT, f"waits for {drained.name}")
    waiting.run(["systemctl", "restart", AGENT])
    waiting.run(["systemctl", "kill", "--signal=KILL", AGENT])
    until(lambda: waiting.property(AGENT, "NRestarts") == "1", 30, "the agent is not restarted")
    fleet.wait_for_agent(waiting)
    fleet.operate("host", "reboot", drained.name)
    expect(start_time(init_pid) is not None, f"{waiting.name} has rebooted although the quorum needs it")
    fleet.operate("apply", status=(0, 1, 3, 4))
    waiting.wait_rebooted(init_pid)
    fleet.wait_status_healthy()
    leader = fleet.leader()
    init_pid = leader.init_pid()
    fleet.operate("host", "reboot", leader.name)
    expect(start_time(init_pid) is None, f"{leader.name} has not rebooted")


@pytest.mark.qualify("drills-hosts")
def test_a_short_partition_changes_nothing(testbed):
    fleet = testbed.cluster
    set_policy(fleet, "policy: {quietTime: 2s, autoReplace: on, replaceAfter: 40s}")
    fleet.operate("certs", "distribute-cas")
    isolated = fleet.leader()
    witness = fleet.others(isolated)[0]
    before = fleet.membership(witness)
    isolated.partition(fleet.others(isolated))
    invariants.wait_for_status_text(witness, AGENT, f"will replace {isolated.name} unless")
    isolated.heal()
    until(lambda: "unless it returns" not in witness.property(AGENT, "StatusText"), 30, "the member is still suspected")
    expect(fleet.membership(witness) == before, "a short partition has changed the membership")
    set_policy(fleet)
