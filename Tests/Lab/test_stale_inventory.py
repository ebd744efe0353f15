"""Two operators share one inventory. This runs last in its suite, because hosts that have seen a generation require one from then on."""

from drills.cluster import NAME
from drills.suites import FLEET, runs_on, under_load
from harness.checks import expect

pytestmark = [runs_on(FLEET), under_load]


def test_an_outdated_inventory_is_refused(testbed):
    """After a colleague has changed the cluster, any change based on an outdated inventory is refused."""
    fleet = testbed.cluster
    old = fleet.inventory.read_text()
    new = with_generation(old.replace("quietTime: 2s", "quietTime: 3s"), 2)
    fleet.inventory.write_text(new)
    fleet.operate("apply")
    ledger = fleet.ledger(fleet.hosts[0])
    for text, reason in (
        (old, "has no generation"),
        (with_generation(old, 1), "is generation 1, but generation 2"),
        (with_generation(old, 2), "the same generation, 2"),
    ):
        fleet.inventory.write_text(text)
        for args in (["apply"], ["member", "replace", fleet.hosts[0].name, fleet.spare.name]):
            output = fleet.operate(*args, status=3)
            expect(
                "GENERATION: " in output and reason in output and "metadata.generation: 3" in output, f"covey {' '.join(args)}:\n{output}")
    expect(fleet.ledger(fleet.hosts[0]) == ledger, "something was changed")
    fleet.inventory.write_text(new)


def with_generation(text, generation):
    return text.replace(f"{{name: {NAME}}}", f"{{name: {NAME}, generation: {generation}}}")
