"""Single faults of a host's installation, which the simulator's hosts cannot have. The first command that is printed must end each."""

import re

import pytest

from drills.backups import enable_backups
from drills.cluster import CONFIG, NAME, UNIT
from drills.fleet import AGENT
from drills.recovery import expect_settled, stored, write
from drills.suites import FLEET, runs_on
from harness.checks import expect
from systemdlab.processes import until

pytestmark = [runs_on(FLEET), pytest.mark.usefixtures("cluster"), pytest.mark.qualify("drills-recovery")]
UNITS = "/usr/lib/systemd/system"


def first_command(output):
    """Returns the words of the first Covey command in a text."""
    found = re.search(r"\bcovey ((?:apply|op|host|member|restore|recover|backup)\b.*?)(?= corrects|   or|[.;] |$)", output, re.M)
    expect(found, f"no remedy is printed:\n{output}")
    return found[1].split()


def expect_first_remedy(fleet, *words, status=(0, 11, 12, 13)):
    output = fleet.operate("status", status=status)
    expect(first_command(output) == list(words), f"the first remedy is not `covey {' '.join(words)}`:\n{output}")
    return output


def save_snapshot(fleet):
    snapshot = fleet.directory / "remedies.db"
    args = fleet.ctl_args("snapshot", "save", snapshot)
    # A snapshot needs a single endpoint.
    args[2] = f"--endpoints=https://{fleet.leader().address}:2379"
    fleet.lab.operator(args)
    return snapshot


def test_a_deleted_unit_file_is_restored(testbed):
    """The operator first tries `covey apply`, which stops. Its remedies lead to the repair."""
    fleet = testbed.cluster
    host = fleet.followers()[0]
    host.run(["sh", "-c", f"systemctl stop {UNIT}; rm {UNITS}/covey-server@.service; systemctl daemon-reload"])
    expect("installation lacks covey-server@.service" in expect_first_remedy(fleet, "host", "enroll", host.name), "the cause is not named")
    resume = first_command(fleet.operate("apply", status=4).partition("next:")[2])
    abort = first_command(fleet.operate(*resume, status=4).partition("next:")[2])
    expect(abort[:2] == ["op", "abort"], f"a resume that failed again is followed by {abort}")
    fleet.operate(*abort)
    expect_first_remedy(fleet, "host", "enroll", host.name)
    fleet.enroll(host)
    expect_first_remedy(fleet, "apply")
    fleet.operate("apply")
    expect_settled(fleet)


@pytest.mark.parametrize(
    "fault", [f"systemctl mask --now {AGENT}", f"systemctl stop {AGENT}; rm {UNITS}/{AGENT}"], ids=["masked", "deleted"])
def test_an_agent_that_cannot_start_is_enrolled_again(testbed, fault):
    fleet = testbed.cluster
    host = fleet.followers()[0]
    host.run(["sh", "-c", f"{fault}; systemctl daemon-reload"])
    expect_first_remedy(fleet, "host", "enroll", host.name)
    fleet.enroll(host)
    fleet.wait_status_healthy()
    expect_settled(fleet)


def test_masked_helper_units_are_unmasked(testbed):
    fleet, worker, timer = testbed.cluster, f"covey-backup@{NAME}.service", f"covey-health@{NAME}.timer"
    host = enable_backups(fleet)
    host.run(["systemctl", "mask", "--now", worker, timer])
    expect(f"{host.name}: {worker} is masked" in expect_first_remedy(fleet, "apply"), "status does not name the masked unit")
    fleet.operate("apply")
    until(lambda: host.property(worker, "ActiveState") == "active", 30, "the backup worker is not started")
    expect(host.property(timer, "ActiveState") == "active", "the health timer is not started")
    fleet.settings = []
    fleet.write_inventory()
    fleet.operate("apply")
    expect_settled(fleet)


def test_a_closed_parent_directory_is_opened(testbed):
    fleet = testbed.cluster
    host = fleet.followers()[0]
    host.run(["sh", "-c", f"systemctl stop {UNIT}; chmod 700 /var/lib/covey"])
    expect("cannot read /var/lib/covey\n" in expect_first_remedy(fleet, "apply"), "status does not name the directory")
    fleet.operate("apply")
    expect_settled(fleet)


def test_stopped_servers_are_started_rather_than_recovered(testbed):
    fleet = testbed.cluster
    for host in fleet.followers():
        host.run(["systemctl", "stop", UNIT])
    until(lambda: "NO-QUORUM" in fleet.operate("status", status=(12, 13, 14)), 30, "the quorum is not lost")
    expect_first_remedy(fleet, "apply")
    fleet.operate("apply")
    expect_settled(fleet)


def test_a_restore_starts_on_a_host_without_its_binary(testbed):
    fleet = testbed.cluster
    fleet.clear_quarantine()
    written, snapshot = write(fleet, b"binary", 10), save_snapshot(fleet)
    fleet.hosts[0].run(["sh", "-c", f'rm "$(readlink -f {CONFIG}/program)"'])
    fleet.operate("restore", snapshot, "--yes")
    testbed.cluster_ids = set()
    expect(stored(fleet, b"binary").keys() == written.keys(), "keys from the snapshot are missing")
    expect_settled(fleet)


def test_a_restore_is_repeated_when_its_first_host_dies(testbed):
    """Any other source would bring back the data that the restore was to replace."""
    fleet = testbed.cluster
    fleet.clear_quarantine()
    snapshot, first = save_snapshot(fleet), fleet.hosts[0]
    write(fleet, b"unwanted", 10)
    with fleet.agent_dying_at(first, "activate-staged-data/intent"):
        fleet.operate("restore", snapshot, "--yes", status=4)
        output = fleet.operate("recover", "plan", status=3)
        expect(f"covey restore {snapshot}" in output, f"the snapshot is not advised:\n{output}")
        fleet.operate("restore", snapshot, "--yes")
    testbed.cluster_ids = set()
    fleet.wait_for_agents()
    fleet.operate("apply", "--yes")
    expect(not stored(fleet, b"unwanted"), "the data that was to be replaced is back")
    expect_settled(fleet)
