"""Manual changes that are visible only on the host. They must be detected, reported, and repaired by `covey apply`."""

import contextlib
import json
import subprocess
import time
from types import SimpleNamespace

import pytest

from drills import invariants
from drills.cluster import CONFIG, NAME, UNIT
from drills.damage import FINDING_BEGAN, crash_repeatedly
from drills.fleet import AGENT
from drills.gaps import longest_gap_summary
from drills.suites import FLEET, runs_on, under_load
from harness.checks import expect
from systemdlab.processes import until

pytestmark = [runs_on(FLEET), under_load]


@pytest.mark.thorough
def test_manual_changes_are_reported_and_repaired(testbed):
    """An edited file and a masked unit are repaired. Only the stopped member is restarted."""
    fleet, started_at = testbed.cluster, time.monotonic()
    leader = fleet.leader()
    edited, masked = fleet.followers()
    pids = {host.name: host.property(UNIT, "MainPID") for host in (leader, edited)}
    edited.run(["sed", "-i", "s/^snapshot-count: .*/snapshot-count: 7/", f"{CONFIG}/server.yaml"])
    masked.run(["mkdir", "-p", f"{CONFIG}/server.d"])
    masked.run(["tee", f"{CONFIG}/server.d/site.yaml"], input="max-request-bytes: 2097152\n")
    masked.run(["systemctl", "mask", "--now", UNIT])
    output = fleet.operate("status", status=12)
    for expected in (f"{edited.name}: {CONFIG}/server.yaml differs in: snapshot-count", f"{masked.name}: the server unit is masked"):
        expect(expected in output, f"status does not contain {expected!r}:\n{output}")
    output = fleet.operate("apply", "--dry-run", "--detailed-exitcode", status=10)
    for expected in ("- snapshot-count: 7", f"repair {masked.name}: enable and start"):
        expect(expected in output, f"the plan does not show {expected!r}:\n{output}")
    fleet.operate("apply")
    fleet.wait_healthy()
    for host, pid in pids.items():
        expect(fleet.host(host).property(UNIT, "MainPID") == pid, f"the member of {host} was restarted unnecessarily")
    # Per-host overrides in server.d are preserved.
    expect("max-request-bytes: 2097152" in masked.text("cat", f"{CONFIG}/server.yaml"), "the host's local override is not in effect")
    expect(f"{masked.name} has local overrides" in fleet.operate("status"), "status does not show the host's local override")
    masked.run(["rm", f"{CONFIG}/server.d/site.yaml"])
    fleet.operate("apply", "--soak", "0s")
    expect("snapshot-count: 7" not in edited.text("cat", f"{CONFIG}/server.yaml"), "the manual edit was not reverted")
    print(longest_gap_summary(testbed, started_at))


