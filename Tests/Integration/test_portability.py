"""Runs the server on platforms that this amd64 machine can imitate: arm64 under qemu-user, and the oldest supported glibc.

Their shards of `make qualify` prepare them. Emulation shows neither arm64's speed nor its weak memory ordering.
"""

import json
import os
import shutil
import subprocess

import pytest

from harness import ROOT
from harness.checks import expect
from harness.cluster import Watch, until
from harness.environment import installed
from harness.storage import puts, revision, run

pytestmark = pytest.mark.qualify("arm64")

# Kernels for arm64 may also have pages of 16 or 64 KiB. When qemu emulates those, the binary only prints its help, for an unknown reason.
ARM64_PAGE_BYTES = {"arm64": 4096}
DIRECTIONS = [pair for arm64 in ARM64_PAGE_BYTES for pair in (("amd64", arm64), (arm64, "amd64"))]
OLDEST_GLIBC = "glibc-2.34"


def command(env, platform):
    """The command line that runs `covey` on a platform."""
    if platform == "amd64":
        return [env.covey]
    if platform == OLDEST_GLIBC:
        prefix = os.path.abspath(os.environ.get("TEST_OLDEST_GLIBC") or pytest.skip("needs TEST_OLDEST_GLIBC=CONDA_PREFIX"))
        glibc = prefix + "/x86_64-conda-linux-gnu/sysroot/lib64"
        return [glibc + "/ld-linux-x86-64.so.2", "--library-path", f"{glibc}:{prefix}/lib", env.covey]
    qemu = shutil.which("qemu-aarch64-static") or pytest.skip("needs the Debian package qemu-user-static")
    binary = installed(ROOT + "/.build/arm64/covey", "make release-arm64")
    return [qemu, "-L", ROOT + "/.build/arm64/sysroot", "-p", str(ARM64_PAGE_BYTES[platform]), binary]


def covey(env, platform, *arguments):
    done = subprocess.run([*command(env, platform), *arguments], capture_output=True, text=True, timeout=120)
    expect(done.returncode == 0, "covey %s on %s: exit %d" % (" ".join(arguments), platform, done.returncode), done.stderr)
    return done.stdout


@pytest.fixture
def kind(env, monkeypatch):
    """Registers a platform as a kind of member, and returns its name."""
    def register(platform):
        monkeypatch.setitem(env.commands, platform, command(env, platform) + ["server"])
        return platform
    return register


def fill(node, random):
    """Writes binary keys, values from empty to many pages, a lease and a deletion, and compacts a part of the history."""
    lease = node.call("Lease/LeaseGrant", TTL=3600).ID
    node.put("leased", "value", lease=lease)
    for size in (0, 1, 100, 2000, 5000, 40_000):
        for _ in range(3):
            node.call("KV/Txn", message=puts(node, [(b"k/" + random.randbytes(12), random.randbytes(size)) for _ in range(25)]))
    node.call("KV/Compact", revision=revision(node) - 3, physical=True)
    node.call("KV/DeleteRange", key=b"k/\x80", range_end=b"k/\x90")
    node.put("last", "value")


def contents(node):
    """What must survive a move to another platform. Leases are listed by expiry, which a restart resets."""
    pairs = node.call("KV/Range", key=b"\0", range_end=b"\0").kvs
    return revision(node), node.hash(), {lease.ID for lease in node.call("Lease/LeaseLeases").leases}, list(pairs)


def save_snapshot(env, node, path):
    """Saves a snapshot with the client of the node's own platform."""
    tls = node.certificates
    flags = ["--cacert", tls.ca_file, "--cert", tls.path("client.pem"), "--key", tls.path("client.key")] if tls else []
    covey(env, node.kind, "ctl", "--endpoints", node.client_url, *flags, "snapshot", "save", path)
    return path


