"""From new hosts to a cluster: enrollment, refused inventories, an aborted and a resumed bootstrap, and a plain `apply`."""

import re
import time

import pytest

from drills.cluster import AGENT_STATE, NAME, UNIT
from drills.fleet import MEMBERSHIP_FILE, Command
from drills.suites import FLEET, UPSTREAM, runs_on
from harness.agents import Credentials
from harness.checks import expect
from systemdlab.processes import LabError, run, until


@runs_on(FLEET, *UPSTREAM)
def test_the_package_is_installed_on_all_hosts(testbed):
    testbed.cluster.install()


@runs_on(FLEET, *UPSTREAM)
@pytest.mark.usefixtures("installed")
def test_agents_are_enrolled(testbed):
    """Enrolls all hosts except h5, which joins with a token."""
    fleet = testbed.cluster
    hosts = [host for host in fleet.all_hosts if host.name != "h5"]
    fleet.enroll(*hosts)
    for host in hosts:
        expect(host.text("stat", "-c", "%a", "/etc/covey/agent/agent.key") == "600", f"{host.name}: the agent's key does not have mode 600")
    print(f"{len(hosts)} agents run")


@runs_on(FLEET)
@pytest.mark.usefixtures("installed")
def test_a_host_joins_with_a_token(testbed):
    fleet, host = testbed.cluster, testbed.cluster.host("h5")
    # The token server needs the CAs that the first enrollment creates.
    if not fleet.enrolled:
        fleet.enroll(fleet.host("h1"))
    enrollment = Command(fleet, ["host", "enroll", "--token", host.name])
    line = enrollment.wait_for(r"(?m)^covey agent join .*$")[0]
    args = line.split()
    expect(args[args.index("--host") + 1] == host.name and args[args.index("--server") + 1].startswith("10.73.0.1:"), line)
    pin = args.index("--ca-pin") + 1
    wrong = [*args[:pin], "sha256:" + "0" * 64, *args[pin + 1:]]
    refused = host.run(wrong, check=False)
    expect(refused.returncode == 3 and "the token was not sent" in refused.stderr, f"a wrong CA pin was accepted: {refused.stderr}")
    host.run(args)
    enrollment.finish()
    fleet.wait_for_agent(host)
    expect(host.text("stat", "-c", "%a", "/etc/covey/agent/agent.key") == "600", "the agent's key does not have mode 600")
    # A token works only once, even while another enrollment is waiting for hosts.
    again = Command(fleet, ["host", "enroll", "--token", host.name])
    fresh = again.wait_for(r"(?m)^covey agent join .*$")[0].split()
    used = host.run(args, check=False)
    expect(used.returncode == 3, f"a token was used twice: {used.stdout}{used.stderr}")
    host.run(fresh)
    again.finish()
    fleet.wait_for_agent(host)
    fleet.enrolled.add(host)
    print(used.stderr.strip())


@runs_on(FLEET)
@pytest.mark.usefixtures("enrolled")
def test_an_unsafe_bootstrap_is_refused(testbed):
    """Drills 3 and 13: an inventory with a duplicate address, and a host with unknown member data."""
    fleet = testbed.cluster
    original = fleet.inventory.read_text()
    fleet.inventory.write_text(original.replace(fleet.host("h2").address, fleet.host("h3").address))
    output = fleet.operate("inventory", "validate", status=2)
    expect(
        fleet.host("h3").address in output and "cluster.yaml:" in output,
        f"validate does not name the address and its position in the file:\n{output}")
    fleet.operate("apply", status=2)
    fleet.inventory.write_text(original)
    dirty_host = fleet.host("h1")
    dirty_host.run(["mkdir", "-p", f"/var/lib/covey/{NAME}/member"])
    output = fleet.operate("apply", status=3)
    expect("h1" in output, f"apply does not name the host with the data:\n{output}")
    for host in fleet.hosts:
        expect(host.run(["test", "-e", f"/etc/covey/{NAME}/server.yaml"], check=False).returncode, f"{host.name} was changed")
    for host in fleet.all_hosts:
        for path in (f"/etc/covey/{NAME}/tls", f"{AGENT_STATE}/record", MEMBERSHIP_FILE):
            expect(host.run(["test", "-e", path], check=False).returncode, f"{host.name} has {path}: something was changed")
    expect(" open " not in fleet.operate("op", "ls"), "an operation is open")
    dirty_host.run(["rmdir", f"/var/lib/covey/{NAME}/member"])


@runs_on(FLEET)
@pytest.mark.usefixtures("enrolled")
@pytest.mark.qualify("drills-membership")
def test_a_bootstrap_that_lost_a_host_is_aborted(testbed):
    """Drill 2: h3 loses power before its member starts. The bootstrap is rolled back, also on h3 once it returns, and the next attempt
    creates a different cluster."""
    fleet, lost = testbed.cluster, testbed.cluster.host("h3")
    others = fleet.others(lost)
    with fleet.agent_dying_at(lost, "unmask+enable+start/intent"):
        output = fleet.operate("apply", status=4)
        expect("covey op resume" in output and "covey op abort" in output, f"apply does not explain how to continue:\n{output}")
        testbed.tokens = {fleet.membership(host)["token"] for host in fleet.hosts}
        expect(len(testbed.tokens) == 1, f"the hosts have different tokens: {testbed.tokens}")
        # Two of three members run and have a leader. A client admitted now would write data that is about to be quarantined.
        leader = fleet.leader(others)
        # Covey would remember a certificate of its own making, and warn of its endpoints in the drills that follow.
        client = Credentials.at(fleet.state / "pki/client-ca").issue(fleet.directory / "ordinary", "/CN=ordinary")
        expect("rejected" == try_client(testbed, leader, client), f"{leader.name} accepts clients during the bootstrap")
        lost.power_loss(lose_unsynced=True, silent=False)
        output = fleet.operate("op", "abort", status=3)
        expect("QUARANTINES" in output and "--yes" in output, f"the abort does not ask for confirmation:\n{output}")
        fleet.operate("op", "abort", "--yes")
        for host in others:
            expect(host.run(["test", "-e", MEMBERSHIP_FILE], check=False).returncode, f"{host.name} still has the aborted membership")
            expect(host.property(UNIT, "ActiveState") == "inactive", f"{host.name}: a member of the aborted bootstrap is running")
            expect("aborted" in fleet.quarantined(host), f"{host.name}: its data is not quarantined")
        lost.boot()
    fleet.clear_quarantine()


