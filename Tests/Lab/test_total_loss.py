"""Drill 36: all hosts and the operator's machine are lost. With only a backup target and the decryption key, one command restores the
cluster on bare hosts. MEGABYTES sets the amount of data (default 100)."""

import os
import random
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from drills import backups, targets
from drills.cluster import NAME
from drills.fleet import wipe
from drills.recovery import expect_settled, stored, write
from drills.suites import TOTAL_LOSS, runs_on
from harness.checks import expect
from systemdlab.processes import LabError, until

pytestmark = runs_on(TOTAL_LOSS)
MEGABYTES = int(os.environ.get("MEGABYTES", 100))
VALUE_BYTES = 1000


def test_the_cluster_is_restored_from_a_directory(testbed):
    print(restore_after_total_loss(testbed, targets.DirectoryTarget(testbed.cluster)))


def test_the_cluster_is_restored_from_a_bucket(testbed):
    print(restore_after_total_loss(testbed, targets.BucketTarget(testbed.cluster)))


def test_the_cluster_is_restored_over_sftp(testbed):
    print(restore_after_total_loss(testbed, targets.SFTPTarget(testbed.cluster)))


def restore_after_total_loss(testbed, target):
    fleet = testbed.cluster
    new_cluster(testbed)
    count = fill(fleet)
    backup_host = backups.enable_backups(fleet, target)
    # From now on, every backup includes the CAs.
    fleet.operate("backup", "now")
    written = write(fleet, b"latest")
    sent = lambda: backups.target_report(fleet).get("changesRevision", 0) >= max(written.values())
    until(sent, 30, "the last changes do not reach the target")
    target.preserve_backups(backup_host)
    ca = (fleet.state / "pki/client-ca.crt").read_bytes()
    reset_hosts(testbed)

    home = fleet.directory / "home"
    home.mkdir()
    for args, hint in target.wrong_arguments(home):
        code, output = restore(fleet, home, args)
        expect(code and hint in output, f"exit {code}, expected a failure with this hint ({hint}):\n{output}")
    started_at = time.monotonic()
    code, output = restore(fleet, home, target.args())
    took = time.monotonic() - started_at
    expect(code == 0, f"exit {code}:\n{output}")
    kept = stored(fleet, b"latest")
    lost = [key for key, revision in written.items() if kept.get(key, (b"", 0))[1] != revision]
    expect(not lost, f"{len(lost)} writes that were in the target are lost, {lost[:1]}:\n{output}")
    restored = fleet.client(fleet.leader(), timeout=30).count(b"filling/")
    expect(restored == count, f"{restored} of {count} keys were restored")
    expect((fleet.state / "pki/client-ca.crt").read_bytes() == ca, "the client CA was not restored")
    expect_settled(fleet)
    return f"{MEGABYTES} MB restored and serving {took:.1f} s after the command started:\n{output}"


def restore(fleet, home, source):
    """Runs `covey restore` on a machine without any state. Returns the exit code and the output."""
    key = fleet.directory / "recipient.key"
    key.write_text(backups.KEY)
    key.chmod(0o600)
    # Enters only the lab's network namespace, because the remote shell enters the hosts from outside.
    args = ["nsenter", "-t", fleet.lab.holder, "-n", "--", "unshare", "--mount", "--"]
    args += ["sh", "-c", 'mount --bind "$0" ~ && exec "$@"', home, "env", "-C", fleet.directory, fleet.binary]
    args += ["restore", *source, "--identity", key, "--accept-unsigned", "--to", fleet.inventory]
    args += ["--remote-shell", fleet.remote_shell(fleet.all_hosts), "--yes"]
    try:
        done = subprocess.run(list(map(str, args)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=600)
    except subprocess.TimeoutExpired as expired:
        raise LabError(f"covey restore does not exit:\n{(expired.stdout or b'').decode(errors='replace')}") from None
    return done.returncode, done.stdout


def new_cluster(testbed):
    """Creates a cluster with a new UID and new CAs, discarding any earlier one."""
    fleet = testbed.cluster
    fleet.inventory.unlink()
    reset_hosts(testbed)
    fleet.enroll(*fleet.all_hosts)
    fleet.operate("apply")
    testbed.cluster_ids = set()


def reset_hosts(testbed):
    """Resets the hosts to a fresh package installation, and leaves the operator only the inventory."""
    fleet = testbed.cluster
    with ThreadPoolExecutor() as pool:
        list(pool.map(destroy, fleet.all_hosts))
    for directory in (fleet.directory / ".covey", fleet.directory / "home"):
        shutil.rmtree(directory, ignore_errors=True)
    (fleet.directory / f"{NAME}-recovery-kit.age").unlink(missing_ok=True)
    fleet.settings = []
    fleet.write_inventory()
    fleet.install()


def destroy(host):
    wipe(host)
    host.run(["rm", "-rf", targets.DIRECTORY])


def fill(fleet):
    """Writes incompressible values. Returns the number of keys."""
    client, generator = fleet.client(fleet.leader(), timeout=30), random.Random(36)
    count = MEGABYTES * 1_000_000 // VALUE_BYTES
    for first in range(0, count, 100):
        puts = [(b"filling/%08d" % i, generator.randbytes(VALUE_BYTES)) for i in range(first, min(first + 100, count))]
        client.put_all(puts)
    return count
