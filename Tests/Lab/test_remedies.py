"""Single faults of a host's installation, and others that the simulator lacks. The first command that is printed must end each."""

import os
import re

import pytest

from drills.backups import disable_backups, enable_backups
from drills.cluster import CONFIG, NAME, UNIT
from drills.fleet import AGENT
from drills.recovery import expect_settled, stored, write
from drills.suites import FLEET, runs_on
from harness.checks import expect
from systemdlab.processes import until

pytestmark = [runs_on(FLEET), pytest.mark.usefixtures("cluster"), pytest.mark.qualify("drills-remedies")]
UNITS = "/usr/lib/systemd/system"
# Replaces the file "$1" with one of the same size.
ZERO = 'size=$(stat -c %s "$1"); rm "$1"; truncate -s $size "$1"; chmod 755 "$1"'


def first_command(output):
    """Returns the words of the first Covey command in a text."""
    found = re.search(r"\bcovey ((?:apply|op|host|member|restore|recover|backup|quarantine)\b.*?)(?= corrects|   or|[.;] |$)", output, re.M)
    expect(found, f"no remedy is printed:\n{output}")
    return found[1].split()


def expect_first_remedy(fleet, *words, status=(0, 11, 12, 13)):
    output = fleet.operate("status", status=status)
    expect(first_command(output) == list(words), f"the first remedy is not `covey {' '.join(words)}`:\n{output}")
    return output


def damage_binary(host, script):
    host.run(["sh", "-c", script, "sh", host.text("readlink", "-f", f"{CONFIG}/program").strip()])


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


def test_a_deleted_key_of_the_agent_is_named(testbed):
    fleet = testbed.cluster
    host = fleet.followers()[0]
    host.run(["rm", "/etc/covey/agent/agent.key"])
    expect("agent.key" in expect_first_remedy(fleet, "host", "enroll", host.name), "the file is not named")
    fleet.enroll(host)
    fleet.wait_status_healthy()
    expect_settled(fleet)


@pytest.mark.parametrize("script, cause", [
    (f"rm {CONFIG}/client/client.key", "client is incomplete"),
    (f": > {CONFIG}/server.yaml", "the member cannot start"),
    (f"systemctl stop covey-health@{NAME}.timer", "timer is stopped"),
], ids=["client-key", "empty-configuration", "timer"])
def test_damage_beside_a_running_server_is_repaired(testbed, script, cause):
    fleet = testbed.cluster
    fleet.followers()[0].run(["sh", "-c", script])
    expect(cause in expect_first_remedy(fleet, "apply", status=11), "the cause is not named")
    fleet.operate("apply")
    expect_settled(fleet)


def test_a_deleted_user_is_created_again(testbed):
    fleet = testbed.cluster
    host = fleet.followers()[0]
    host.run(["sh", "-c", f"systemctl stop {UNIT} covey-health@{NAME}.timer covey-health@{NAME}; userdel --force covey"])
    expect("lacks the user covey" in expect_first_remedy(fleet, "host", "enroll", host.name), "the cause is not named")
    fleet.enroll(host)
    expect_first_remedy(fleet, "apply")
    fleet.operate("apply")
    expect_settled(fleet)


def test_a_spare_without_its_unit_file_is_reported_and_refused(testbed):
    fleet, spare = testbed.cluster, testbed.cluster.spare
    spare.run(["sh", "-c", f"rm {UNITS}/covey-server@.service; systemctl daemon-reload"])
    expect_first_remedy(fleet, "host", "enroll", spare.name, status=11)
    refusal = fleet.operate("member", "replace", fleet.hosts[0].name, spare.name, "--yes", status=3)
    expect(f"covey host enroll {spare.name}" in refusal, f"the refusal has no remedy:\n{refusal}")
    fleet.enroll(spare)
    expect_settled(fleet)


def test_masked_helper_units_are_unmasked(testbed):
    fleet, worker, timer = testbed.cluster, f"covey-backup@{NAME}.service", f"covey-health@{NAME}.timer"
    host = enable_backups(fleet)
    host.run(["systemctl", "mask", "--now", worker, timer])
    expect(f"{host.name}: {worker} is masked" in expect_first_remedy(fleet, "apply"), "status does not name the masked unit")
    fleet.operate("apply")
    until(lambda: host.property(worker, "ActiveState") == "active", 30, "the backup worker is not started")
    expect(host.property(timer, "ActiveState") == "active", "the health timer is not started")
    disable_backups(fleet)
    expect_settled(fleet)


