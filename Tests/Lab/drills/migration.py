"""Migrates a cluster between etcd and Covey, and checks the result."""

import re
import time

from harness.checks import expect


def engine(fleet, host):
    return "covey" if host.run(["test", "-e", f"{fleet.data}/member/covey.json"], check=False).returncode == 0 else "etcd"


def delete_kept_data(fleet):
    """Deletes the data that the migration kept, because the disks are small."""
    for host in fleet.hosts:
        host.run(["sh", "-c", f"rm -rf {fleet.data}/member.*"])


def migrate(testbed, to, run_migration=None, options=()):
    """Migrates to the engine `to`. Returns a summary of the duration and the write downtime. `run_migration` replaces the plain command,
    and returns its output and how it ended."""
    fleet, started_at = testbed.cluster, time.monotonic()
    ids = {name: status["member_id"] for name, status in fleet.statuses().items()}
    leader = fleet.leader().name
    command = ("migrate", "--to", to, "--soak", "1s", *options)
    output, outcome = run_migration() if run_migration else (fleet.operate(*command), "undisturbed")
    took = time.monotonic() - started_at
    testbed.writer.wait_for_more()
    now = {name: status["member_id"] for name, status in fleet.statuses().items()}
    expect(now == ids, f"the membership changed: {ids}, {now}")
    expect({engine(fleet, host) for host in fleet.hosts} == {to}, f"not every member runs {to}:\n{output}")
    order = re.findall(r"\] \d/\d (h\d) from", output)
    expect(run_migration or order[-1] == leader, f"the leader {leader} was not last: {order}")
    expect("Nothing to do" in fleet.operate("apply"), f"apply is not a no-op after the migration to {to}")
    delete_kept_data(fleet)
    lost = [ended - began for began, ended in testbed.writer.gaps(started_at, started_at + took)]
    return f"to {to} {outcome} in {took:.1f} s, write gap {sum(lost):.2f} s, at most {max(lost, default=0):.2f} s at a time"