def try_ordinary_client(testbed, host):
    path = testbed.cluster.directory / "kubernetes"
    testbed.cluster.operate("kubeadm", "--output-dir", path, "--skip-check")
    return try_client(testbed, host, Credentials.at(path / "apiserver-etcd-client"))


def try_client(testbed, host, client):
    """Connects as an ordinary client with a valid certificate. Returns "served", "denied" if it is not a user, or "rejected" if the
    journal shows that its connection was rejected."""
    fleet, since = testbed.cluster, time.time()
    flags = [f"--cacert={fleet.client_ca}", f"--cert={client.certificate}", f"--key={client.key}"]
    args = [fleet.binary, "ctl", f"--endpoints=https://{host.address}:2379", "--dial-timeout=2s", "--command-timeout=3s", *flags]
    try:
        testbed.lab.operator([*args, "get", "--consistency=s", "first"], timeout=30)
        return "served"
    except LabError as error:
        if "permission denied" in str(error):
            return "denied"
        journal = host.text("journalctl", "--no-pager", "-o", "cat", f"--since=@{since:.3f}", f"--unit={UNIT}")
        return "rejected" if "rejected connection on client endpoint" in journal else f"not rejected: {error}"


@runs_on(FLEET)
@pytest.mark.usefixtures("enrolled")
@pytest.mark.thorough
def test_a_bootstrap_is_resumed_after_an_agent_was_killed(testbed):
    """Drill 1: an agent is killed while the membership is pending. Resuming yields one cluster, with the original token."""
    fleet, victim = testbed.cluster, testbed.cluster.host("h2")
    with fleet.agent_dying_at(victim, "certificates/intent"):
        output = fleet.operate("apply", status=4)
        expect("covey op resume" in output, f"apply does not explain how to continue:\n{output}")
        pending = fleet.membership(victim)
        fleet.wait_for_crash(victim)
    expect(pending["state"] == "pending", f"killed too late: {pending['state']}")
    fleet.wait_for_agent(victim)
    fleet.operate("apply", status=5)
    fleet.operate("op", "resume")
    fleet.wait_healthy()
    memberships = [fleet.membership(host) for host in fleet.hosts]
    expect({one["token"] for one in memberships} == {pending["token"]}, "the bootstrap was resumed with a different token")
    expect(pending["token"] not in testbed.tokens, "the token of the aborted bootstrap is used again")
    ids = {status["cluster_id"] for status in fleet.statuses().values()}
    expect(len(ids) == 1 and {one["state"] for one in memberships} == {"active"}, f"clusters {ids}")
    expect("Nothing to do" in fleet.operate("apply"), "a second apply is not a no-op")
    testbed.tokens.add(pending["token"])
    fleet.operate("decommission", "--yes")
    for host in fleet.hosts:
        expect(host.property(UNIT, "ActiveState") == "inactive", f"{host.name}: a member of the decommissioned cluster is running")
        expect("retired" in fleet.quarantined(host), f"{host.name}: the data is not quarantined")
    output = fleet.operate("apply", status=3)
    expect("NEW, EMPTY cluster" in output, f"apply does not warn that it would create an empty cluster:\n{output}")
    fleet.clear_quarantine()
    print("the cluster was then decommissioned, and its data quarantined")


@runs_on(FLEET, *UPSTREAM)
def test_one_apply_creates_a_cluster(testbed):
    fleet = testbed.cluster
    output = fleet.bootstrap()
    first = re.search(r"first write acknowledged by a quorum ([0-9.]+) s", output)
    expect(first, f"apply does not report when the first write was acknowledged:\n{output}")
    for host in fleet.hosts:
        text = host.text("cat", f"/etc/covey/{NAME}/server.yaml")
        expect(
            re.search(r'initial-cluster-state: "?existing', text), f"{host.name} would bootstrap a new cluster at its next start:\n{text}")
        expect(host.text("systemctl", "is-enabled", UNIT) == "enabled", f"{UNIT} on {host.name} is not enabled")
    expect("Nothing to do" in fleet.operate("apply"), "a second apply is not a no-op")
    output = try_ordinary_client(testbed, fleet.leader())
    expect(output == "denied", f"authentication is on, but a client without a user is not denied: {output}")
    subject = run(["openssl", "x509", "-noout", "-subject", "-in", fleet.directory / "kubernetes/apiserver-etcd-client.crt"])
    user = re.search(r"CN ?= ?([^,\s]+)", subject)[1]
    fleet.control("user", "add", f"{user}:drill")
    fleet.control("user", "grant-role", user, "root")
    # The read is serializable, so the member may not have applied the grant yet.
    until(lambda: try_ordinary_client(testbed, fleet.leader()) == "served", 20, f"the user {user} is not served")
    expect(fleet.membership(fleet.host("h1"))["token"] not in testbed.tokens, "the token of an earlier cluster is used again")
    fleet.wait_status_healthy()
    print(f"first write acknowledged by a quorum after {first[1]} s")
