"""What each release has written must open with every later one (docs/reference/compatibility-policy.md).

Data/releases/VERSION.tar.xz has a stopped cluster of that release: the members' data, the agents' state, the operator's machine and a
backup. These files are never changed. Their agent CA expires ten years after the release.
"""

import json
import os
import pathlib
import re
import shutil
import subprocess

import pytest

from harness import ROOT, cleanup
from harness.addresses import reserve
from harness.agents import AGE_IDENTITY, AGE_RECIPIENT, Deployment, until

RELEASES = pathlib.Path(ROOT, "Tests/Integration/Data/releases")
VERSIONS = re.findall(r"(?m)^## (\d+\.\d+\.\d+) ", pathlib.Path(ROOT, "CHANGELOG.md").read_text())
# The addresses are in certificates and signed records. `free_subnet` and `free_port` never return them.
SUBNET, FIRST_PORT = "127.250.0", 9400
# Stands for the cluster's directory in rendered files and links.
PLACEHOLDER = "/@CLUSTER@"


def deployment(env, directory, **settings):
    until(lambda: reserve(SUBNET), "another test uses " + SUBNET, seconds=600)
    return Deployment(env, directory + "/cluster", subnet=SUBNET, first_port=FIRST_PORT, **settings)


def relocate(directory, old, new):
    for path in list(directory.rglob("*")):
        if path.is_symlink():
            target = os.readlink(path)
            path.unlink()
            path.symlink_to(target.replace(old, new))
        elif path.name == "server.yaml":
            path.write_text(path.read_text().replace(old, new))


def contents(operator):
    """The keys with their metadata, and what else the store has."""
    return {
        "keys": json.loads(operator.ctl("get", "--prefix", "data/", "-w", "json").stdout)["kvs"],
        "leases": operator.ctl("lease", "list").stdout,
        "role": operator.ctl("role", "get", "reader").stdout,
        "user": operator.ctl("user", "get", "alice").stdout,
        "authentication": operator.ctl("auth", "status").stdout.splitlines()[0]}


def expect_contents(operator, expected, has_same_revisions=True):
    def relevant(found):
        return found if has_same_revisions else {**found, "keys": [(key["key"], key["value"]) for key in found["keys"]]}
    assert relevant(contents(operator)) == relevant(expected)


def record(env, directory, archive):
    """Creates a cluster with the binary under test, and archives it."""
    backups = pathlib.Path(directory, "cluster/backups")
    backups.mkdir(parents=True)
    cluster = deployment(
        env, directory, auth="{enabled: true}", tls="{leaf: {lifetime: 825d}}",
        backup="{targets: {near: %s}, encryptTo: [%s]}" % (backups, AGE_RECIPIENT))
    operator = cluster.operator
    cluster.bootstrap()
    operator.ctl("role", "add", "reader")
    operator.ctl("role", "grant-permission", "reader", "read", "data/", "--prefix")
    operator.ctl("user", "add", "alice:secret")
    operator.ctl("user", "grant-role", "alice", "reader")
    operator.ctl("put", "data/leased", "value", "--lease", operator.ctl("lease", "grant", "1000000000").stdout.split()[1])
    operator.ctl("del", "data/04")
    operator.ctl("compact", operator.status()["revision"])
    until(lambda: "is in near, verified" in operator.covey("backup", "now", "--timeout", "2m", code=(0, 3)), "no backup was taken")
    # This write is only in the backup's change files.
    operator.ctl("put", "data/00", "changed")
    revision = operator.status()["revision"]
    until(lambda: any(backups.glob("main/*/changes/*-%019d-*" % revision)), "the change was not saved")
    (operator.directory / "backup.key").touch(0o600)
    (operator.directory / "backup.key").write_text(AGE_IDENTITY)
    operator.configure(backup=None)
    operator.covey("apply", "--yes", "--soak", "0s")
    (cluster.directory / "contents.json").write_text(json.dumps(contents(operator), indent=1))

    # Without a release, an agent starts its own binary.
    for host in cluster.hosts:
        host.kill()
        shutil.rmtree(host.root / "var/lib/covey/versions", ignore_errors=True)
        (host.configuration / "program").unlink(missing_ok=True)
    relocate(cluster.directory, str(cluster.directory), PLACEHOLDER)
    excluded = ["./*.log", "./operator/bin", "./operator/.config"]
    subprocess.run(
        ["tar", "--create", "--xz", "--sparse", "--owner=0", "--group=0", "--no-wildcards-match-slash", "--file", archive,
         *("--exclude=" + pattern for pattern in excluded), "-C", cluster.directory, "."], check=True)
    cleanup.run()
    shutil.rmtree(cluster.directory)


@pytest.mark.parametrize("version", [*VERSIONS, pytest.param("current", marks=pytest.mark.qualify("operations"))])
def test_cluster_and_backup_of_a_release_are_opened(env, directory, version):
    """`current` records the binary under test first, and leaves the archive in .build as the fixture for its release."""
    archive = (pathlib.Path(ROOT, ".build") if version == "current" else RELEASES) / (version + ".tar.xz")
    if version == "current":
        record(env, directory, archive)
    cluster = deployment(env, directory)
    operator = cluster.operator
    subprocess.run(["tar", "--extract", "--no-same-owner", "--file", archive, "-C", cluster.directory], check=True)
    relocate(cluster.directory, PLACEHOLDER, str(cluster.directory))
    expected = json.loads((cluster.directory / "contents.json").read_text())
    for host in cluster.hosts:
        host.start()
    until(lambda: operator.status()["votersHealthy"] == 3, "the members do not serve")
    expect_contents(operator, expected)
    assert operator.ctl("get", "data/00", "--rev", expected["keys"][0]["mod_revision"] - 1).stdout == "data/00\nvalue-0\n"
    assert operator.covey("op", "audit", "--verify").stdout.count("  intact  ") == 4
    operator.covey("apply", "--soak", "0s")
    operator.covey("certs", "renew", "n1")

    operator.ctl("del", "--prefix", "data/")
    unsigned = ["--accept-unsigned"] if version.startswith("0.1.") else []
    operator.covey("restore", "--target", cluster.directory / "backups", "--identity", "backup.key", "--keep-leases", "--yes", *unsigned)
    operator.wait_until_healthy()
    expect_contents(operator, expected, has_same_revisions=False)