@pytest.mark.parametrize("platform", [*ARM64_PAGE_BYTES, pytest.param(OLDEST_GLIBC, marks=pytest.mark.qualify("oldest-glibc"))])
def test_smoke(scenario, env, kind, platform):
    about = json.loads(covey(env, platform, "version", "-o", "json"))
    assert about["platform"] == ("linux/amd64" if platform == OLDEST_GLIBC else "linux/arm64")
    node = scenario.cluster(1, kind=kind(platform), tls=True)[1]

    watch = Watch(lambda: [node], b"a")
    node.put("a", "1")
    assert node.get("a") == b"1"
    node.put("a", "2", lease=node.call("Lease/LeaseGrant", TTL=2).ID)
    until("the watch sees both puts and the lease's expiry", lambda: [event[3] for event in watch.events] == [b"1", b"2", b""])
    watch.stop()

    fill(node, scenario.random)
    before = contents(node)
    node.call("Maintenance/Defragment")
    assert contents(node) == before
    snapshot = save_snapshot(env, node, scenario.directory + "/snapshot.db")
    assert json.loads(covey(env, platform, "util", "snapshot", "status", snapshot, "-w", "json"))["revision"] == revision(node)

    node.call("Auth/UserAdd", name="root", password="pässword")
    node.call("Auth/UserGrantRole", user="root", role="root")
    node.call("Auth/AuthEnable")
    node.refused("PERMISSION_DENIED etcdserver: permission denied", "KV/Put", key=b"a")
    node.refused(
        "INVALID_ARGUMENT etcdserver: authentication failed, invalid user ID or password", "Auth/Authenticate", name="root", password="no")
    node.put("a", "3", metadata=[("token", node.call("Auth/Authenticate", name="root", password="pässword").token)])


@pytest.mark.qualify("oldest-glibc")
def test_oldest_glibc_is_the_one_that_runs(scenario, env, kind):
    """The loader silently takes this machine's copy of any library that its directory lacks."""
    loader = command(env, OLDEST_GLIBC)[0]
    assert "version 2.34" in subprocess.run([loader, "--version"], capture_output=True, text=True, check=True).stdout
    node = scenario.cluster(1, kind=kind(OLDEST_GLIBC))[1]
    with open("/proc/%d/maps" % node.process.pid) as maps:
        paths = {line.split()[-1] for line in maps if any(name in line for name in ("/libc.", "/libm.", "/libresolv."))}
    assert {os.path.dirname(path) for path in paths} == {os.path.dirname(os.path.realpath(loader))}


@pytest.mark.parametrize("ending", ["stop", "kill"])
@pytest.mark.parametrize("writer, reader", DIRECTIONS)
def test_data_directory_moves(scenario, env, kind, writer, reader, ending):
    node = scenario.cluster(1, kind=kind(writer))[1]
    fill(node, scenario.random)
    # The second move returns a store that both platforms have written to.
    for platform in (reader, writer):
        before = contents(node)
        getattr(node, ending)()
        node.kind = kind(platform)
        assert contents(run(node)) == before
        fill(node, scenario.random)


@pytest.mark.parametrize("writer, reader", DIRECTIONS)
def test_snapshot_moves(scenario, env, kind, writer, reader):
    source = scenario.cluster(1, kind=kind(writer))[1]
    fill(source, scenario.random)
    snapshot = save_snapshot(env, source, scenario.directory + "/snapshot.db")
    node = scenario.unstarted(1, kind=kind(reader))[1]
    covey(
        env, reader, "util", "snapshot", "restore", snapshot, "--data-dir", node.data, "--name", node.name,
        "--initial-cluster", "%s=%s" % (node.name, node.peer_url), "--initial-advertise-peer-urls", node.peer_url)
    assert contents(run(node)) == contents(source)


def test_arm64_joins_amd64_members(scenario, kind):
    cluster = scenario.cluster(2, kind=kind("amd64"), tls=True)
    fill(cluster[1], scenario.random)
    arm64 = cluster.add(3, kind("arm64"))
    cluster.same(revisions=3)

    # With arm64 as the leader and one amd64 member down, every commit needs both architectures.
    cluster.lead(arm64)
    cluster[1].kill()
    fill(arm64, scenario.random)
    cluster[1].start("existing")
    cluster.ready()
    cluster.same(revisions=3)
