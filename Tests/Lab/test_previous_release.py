"""Upgrades a cluster that the previous release has created. `make drill-upgrade` builds that release and runs this drill."""

import json
import time
from pathlib import Path

from drills.backups import RECIPIENT, enable_backups, target_report
from drills.cluster import UNIT
from drills.gaps import longest_gap_summary
from drills.suites import PREVIOUS, runs_on, under_load
from drills.targets import DIRECTORY, DirectoryTarget
from systemdlab.processes import run


def commit_of(binary):
    return json.loads(run([binary, "version", "-o", "json"]))["commit"]


def running_commits(fleet):
    return {
        json.loads(host.text(f"/proc/{host.property(UNIT, 'MainPID')}/exe", "version", "-o", "json"))["commit"] for host in fleet.hosts}


def backed_up_value(fleet, backup, *options):
    """Each host has a target directory of its own, and any of them may have taken the backup."""
    command = ["covey", "backup", "get", backup, "--key", "important", "--target", DIRECTORY, "-i", "/run/backup.key", *options]
    return "".join(host.run(command, check=False).stdout for host in fleet.hosts)


@runs_on(PREVIOUS)
@under_load
def test_the_previous_release_is_upgraded_and_rolled_back(testbed, options, package):
    """Follows docs/how-to/rolling-upgrade.md."""
    fleet, started_at = testbed.cluster, time.monotonic()
    old, new = commit_of(fleet.binary), commit_of(options.covey)
    assert old != new and running_commits(fleet) == {old}
    fleet.operate("certs", "issue", "shop", f"--output-dir={fleet.directory}/shop")
    fleet.client(fleet.hosts[0]).put(b"important", b"before the upgrade")
    enable_backups(fleet)
    DirectoryTarget(fleet).prepare(fleet.spare)
    old_backup = Path(target_report(fleet)["verified"]).stem.lstrip("0")

    # The new commands work with old agents, and with a mix of both.
    fleet.package, fleet.binary = package, Path(options.covey).resolve()
    for host in fleet.all_hosts:
        fleet.wait_status_healthy()
        fleet.install_on(host)
        fleet.wait_for_agent(host)
    assert running_commits(fleet) == {old}

    # A release that was rolled back returns only if its binary is named.
    upgrade = ("upgrade", "--canary", "2s")
    for command, commit in ((upgrade, new), (("release", "rollback"), old), ((*upgrade, "--binary", fleet.binary), new)):
        fleet.wait_status_healthy()
        fleet.operate(*command, "--soak", "1s")
        assert running_commits(fleet) == {commit}
    fleet.operate("release", "finalize")
    fleet.operate("certs", "renew")
    assert "before the upgrade" in backed_up_value(fleet, old_backup, "--accept-unsigned")
    fleet.client(fleet.hosts[0]).put(b"important", b"after the upgrade")
    fleet.operate("backup", "now")
    assert "after the upgrade" in backed_up_value(fleet, "latest")
    fleet.operate("kit", "export", "--to", RECIPIENT, f"--output-file={fleet.directory}/kit.age")

    leaving, joining = fleet.followers()[0], fleet.spare
    replacement = ("member", "replace", leaving.name, joining.name)
    # Release 0.1.0 did not record the endpoints that came with a certificate.
    assert "ENDPOINTS may have changed" in fleet.operate("certs", "issue", "shop", f"--output-dir={fleet.directory}/renewed")
    for command in (replacement, ("host", "drain", leaving.name), ("host", "reboot", leaving.name)):
        assert "CUTS OFF shop" in fleet.operate(*command, status=3)
    fleet.operate("env", "--application", "shop", "--yes")
    assert "shop keeps 2 of its 3 endpoints" in fleet.operate(*replacement, "--yes")
    fleet.set_members(*fleet.others(leaving), joining)
    print(f"{old} to {new}; {longest_gap_summary(testbed, started_at)}")
