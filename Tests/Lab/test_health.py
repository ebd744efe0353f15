"""Each fault must show on every surface of every member's host, with the verdict and the cause that the operator sees."""

import contextlib
import json
import os
import re
import signal
import time
import urllib.request

import pytest

from drills.cluster import NAME, UNIT
from drills.damage import FINDING_BEGAN, FINDING_ENDED, skewed_clock
from drills.fleet import AGENT
from drills.invariants import HEALTH, wait_for_status_text
from drills.suites import FLEET, runs_on
from harness.checks import expect
from systemdlab.processes import find_descendant, until

pytestmark = [runs_on(FLEET), pytest.mark.usefixtures("cluster")]
LEVELS = ["HEALTHY", "DEGRADED", "AT-RISK", "NO-QUORUM", "UNKNOWN"]
PRIORITIES = {"DEGRADED": "4", "AT-RISK": "3", "NO-QUORUM": "2"}
NOBODY = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]
ANY_VERDICT = (0, 11, 12, 13, 14)


@contextlib.contextmanager
def authentication_off(fleet, host):
    fleet.control("auth", "disable")
    yield "DEGRADED", "auth.off"
    fleet.operate("apply", "--yes")


@contextlib.contextmanager
def agent_stopped(fleet, host):
    host.run(["systemctl", "stop", AGENT])
    yield "DEGRADED", "agent.unreachable"
    host.run(["systemctl", "start", AGENT])


@contextlib.contextmanager
def operation_abandoned(fleet, host):
    command = fleet.start_command("restart", "--yes", "--soak", "10m")
    until(lambda: " open " in fleet.operate("op", "ls"), 60, "the operation does not begin")
    os.kill(find_descendant(command.process.pid), signal.SIGKILL)
    yield "DEGRADED", "operation.open"
    fleet.operate("op", "abort", "--yes")


@contextlib.contextmanager
def foreign_learner(fleet, host):
    add = ["member", "add", "foreign", "--learner", f"--peer-urls=https://{fleet.spare.address}:12380"]
    fleet.control(*add)
    yield "DEGRADED", "membership.unrecorded"
    fleet.operate("apply", "--yes")


@contextlib.contextmanager
def clock_ahead(fleet, host):
    with skewed_clock(fleet, host, 600):
        yield "DEGRADED", "clock.skew"


@contextlib.contextmanager
def server_stopped(fleet, host):
    host.run(["systemctl", "stop", UNIT])
    yield "AT-RISK", "unit.stopped"
    fleet.operate("apply")


@contextlib.contextmanager
def two_servers_stopped(fleet, host):
    for follower in fleet.followers():
        follower.run(["systemctl", "stop", UNIT])
    yield "NO-QUORUM", "unit.stopped"
    fleet.operate("apply")


def verdict(output):
    """Returns the level and the codes of the findings in the JSON of `covey status`."""
    status = json.loads(output)
    return status["level"], {finding["code"] for finding in status["findings"]}


def entries(host, since, *matches):
    lines = host.text("journalctl", "--no-pager", "-o", "json", f"--since=@{since:.3f}", *matches).splitlines()
    return [json.loads(line) for line in lines if line.startswith("{")]


def has_failed(host):
    return HEALTH in host.text("systemctl", "--failed", "--plain", "--no-legend")


def expect_on_all_surfaces(host, since, level, code):
    def status(*user):
        return verdict(host.run([*user, "covey", "status", "-o", "json"], check=False).stdout)

    wait_for_status_text(host, AGENT, f"cluster {level} ")
    until(lambda: status(*NOBODY) == (level, {code}), 30, f"{host.name}: a local user does not see {code}")
    expect(status() == (level, {code}), f"{host.name}: root sees {status()}")
    # The agent starts the unit, which would otherwise wait a minute for its timer.
    until(lambda: has_failed(host), 15, f"{host.name}: {HEALTH} has not failed")

    page = urllib.request.urlopen(f"http://{host.address}:2377/metrics", timeout=5).read().decode()
    for series in ("covey_cluster_health{", f'covey_cluster_finding{{cluster="{NAME}",code="{code}"'):
        expect(re.search(rf"(?m)^{re.escape(series)}.* {LEVELS.index(level)}$", page), f"{host.name}: {series} is not {level}")

    match = [f"MESSAGE_ID={FINDING_BEGAN}", f"COVEY_CODE={code}", f"COVEY_LEVEL={level}"]
    entry = until(lambda: entries(host, since, *match), 10, f"{host.name} does not log {code}")[-1]
    expect(entry["PRIORITY"] == PRIORITIES[level], f"{host.name}: the priority of {code} is {entry['PRIORITY']}")
    explained = host.text("journalctl", "--no-pager", "-x", f"--since=@{since:.3f}", *match)
    expect(f"Remedy: {entry['COVEY_REMEDY']}" in explained, f"{host.name}: the journal gives no remedy:\n{explained}")


def expect_without_agent(host, level, code):
    expect(verdict(host.run(["covey", "status", "-o", "json"], check=False).stdout) == (level, {code}), f"{host.name}: root differs")
    output = host.run([*NOBODY, "covey", "status"], check=False)
    expect(output.returncode == 14, f"{host.name}: a local user sees the report of a stopped agent:\n{output.stdout}")
    host.run(["systemctl", "start", HEALTH], check=False)
    expect(has_failed(host) and host.property(HEALTH, "ExecMainStatus") == "11", f"{host.name}: {HEALTH} does not report {level}")


def wait_until_quiet(fleet):
    fleet.wait_status_healthy()
    for host in fleet.hosts:
        wait_for_status_text(host, AGENT, "cluster HEALTHY ")
        until(lambda host=host: not has_failed(host), 15, f"{host.name}: {HEALTH} has not recovered")


QUALIFY = pytest.mark.qualify("drills-health")


@pytest.mark.parametrize("fault", [
    agent_stopped,
    *(pytest.param(fault, marks=QUALIFY) for fault in (
        authentication_off, operation_abandoned, foreign_learner, clock_ahead, server_stopped, two_servers_stopped))])
def test_all_surfaces_report_the_fault(testbed, fault):
    fleet = testbed.cluster
    wait_until_quiet(fleet)
    faulty, since = fleet.followers()[0], time.time()
    with fault(fleet, faulty) as (level, code):
        until(
            lambda: verdict(fleet.operate("status", "-o", "json", status=ANY_VERDICT)) == (level, {code}), 40,
            f"the operator does not see {level} with {code}")
        observers = [host for host in fleet.hosts if host.property(AGENT, "ActiveState") == "active"]
        for host in observers:
            expect_on_all_surfaces(host, since, level, code)
        if faulty not in observers:
            expect_without_agent(faulty, level, code)
    wait_until_quiet(fleet)
    for host in fleet.others(faulty):
        expect(entries(host, since, f"MESSAGE_ID={FINDING_ENDED}", f"COVEY_CODE={code}"), f"{host.name} does not log the end of {code}")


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
