"""Drill 36: all hosts and the operator's machine are lost. With only a backup target and the decryption key, one command restores the
cluster on bare hosts. MEGABYTES sets the amount of data (default 100)."""

import os
import random
import shutil
import subprocess
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor

from systemdlab.processes import LabError, until

from . import backups, bootstrap, targets
from .acts import BURNT, expect
from .cluster import NAME
from .rescue import is_whole, stored, write

drill = BURNT.drill
MEGABYTES = int(os.environ.get("MEGABYTES", 100))
VALUE_BYTES = 1000


@drill(loaded=False)
def all_hosts_and_the_operators_machine_are_burnt_and_a_folder_is_left(stage):
    return everything_burns(stage, targets.Folder(stage.cluster))


@drill(loaded=False)
def all_hosts_and_the_operators_machine_are_burnt_and_a_bucket_is_left(stage):
    return everything_burns(stage, targets.Bucket(stage.cluster))


@drill(loaded=False)
def all_hosts_and_the_operators_machine_are_burnt_and_a_machine_with_sftp_is_left(stage):
    return everything_burns(stage, targets.BehindSSH(stage.cluster))


def everything_burns(stage, target):
    fleet = stage.cluster
    new_cluster(stage)
    count = fill(fleet)
    taker = backups.switch_on(fleet, target)
    # From now on, every backup includes the CAs.
    fleet.operate("backup", "now")
    written = write(fleet, b"burnt")
    sent = lambda: backups.near(fleet).get("changesRevision", 0) >= max(written.values())
    until(sent, 30, "the last changes do not reach the target")
    target.survive(taker)
    authority = (fleet.state / "pki/client-ca.crt").read_bytes()
    bare_hosts(stage)

    home = fleet.folder / "home"
    home.mkdir()
    for words, help in target.refusals(home):
        code, said = restore(fleet, home, words)
        expect(code and help in said, f"exit {code}, expected a failure with this hint ({help}):\n{said}")
    begun = time.monotonic()
    code, said = restore(fleet, home, target.words())
    took = time.monotonic() - begun
    expect(code == 0, f"exit {code}:\n{said}")
    kept = stored(fleet, b"burnt")
    lost = [key for key, revision in written.items() if kept.get(key, (b"", 0))[1] != revision]
    expect(not lost, f"{len(lost)} writes that were in the target are lost, {lost[:1]}:\n{said}")
    expect(filling(fleet) == count, f"{filling(fleet)} of {count} keys were restored")
    expect((fleet.state / "pki/client-ca.crt").read_bytes() == authority, "the client CA was not restored")
    is_whole(fleet)
    return f"{MEGABYTES} MB restored and serving {took:.1f} s after the command started:\n{said}"


def restore(fleet, home, place):
    """Runs `covey restore` on a machine without any state. Returns the exit code and the output."""
    key = fleet.folder / "recipient.key"
    key.write_text(backups.KEY)
    key.chmod(0o600)
    # Enters only the lab's network namespace, because the remote shell enters the hosts from outside.
    words = ["nsenter", "-t", fleet.lab.holder, "-n", "--", "unshare", "--mount", "--"]
    words += ["sh", "-c", 'mount --bind "$0" ~ && exec "$@"', home, "env", "-C", fleet.folder, fleet.program]
    words += ["restore", *place, "--identity", key, "--to", fleet.inventory]
    words += ["--remote-shell", fleet.doors(fleet.everywhere), "--confirm", NAME]
    try:
        done = subprocess.run(list(map(str, words)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=600)
    except subprocess.TimeoutExpired as late:
        raise LabError(f"covey restore does not exit:\n{(late.stdout or b'').decode(errors='replace')}") from None
    return done.returncode, done.stdout


def new_cluster(stage):
    """Creates a cluster with new CAs, discarding any earlier one."""
    fleet = stage.cluster
    bare_hosts(stage)
    fleet.enroll(*fleet.everywhere)
    fleet.operate("apply")
    stage.cluster_ids = set()


def bare_hosts(stage):
    """Resets the hosts to a fresh package installation, and leaves the operator only the inventory."""
    fleet = stage.cluster
    with ThreadPoolExecutor() as pool:
        list(pool.map(burn, fleet.everywhere))
    for place in (fleet.folder / ".covey", fleet.folder / "home"):
        shutil.rmtree(place, ignore_errors=True)
    fleet.settings = []
    fleet.write_inventory()
    bootstrap.the_package_is_on_all_hosts(stage)


def burn(host):
    bootstrap.wipe(host)
    host.run(["rm", "-rf", targets.FOLDER])


def fill(fleet):
    """Writes incompressible values. Returns the number of keys."""
    door, chance = fleet.gateway(fleet.leader(), timeout=30), random.Random(36)
    count = MEGABYTES * 1_000_000 // VALUE_BYTES
    for first in range(0, count, 100):
        puts = [(b"filling/%08d" % i, chance.randbytes(VALUE_BYTES)) for i in range(first, min(first + 100, count))]
        door.post("/v3/kv/txn", {"success": [{"requestPut": {"key": text(key), "value": text(value)}} for key, value in puts]})
    return count


def filling(fleet):
    """Counts the keys written by `fill` that the cluster has."""
    wanted = {"key": text(b"filling/"), "range_end": text(b"filling0"), "count_only": True}
    return int(fleet.gateway(fleet.leader(), timeout=30).post("/v3/kv/range", wanted).get("count", 0))


def text(value):
    return b64encode(value).decode()
