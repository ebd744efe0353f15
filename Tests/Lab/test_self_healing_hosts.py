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
    fleet.operate("apply", status=(0, 1, 3))
    waiting.wait_rebooted(init_pid)
    fleet.wait_status_healthy()
    leader = fleet.leader()
    init_pid = leader.init_pid()
    fleet.operate("host", "reboot", leader.name)
    expect(start_time(init_pid) is None, f"{leader.name} has not rebooted")


@pytest.mark.qualify("drills-hosts")
def test_a_short_partition_changes_nothing_and_a_dead_host_is_replaced(testbed):
    fleet = testbed.cluster
    set_policy(fleet, "policy: {quietTime: 2s, autoReplace: on, replaceAfter: 40s}")
    fleet.operate("ca", "distribute")
    dead = fleet.leader()
    witness = fleet.others(dead)[0]
    before = fleet.membership(witness)
    dead.partition(fleet.others(dead))
    invariants.wait_for_status_text(witness, AGENT, f"{dead.name} is replaced unless")
    dead.heal()
    until(lambda: "is replaced unless" not in witness.property(AGENT, "StatusText"), 30, "the member is still suspected")
    expect(fleet.membership(witness) == before, "a short partition has changed the membership")

    def voters():
        return [member["name"] for member in fleet.membership(witness)["members"] if member["wasStarted"]]

    started_at = time.monotonic()
    dead.power_loss()
    until(lambda: dead.name not in voters() and len(voters()) == 3, 60, f"{dead.name} is not replaced", pause=0.5)
    print(f"replaced {time.monotonic() - started_at - 40:.1f} s after the grace period, {longest_gap_summary(testbed, started_at)}")
    dead.boot()
    until(lambda: dead.property(UNIT, "LoadState") == "masked", 30, "the server of the returning host is not fenced")
    fleet.operate("pull")
    fleet.wait_status_healthy()
    fleet.set_members(*map(fleet.host, voters()))
    set_policy(fleet)


@pytest.mark.qualify("drills-hosts")
def test_a_store_that_is_full_of_history_recovers(testbed):
    fleet, storage = testbed.cluster, testbed.cluster.storage

    def set_storage(text):
        fleet.storage = text
        fleet.write_inventory()
        fleet.operate("apply", "--soak", "0s")

    set_storage(storage.replace("256MiB", "32MiB"))
    client, started_at = fleet.client(fleet.leader(), timeout=10), time.monotonic()
    with pytest.raises((OSError, ValueError), match="space exceeded"):
        for _ in range(200):
            client.put(b"history", bytes(500_000))
    testbed.writer.wait_for_more()
    fleet.wait_status_healthy()
    print(longest_gap_summary(testbed, started_at))
    set_storage(storage)
