"""The health unit and the agent's report on a host. Tests/Lifecycle/test_findings.py has the table of faults."""

import json
import os
import time

import pytest

from drills.cluster import UNIT
from drills.damage import FINDING_BEGAN, FINDING_ENDED
from drills.fleet import AGENT
from drills.invariants import HEALTH, wait_for_status_text
from drills.suites import FLEET, runs_on
from harness.checks import expect
from systemdlab.processes import until

pytestmark = [runs_on(FLEET), pytest.mark.usefixtures("cluster")]
NOBODY = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]
QUALIFY = pytest.mark.qualify("drills-hosts")


def entries(host, since, *matches):
    lines = host.text("journalctl", "--no-pager", "-o", "json", f"--since=@{since:.3f}", *matches).splitlines()
    return [json.loads(line) for line in lines if line.startswith("{")]


def has_failed(host):
    return HEALTH in host.text("systemctl", "--failed", "--plain", "--no-legend")


def wait_until_quiet(fleet):
    fleet.wait_status_healthy()
    for host in fleet.hosts:
        wait_for_status_text(host, AGENT, "cluster HEALTHY ")
        until(lambda host=host: not has_failed(host), 15, f"{host.name}: {HEALTH} has not recovered")


def test_the_other_hosts_report_a_stopped_agent(testbed):
    fleet = testbed.cluster
    wait_until_quiet(fleet)
    faulty, since = fleet.followers()[0], time.time()
    faulty.run(["systemctl", "stop", AGENT])
    for host in fleet.others(faulty):
        wait_for_status_text(host, AGENT, "cluster DEGRADED ", f"the agent on {faulty.name} is unreachable")
        until(lambda host=host: has_failed(host), 15, f"{host.name}: {HEALTH} has not failed")
        output = host.run([*NOBODY, "covey", "status"], check=False).stdout
        expect("[agent.unreachable]" in output, f"{host.name}: a local user does not see the finding:\n{output}")
    faulty.run(["systemctl", "start", AGENT])
    wait_until_quiet(fleet)
    for host in fleet.others(faulty):
        for message in (FINDING_BEGAN, FINDING_ENDED):
            expect(entries(host, since, f"MESSAGE_ID={message}", "COVEY_CODE=agent.unreachable"), f"{host.name} does not log {message}")


@QUALIFY
def test_members_that_no_client_can_reach_are_not_healthy(testbed):
    fleet = testbed.cluster
    for host in fleet.hosts:
        host.close_port(2379)
    for host in fleet.hosts:
        wait_for_status_text(host, AGENT, "cluster UNKNOWN ", "the client port of every member")
    expect("[cluster.unreachable]" in fleet.operate("status", status=14), "the operator does not see the finding")
    for host in fleet.hosts:
        host.heal()
    wait_until_quiet(fleet)


@QUALIFY
def test_a_server_that_refuses_new_connections_is_not_healthy(testbed):
    fleet = testbed.cluster
    faulty = fleet.followers()[0]
    pid = faulty.property(UNIT, "MainPID")
    faulty.run(["setpriv", "--reuid=covey", "--regid=covey", "--clear-groups", "prlimit", "--pid", pid, "--nofile=20:"])
    for host in fleet.hosts:
        wait_for_status_text(host, AGENT, "cluster AT-RISK ", f"{faulty.name}: its server is running out of its 20 file descriptors")
    expect(faulty.property(UNIT, "MainPID") == pid, "the server has been restarted")
    faulty.run(["systemctl", "restart", UNIT])
    wait_until_quiet(fleet)


@QUALIFY
def test_a_host_that_loses_large_packets_does_not_deny_the_quorum(testbed):
    fleet = testbed.cluster
    wait_until_quiet(fleet)
    faulty, leader, since = fleet.followers()[0], fleet.leader(), time.time()
    faulty.drop_large_packets()
    put = fleet.ctl_args("put", "large", os.urandom(4096).hex())
    put[2] = f"--endpoints=https://{leader.address}:2379"
    fleet.lab.operator(put)
    wait_for_status_text(faulty, AGENT, "cluster UNKNOWN 0/3")
    expect(not entries(faulty, since, "COVEY_LEVEL=NO-QUORUM"), "it has reported NO-QUORUM")
    faulty.heal()
    wait_until_quiet(fleet)


@QUALIFY
def test_a_host_whose_connections_are_rejected_does_not_deny_the_quorum(testbed):
    fleet = testbed.cluster
    wait_until_quiet(fleet)
    faulty, since = fleet.followers()[0], time.time()
    faulty.reject(fleet.others(faulty))
    wait_for_status_text(faulty, AGENT, "cluster UNKNOWN 0/3")
    expect(not entries(faulty, since, "COVEY_LEVEL=NO-QUORUM"), "it has reported NO-QUORUM")
    faulty.heal()
    wait_until_quiet(fleet)


@QUALIFY
def test_a_health_check_that_passes_logs_nothing(testbed):
    fleet = testbed.cluster
    wait_until_quiet(fleet)
    host, since = fleet.hosts[0], time.time()
    host.run(["systemctl", "start", HEALTH])
    host.run(["journalctl", "--sync"])
    logged = [entry["MESSAGE"] for entry in entries(host, since, f"--unit={HEALTH}")]
    expect(not logged, f"{HEALTH} has logged {logged}")


@QUALIFY
def test_a_killed_server_is_not_blamed_on_its_last_message(testbed):
    fleet = testbed.cluster
    host, drop_in = fleet.followers()[0], f"/etc/systemd/system/{UNIT}.d/95-drill.conf"
    host.run(["sh", "-c", f"printf '[Service]\\nRestart=no\\n' > {drop_in}; systemctl daemon-reload; systemctl kill -s KILL {UNIT}"])
    until(lambda: host.property(UNIT, "ActiveState") == "failed", 10, "the server has not ended")
    output = fleet.operate("status", status=12)
    expect("failed (killed by signal 9)\n" in output, f"the signal is not named:\n{output}")
    host.run(["sh", "-c", f"rm {drop_in}; systemctl daemon-reload"])
    fleet.operate("apply")
