"""Partitions three members from each other under load, and checks that every history is linearizable.

Clients still reach every member, so an old leader must detect by itself that it no longer leads.
"""

import time

import pytest

from harness.checks import expect
from harness.cluster import until
from harness.load import FLAGS, Load
from harness.network import BridgedNetwork

pytestmark = [pytest.mark.serial, pytest.mark.thorough]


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
