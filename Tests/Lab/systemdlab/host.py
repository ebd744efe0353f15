"""One host of a lab: starting and stopping it, running commands in it, and copying files. Its faults are in faults.py."""

import os
import subprocess
import sys

from . import cgroups, inside
from .faults import Faults
from .processes import LabError, children, name_of, run, start_time, until

CLEAN_ENVIRONMENT = [
    "env", "-i", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "LANG=C.UTF-8", "TERM=dumb"]


class Host(Faults):
    def __init__(self, lab, name):
        self.lab = lab
        self.name = name
        self.directory = lab.state / "hosts" / name
        self.address = inside.address(lab.network, name)

    @property
    def veth(self):
        return f"v{self.name[1:]}"

    def change_address(self, address):
        """Replaces the host's address. Its name keeps resolving to the original one."""
        self.run(["ip", "address", "del", f"{self.address}/24", "dev", "eth0"])
        self.run(["ip", "address", "add", f"{address}/24", "dev", "eth0"])
        self.address = address

    # Lifecycle

    def supervisor(self):
        """The outer pid of the process that mounts and starts this host."""
        for pid in children(self.lab.holder):
            if name_of(pid) == f"lab:{self.name}":
                return pid
        return None

    def init_pid(self):
        """Returns the outer pid of the host's init process. The process tree is supervisor, nspawn, systemd."""
        supervisor = self.supervisor()
        for nspawn in children(supervisor) if supervisor else []:
            for pid in children(nspawn):
                if name_of(pid) == "systemd":
                    return pid
        return None

    def _require_init_pid(self):
        pid = self.init_pid()
        if pid is None:
            raise LabError(f"{self.name} is not running")
        return pid

    def start(self):
        if self.supervisor() is not None:
            raise LabError(f"{self.name} is running already")
        disk = self.directory / "data.img"
        # Two loop devices on one image would corrupt it.
        until(lambda: not disk.exists() or not run(["losetup", "-j", disk]), 10, f"the disk of {self.name} is still in use")
        run(self.lab.wrap_command([sys.executable, self.entry(), "_inside", "supervise", str(self.lab.state), self.name]))

    def entry(self):
        from .lab import ENTRY

        return str(ENTRY)

    def wait_ready(self, seconds=90):
        """Waits until systemd has finished booting, even if some units failed."""

        def booted():
            if self.init_pid() is None:
                return False
            state = self.run(["systemctl", "is-system-running", "--wait"], check=False).stdout.strip()
            return state in ("running", "degraded")

        until(booted, seconds, f"{self.name} does not come up; its console: {self.directory}/console.log", pause=0.05)

    def boot(self):
        run(self.lab.wrap_command(["ip", "link", "set", self.veth, "up"]))
        self.start()
        self.wait_ready()

    def halt(self):
        supervisor = self.supervisor()
        self.run(["systemctl", "poweroff"], check=False)
        until(lambda: supervisor is None or start_time(supervisor) is None, 120, f"{self.name} does not halt")
        cgroups.remove(self.lab.groups, self.name)

    def reboot(self):
        """Requests a reboot without waiting. Pass the result to `wait_rebooted`."""
        init_pid = self._require_init_pid()
        self.run(["systemctl", "reboot"], check=False)
        return init_pid

    def wait_rebooted(self, init_pid):
        until(lambda: start_time(init_pid) is None, 120, f"{self.name} does not shut down")
        self.wait_ready()

    # Commands and files

    def wrap_command(self, args):
        return ["nsenter", "-t", str(self._require_init_pid()), "-a", "--", *CLEAN_ENVIRONMENT, *map(str, args)]

    def run(self, args, check=True, input=None, timeout=120):
        """Runs a command in the host's namespaces. It stays in this process's cgroup, so start daemons with systemctl."""
        done = subprocess.run(
            self.wrap_command(args), input=input, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, timeout=timeout)
        if check and done.returncode != 0:
            output = (done.stderr or done.stdout).strip()[-2000:]
            raise LabError(f"{self.name}: {' '.join(map(str, args))}: exit {done.returncode}: {output}")
        return done

    def text(self, *args):
        return self.run(args).stdout.strip()

    def put(self, source, target, mode=None, owner=None):
        """Copies a file to the host atomically."""
        wanted = mode if mode is not None else os.stat(source).st_mode & 0o777
        place = 'mkdir -p "$(dirname "$1")" && cat > "$1.part" && chmod "$2" "$1.part" && chown "$3" "$1.part" && mv "$1.part" "$1"'
        with open(source, "rb") as file:
            done = subprocess.run(
                self.wrap_command(["sh", "-c", place, "put", target, f"{wanted:o}", owner or "root:root"]), stdin=file, capture_output=True)
        if done.returncode != 0:
            raise LabError(f"{self.name}: cannot write {target}: {done.stderr.decode().strip()}")

    def get(self, source, target):
        with open(target, "wb") as file:
            subprocess.run(self.wrap_command(["cat", source]), stdout=file, check=True)

    def property(self, unit, name):
        return self.text("systemctl", "show", "--value", f"--property={name}", unit)

    def pids(self, unit):
        """Returns a unit's pids, in this machine's pid namespace."""
        listed = cgroups.process_group(self.lab.groups, self.name, unit)
        return [int(word) for word in listed.read_text().split()] if listed else []
