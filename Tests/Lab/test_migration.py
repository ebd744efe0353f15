"""Migrates a cluster from etcd to Covey and back while clients write and watch."""

import re
import time

from . import gaps
from .suites import UPSTREAM, expect
from .cluster import UNIT
from .operators import interrupt

drill = UPSTREAM["3.5"].drill


def engine(fleet, host):
    return "covey" if host.run(["test", "-e", f"{fleet.data}/member/covey.json"], check=False).returncode == 0 else "etcd"


def delete_kept_data(fleet):
    """Deletes the data that the migration kept, because the disks are small."""
    for host in fleet.hosts:
        host.run(["sh", "-c", f"rm -rf {fleet.data}/member.*"])


def migrate(stage, to, *how):
    """Migrates to the engine `to`. Returns a summary of the duration and the write downtime."""
    fleet, begun = stage.cluster, time.monotonic()
    ids = {name: status["header"]["member_id"] for name, status in fleet.statuses().items()}
    leader = fleet.leader().name
    output, went = how[0]() if how else (fleet.operate("migrate", "--to", to, "--soak", "1s"), "in one go")
    took = time.monotonic() - begun
    stage.writer.wait_for_more()
    now = {name: status["header"]["member_id"] for name, status in fleet.statuses().items()}
    expect(now == ids, f"the membership changed: {ids}, {now}")
    expect({engine(fleet, host) for host in fleet.hosts} == {to}, f"not every member runs {to}:\n{output}")
    order = re.findall(r"\] \d/\d (h\d) from", output)
    expect(how or order[-1] == leader, f"the leader {leader} was not last: {order}")
    expect("Nothing to do" in fleet.operate("apply"), f"apply is not a no-op after the migration to {to}")
    delete_kept_data(fleet)
    lost = [ended - began for began, ended in stage.writer.gaps(begun, begun + took)]
    return f"to {to} {went} in {took:.1f} s, without an acknowledged write {sum(lost):.2f} s, at most {max(lost, default=0):.2f} s at a time"


@drill(always=False)
def a_cluster_is_migrated_to_covey_and_back(stage):
    """Migrates both ways undisturbed, then with an agent killed during the conversion, then with an abort halfway, and finally back."""
    fleet, alone = stage.cluster, gaps.quiet(stage.writer)
    there = migrate(stage, "covey")
    stage.writer.wait_for_more(500, seconds=120)
    back = migrate(stage, "etcd")
    victim = fleet.followers()[0]
    fleet.crash_agent_at(victim, "change-engine/acted")
    again = migrate(stage, "covey", lambda: fleet.run_to_completion("migrate", "--to", "covey", "--soak", "1s"))
    fleet.wait_for_crash(victim)
    command = fleet.begin("migrate", "--to", "etcd", "--soak", "60s")
    first = command.wait_for(r"\[ok \] 1/3 (h\d) from covey to etcd", seconds=120)[1]
    interrupt(command)
    output = command.end(4)
    expect("covey op abort" in output, f"the output does not explain how to abort:\n{output}")
    expect(engine(fleet, fleet.host(first)) == "etcd", f"{first} was not changed")
    fleet.operate("op", "abort")
    expect({engine(fleet, host) for host in fleet.hosts} == {"covey"}, "not all members were reverted")
    expect("engine: covey" in fleet.inventory.read_text(), "the inventory names the engine of the aborted migration")
    last = migrate(stage, "etcd")
    expect(all(host.property(UNIT, "ActiveState") == "active" for host in fleet.hosts), "a member does not run")
    return f"{there}; {back}; {again}; aborted after the first member; {last}; {alone}"
