"""Expired and expiring certificates. The drills install backdated certificates instead of changing a clock."""

import subprocess
import time

import pytest

from drills.cluster import UNIT
from drills.expiry import install_backdated_certificates, expire
from drills.gaps import longest_gap_summary
from drills.suites import FLEET, runs_on, under_load
from harness.checks import expect
from systemdlab.processes import until

pytestmark = [runs_on(FLEET), under_load]

RENEWED = "b1f4d6a07c3e4f52a9c81e0d35f7a202"


def served_serial(fleet, host):
    """Returns the serial number of the certificate on the host's client port."""
    args = ["sh", "-c", f"openssl s_client -connect {host.address}:2379 </dev/null 2>/dev/null | openssl x509 -noout -serial"]
    return subprocess.run(fleet.lab.wrap_command(args), stdout=subprocess.PIPE, text=True).stdout.strip()


@pytest.mark.brief
def test_expired_certificates_of_one_member_are_repaired(testbed):
    """Drill 31, first part."""
    fleet, started_at = testbed.cluster, time.monotonic()
    host = fleet.followers()[0]
    expire(fleet, host)
    until(lambda: fleet.statuses()[host.name] is None, 30, "an expired certificate is accepted")
    output = fleet.operate("status", status=12)
    expect(
        "AT-RISK" in output and f"{host.name}: its certificate has expired" in output,
        f"status does not report the expired certificate:\n{output}")
    output = fleet.operate("doctor", status=1)
    expect(f"covey certs repair {host.name}" in output, f"doctor does not say how to repair it:\n{output}")
    at = time.monotonic()
    output = fleet.operate("certs", "repair")
    took = time.monotonic() - at
    expect(f"repair {host.name}" in output and output.count("[ok ]") == 1, f"expected a repair of this host only:\n{output}")
    expect(took < 120, f"the repair took {took:.0f} s")
    fleet.wait_healthy()
    fleet.operate("certs", "verify")
    print(f"repaired in {took:.1f} s; {longest_gap_summary(testbed, started_at)}")


def test_expired_certificates_of_all_members_are_repaired(testbed):
    """Drill 31, second part: there is no quorum and no valid member certificate, but the agents are reachable."""
    fleet, started_at = testbed.cluster, time.monotonic()
    expire(fleet, *fleet.hosts)
    until(lambda: not any(fleet.statuses().values()), 30, "an expired certificate is accepted")
    output = fleet.operate("status", status=(13, 14))
    expect("NO-QUORUM" in output or "UNKNOWN" in output, output)
    at = time.monotonic()
    output = fleet.operate("certs", "repair")
    took = time.monotonic() - at
    expect(output.count("[ok ]") == 3, f"not all were repaired:\n{output}")
    expect(took < 360, f"the repair took {took:.0f} s")
    healthy = fleet.wait_healthy()
    fleet.operate("certs", "verify")
    print(f"three repaired in {took:.1f} s, healthy {healthy:.1f} s later; {longest_gap_summary(testbed, started_at)}")


def renew_automatically(testbed, *hosts):
    """Installs certificates that are five days overdue for renewal, which the agent detects within seconds. Returns the time until each
    host renewed."""
    fleet = testbed.cluster
    fleet.settings = ["tls: {peerCA: {key: {issuers: [%s]}}, clientCA: {key: {issuers: [%s]}}}" % ((hosts[0].name,) * 2)]
    fleet.write_inventory()
    fleet.operate("apply")
    pids = {host.name: host.property(UNIT, "MainPID") for host in hosts}
    since = time.time()
    old = {host.name: install_backdated_certificates(fleet, host, -25, 5) for host in hosts}
    started_at, took = time.monotonic(), []
    waiting = list(hosts)
    while waiting:
        done = until(
            # Allow a minute per host, doubled for a busy machine.
            lambda: next((host for host in waiting if served_serial(fleet, host) not in ("", old[host.name])), None), 120 * len(hosts),
            f"the certificates of {[host.name for host in waiting]} are not renewed", pause=0.2)
        waiting.remove(done)
        took.append(time.monotonic() - started_at)
    for host in hosts:
        def renewal_logged(host=host):
            return host.text("journalctl", "--no-pager", "-o", "cat", f"--since=@{since:.3f}", f"MESSAGE_ID={RENEWED}")

        until(renewal_logged, 20, f"the journal of {host.name} does not report that its certificates were renewed")
        expect(host.property(UNIT, "MainPID") == pids[host.name], f"the member of {host.name} was restarted for its certificates")
    fleet.settings = []
    fleet.write_inventory()
    fleet.operate("apply")
    return took


def test_certificates_renew_automatically(testbed):
    took = renew_automatically(testbed, testbed.cluster.followers()[0])
    print(f"after {took[0]:.1f} s, without a restart")


@pytest.mark.long
def test_certificates_renew_automatically_one_host_at_a_time(testbed):
    """Two hosts never renew within the same minute."""
    took = renew_automatically(testbed, *testbed.cluster.hosts)
    expect(all(later - earlier > 50 for earlier, later in zip(took, took[1:])), f"hosts renewed {took} s after renewal was due")
    print("after " + ", ".join(f"{one:.0f} s" for one in took))