def test_backups_continue_on_a_host_whose_agent_does_not_return_from_a_reboot(testbed):
    fleet, worker = testbed.cluster, f"covey-backup@{NAME}.service"
    host = enable_backups(fleet)
    host.run(["systemctl", "disable", AGENT])
    host.halt()
    host.boot()
    until(lambda: host.property(worker, "ActiveState") == "active", 60, "the backup worker is not started")
    host.run(["systemctl", "enable", "--now", AGENT])
    fleet.wait_status_healthy()
    disable_backups(fleet)
    expect_settled(fleet)


@pytest.mark.parametrize("script, findings", [
    ("chmod -R go-rwx /var/lib/covey /etc/covey", ["may not enter /var/lib/covey.", "cannot read /etc/covey\n"]),
    ("chown -R root:root /etc/covey", ["cannot read /etc/covey: covey apply"]),
], ids=["mode", "owner"])
def test_files_that_a_hardening_script_has_closed_are_opened(testbed, script, findings):
    fleet, worker = testbed.cluster, f"covey-backup@{NAME}.service"
    enable_backups(fleet)
    host = fleet.followers()[0]
    # The release may be a hard link to the package's binary, which is closed with it.
    host.run(["sh", "-c", f"systemctl stop {UNIT}; {script}"])
    output = expect_first_remedy(fleet, "apply")
    expect(all(finding in output for finding in findings), f"status does not name every closed directory:\n{output}")
    fleet.operate("apply")
    report = f"/var/lib/covey-backup/{NAME}/report.json"
    host.run(["sh", "-c", f"systemctl stop {worker}; rm -f {report}"])
    until(lambda: host.run(["test", "-e", report], check=False).returncode == 0, 60, "the backup worker does not report")
    disable_backups(fleet)
    expect_settled(fleet)


@pytest.mark.parametrize("damage", ['rm "$1"', f"systemctl stop {UNIT}; {ZERO}"], ids=["deleted", "zeroed"])
def test_a_damaged_release_is_installed_again(testbed, damage):
    fleet = testbed.cluster
    host = fleet.followers()[0]
    damage_binary(host, damage)
    expect("is missing or damaged" in expect_first_remedy(fleet, "apply"), "status does not name the release")
    fleet.operate("apply")
    expect_settled(fleet)
    fleet.operate("status", "--detailed-exitcode")


def wait_for_first_host_command(fleet, command):
    """Waits until the first command that `covey status` prints is this one, and returns the output."""
    def status():
        output = fleet.operate("status", status=(11, 12, 13, 14))
        first = re.search(r": ((?:covey|systemctl|ss) [a-z-].*)", output)
        return output if first and first[1].startswith(command) else None

    return until(status, 50, f"the first remedy is not `{command}`")


def test_a_process_on_the_client_port_is_named(testbed):
    fleet = testbed.cluster
    host = fleet.followers()[0]
    host.run(["systemctl", "stop", UNIT])
    host.run(["systemd-run", "--unit=squatter", "--socket-property=ListenStream=2379", "sleep", "infinity"])
    host.run(["systemctl", "start", "--no-block", UNIT])
    output = wait_for_first_host_command(fleet, f"ss -ltnp (on {host.name})")
    expect("member rebuild" not in output, f"a new member could not start either:\n{output}")
    expect("port 2379" in fleet.operate("member", "rebuild", host.name, "--yes", status=3), "the refusal does not name the port")
    host.run(["sh", "-c", "systemctl stop squatter.socket; systemctl stop squatter.service; true"])
    fleet.wait_status_healthy()
    expect_settled(fleet)


def test_a_server_that_hangs_is_restarted(testbed):
    fleet = testbed.cluster
    host = fleet.followers()[0]
    host.run(["systemctl", "kill", "--signal=STOP", UNIT])
    wait_for_first_host_command(fleet, f"systemctl restart covey-server@{NAME} (on {host.name})")
    host.run(["systemctl", "restart", UNIT])
    fleet.wait_status_healthy()
    expect_settled(fleet)


