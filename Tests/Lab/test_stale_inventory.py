"""Two operators share one inventory. This runs last in its suite, because every later change would need a new generation."""

import re

import pytest

from drills.suites import FLEET, runs_on, under_load
from harness.checks import expect

pytestmark = [runs_on(FLEET), under_load, pytest.mark.qualify("drills-recovery")]


def test_an_outdated_inventory_is_refused(testbed):
    """After a colleague has changed the cluster, any change based on an outdated inventory is refused."""
    fleet = testbed.cluster
    old = fleet.inventory.read_text()
    new = with_generation(old.replace("quietTime: 2s", "quietTime: 3s"), 1002)
    fleet.inventory.write_text(new)
    fleet.operate("apply")
    membership = fleet.membership(fleet.hosts[0])
    for text, reason in (
        (with_generation(old, 0), "has no generation"),
        (with_generation(old, 1001), "is generation 1001, but generation 1002"),
        (with_generation(old, 1002), "the same generation, 1002"),
    ):
        fleet.inventory.write_text(text)
        for args in (["apply"], ["member", "replace", fleet.hosts[0].name, fleet.spare.name, "--yes"]):
            output = fleet.operate(*args, status=3)
            wanted = ("GENERATION: ", reason, "metadata.generation: 1003", "covey inventory pull")
            expect(all(part in output for part in wanted), f"covey {' '.join(args)}:\n{output}")
    expect(fleet.membership(fleet.hosts[0]) == membership, "something was changed")
    fleet.inventory.write_text(new)


def with_generation(text, generation):
    return re.sub(r", generation: \d+", "", text).replace("metadata: {", f"metadata: {{generation: {generation}, ")
