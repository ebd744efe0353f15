"""Backups: a follower's host takes and verifies them, and a value can be restored as of the second before a mistake."""

import json
import time

import pytest

from drills.backups import backup_host, disable_backups, enable_backups
from drills.suites import ETCD34, FLEET, runs_on, under_load
from drills.targets import DIRECTORY
from harness.checks import expect
from systemdlab.processes import run, until

pytestmark = [runs_on(FLEET, ETCD34), under_load, pytest.mark.qualify("drills-recovery")]


def backup_command(host, *args, check=True):
    """Runs `covey backup` on a host, against its local target directory."""
    return host.run(["covey", "backup", *args, "--target", DIRECTORY], check=check)


def restored(host, *point_in_time):
    return backup_command(host, "get", "--key", "important", *point_in_time, "-i", "/run/backup.key", check=False).stdout


def test_a_mistake_is_undone_from_a_backup(testbed):
    """Restores a value from a backup that was verified under load, plus the change log up to the second before the mistake."""
    fleet = testbed.cluster
    try:
        started_at = time.monotonic()
        host = enable_backups(fleet)
        expect(host.name != fleet.leader().name, "the leader's host takes the backups")
        took = time.monotonic() - started_at
        expect("the last verified backup was taken at" in fleet.operate("status"), "status does not report the last verified backup")

        client = fleet.client(fleet.hosts[0])
        client.put(b"important", b"irreplaceable value")
        # The hosts share this machine's clock. Backup timestamps have a resolution of a second or better.
        time.sleep(1.2)
        before = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        time.sleep(1.2)
        client.put(b"important", b"oops")
        until(lambda: "irreplaceable value" in restored(host, "--at", before), 20, "the value from before the mistake cannot be restored")
        last = str(revision(client))
        until(lambda: "oops" in restored(host, "--revision", last), 20, "the last change is not in the backup")

        # A missing share is reported at once, and the first backup after its return succeeds.
        host.run(["mv", DIRECTORY, DIRECTORY + ".away"])
        output = fleet.operate("backup", "now", status=1)
        expect("does not exist; mount the share" in output, f"the output does not give the reason:\n{output}")
        host.run(["mv", DIRECTORY + ".away", DIRECTORY])
        output = fleet.operate("backup", "now")
        expect("verified" in output, f"the backup is not reported as verified:\n{output}")
        listed = json.loads(backup_command(host, "ls", "-o", "json").stdout)["backups"]
        expect([one["manifest"]["state"] for one in listed] == ["verified"] * len(listed), f"not all are verified: {listed}")
    finally:
        fleet.settings = []
        fleet.write_inventory()
        fleet.operate("apply", "--yes")
    print(f"verified {took:.1f} s after backups were enabled, {len(listed)} backups")


def test_an_operator_on_a_host_sees_the_directories_of_the_other_hosts(testbed):
    fleet = testbed.cluster
    former = enable_backups(fleet)
    fleet.operate("member", "move-leader", "--to", former.name)
    until(lambda: (backup_host(fleet) or [former])[0] is not former, 30, "no other host takes the backups")
    fleet.client(former).put(b"important", b"only on another host")
    fleet.operate("backup", "now")

    archive = fleet.directory.parent / "operator.tar"
    run(["tar", "-cf", archive, "-C", fleet.directory, fleet.inventory.name, ".covey"])
    former.put(archive, "/root/operator.tar")
    command = "covey backup get latest --key important -i /run/backup.key"
    output = former.run(["sh", "-ec", f"cd $(mktemp -d); tar -xf /root/operator.tar; {command}; rm -r $PWD /root/operator.tar"]).stdout
    expect("only on another host" in output, f"the host's own, older backup was read:\n{output}")
    disable_backups(fleet)


def revision(client):
    return client.put(b"health", b"backup")