def test_a_broken_drop_in_that_stops_a_restore_is_named_by_every_command(testbed):
    fleet, drop_in = testbed.cluster, f"/etc/systemd/system/{UNIT}.d/99-drill.conf"
    fleet.clear_quarantine()
    written, snapshot, first = write(fleet, b"drop-in", 10), save_snapshot(fleet), fleet.hosts[0]
    for host in fleet.hosts:
        host.run(["sh", "-c", f"printf '[Service]\\nExecStartPre=/bin/false\\n' > {drop_in}; systemctl daemon-reload"])
    fleet.operate("restore", snapshot, "--yes", status=4)
    testbed.cluster_ids = set()
    fleet.operate("op", "abort", "--yes")
    reload = f"systemctl daemon-reload (on {first.name})"
    for output in (wait_for_first_host_command(fleet, reload), fleet.operate("apply", status=3), fleet.operate("recover", "plan", status=3)):
        expect(drop_in in output and reload in output, f"the drop-in is not named:\n{output}")
    for host in fleet.hosts:
        host.run(["sh", "-c", f"rm {drop_in}; systemctl daemon-reload"])
    until(lambda: first.property(UNIT, "ActiveState") == "active", 30, "the server does not start")
    fleet.operate("apply", "--yes")
    expect(stored(fleet, b"drop-in").keys() == written.keys(), "keys from the snapshot are missing")
    expect_settled(fleet)


def test_an_operation_that_needs_a_lost_host_is_aborted_first(testbed):
    """The open operation would refuse the replacement, and resuming it needs the host."""
    fleet = testbed.cluster
    host = min(fleet.followers(), key=lambda host: host.name)
    with fleet.agent_dying_at(host, "restart/intent"):
        abort = first_command(fleet.operate("restart", "--yes", "--soak", "0s", status=4).partition("first:")[2])
        host.run(["systemctl", "stop", UNIT])
        expect(abort[:2] == ["op", "abort"], f"the remedy for a lost host is {abort}")
        expect_first_remedy(fleet, *abort)
        fleet.operate(*abort)
        output = fleet.operate("status", status=12)
        expect(first_command(output)[:3] == ["member", "replace", host.name], f"the replacement is not advised:\n{output}")
    fleet.wait_for_agents()
    fleet.operate("apply")
    expect_settled(fleet)


def test_a_promotion_stops_when_the_quorum_is_lost(testbed):
    """It must not wait for as long as a large store may take to be copied."""
    fleet = testbed.cluster
    kept, old, new = [fleet.leader(), fleet.followers()[0]], fleet.followers()[1], fleet.spare
    # At this rate, the learner needs some seconds for its snapshot.
    for number in range(16):
        fleet.client(kept[0]).put(b"large/%02d" % number, os.urandom(1 << 18))
    new.throttle(1 << 18)
    command = fleet.start_command("member", "replace", old.name, new.name, "--yes")
    command.wait_for(f"{new.name} is not a voter yet", 120)
    for host in (old, kept[1]):
        host.run(["systemctl", "stop", UNIT])
    expect("too few voters serve" in command.finish(4), f"the cause is not named:\n{command.output}")
    new.heal()
    for host in (old, kept[1]):
        host.run(["systemctl", "start", UNIT])
    fleet.leader()
    fleet.operate("op", "resume", "--yes")
    fleet.set_members(*kept, new)
    fleet.control("del", "--prefix", "large/")


def test_stopped_servers_are_started_rather_than_recovered(testbed):
    fleet = testbed.cluster
    for host in fleet.followers():
        host.run(["systemctl", "stop", UNIT])
    until(lambda: "NO-QUORUM" in fleet.operate("status", status=(12, 13, 14)), 30, "the quorum is not lost")
    expect_first_remedy(fleet, "apply")
    fleet.operate("apply")
    expect_settled(fleet)


@pytest.mark.parametrize("damage", ['rm "$1"', ZERO, 'chmod -R go-rwx "${1%/*}"'], ids=["deleted", "zeroed", "closed"])
def test_a_restore_starts_on_hosts_that_cannot_run_their_binary(testbed, damage):
    fleet = testbed.cluster
    fleet.clear_quarantine()
    written, snapshot = write(fleet, b"binary", 10), save_snapshot(fleet)
    for host in fleet.hosts:
        damage_binary(host, damage)
    fleet.operate("restore", snapshot, "--yes")
    testbed.cluster_ids = set()
    expect(stored(fleet, b"binary").keys() == written.keys(), "keys from the snapshot are missing")
    expect_settled(fleet)


