"""Generates the transcript of what `systemctl` and `journalctl -x` show on a host after each of twelve mistakes."""

import time

from drills.cluster import CONFIG, DATA, UNIT
from drills.damage import FOREIGN, HOST_PROBLEM, LOST, crash_repeatedly, give_back_data, give_data_of, return_to_old_copy
from drills.expiry import expire
from drills.fleet import AGENT
from drills.invariants import HEALTH
from drills.suites import TRANSCRIPTS, runs_on, under_load
from drills.transcripts import Page
from systemdlab.processes import until

pytestmark = runs_on(TRANSCRIPTS)

HOST_DRIFT = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a18"
CERTIFICATES = "b1f4d6a07c3e4f52a9c81e0d35f7a201"
NO_LEADER = "5adc568ed7704cb590d33c6ba1222620"
UNREACHABLE = "6df7ee08f2604423a6f4dda942bbee5e"

# Each generator makes its mistake, yields (host, unit, message ID, remedy), and then repairs it. Its docstring is the section title.


def its_settings_were_edited(testbed, host):
    """`server.yaml` was edited on {host}, and the server has not been restarted."""
    host.run(["sed", "-i", "s/^snapshot-count: .*/snapshot-count: 7/", f"{CONFIG}/server.yaml"])
    yield host, AGENT, HOST_DRIFT, "covey apply"
    testbed.cluster.operate("apply")


def its_unit_was_masked(testbed, host):
    """The server on {host} was stopped and masked."""
    host.run(["systemctl", "mask", "--now", UNIT])
    yield host, AGENT, HOST_DRIFT, "covey apply"
    testbed.cluster.operate("apply")


def a_certificate_was_deleted(testbed, host):
    """The server certificate and key of {host} were deleted."""
    host.run(["sh", "-c", f"rm {CONFIG}/tls/server.*"])
    yield host, AGENT, HOST_DRIFT, "covey apply"
    testbed.cluster.operate("apply")


def its_certificates_have_expired(testbed, host):
    """The certificates of {host} expired yesterday, and its server was restarted."""
    expire(testbed.cluster, host)
    yield host, AGENT, CERTIFICATES, f"covey certs repair {host.name}"
    testbed.cluster.operate("certs", "repair", host.name)


def its_disk_is_full(testbed, host):
    """The disk of {host} is full."""
    host.fill_disk()
    yield host, AGENT, HOST_PROBLEM, "free space on that disk; nothing else is needed"
    host.empty_disk()


def its_data_was_deleted_while_running(testbed, host):
    """The data directory of {host} was deleted. Its server still has the deleted files open."""
    host.run(["rm", "-r", f"{DATA}/member"])
    yield host, AGENT, HOST_PROBLEM, f"covey member rebuild {host.name}"
    testbed.cluster.operate("member", "rebuild", host.name)


def it_starts_without_data(testbed, host):
    """The disk of {host} was replaced, and its server was started."""
    host.run(["systemctl", "stop", UNIT])
    host.run(["sh", "-c", f"rm -r {DATA}/* {DATA}.identity.json"])
    host.run(["systemctl", "start", "--no-block", UNIT])
    yield host, AGENT, HOST_PROBLEM, f"covey member rebuild {host.name}"
    testbed.cluster.operate("member", "rebuild", host.name)


def its_server_crashes_repeatedly(testbed, host):
    """The server on {host} crashes right after each start."""
    crash_repeatedly(host)
    yield host, AGENT, HOST_PROBLEM, "fix the error in the server's last log messages"
    host.run(["systemctl", "restart", UNIT])


def it_is_off(testbed, host):
    """{host} has lost power. The output is from {other}."""
    host.power_loss(lose_unsynced=True, silent=False)
    yield testbed.cluster.others(host)[0], UNIT, UNREACHABLE, f"restore power to {host.name}, or covey member replace {host.name} SPARE --attest-dead {host.name}"
    host.boot()
    testbed.cluster.wait_for_agent(host)


def it_is_cut_off(testbed, host):
    """A firewall drops the traffic between {host} and the others."""
    host.partition([one for one in testbed.cluster.all_hosts if one is not host])
    yield host, UNIT, NO_LEADER, "repair the network between the peer ports; `covey certs verify` tries them all"
    host.heal()


def it_has_the_data_of_another(testbed, host):
    """A copy of the data of {other} was put on {host}."""
    give_data_of(testbed.cluster, testbed.cluster.others(host)[0], host)
    yield host, UNIT, FOREIGN, f"put back its own data and `systemctl start {UNIT}`, or covey member rebuild {host.name}"
    give_back_data(host)


def its_data_is_an_old_copy(testbed, host):
    """The data of {host} was replaced by a copy that is a few minutes old."""
    return_to_old_copy(testbed, host)
    yield host, UNIT, LOST, "wait: while there is a leader, the member catches up and votes again"


MISTAKES = [
    its_settings_were_edited, its_unit_was_masked, a_certificate_was_deleted, its_certificates_have_expired, its_disk_is_full,
    its_data_was_deleted_while_running, it_starts_without_data, its_server_crashes_repeatedly, it_is_off, it_is_cut_off,
    it_has_the_data_of_another, its_data_is_an_old_copy,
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
        page.say(f"## {number}. {mistake.__doc__.format(host=host.name, other=fleet.others(host)[0].name)}")
        course = mistake(testbed, host)
        seen, unit, message, remedy = next(course)
        # Skip the entry that reports the previous mistake as resolved.
        journal = ["journalctl", "--no-pager", "-x", "-n", "1", "-o", "short", "--grep=^(?!.*: resolved: )", f"MESSAGE_ID={message}"]
        until(
            lambda: seen.run([*journal, f"--since=@{since:.3f}"], check=False).returncode == 0, 60,
            f"{seen.name} does not log the expected entry: {mistake.__name__}")
        # Its timer does this every minute.
        seen.run(["systemctl", "start", HEALTH], check=False)
        page.on(seen, "systemctl", "--failed", "--no-pager", "--no-legend")
        page.on(seen, "systemctl", "status", "--no-pager", "-n", "2", unit)
        page.on(seen, *journal, shown=f"journalctl -x MESSAGE_ID={message}")
        page.say(f"Remedy: {remedy}.")
        next(course, None)
        fleet.wait_healthy()
        until(lambda: "Nothing to do" in fleet.operate("apply", status=(0, 3, 10)), 60, f"apply is not a no-op after {mistake.__name__}")
    page.write("mistakes")
