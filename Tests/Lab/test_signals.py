"""Signals that hooks and people send to Covey's units."""

import time

from drills.cluster import UNIT
from drills.fleet import AGENT
from drills.suites import FLEET, UPSTREAM, runs_on, under_load
from systemdlab.processes import until

pytestmark = under_load


def main_pids(hosts):
    return {(host, unit): host.property(unit, "MainPID") for host in hosts for unit in (UNIT, AGENT)}


@runs_on(FLEET)
def test_a_hook_reloads_all_hosts_at_once(testbed):
    fleet = testbed.cluster
    before = main_pids(fleet.hosts)
    for command in (["kill", "--signal=HUP"], ["reload"]):
        since = time.time()
        for host in fleet.hosts:
            host.run(["systemctl", *command, UNIT, AGENT])
        for host, unit in before:
            until(
                lambda: "certificates were reloaded" in host.text("journalctl", f"--since=@{since:.3f}", f"--unit={unit}"), 10,
                f"{unit} on {host.name} does not reload")
        testbed.writer.wait_for_more()
        assert main_pids(fleet.hosts) == before


@runs_on(*UPSTREAM)
def test_a_reload_does_not_end_etcd(testbed):
    fleet = testbed.cluster
    before = main_pids(fleet.hosts)
    for host in fleet.hosts:
        host.run(["systemctl", "reload", UNIT, AGENT])
    testbed.writer.wait_for_more()
    assert main_pids(fleet.hosts) == before


@runs_on(FLEET, *UPSTREAM)
def test_a_process_returns_after_a_stray_signal(testbed):
    host = testbed.cluster.followers()[0]
    before = main_pids([host])
    host.run(["kill", "-TERM", *before.values()])
    for (_, unit), pid in before.items():
        until(lambda: host.property(unit, "MainPID") not in ("0", pid), 15, f"{unit} is not restarted")
    testbed.cluster.wait_healthy()
    testbed.cluster.wait_for_agent(host)
