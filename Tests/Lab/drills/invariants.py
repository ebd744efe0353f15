"""Checks what must hold after every drill. No acknowledged write is lost, and all members hold the same data under one cluster
id. The agents' audit logs are intact and agree, no operation is open, and a second `apply` has nothing to do. No
unit has failed, and the journal explains its own messages.
"""

import hashlib
import json
from concurrent.futures import ThreadPoolExecutor

from harness.checks import expect
from systemdlab.processes import LabError, until

from . import load
from .cluster import AGENT_STATE, NAME, UNIT

AGENT = "covey-agent.service"
HEALTH = f"covey-health@{NAME}.service"


def check_all(testbed):
    """Checks the invariants after a drill. To save time, writes from earlier drills are not compared again until the end."""
    cluster = testbed.cluster
    cluster.wait_healthy()
    if testbed.writer is not None:
        load.compare(cluster, testbed.writer, since=testbed.verified)
        testbed.verified = max(testbed.writer.acknowledged, default=testbed.verified)
    ids = {status["cluster_id"] for status in cluster.statuses().values()}
    testbed.cluster_ids |= ids
    expect(len(testbed.cluster_ids) == 1, f"more than one cluster ID was seen: {sorted(testbed.cluster_ids)}")
    for host in cluster.with_agents():
        verify_audit_log(host)
    if cluster.with_agents():
        open_operations = [line for line in cluster.operate("op", "ls").splitlines() if " open " in line]
        expect(not open_operations, f"an operation is still open: {open_operations}")
        expect("Nothing to do" in cluster.operate("apply"), "a second apply is not a no-op")
        cluster.operate("op", "audit", "--verify")
        expect_no_failed_units(cluster)
    cluster.clear_quarantine()


def expect_no_failed_units(cluster):
    """Runs the health unit as its timer would, then checks that `systemctl --failed` lists none of Covey's units."""
    def failed_units(host):
        if host in cluster.hosts:
            # The health unit reports what the agent has last confirmed.
            until(
                lambda: host.run(["systemctl", "start", HEALTH], check=False).returncode == 0, 20,
                f"{host.name}: {HEALTH} fails, although the cluster is healthy", pause=0.5)
        return host, host.text("systemctl", "list-units", "--failed", "--plain", "--no-legend", "covey*")

    with ThreadPoolExecutor() as pool:
        for host, failed in pool.map(failed_units, cluster.with_agents()):
            expect(not failed, f"{host.name}: failed units:\n{failed}")


def expect_systemctl_status(cluster):
    """At the end of a suite, checks that systemctl shows the state of the member and the cluster on each member host."""
    for host in cluster.with_agents():
        if host not in cluster.hosts:
            continue
        wait_for_status_text(host, AGENT, f"{NAME} active, healthy", f"cluster HEALTHY {len(cluster.hosts)}/{len(cluster.hosts)} can lose")
        # Upstream etcd sets no systemd status text.
        if not cluster.engine:
            wait_for_status_text(host, UNIT, "voters")


def wait_for_status_text(host, unit, *args):
    """Waits until a unit's status text contains all of `args`."""
    until(
        lambda: all(word in host.property(unit, "StatusText") for word in args), 40,
        f"the status of {unit} on {host.name} does not contain {args}", pause=0.5)
    shown = host.text("systemctl", "status", "--no-pager", "--full", unit)
    expect(all(word in shown for word in args), f"systemctl status on {host.name} does not show the status text:\n{shown}")


def expect_unhealthy(host, level):
    """Checks on a member host that the agent reports this health level and that the health unit fails."""
    wait_for_status_text(host, AGENT, f"cluster {level}")
    host.run(["systemctl", "start", HEALTH], check=False)
    expect(host.run(["systemctl", "is-failed", HEALTH], check=False).stdout.strip() == "failed", f"{host.name}: {HEALTH} has not failed")
    failed = host.text("systemctl", "--failed", "--plain", "--no-legend")
    expect(HEALTH in failed, f"{host.name}: systemctl --failed does not show {HEALTH}:\n{failed}")


def expect_journal_documented(host, *args):
    """Checks that Covey's critical and operation-related journal entries have a message ID, and that the catalog explains each ID.
    Returns the numbers of entries and IDs."""
    lines = host.text("journalctl", "--no-pager", "-o", "json", f"--unit={UNIT}", f"--unit={AGENT}", *args).splitlines()
    entries = [json.loads(line) for line in lines if line.startswith("{")]
    # Ignore systemd's own entries about the units.
    covey_entries = [entry for entry in entries if entry.get("_SYSTEMD_UNIT") in (UNIT, AGENT)]
    for entry in covey_entries:
        if "COVEY_OP" in entry or entry.get("_TRANSPORT") == "journal" and int(entry["PRIORITY"]) <= 2:
            expect("MESSAGE_ID" in entry, f"{host.name}: an entry has no message ID: {entry['MESSAGE']}")
        if "COVEY_OP" in entry:
            missing = [name for name in ("COVEY_CLUSTER", "COVEY_MEMBER", "COVEY_STEP", "COVEY_EPOCH", "PRIORITY") if name not in entry]
            expect(not missing, f"{host.name}: an entry of an operation without {missing}: {entry['MESSAGE']}")
    ids = {entry["MESSAGE_ID"] for entry in covey_entries if "MESSAGE_ID" in entry}
    for one in ids:
        known = host.run(["journalctl", "--no-pager", "--dump-catalog", one], check=False)
        expect("Subject:" in known.stdout, f"{host.name}: the catalog does not explain {one}")
    return len(covey_entries), len(ids)


def verify_audit_log(host):
    """Verifies the hashes, links and epochs of the newest audit file, independently of the agent's own reader."""
    newest = f"ls {AGENT_STATE}/audit/*.log | tail -1 | xargs -r cat"
    previous, epoch = None, 0
    for number, line in enumerate(host.run(["sh", "-c", newest], check=False).stdout.splitlines(), 1):
        digest, rest = line.split(" ", 1)
        if hashlib.sha256(rest.encode()).hexdigest() != digest:
            raise LabError(f"{host.name}: line {number} of the audit log does not match its hash")
        record = json.loads(rest)
        if previous not in (None, record["previous"]):
            raise LabError(f"{host.name}: line {number} of the audit log does not link to the previous record")
        if record.get("epoch", epoch) < epoch:
            raise LabError(f"{host.name}: line {number} of the audit log has epoch {record['epoch']}, which is lower than {epoch}")
        previous, epoch = digest, record.get("epoch", epoch)
