"""Tests members whose disks are slow, or have lost writes that are still in the page cache."""

import os
import re
import subprocess

import pytest

from harness.checks import expect
from harness.cluster import Writer, until

pytestmark = pytest.mark.thorough


def test_snapshots_under_continuous_writes(scenario):
    """Snapshots are taken even if store commits never catch up with a continuous writer."""
    c = scenario.cluster(1, flags={"covey": ["--snapshot-count", "50"]})
    node = c[1]
    node.stop()
    node.start(failpoints="store.commit=delay:150@1+", flags=["--snapshot-count", "50"])
    c.ready()
    names = os.path.join(node.data, "member", "snap")
    before = node.status().raftAppliedIndex
    writer = Writer(lambda: [node], pause=0)

    def indexes():
        return sorted(int(name.split("-")[1][:16], 16) for name in os.listdir(names) if name.endswith(".snap"))

    until("three snapshots are made meanwhile", lambda: len([i for i in indexes() if i > before]) >= 3)
    until("the log knows the last of them", lambda: node.log().count("saved snapshot") >= 3)
    writer.stop()
    expect(not writer.failed, "no write failed: %s" % writer.failed[:3])
    made = indexes()
    # Each snapshot file describes a committed store: the member restarts from it with all acknowledged writes.
    node.kill()
    node.start(failpoints=None)
    c.ready()
    last = max(writer.acknowledged)
    expect(int(node.get("w/%d" % (last % 50))) == last, "the last write exists")
    print("%d writes, snapshots at %s" % (len(writer.acknowledged), made))


class LossyDisk:
    """A file system in a loop-mounted image. Its blocks can be reverted in the image, while the page cache keeps serving the newer
    contents."""
    BLOCK = 4096

    def __init__(self, directory):
        self.image, self.path = os.path.join(directory, "disk.img"), os.path.join(directory, "disk")
        os.makedirs(self.path)
        with open(self.image, "wb") as file:
            file.truncate(300 << 20)
        self.run("mkfs.ext4", "-q", "-F", "-b", str(self.BLOCK), self.image)
        self.mount()

    @staticmethod
    def run(*args):
        return subprocess.run(args, check=True, capture_output=True, text=True).stdout

    def mount(self):
        self.run("mount", "-o", "loop", self.image, self.path)

    def unmount(self):
        self.run("umount", self.path)

    def blocks(self, files):
        """Returns the numbers of the image's blocks that hold the files."""
        found = set()
        for file in files:
            for line in self.run("filefrag", "-e", "-b%d" % self.BLOCK, file).split("\n"):
                extent = re.match(r"\s*\d+:\s*\d+\.\.\s*\d+:\s*(\d+)\.\.\s*(\d+):", line)
                if extent and "unwritten" not in line:
                    found.update(range(int(extent[1]), int(extent[2]) + 1))
        return found

    def read(self, files):
        os.sync()
        with open(self.image, "rb") as image:
            return {block: os.pread(image.fileno(), self.BLOCK, block * self.BLOCK) for block in self.blocks(files)}

    def revert(self, files, before):
        """Reverts all blocks written since `before` was read, and returns their number."""
        lost = 0
        for block, now in self.read(files).items():
            was = before.get(block, bytes(self.BLOCK))
            if now != was:
                with open(self.image, "r+b") as image:
                    os.pwrite(image.fileno(), was, block * self.BLOCK)
                lost += 1
        return lost


@pytest.mark.requires("root")
def test_writes_lost_by_the_disk(scenario):
    """After a disk failure, the page cache can hold data that never reached the disk. A member that starts from the cache would be
    corrupt after the next power failure, so it must read from the disk."""
    c = scenario.cluster(1, flags={"covey": ["--wal-direct-io=false"]})
    node = c[1]
    node.stop()
    try:
        disk = LossyDisk(node.directory)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip("needs loop devices and mkfs.ext4: %s" % error)
    try:
        node.data = os.path.join(disk.path, "data")
        node.start("new", [node])
        c.ready()

        def put(count):
            for number in range(count):
                revision = node.put("k%d" % c.random.randrange(200), c.random.randbytes(c.random.randrange(10, 3000))).header.revision
            # A snapshot makes the member flush its store. No write may happen while the image is read, or the saved blocks would not be a
            # consistent state.
            for _ in node.stream("Maintenance/Snapshot", iter([node.type("Maintenance/Snapshot")()])):
                pass
            return revision

        def files():
            wal = os.path.join(node.data, "member", "wal")
            return [os.path.join(node.data, "member", "store", "data.mdb")] + [
                os.path.join(wal, name) for name in os.listdir(wal) if name.endswith(".wal")]

        durable_revision = put(200)
        before = disk.read(files())
        put(200)
        node.kill()
        lost = disk.revert(files(), before)
        node.start()
        c.ready()
        found = node.status().header.revision
        expect(
            found <= durable_revision + 1, "the member starts with what the disk has, revision %d, not with %d" % (durable_revision, found))
        last = put(100)
        node.kill()
        disk.unmount()
        disk.mount()
        node.start()
        c.ready()
        expect(node.status().header.revision == last, "all writes acknowledged since then exist")
        node.call("KV/Range", key=b"\0", range_end=b"\0")
        print("%d blocks were lost" % lost)
    finally:
        node.kill()
        disk.unmount()
