"""Migrates a cluster from etcd to Covey and back while clients write and watch."""

from drills import gaps
from drills.cluster import UNIT
from drills.fleet import interrupt
from drills.migration import engine, migrate
from drills.suites import ETCD35, runs_on, under_load
from harness.checks import expect

pytestmark = [runs_on(ETCD35), under_load]


def test_a_cluster_is_migrated_to_covey_and_back(testbed):
    """Migrates both ways undisturbed, then with an agent killed during the conversion, then with an abort halfway, and finally back."""
    fleet, baseline = testbed.cluster, gaps.baseline(testbed.writer)
    forward = migrate(testbed, "covey")
    testbed.writer.wait_for_more(500, seconds=120)
    back = migrate(testbed, "etcd")
    victim = fleet.followers()[0]
    fleet.crash_agent_at(victim, "change-engine/acted")
    again = migrate(testbed, "covey", lambda: fleet.run_to_completion("migrate", "--to", "covey", "--soak", "1s"))
    fleet.wait_for_crash(victim)
    command = fleet.start_command("migrate", "--to", "etcd", "--soak", "60s")
    first = command.wait_for(r"\[ok \] 1/3 (h\d) from covey to etcd", seconds=120)[1]
    interrupt(command)
    output = command.finish(4)
    expect("covey op abort" in output, f"the output does not explain how to abort:\n{output}")
    expect(engine(fleet, fleet.host(first)) == "etcd", f"{first} was not changed")
    fleet.operate("op", "abort")
    expect({engine(fleet, host) for host in fleet.hosts} == {"covey"}, "not all members were reverted")
    expect("Nothing to do" in fleet.operate("migrate", "--to", "covey"), "the record names the engine of the aborted migration")
    last = migrate(testbed, "etcd")
    expect(all(host.property(UNIT, "ActiveState") == "active" for host in fleet.hosts), "a member does not run")
    print(f"{forward}; {back}; {again}; aborted after the first member; {last}; {baseline}")
