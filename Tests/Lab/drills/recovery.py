"""Writes keys before a disaster, and checks the cluster after the recovery."""

from harness.checks import expect

from . import invariants


def write(fleet, name, count=200):
    """Writes `count` keys under the prefix `name`. Returns {key: acknowledged revision}."""
    client = fleet.client(fleet.leader())
    return {b"%s/%03d" % (name, i): client.put(b"%s/%03d" % (name, i), b"x") for i in range(count)}


def stored(fleet, name):
    return fleet.client(fleet.hosts[0], timeout=10).all_keys(name + b"/")


def expect_settled(fleet):
    fleet.wait_healthy()
    expect("Nothing to do" in fleet.operate("apply"), "apply is not a no-op")
    open_operations = [line for line in fleet.operate("op", "ls").splitlines() if " open " in line]
    expect(not open_operations, f"an operation is still open: {open_operations}")
    fleet.operate("op", "audit", "--verify")
    invariants.expect_no_failed_units(fleet)