def test_a_restore_avoids_hosts_that_cannot_start_a_server(testbed):
    """The first host is known to lack its unit. That the second one cannot start shows only after the old timeline has ended."""
    fleet = testbed.cluster
    fleet.clear_quarantine()
    written, snapshot, (first, second, third) = write(fleet, b"avoided", 10), save_snapshot(fleet), fleet.hosts
    drop_in = f"/etc/systemd/system/{UNIT}.d/99-drill.conf"
    first.run(["rm", f"{UNITS}/covey-server@.service"])
    # The host that is left has an override too, so that it is not preferred.
    third.run(["tee", drop_in], input="[Service]\n")
    second.run(["sh", "-c", f"printf '[Service]\\nExecStartPre=/bin/false\\n' > {drop_in}; systemctl daemon-reload"])
    output = fleet.operate("restore", snapshot, "--yes", status=4)
    expect(f"starting on {second.name}" in output, f"a host without its unit was chosen:\n{output}")
    fleet.enroll(first)
    resume = first_command(output.partition("next:")[2])
    restore = first_command(fleet.operate(*resume, status=4).partition("next:")[2])
    expect(restore == ["restore", str(snapshot)], f"a resume that failed again is followed by {restore}")
    expect_first_remedy(fleet, *restore, status=(13, 14))
    fleet.operate(*restore, "--yes")
    testbed.cluster_ids = set()
    expect(fleet.client(third, timeout=10).all_keys(b"avoided/").keys() == written.keys(), "keys from the snapshot are missing")
    for host in (second, third):
        host.run(["sh", "-c", f"rm {drop_in}; systemctl daemon-reload"])
    fleet.operate("apply", "--yes")
    expect_settled(fleet)


def test_a_restore_is_refused_if_no_server_would_accept_its_settings(testbed):
    fleet, path = testbed.cluster, f"{CONFIG}/server.d/typo.yaml"
    snapshot = save_snapshot(fleet)
    for host in fleet.hosts:
        host.run(["sh", "-c", f"mkdir -p {CONFIG}/server.d; echo 'log-levle: debug' > {path}"])
    expect("no setting log-levle" in fleet.operate("restore", snapshot, "--yes", status=3), "the refusal does not name the setting")
    for host in fleet.hosts:
        host.run(["rm", path])
    expect_settled(fleet)


def test_a_voter_that_missed_a_restore_is_added_or_replaced(testbed):
    fleet, absent = testbed.cluster, testbed.cluster.followers()[0]
    fleet.clear_quarantine()
    snapshot = save_snapshot(fleet)
    absent.run(["systemctl", "stop", AGENT, UNIT])
    fleet.operate("restore", snapshot, "--yes")
    testbed.cluster_ids = set()
    expect_first_remedy(fleet, "member", "replace", absent.name, fleet.spare.name)
    fleet.operate("member", "replace", absent.name, fleet.spare.name, "--dry-run")
    absent.run(["systemctl", "start", AGENT])
    fleet.wait_for_agent(absent)
    expect_first_remedy(fleet, "apply")
    fleet.operate("apply", "--yes")
    expect_settled(fleet)


def test_the_quarantined_data_of_a_member_that_was_behind_is_refused(testbed):
    fleet = testbed.cluster
    fleet.clear_quarantine()
    behind = fleet.followers()[0]
    behind.run(["systemctl", "stop", UNIT])
    written = write(fleet, b"ahead", 10)
    fleet.operate("decommission", "--yes")
    entry = re.search(rf"(?m)^{behind.name} +(\S+)", fleet.operate("quarantine", "ls"))[1]
    refusal = fleet.operate("quarantine", "restore", behind.name, entry, "--yes", status=3)
    fleet.operate(*first_command(refusal.partition("DATA:")[2]), "--yes")
    testbed.cluster_ids = set()
    expect(stored(fleet, b"ahead").keys() == written.keys(), "acknowledged writes are lost")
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
