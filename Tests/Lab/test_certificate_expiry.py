"""Expired and expiring certificates. The drills install backdated certificates instead of changing a clock."""

import subprocess
import time

from systemdlab.processes import run, until

from .suites import FLEET, expect
from .cluster import NAME, UNIT
from .members import longest_gap_summary

drill = FLEET.drill

DAY = 86_400
DIRECTORY = f"/etc/covey/{NAME}"
RENEWED = "b1f4d6a07c3e4f52a9c81e0d35f7a202"

SETTINGS = """[ca]
default_ca = a
[a]
database = {place}/index
new_certs_dir = {place}
certificate = {state}/pki/{role}-ca.crt
private_key = {state}/pki/{role}-ca.key
default_md = sha256
policy = p
rand_serial = yes
unique_subject = no
[p]
organizationName = optional
commonName = supplied
[leaf]
basicConstraints = critical,CA:FALSE
keyUsage = critical,digitalSignature
extendedKeyUsage = {usages}
authorityKeyIdentifier = keyid
{names}
"""


def utc(seconds):
    return time.strftime("%Y%m%d%H%M%SZ", time.gmtime(seconds))


def age(fleet, host, begin, end):
    """Replaces the host's three certificates with ones valid from `begin` to `end` days from now. Returns the server certificate's
    serial number."""
    generation = f"tls-{int(time.time())}-drill"
    place = fleet.directory / generation
    place.mkdir(exist_ok=True)
    (place / "index").touch()
    (place / "index.attr").write_text("unique_subject = no\n")
    both = [f"IP:{host.address}", f"DNS:{host.name}"]
    host.run(["cp", "-a", f"{DIRECTORY}/{host.text('readlink', f'{DIRECTORY}/tls')}", f"{DIRECTORY}/{generation}"])
    for kind, role, common, names in (
        ("server", "client", host.name, both + ["DNS:localhost", "IP:127.0.0.1", "IP:::1"]),
        ("peer", "peer", host.name, both),
        ("client", "client", "covey-health", []),
    ):
        settings = SETTINGS.format(
            place=place, state=fleet.state, role=role, usages="clientAuth" if kind == "client" else "serverAuth,clientAuth",
            names=f"subjectAltName = {','.join(names)}" if names else "")
        (place / "settings").write_text(settings)
        key, request, certificate = (place / f"{host.name}-{kind}.{end_of}" for end_of in ("key", "csr", "crt"))
        run(
            [
                "openssl", "req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj",
                f"/O={NAME}/CN={common}", "-keyout", key, "-out", request,
            ])
        now = time.time()
        run(
            [
                "openssl", "ca", "-batch", "-notext", "-config", place / "settings", "-extensions", "leaf", "-in", request, "-out",
                certificate, "-startdate", utc(now + begin * DAY), "-enddate", utc(now + end * DAY),
            ])
        host.put(key, f"{DIRECTORY}/{generation}/{kind}.key", mode=0o600, owner="covey:covey")
        host.put(certificate, f"{DIRECTORY}/{generation}/{kind}.crt", mode=0o644, owner="covey:covey")
    host.run(["ln", "-sfn", generation, f"{DIRECTORY}/tls.drill"])
    host.run(["mv", "-T", f"{DIRECTORY}/tls.drill", f"{DIRECTORY}/tls"])
    return run(["openssl", "x509", "-noout", "-serial", "-in", place / f"{host.name}-server.crt"]).strip()


def expire(fleet, *hosts):
    """Installs expired certificates and restarts the members, because existing connections outlive their certificates."""
    for host in hosts:
        age(fleet, host, -30, -1)
    before = {host.name: host.property(UNIT, "MainPID") for host in hosts}
    for host in hosts:
        host.run(["systemctl", "restart", "--no-block", UNIT])
    # Wait for the new processes. A member that is still shutting down would appear healthy after the repair and then exit.
    for host in hosts:
        until(lambda host=host: host.property(UNIT, "MainPID") not in ("0", before[host.name]), 60, f"{host.name} does not start again")


def shown(fleet, host):
    """Returns the serial number of the certificate on the host's client port."""
    args = ["sh", "-c", f"openssl s_client -connect {host.address}:2379 </dev/null 2>/dev/null | openssl x509 -noout -serial"]
    return subprocess.run(fleet.lab.entering(args), stdout=subprocess.PIPE, text=True).stdout.strip()


@drill(brief=True)
def expired_certificates_of_one_member_are_repaired(stage):
    """Drill 31, first part."""
    fleet, begun = stage.cluster, time.monotonic()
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
    return f"repaired in {took:.1f} s; {longest_gap_summary(stage, begun)}"


@drill()
def expired_certificates_of_all_members_are_repaired(stage):
    """Drill 31, second part: there is no quorum and no valid member certificate, but the agents are reachable."""
    fleet, begun = stage.cluster, time.monotonic()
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
    return f"three repaired in {took:.1f} s, healthy {healthy:.1f} s later; {longest_gap_summary(stage, begun)}"


def renew_automatically(stage, *hosts):
    """Installs certificates that are five days overdue for renewal, which the agent detects within seconds. Returns the time until each
    host renewed."""
    fleet = stage.cluster
    fleet.settings = ["tls: {peerCA: {key: {issuers: [%s]}}, clientCA: {key: {issuers: [%s]}}}" % ((hosts[0].name,) * 2)]
    fleet.write_inventory()
    fleet.operate("apply")
    pids = {host.name: host.property(UNIT, "MainPID") for host in hosts}
    since = time.time()
    old = {host.name: age(fleet, host, -25, 5) for host in hosts}
    begun, took = time.monotonic(), []
    waiting = list(hosts)
    while waiting:
        done = until(
            # Allow a minute per host, doubled for a busy machine.
            lambda: next((host for host in waiting if shown(fleet, host) not in ("", old[host.name])), None), 120 * len(hosts),
            f"the certificates of {[host.name for host in waiting]} are not renewed", pause=0.2)
        waiting.remove(done)
        took.append(time.monotonic() - begun)
    for host in hosts:
        def renewal_logged(host=host):
            return host.text("journalctl", "--no-pager", "-o", "cat", f"--since=@{since:.3f}", f"MESSAGE_ID={RENEWED}")

        until(renewal_logged, 20, f"the journal of {host.name} does not say that its certificates were renewed")
        expect(host.property(UNIT, "MainPID") == pids[host.name], f"the member of {host.name} was restarted for its certificates")
    fleet.settings = []
    fleet.write_inventory()
    fleet.operate("apply")
    return took


@drill()
def certificates_renew_automatically(stage):
    took = renew_automatically(stage, stage.cluster.followers()[0])
    return f"after {took[0]:.1f} s, without a restart"


@drill(always=False)
def certificates_renew_automatically_one_host_at_a_time(stage):
    """3.8: two hosts never renew within the same minute."""
    took = renew_automatically(stage, *stage.cluster.hosts)
    expect(all(later - earlier > 50 for earlier, later in zip(took, took[1:])), f"hosts renewed {took} s after renewal was due")
    return "after " + ", ".join(f"{one:.0f} s" for one in took)
