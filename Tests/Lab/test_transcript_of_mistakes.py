"""Generates the transcript of what `systemctl` and `journalctl -x` show on a host after each of twelve mistakes."""

import time

from drills.cluster import CONFIG, DATA, UNIT
from drills.damage import (
    DATA_LOST, FOREIGN_DATA, FINDING_BEGAN, crash_repeatedly, restart_on_old_data, restore_own_data, start_on_foreign_data)
from drills.expiry import MANUAL_RENEWAL, expire
from drills.fleet import AGENT
from drills.invariants import HEALTH, wait_for_status_text
from drills.suites import TRANSCRIPTS, runs_on, under_load
from drills.transcripts import Page
from systemdlab.processes import until

pytestmark = runs_on(TRANSCRIPTS)

HOST_DRIFT = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a18"
NO_LEADER = "5adc568ed7704cb590d33c6ba1222620"
UNREACHABLE = "6df7ee08f2604423a6f4dda942bbee5e"

# Each generator makes its mistake, yields (host, unit, message ID, remedy), and then repairs it. Its docstring is the section title.


def edited_configuration(testbed, host):
    """`server.yaml` was edited on {host}, and the server has not been restarted."""
    host.run(["sed", "-i", "s/^snapshot-count: .*/snapshot-count: 7/", f"{CONFIG}/server.yaml"])
    yield host, AGENT, HOST_DRIFT, "covey apply"
    testbed.cluster.operate("apply")


def masked_unit(testbed, host):
    """The server on {host} was stopped and masked."""
    host.run(["systemctl", "mask", "--now", UNIT])
    yield host, AGENT, HOST_DRIFT, "covey apply"
    testbed.cluster.operate("apply")


def deleted_certificate(testbed, host):
    """The server certificate and key of {host} were deleted, and automatic renewal is off."""
    with testbed.cluster.applied(MANUAL_RENEWAL):
        host.run(["sh", "-c", f"rm {CONFIG}/tls/server.*"])
        yield host, AGENT, HOST_DRIFT, "covey apply"
        testbed.cluster.operate("apply")


def expired_certificates(testbed, host):
    """The certificates of {host} expired yesterday, because automatic renewal is off, and its server was restarted."""
    with testbed.cluster.applied(MANUAL_RENEWAL):
        expire(testbed.cluster, host)
        yield host, AGENT, FINDING_BEGAN, f"covey certs repair {host.name}"
        testbed.cluster.operate("certs", "repair", host.name)


def full_disk(testbed, host):
    """The disk of {host} is full."""
    host.fill_disk()
    yield host, AGENT, FINDING_BEGAN, "free space on that disk; nothing else is needed"
    host.empty_disk()


def data_deleted_while_running(testbed, host):
    """The data directory of {host} was deleted. Its server still has the deleted files open."""
    host.run(["rm", "-r", f"{DATA}/member"])
    yield host, AGENT, FINDING_BEGAN, f"covey member rebuild {host.name}"
    testbed.cluster.operate("member", "rebuild", host.name, "--yes")


def start_without_data(testbed, host):
    """The disk of {host} was replaced, and its server was started."""
    host.run(["systemctl", "stop", UNIT])
    host.run(["sh", "-c", f"rm -r {DATA}/* {DATA}.identity.json"])
    host.run(["systemctl", "start", "--no-block", UNIT])
    yield host, AGENT, FINDING_BEGAN, f"covey member rebuild {host.name}"
    testbed.cluster.operate("member", "rebuild", host.name, "--yes")


def crash_loop(testbed, host):
    """The server on {host} crashes right after each start."""
    crash_repeatedly(host)
    yield host, AGENT, FINDING_BEGAN, "fix the error in the server's last log messages"
    host.run(["systemctl", "restart", UNIT])


def power_loss(testbed, host):
    """{host} has lost power. The output is from {other}."""
    host.power_loss(lose_unsynced=True, silent=False)
    remedy = f"restore power to {host.name}, or covey member replace {host.name} SPARE"
    yield testbed.cluster.others(host)[0], UNIT, UNREACHABLE, remedy
    host.boot()
    testbed.cluster.wait_for_agent(host)


def partition(testbed, host):
    """A firewall drops the traffic between {host} and the others."""
    host.partition([one for one in testbed.cluster.all_hosts if one is not host])
    yield host, UNIT, NO_LEADER, "repair the network between the peer ports; `covey certs verify` tries them all"
    host.heal()


def foreign_data(testbed, host):
    """A copy of the data of {other} was put on {host}."""
    start_on_foreign_data(testbed.cluster, testbed.cluster.others(host)[0], host)
    yield host, UNIT, FOREIGN_DATA, f"put back its own data and `systemctl start {UNIT}`, or covey member rebuild {host.name}"
    restore_own_data(host)


def outdated_data(testbed, host):
    """The data of {host} was replaced by a copy that is a few minutes old."""
    restart_on_old_data(testbed, host)
    yield host, UNIT, DATA_LOST, "wait: while there is a leader, the member catches up and votes again"


MISTAKES = [
    edited_configuration, masked_unit, deleted_certificate, expired_certificates, full_disk, data_deleted_while_running,
    start_without_data, crash_loop, power_loss, partition, foreign_data, outdated_data,
]


@under_load
def test_twelve_mistakes(testbed, options):
    fleet = testbed.cluster
    page = Page(
        fleet, options.transcripts, "Twelve mistakes",
        "For each mistake, this page shows what an on-call engineer finds on the host: the failed units, the status of the "
        "affected unit, and the latest journal entry with its explanation. `covey status` reports the same on the operator's machine, "
        "for all hosts.")
    for number, mistake in enumerate(MISTAKES, 1):
        host, since = fleet.followers()[0], time.time()
        page.paragraph(f"## {number}. {mistake.__doc__.format(host=host.name, other=fleet.others(host)[0].name)}")
        steps = mistake(testbed, host)
        observer, unit, message, remedy = next(steps)
        # Skip the entry that reports the previous mistake as resolved.
        journal = ["journalctl", "--no-pager", "-x", "-n", "1", "-o", "short", "--grep=^(?!.*: resolved: )", f"MESSAGE_ID={message}"]
        until(
            lambda: observer.run([*journal, f"--since=@{since:.3f}"], check=False).returncode == 0, 60,
            f"{observer.name} does not log the expected entry: {mistake.__name__}")
        # The health unit's timer does this twice a minute.
        observer.run(["systemctl", "start", HEALTH], check=False)
        page.on_host(observer, "systemctl", "--failed", "--no-pager", "--no-legend")
        page.on_host(observer, "systemctl", "status", "--no-pager", "-n", "2", unit)
        page.on_host(observer, *journal, displayed_as=f"journalctl -x MESSAGE_ID={message}")
        page.paragraph(f"Remedy: {remedy}.")
        next(steps, None)
        fleet.wait_healthy()
        until(lambda: "Nothing to do" in fleet.operate("apply", status=(0, 3, 4, 10)), 60, f"apply is not a no-op after {mistake.__name__}")
        # The next mistake may have the same finding, which is logged again only after it has ended.
        for one in fleet.hosts:
            wait_for_status_text(one, AGENT, "cluster HEALTHY ")
    page.write("mistakes")
