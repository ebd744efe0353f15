"""Partitions three members from each other under load, and checks that every history is linearizable.

The test runs in a private network namespace with a bridge for the clients. Each member has its own namespace, connected by a veth pair.
To cut the link from A to B, A gets a wrong MAC address for B. Its packets are then dropped without an error, in one direction only,
while clients still reach both. An old leader that still has clients must therefore detect by itself that it no longer leads.
"""

import os
import subprocess
import time

import pytest

from harness.checks import expect
from harness.cluster import until
from harness.load import FLAGS, Load

pytestmark = [pytest.mark.serial, pytest.mark.thorough]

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

    def heal(self):
        for a in self.holders:
            for b in self.holders:
                if a != b:
                    self.route(a, b, self.mac_address(b))
        self.cuts = set()

    def end(self):
        for holder in self.holders.values():
            holder.stdin.close()
            holder.wait()


def partition(c, network, rng):
    """Creates a random partition. Returns its kind, the previous leader and the other members."""
    leader = c.leader()
    others = [n for n in c if n is not leader]
    a, b = rng.sample(others, 2)
    kind = rng.choice(("leader alone", "leader alone", "follower alone", "all alone", "one link", "leader deaf", "leader dumb",
                       "one way", "leader alone, then the next"))
    if kind.startswith("leader alone"):
        for node in others:
            network.cut(leader.number, node.number)
    elif kind == "follower alone":
        for node in c:
            if node is not a:
                network.cut(a.number, node.number)
    elif kind == "all alone":
        network.cut(leader.number, a.number)
        network.cut(leader.number, b.number)
        network.cut(a.number, b.number)
    elif kind == "one link":
        network.cut(leader.number, a.number)
    elif kind == "leader deaf":
        for node in others:
            network.cut(node.number, leader.number, both=False)
    elif kind == "leader dumb":
        for node in others:
            network.cut(leader.number, node.number, both=False)
    else:
        network.cut(*rng.choice(((leader.number, a.number), (a.number, leader.number), (a.number, b.number))), both=False)
    return kind, leader, others


@pytest.mark.network_namespace
def test_partitions_under_load(scenario):
    network = BridgedNetwork(3)
    try:
        c = scenario.cluster(3, flags=FLAGS, network=network)
        seconds, unknown, rounds, tally = scenario.seconds or 40, 0, 0, scenario.tally
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            rounds += 1
            load = Load(c, scenario.seed + rounds)
            end = min(time.monotonic() + 30, deadline)
            while time.monotonic() < end:
                time.sleep(scenario.random.uniform(0.1, 0.6))
                kind, leader, others = partition(c, network, scenario.random)
                tally.faults[kind] += 1
                began = time.monotonic()
                if kind.startswith("leader alone"):
                    until("the majority has a new leader", lambda: others[0].put("gap", "1", seconds=0.5), 30)
                    tally.gaps.append(time.monotonic() - began)
                    if kind != "leader alone":
                        network.heal()
                        second = c.leader()
                        for node in c:
                            if node is not second:
                                network.cut(second.number, node.number)
                elif kind in ("one link", "one way", "follower alone"):
                    # A majority is still connected, so some member must serve writes.
                    until("a client is served while " + kind, lambda: any(
                        served(n) for n in c), 30)
                time.sleep(scenario.random.choice((0, 0.3, 1, 2.5, 6)))
                network.heal()
                c.ready()
                count = load.operations()
                until("clients are served again", lambda: load.operations() > count + 20, 30)
            load.stop()
            tally.operations += load.check_history()
            unknown += load.unknown()
            expect(c.same(5), "compared")
            print("round %d: %d operations so far, %d unknown, cuts %s, errors %s" % (
                rounds, tally.operations, unknown, dict(tally.faults), load.errors()), flush=True)
        print("%d operations (%d unknown) linearizable under %s; %s" % (
            tally.operations, unknown, dict(tally.faults), tally.gap_line()))
    finally:
        network.end()


def served(node):
    try:
        node.put("gap", "1", seconds=0.7)
        return True
    except Exception:  # noqa: BLE001: any error means that this member does not serve.
        return False
