"""Injects faults into a host, and reverts them. `undo_faults` removes every fault that would outlive the host."""

import fcntl
import os
import signal
import struct
import subprocess
import sys
from pathlib import Path

from . import cgroups
from .processes import LabError, PidFile, run, start_time, until

DATA = "/var/lib/covey"
SHUTDOWN = 0x8004587D  # FS_IOC_SHUTDOWN
FREEZE, THAW = 0xC0045877, 0xC0045878  # FIFREEZE, FITHAW


class Faults:
    # Power

    def power_loss(self, lose_unsynced=True, silent=True):
        """Kills the host. With `silent`, its link goes down first, so peers time out as with a dead machine. Otherwise its network
        namespace stays connected and refuses connections."""
        init_pid, supervisor = self._require_init_pid(), self.supervisor()
        if silent:
            run(self.lab.wrap_command(["ip", "link", "set", self.veth, "down"]))
        if lose_unsynced:
            # Without this, no write is ever lost, because the page cache outlives the host.
            self._data_ioctl(SHUTDOWN, struct.pack("I", 2))
        self.thaw()
        os.kill(init_pid, signal.SIGKILL)
        until(lambda: start_time(supervisor) is None, 30, f"{self.name} does not die")
        cgroups.remove(self.lab.groups, self.name)

    # Network

    def cut(self):
        run(self.lab.wrap_command(["ip", "link", "set", self.veth, "nomaster"]))

    def heal(self):
        run(self.lab.wrap_command(["ip", "link", "set", self.veth, "master", "br0"]))
        run(self.lab.wrap_command(["ip", "link", "set", self.veth, "up"]))
        self._nft("delete table inet lab", check=False)
        # Usually there is no qdisc to remove.
        subprocess.run(self.lab.wrap_command(["tc", "qdisc", "del", "dev", self.veth, "root"]), capture_output=True)

    def throttle(self, bytes_per_second):
        """Limits the host's incoming bandwidth."""
        rate = ["rate", f"{bytes_per_second * 8}bit", "burst", "64kb", "latency", "200ms"]
        run(self.lab.wrap_command(["tc", "qdisc", "replace", "dev", self.veth, "root", "tbf", *rate]))

    def drop_responses(self, address, port):
        """Drops the host's packets from `port` to `address`. Incoming packets still arrive."""
        self._nft(
            "add table inet lab; add chain inet lab out { type filter hook output priority -300; }; "
            f"add rule inet lab out ip daddr {address} tcp sport {port} drop")

    def block(self, other):
        """Drops packets from `other`. The opposite direction still works."""
        self._nft(
            "add table inet lab; add chain inet lab in { type filter hook input priority -300; }; "
            f"add rule inet lab in ip saddr {other.address} drop")

    def close_port(self, port, keeps_connections=False):
        """Drops the packets that other hosts send to a TCP port, or like a stateful firewall only those that open a connection."""
        flags = "tcp flags & (syn | ack) == syn" if keeps_connections else ""
        self._nft(
            "add table inet lab; add chain inet lab in { type filter hook input priority -300; }; "
            f"add rule inet lab in iifname != lo tcp dport {port} {flags} drop")

    def reject(self, others):
        """Resets all connections between this host and `others`, so that their ports seem closed."""
        addresses = ", ".join(other.address for other in others)
        self._nft("add table inet lab; " + "; ".join(
            f"add chain inet lab {chain} {{ type filter hook {chain}put priority -300; }}; "
            f"add rule inet lab {chain} ip {end} {{ {addresses} }} tcp flags & rst == 0 reject with tcp reset"
            for chain, end in (("in", "saddr"), ("out", "daddr"))))

    def drop_large_packets(self, over=900, sources=()):
        """As on a path whose MTU is too small: connections open, but carry only short messages."""
        addresses = f"ip saddr {{ {', '.join(other.address for other in sources)} }}" if sources else ""
        self.drop(f"iifname != lo {addresses} meta length > {over}")

    def drop(self, condition, verdict="drop"):
        """Drops the incoming packets that match this nftables expression."""
        self._nft(
            f"add table inet lab; add chain inet lab in {{ type filter hook input priority -300; }}; add rule inet lab in {condition} {verdict}")

    def move_away(self, milliseconds, loss=0):
        """For the rest of the lab's life, delays the host's packets in each direction, and drops a share of them."""
        near, far = f"{self.veth}near", f"{self.veth}far"
        run(self.lab.wrap_command(["sh", "-ec", f"""
            ip link add {near} type veth peer name {far}; ip link set {near} master br0 up; ip link set {far} up
            ip link set {self.veth} nomaster
            for link in {far} {self.veth}; do sysctl -qw net.ipv4.conf.$link.arp_ignore=8; done
            {sys.executable} {Path(__file__).with_name("distance.py")} {self.veth} {far} {milliseconds} {loss}"""]))

    def partition_from(self, address):
        """Drops the packets from an address. Unlike a fault, this stays when the host is healed."""
        self._nft(
            "add table inet site; add chain inet site in { type filter hook input priority -300; }; "
            f"add rule inet site in ip saddr {address} drop")

    def confine_user(self, user, away_from):
        """Drops the packets that a user of this host sends to these hosts. This also stays."""
        addresses = ", ".join(other.address for other in away_from)
        self._nft(
            "add table inet site; add chain inet site out { type filter hook output priority -300; }; "
            f"add rule inet site out meta skuid {self.text('id', '-u', user)} ip daddr {{ {addresses} }} drop")

    def drop_port(self, port, others):
        """Drops the connections to a TCP port between this host and `others`, in both directions."""
        addresses = ", ".join(other.address for other in others if other is not self)
        self._nft("add table inet lab; add chain inet lab in { type filter hook input priority -300; }; " + "; ".join(
            f"add rule inet lab in ip saddr {{ {addresses} }} tcp {end} {port} drop" for end in ("dport", "sport")))

    def allow_only(self, rules):
        """Drops new TCP connections, except those that match one of the pairs of source addresses and ports."""
        self._nft("add table inet lab; add chain inet lab in { type filter hook input priority -300; }; " + "".join(
            f"add rule inet lab in ip saddr {{ {sources} }} tcp dport {{ {ports} }} accept; " for sources, ports in rules)
            + "add rule inet lab in iifname != lo tcp flags & (syn|ack) == syn drop")

    def partition(self, others):
        """Drops packets to and from `others`. All other hosts can still reach this one."""
        for other in others:
            self.block(other)
            self._nft(
                "add chain inet lab out { type filter hook output priority -300; }; "
                f"add rule inet lab out ip daddr {other.address} drop")

    def _nft(self, text, check=True):
        command = self.lab.wrap_command(["nsenter", f"--net=/run/netns/{self.name}", "nft", text])
        done = subprocess.run(command, capture_output=True, text=True)
        if check and done.returncode != 0:
            raise LabError(f"nft: {done.stderr.strip()}")

    # Disk

    def fill_disk(self):
        """Fills the data disk to the last block."""
        script = f"""
        free=$(($(stat -f -c '%f * %S' {DATA})))
        fallocate -l "$free" {DATA}/.fill 2>/dev/null
        cat /dev/zero 2>/dev/null >> {DATA}/.fill2
        true
        """
        self.run(["sh", "-c", script])

    def empty_disk(self):
        self.run(["rm", "-f", f"{DATA}/.fill", f"{DATA}/.fill2"])

    def freeze(self):
        """Blocks all writes to the data disk. Thaw it before killing anything: a process blocked in a write cannot be killed."""
        self._data_ioctl(FREEZE, struct.pack("i", 0))

    def thaw(self):
        try:
            self._data_ioctl(THAW, struct.pack("i", 0))
        except (OSError, LabError):
            pass  # it was not frozen

    def _data_ioctl(self, request, argument):
        descriptor = os.open(f"/proc/{self._require_init_pid()}/root{DATA}", os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, request, argument)
        finally:
            os.close(descriptor)

    def slow_sync(self, unit, milliseconds):
        """Delays each fsync and fdatasync of a unit."""
        pids = self.pids(unit)
        if not pids:
            raise LabError(f"{self.name}: {unit} has no process")
        tracer = subprocess.Popen(
            [
                "strace", "-qq", "-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync",
                "-e", f"inject=fsync,fdatasync:delay_enter={milliseconds * 1000}", "-p", str(pids[0]),
            ],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True)
        PidFile(self.directory / f"strace-{unit}").record(tracer.pid)

        def attached():
            with open(f"/proc/{pids[0]}/status") as file:
                return f"TracerPid:\t{tracer.pid}\n" in file.read()

        until(attached, 10, "strace does not attach")

    def normal_sync(self, unit="*"):
        """Removes the sync delay of one unit, or of all."""
        for path in self.directory.glob(f"strace-{unit}"):
            PidFile(path).end(signal.SIGTERM)

    # Processes

    def pause(self, unit):
        for pid in self.pids(unit):
            os.kill(pid, signal.SIGSTOP)

    def resume(self, unit):
        for pid in self.pids(unit):
            os.kill(pid, signal.SIGCONT)

    def undo_faults(self):
        self.normal_sync()
        try:
            self.thaw()
        except LabError:
            pass
