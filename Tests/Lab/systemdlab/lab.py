"""Controls a lab from outside: starts it, stops it, and runs commands in its network."""

import ctypes
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from . import cgroups, image, inside, requirements
from .host import Host
from .processes import LabError, PidFile, children, run, until

ENTRY = Path(__file__).resolve().parent.parent / "lab"


def _has_enough_shared_memory():
    try:
        return shutil.disk_usage("/dev/shm").free > 4 << 30
    except OSError:
        return False


class Lab:
    """Several labs with different IDs can run at once. A lab's state stays on disk until `purge`."""

    network = "10.73.0"
    operator_address = f"{network}.1"

    def __init__(self, lab_id=None, data_megabytes=384, packages=(), options=(), on_disk=False):
        """`packages` are Debian packages for every host. `options` are passed to systemd-nspawn. `on_disk` is for much data."""
        self.id = lab_id or os.environ.get("LAB_ID", "main")
        # Prefer tmpfs, so that boots do not wait for a busy disk. fsync timings measured there are meaningless.
        memory, disk = (Path(parent, f"covey-lab-{self.id}") for parent in ("/dev/shm", "/var/tmp"))
        is_in_memory = memory.exists() or not (on_disk or disk.exists()) and _has_enough_shared_memory()
        self.state = memory if is_in_memory else disk
        self.data_megabytes, self.packages, self.options = data_megabytes, packages, options
        self.holder_file = PidFile(self.state / "holder")

    @property
    def holder(self):
        pid = self.holder_file.find()
        if pid is None:
            raise LabError("the lab is not up: Tests/Lab/lab up")
        return pid

    @property
    def groups(self):
        return [Path(group) for group in inside.settings(self.state)["groups"]]

    def hosts(self):
        directory = self.state / "hosts"
        return [Host(self, entry.name) for entry in sorted(directory.iterdir())] if directory.exists() else []

    def host(self, name):
        if not (name.startswith("h") and name[1:] in "123456789"):
            raise LabError(f"hosts are called h1 to h9, not {name}")
        return Host(self, name)

    # Up and down

    def up(self, count=3):
        requirements.require()
        if self.holder_file.find() is not None:
            raise LabError("the lab is up already: Tests/Lab/lab status, or down")
        base = image.build(self.packages)
        self.state.mkdir(mode=0o700, exist_ok=True)
        (self.state / "ready").unlink(missing_ok=True)
        groups = cgroups.groups(self.id)
        cgroups.remove(groups)  # left over from a lab that was killed
        settings = dict(
            id=self.id, network=self.network, image=str(base), dataMegabytes=self.data_megabytes, groups=list(map(str, groups)),
            options=list(self.options))
        (self.state / "lab.json").write_text(json.dumps(settings))
        log = open(self.state / "holder.log", "wb")
        entry = subprocess.Popen(
            [
                "unshare", "--mount", "--net", "--pid", "--uts", "--ipc", "--fork", "--kill-child", "--mount-proc", "--propagation",
                "private", sys.executable, str(ENTRY), "_inside", "hold", str(self.state),
            ],
            stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)

        def ready_or_dead():
            if entry.poll() is not None:
                raise LabError(f"the lab cannot be created: {(self.state / 'holder.log').read_text().strip()}")
            return (self.state / "ready").exists()

        until(ready_or_dead, 30, "the lab's network and mounts do not come up")
        self.holder_file.record(children(entry.pid)[0])
        hosts = [self.host(f"h{number}") for number in range(1, count + 1)]
        for host in hosts:
            host.start()
        for host in hosts:
            host.wait_ready()
        return hosts

    def down(self):
        """Stops the lab and keeps only the hosts' disks. Idempotent, and safe at any time."""
        for host in self.hosts():
            host.undo_faults()
        self.holder_file.end()
        (self.state / "ready").unlink(missing_ok=True)
        if (self.state / "lab.json").exists() and not cgroups.remove(self.groups):
            print("lab: control groups are left behind", file=sys.stderr)
        until(lambda: str(self.state) not in run(["losetup", "-a"]), 10, "loop devices are left behind")

    def purge(self):
        self.down()
        shutil.rmtree(self.state, ignore_errors=True)

    # Commands

    def wrap_command(self, args):
        """Wraps a command to run in the lab's namespaces, at the operator's address."""
        # Outside, packets for the hosts' addresses would leave through the machine's default route.
        return ["nsenter", "-t", str(self.holder), "-m", "-n", "-p", "-u", "-i", "--", *map(str, args)]

    def operator(self, args, **options):
        return run(self.wrap_command(args), **options)

    def remote_shell(self, directory, hosts):
        """Returns a --remote-shell value that stands in for ssh; HOST is replaced by the host's name. The wrappers are rewritten on each
        call, because a restarted host has a new pid."""
        for host in hosts:
            wrapper = Path(directory) / f"enter-{host.name}"
            wrapper.write_text(f"#!/bin/sh\nexec {' '.join(host.wrap_command([]))} \"$@\"\n")
            wrapper.chmod(0o755)
        return f"{directory}/enter-HOST"

    def join_network(self):
        """Moves only the calling thread into the lab's network namespace."""
        descriptor = os.open(f"/proc/{self.holder}/ns/net", os.O_RDONLY)
        try:
            self.set_network(descriptor)
        finally:
            os.close(descriptor)

    @staticmethod
    def set_network(descriptor):
        """Moves the calling thread into the network namespace of a file descriptor."""
        clone_new_net = 0x40000000
        if ctypes.CDLL(None, use_errno=True).setns(descriptor, clone_new_net) != 0:
            raise LabError(f"cannot change the network namespace: {os.strerror(ctypes.get_errno())}")
