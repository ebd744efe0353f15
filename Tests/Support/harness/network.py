"""A network for members in which links can be cut or throttled. A test that uses it needs the mark `network_namespace`.

The test's own namespace has a bridge, and the clients. Each member has its own namespace, connected by a veth pair. To cut the link from A
to B, A gets a wrong MAC address for B. Its packets are then dropped without an error, in one direction only, while clients
still reach both.
"""

import os
import pathlib
import subprocess

from harness.cluster import until

UNUSED_MAC = "02:00:00:00:00:ff"


def ip(*args):
    subprocess.run(["ip"] + [str(w) for w in args], check=True, capture_output=True)


class BridgedNetwork:
    """A network for members (compare `Loopback`): namespaces connected by a bridge, with links that can be cut."""

    def __init__(self, count):
        self.holders, self.cuts = {}, set()
        ip("link", "set", "lo", "up")
        ip("link", "add", "hub", "type", "bridge")
        ip("addr", "add", "10.77.0.254/24", "dev", "hub")
        ip("link", "set", "hub", "up")
        self.count = count
        for number in range(1, count + 1):
            # A namespace exists as long as a process is in it. This one runs until its standard input is closed.
            holder = subprocess.Popen(["unshare", "--net", "cat"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
            self.holders[number] = holder
            mine = os.readlink("/proc/self/ns/net")
            until("the namespace is there", lambda: os.readlink("/proc/%d/ns/net" % holder.pid) != mine)
            ip("link", "add", "m%d" % number, "type", "veth", "peer", "name", "eth0", "netns", holder.pid)
            ip("link", "set", "m%d" % number, "master", "hub", "up")
            for args in (
                    ["link", "set", "lo", "up"], ["link", "set", "eth0", "address", self.mac_address(number), "up"],
                    ["addr", "add", self.host(number) + "/24", "dev", "eth0"]):
                self.inside(number, *args)
        self.heal()

    @staticmethod
    def mac_address(number):
        return "02:00:00:00:00:%02x" % number

    def host(self, number):
        return "10.77.0.%d" % number

    def command_prefix(self, number):
        return ["nsenter", "--net=/proc/%d/ns/net" % self.holders[number].pid]

    def inside(self, number, *args):
        subprocess.run(self.command_prefix(number) + ["ip"] + [str(w) for w in args], check=True, capture_output=True)

    def route(self, a, b, address):
        self.inside(a, "neigh", "replace", self.host(b), "lladdr", address, "dev", "eth0", "nud", "permanent")

    def cut(self, a, b, both=True):
        """Drops the packets from `a` to `b` and, if `both` is true, those from `b` to `a`."""
        for x, y in ((a, b), (b, a))[:2 if both else 1]:
            self.cuts.add((x, y))
            self.route(x, y, UNUSED_MAC)

    def throttle(self, number, megabits):
        """Limits all traffic of a member, in each direction."""
        limit = ["root", "tbf", "rate", "%dkbit" % (megabits * 1000), "burst", "64kb", "latency", "50ms"]
        subprocess.run(["tc", "qdisc", "replace", "dev", "m%d" % number] + limit, check=True)
        subprocess.run(self.command_prefix(number) + ["tc", "qdisc", "replace", "dev", "eth0"] + limit, check=True)

    def received_bytes(self, number):
        lines = pathlib.Path("/proc/%d/net/dev" % self.holders[number].pid).read_text().splitlines()
        return next(int(line.split(":")[1].split()[0]) for line in lines if "eth0:" in line)

    def heal(self):
        for a in self.holders:
            for b in self.holders:
                if a != b:
                    self.route(a, b, self.mac_address(b))
        self.cuts = set()

    def end(self):
        for number, holder in self.holders.items():
            ip("link", "delete", "m%d" % number)
            holder.stdin.close()
            holder.wait()
        ip("link", "delete", "hub")
