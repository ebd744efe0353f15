"""Expired and expiring certificates. The drills install backdated certificates instead of changing a clock."""

import re
import subprocess
import time

import pytest

from drills.cluster import CONFIG, UNIT
from drills.expiry import MANUAL_RENEWAL, expire, install_backdated_certificates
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


def repaired_hosts(output):
    return sorted(re.findall(r"\[ok \] \d/\d (?:renew|repair) (h\d)", output))


def test_expired_certificates_of_one_member_are_repaired(testbed):
    """Drill 31, first part."""
    fleet, started_at = testbed.cluster, time.monotonic()
    host = fleet.followers()[0]
    with fleet.applied(MANUAL_RENEWAL):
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
        expect(repaired_hosts(output) == [host.name], f"expected a repair of this host only:\n{output}")
        expect(took < 120, f"the repair took {took:.0f} s")
        fleet.wait_healthy()
    fleet.operate("certs", "verify")
    print(f"repaired in {took:.1f} s; {longest_gap_summary(testbed, started_at)}")


@pytest.mark.qualify("drills-recovery")
def test_expired_certificates_of_all_members_are_repaired(testbed):
    """Drill 31, second part: there is no quorum and no valid member certificate, but the agents are reachable."""
    fleet, started_at = testbed.cluster, time.monotonic()
    with fleet.applied(MANUAL_RENEWAL):
        expire(fleet, *fleet.hosts)
        until(lambda: not any(fleet.statuses().values()), 30, "an expired certificate is accepted")
        output = fleet.operate("status", status=(13, 14))
        expect("NO-QUORUM" in output or "UNKNOWN" in output, output)
        at = time.monotonic()
        output = fleet.operate("certs", "repair")
        took = time.monotonic() - at
        expect(len(repaired_hosts(output)) == 3, f"not all were repaired:\n{output}")
        expect(took < 360, f"the repair took {took:.0f} s")
        healthy = fleet.wait_healthy()
    fleet.operate("certs", "verify")
    print(f"three repaired in {took:.1f} s, healthy {healthy:.1f} s later; {longest_gap_summary(testbed, started_at)}")


@pytest.mark.qualify("drills-recovery")
def test_a_missing_certificate_is_replaced_by_apply(testbed):
    fleet = testbed.cluster
    host = fleet.followers()[0]
    pid = host.property(UNIT, "MainPID")
    with fleet.applied(MANUAL_RENEWAL):
        host.run(["rm", f"{CONFIG}/tls/client.crt"])
        output = fleet.operate("apply", "--dry-run", "--detailed-exitcode", status=10)
        expect(f"{host.name}  certificate client: is missing" in output, f"the plan does not show the missing certificate:\n{output}")
        fleet.operate("apply")
        host.run(["test", "-s", f"{CONFIG}/tls/client.crt"])
    expect(host.property(UNIT, "MainPID") == pid, f"the member of {host.name} was restarted for its certificates")


def renew_automatically(testbed, *hosts):
    """Installs certificates that are five days overdue for renewal, which the agent detects within seconds. Returns the time until each
    host renewed."""
    fleet = testbed.cluster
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
    return took


@pytest.mark.qualify("drills-recovery")
def test_certificates_renew_automatically(testbed):
    took = renew_automatically(testbed, testbed.cluster.followers()[0])
    print(f"after {took[0]:.1f} s, without a restart")


@pytest.mark.qualify("drills-recovery")
def test_certificates_renew_automatically_on_all_hosts(testbed):
    """Each host renews on its own, so all may do it at once."""
    took = renew_automatically(testbed, *testbed.cluster.hosts)
    print("after " + ", ".join(f"{one:.0f} s" for one in took))