@pytest.mark.qualify("drills-hosts")
def test_an_operator_without_the_ca_cannot_take_over_hosts(testbed):
    """A colleague has only the inventory. The hosts must keep their CA, and the members their certificates."""
    fleet = testbed.cluster
    checksums = {host.name: host.text("sha256sum", "/etc/covey/agent/ca.crt", f"{CONFIG}/tls/peer.crt") for host in fleet.hosts}
    # Like every `enroll`, this runs outside the lab's namespaces.
    args = ["env", "-C", fleet.directory, fleet.binary, "host", "enroll", "--state-dir", "colleague"]
    args += ["--remote-shell", fleet.remote_shell(fleet.all_hosts)]
    done = subprocess.run(args, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
    expect(
        done.returncode == 3 and "enrolled with" in done.stdout,
        f"an operator without the CA enrolled hosts: exit {done.returncode}\n{done.stdout}")
    output = fleet.operate("certs", "renew", fleet.hosts[0].name, "--state-dir", "colleague", status=(1, 3))
    expect("covey operator request" in output, f"the output does not explain how to get access:\n{output}")
    for host in fleet.hosts:
        now = host.text("sha256sum", "/etc/covey/agent/ca.crt", f"{CONFIG}/tls/peer.crt")
        expect(now == checksums[host.name], f"{host.name} has a different CA or certificate")
    expect("Nothing to do" in fleet.operate("apply"), "apply is not a no-op")


@pytest.mark.qualify("drills-hosts")
def test_status_is_unknown_when_no_host_is_reachable(testbed):
    """Five unreachable hosts cost a single timeout, and none is reported as lost."""
    fleet, operator = testbed.cluster, SimpleNamespace(address="10.73.0.1")
    for host in fleet.all_hosts:
        host.partition([operator])
    started_at = time.monotonic()
    try:
        output = fleet.operate("status", status=14)
    finally:
        took = time.monotonic() - started_at
        for host in fleet.all_hosts:
            host.heal()
    expect("UNKNOWN" in output and "NO-QUORUM" not in output, f"status must be UNKNOWN when no host is reachable:\n{output}")
    fleet.wait_healthy()
    wait_until_resolved(fleet)
    print(f"reported after {took:.1f} s")


@pytest.mark.qualify("drills-hosts")
def test_members_without_agents_are_not_reported_healthy(testbed):
    """The members serve, but their disks and files are not monitored."""
    fleet = testbed.cluster
    for host in fleet.hosts:
        host.run(["systemctl", "stop", AGENT])
    try:
        output = fleet.operate("status", status=11)
    finally:
        for host in fleet.hosts:
            host.run(["systemctl", "start", AGENT])
    expect(
        output.count("is unreachable, so disks, certificates and backups there are not monitored") == 3,
        f"status does not report the unmonitored hosts:\n{output}")
    wait_until_resolved(fleet)


@pytest.mark.qualify("drills-hosts")
def test_all_commands_follow_the_same_conventions(testbed):
    """Help, JSON output, usage errors and exit codes are consistent across commands."""
    fleet = testbed.cluster
    expect(fleet.operate("help", "apply") == fleet.operate("apply", "--help"), "help apply and apply --help differ")
    for args, code in (
        (["version"], 0), (["status"], 0), (["apply"], 0), (["operator", "request", "root"], 2), (["restart", "nobody"], 2),
        (["apply", "--reason", "x"], 2), (["kit", "import", "nothing", "--identity", "nobody"], 2),
    ):
        done = subprocess.run(fleet.args(*args, "-o", "json"), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, timeout=60)
        expect(done.returncode == code, f"covey {' '.join(args)} -o json: exit {done.returncode}, not {code}:\n{done.stdout}")
        output = json.loads(done.stdout)
        expect(output["schemaVersion"] == 1 and (code == 0 or output["exitCode"] == code and output["problem"]), f"{args}: {output}")
    for args, refusal in ((["apply", "--reason", "x"], "has no effect without"), (["restart", "h1", "h2"], "this command takes only")):
        expect(refusal in fleet.operate(*args, status=2), f"covey {' '.join(args)} is not refused, although an argument has no effect")
    original = fleet.inventory.read_text()
    fleet.inventory.write_text(original.replace("quota: 256MiB", "quota: 300MiB"))
    try:
        for options, code in (([], 0), (["--detailed-exitcode"], 10)):
            output = fleet.operate("status", *options, status=code)
            expect("this inventory differs from the one in effect" in output, f"status does not report the changed inventory:\n{output}")
    finally:
        fleet.inventory.write_text(original)


@pytest.mark.qualify("drills-hosts")
def test_missing_data_of_a_running_member_is_reported(testbed):
    """The member notices nothing, because its files are still open. Its agent detects the loss, and the other agents at their next poll."""
    fleet = testbed.cluster
    host, since = fleet.followers()[0], time.time()
    other = fleet.others(host)[0]
    # The server would exit at its next Raft snapshot, which it cannot write.
    with testbed.writer.suspended, moved_away(host, f"/var/lib/covey/{NAME}/member"):
        started_at = time.monotonic()
        output = fleet.operate("status", status=12)
        expect(
            f"{host.name}: /var/lib/covey/{NAME}/member is missing, but the server is still running" in output,
            f"status does not report the missing data:\n{output}")
        invariants.wait_for_status_text(host, AGENT, "member is missing, but the server is still running")
        took = time.monotonic() - started_at
        invariants.expect_unhealthy(other, "AT-RISK")
        args = ["journalctl", "--no-pager", "-x", f"--since=@{since:.3f}", f"MESSAGE_ID={FINDING_BEGAN}"]
        until(
            lambda: all(one in host.text(*args) for one in ("covey member rebuild", "is AT-RISK")), 20,
            "the journal does not report the missing data")
    wait_until_resolved(fleet, host, other)
    print(f"shown by systemctl after {took:.1f} s")


@pytest.mark.qualify("drills-hosts")
def test_a_full_disk_and_a_crash_loop_are_reported(testbed):
    """Only the agent can report these: a member runs for a while on a full disk, and a crashing one reports nothing between starts."""
    fleet = testbed.cluster
    host = fleet.followers()[0]
    other = fleet.others(host)[0]
    started_at = time.monotonic()
    host.fill_disk()
    try:
        expect_in_status(fleet, f"{host.name}: only 0 MiB free in /var/lib/covey/{NAME}")
        invariants.wait_for_status_text(host, AGENT, "only 0 MiB free")
        full = time.monotonic() - started_at
    finally:
        host.empty_disk()
    crash_repeatedly(host)
    third = time.monotonic()
    expect_in_status(fleet, f"{host.name}: the server was restarted ")
    invariants.wait_for_status_text(other, AGENT, "cluster AT-RISK")
    crash_loop = time.monotonic() - third
    # A manual restart resets the restart count.
    host.run(["systemctl", "restart", UNIT])
    fleet.wait_healthy()
    wait_until_resolved(fleet, host, other)
    print(f"full disk reported after {full:.1f} s, crash loop {crash_loop:.1f} s after the third crash")


@contextlib.contextmanager
def moved_away(host, path):
    host.run(["mv", path, path + ".away"])
    yield
    host.run(["mv", "-T", path + ".away", path])


def expect_in_status(fleet, expected):
    """Checks `covey status` once, without waiting: agents inspect their host on each request."""
    output = fleet.operate("status", status=12)
    expect(expected in output, f"status does not contain {expected!r}:\n{output}")


def wait_until_resolved(fleet, *hosts):
    """Waits until `covey status` is healthy for the operator and on `hosts`, which report the result of their agent's last poll."""
    fleet.wait_status_healthy()
    status = ["covey", "status", f"{CONFIG}/cluster.yaml"]
    until(lambda: all(one.run(status, check=False).returncode == 0 for one in hosts), 30, "status on the hosts still reports the problem")
