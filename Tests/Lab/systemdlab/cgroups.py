"""Gives each host its own control group in every hierarchy of the machine. Hosts that shared one would disturb each other.

Containers of Debian often have v1 controllers beside `name=systemd` and an empty v2 tree ("hybrid"); other machines have only v2.
"""

import os
import time
from pathlib import Path


def _mounts():
    """Mount point and options of each cgroup file system."""
    with open("/proc/self/mounts") as file:
        for line in file:
            _, point, kind, options, *_ = line.split()
            if kind in ("cgroup", "cgroup2"):
                yield Path(point), kind, options.split(",")


def is_unified_only():
    return {kind for _, kind, _ in _mounts()} == {"cgroup2"}


def groups(lab_id):
    """Returns the lab's directory in each hierarchy, below this process's cgroup."""
    # Read once, before any process is moved.
    own = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    found = []
    for point, kind, options in _mounts():
        for number, names, path in own:
            same = number == "0" if kind == "cgroup2" else number != "0" and set(names.split(",")) <= set(options)
            if same:
                # On pure cgroup v2, only the root may both have processes and delegate controllers.
                below = "/" if is_unified_only() else path
                found.append(point / below.lstrip("/") / f"covey-lab-{lab_id}")
    return found


def make(lab_groups, host):
    for group in lab_groups:
        for directory in (group, group / host):
            directory.mkdir(exist_ok=True)
            for name in ("cpuset.cpus", "cpuset.mems"):
                source = directory.parent / name
                # A new v1 cpuset is empty and accepts no process.
                if source.exists() and not (directory / "cgroup.controllers").exists():
                    (directory / name).write_text(source.read_text())
        if is_unified_only():
            for directory in (group.parent, group):
                for controller in ("cpu", "memory", "pids", "io", "cpuset"):
                    try:
                        (directory / "cgroup.subtree_control").write_text(f"+{controller}")
                    except OSError:
                        pass  # not every machine has every controller; tests of limits check for themselves
        # By default, all hosts together would get the CPU share of one compiler that runs beside them.
        for name, default in (("cpu.shares", 1024), ("cpu.weight", 100)):
            if (group / name).exists():
                (group / name).write_text(str(8 * default))


def enter(lab_groups, host):
    """Moves this process into the host's cgroups, before it calls exec."""
    for group in lab_groups:
        (group / host / "cgroup.procs").write_text(str(os.getpid()))


def remove(lab_groups, host=None):
    """Returns whether all cgroups were removed. The kernel needs a moment after the last process exits."""
    for _ in range(60):
        left = [top for group in lab_groups if (top := group / host if host else group).exists()]
        if not left:
            return True
        for top in left:
            for directory, _, _ in os.walk(top, topdown=False):
                try:
                    os.rmdir(directory)
                except OSError:
                    pass
        time.sleep(0.03)
    return False


def process_group(lab_groups, host, unit):
    """Returns the cgroup.procs file of a unit on a host. It lists pids of this machine's namespace."""
    for group in lab_groups:
        if (group / host / "payload").exists() or (group / host / "system.slice").exists():
            base = group / host / "payload" if (group / host / "payload").exists() else group / host
            for directory, _, files in os.walk(base):
                if os.path.basename(directory) == unit and "cgroup.procs" in files:
                    return Path(directory) / "cgroup.procs"
    return None
