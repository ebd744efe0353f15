"""Rotates CAs and upgrades binaries while clients write. A faulty release is rolled back automatically."""

import json
import os
import re
import shutil
import subprocess
import time

import pytest

from drills.client import MemberClient
from drills.cluster import NAME, UNIT
from drills.fleet import interrupt
from drills.gaps import longest_gap_summary
from drills.suites import ETCD34, FLEET, UPSTREAM, runs_on, under_load
from harness.checks import expect
from harness.environment import installed
from systemdlab.processes import run, until

pytestmark = [under_load, pytest.mark.qualify("drills-recovery")]


def pids(fleet):
    return {host.name: host.property(UNIT, "MainPID") for host in fleet.hosts}


def issuers(fleet, host, port=2379):
    """Returns the issuers in the certificate chain that the host presents."""
    args = ["sh", "-c", f"openssl s_client -connect {host.address}:{port} </dev/null 2>/dev/null | grep '^ *i:'"]
    return subprocess.run(fleet.lab.wrap_command(args), stdout=subprocess.PIPE, text=True).stdout.strip()


class OldClient:
    """A client that keeps the certificate and the trusted CA from the start of the drill."""

    def __init__(self, fleet):
        self.directory = fleet.directory / "old-client"
        self.directory.mkdir()
        for path in (fleet.client_ca, fleet.operator_certificate, fleet.operator_key):
            shutil.copy(path, self.directory)

    def is_served(self, host):
        client = MemberClient(host, [self.directory / name for name in ("ca.crt", "client.crt", "client.key")], timeout=5)
        try:
            return bool(client.status())
        except OSError:
            return False
        finally:
            client.close()


@runs_on(FLEET)
def test_ca_rotation_needs_no_restart(testbed):
    """Drill 32: an agent is killed during the rotation. The rotation lists the clients that still use the old CA and waits for them."""
    fleet, started_at, before = testbed.cluster, time.monotonic(), pids(testbed.cluster)
    victim, old = fleet.followers()[0], OldClient(fleet)
    fleet.crash_agent_at(victim, "trust/switched")
    _, outcome = fleet.run_to_completion("certs", "rotate-ca", "peer", "--yes")
    fleet.wait_for_crash(victim)
    fleet.wait_for_agent(victim)
    fleet.operate("certs", "rotate-ca", "agent", "--yes")
    # The writer and the watcher count as such clients.
    rotate_client_ca = ("certs", "rotate-ca", "client", "--quiet-period", "0s", "--yes")
    output = fleet.operate(*rotate_client_ca, status=4)
    expect(re.search(r"root +10\.73\.0\.1 +now", output), f"the clients that still use the old CA are not listed:\n{output}")
    expect("G2" in issuers(fleet, victim), f"{victim.name} presents a certificate from {issuers(fleet, victim)}")
    expect(old.is_served(victim), "a client with an old certificate is refused before the old CA is removed")
    testbed.writer.reconnect.set()
    testbed.watcher.stop()
    testbed.writer.wait_for_more(50)
    # Members notice a closed connection with a short delay.
    end = f"{NAME} client CA G2 has replaced {NAME} client CA"
    until(lambda: end in fleet.operate(*rotate_client_ca, status=(0, 4)), 30, "the old client CA is not removed")
    expect(not old.is_served(victim), "a client with a certificate from the removed CA is served")
    output = fleet.operate("certs", "cas")
    for role in ("agent", "client", "peer"):
        expect(f"{NAME} {role} CA G2" in output and not re.search(rf"{NAME} {role} CA  ", output), f"a CA other than G2 remains:\n{output}")
    fleet.operate("certs", "verify")
    expect(pids(fleet) == before, "the rotation restarted a member")
    print(f"three CAs rotated in {time.monotonic() - started_at:.1f} s, the first {outcome}; {longest_gap_summary(testbed, started_at)}")


@runs_on(*UPSTREAM)
def test_the_certificates_and_a_ca_of_etcd_members_are_rotated(testbed):
    """etcd picks up new certificates by itself, but reads its trusted CAs only when it starts."""
    fleet, started_at, before = testbed.cluster, time.monotonic(), pids(testbed.cluster)
    for host in fleet.hosts:
        fleet.operate("certs", "renew", host.name)
    expect(pids(fleet) == before, "the renewal restarted a member")
    fleet.operate("certs", "rotate-ca", "peer", "--yes", timeout=600)
    for host in fleet.hosts:
        expect("G2" in issuers(fleet, host, 2380), f"{host.name} presents a certificate from {issuers(fleet, host, 2380)}")
    fleet.operate("certs", "verify")
    print(longest_gap_summary(testbed, started_at))


class Releases:
    """Creates signed releases and references them in the inventory. It also configures `spec.hooks` to record each upgrade step."""

    def __init__(self, fleet):
        self.fleet, self.directory = fleet, fleet.directory / f"releases-{time.monotonic_ns()}"
        self.hook_log = self.directory / "hooks.log"
        fleet.operate("release", "key", "release", "--output-dir", self.directory)
        self.trusted = (self.directory / "release.pub").read_text().strip()

    def publish(self, binary):
        """Signs a binary, and makes it the inventory's release."""
        run([self.fleet.binary, "release", "sign", binary, "--key", self.directory / "release.key"])
        hook_command = f"[tee, -a, {self.hook_log}]"
        self.fleet.settings = [
            'server: {artifact: {file: %s, keys: {release: "%s"}}}' % (binary, self.trusted),
            f"hooks: {{beforeStep: {hook_command}, afterStep: {hook_command}, onFailure: {hook_command}}}",
        ]
        self.fleet.write_inventory()

    def publish_script(self, name, check, start):
        """Creates a shell script that reports itself as a newer Covey."""
        binary = self.directory / name
        binary.write_text(
            f'#!/bin/sh\ncase "$*" in\n--version) echo "covey 9.9.9" ;;\n*--check-config) {check} ;;\n*) {start} ;;\nesac\n')
        binary.chmod(0o755)
        self.publish(binary)

    def publish_copy(self):
        """Creates a copy of the installed binary with one byte appended."""
        binary = self.directory / "covey-next"
        self.fleet.hosts[0].get("/usr/bin/covey", binary)
        with binary.open("ab") as file:
            file.write(b"\n")
        binary.chmod(0o755)
        self.publish(binary)

    def hook_calls(self):
        """Returns the (hook, step) pairs recorded since the last call."""
        lines = self.hook_log.read_text().splitlines() if self.hook_log.exists() else []
        self.hook_log.unlink(missing_ok=True)
        return [(json.loads(line)["hook"], json.loads(line)["step"]) for line in lines]

    def withdraw(self):
        """Removes the release and the hooks from the inventory."""
        self.fleet.settings = []
        self.fleet.write_inventory()


UPGRADE = ("upgrade", "--canary", "2s", "--soak", "1s")


@runs_on(FLEET)
def test_a_failing_release_is_rolled_back(testbed):
    """Drills 19 and 21."""
    fleet, started_at = testbed.cluster, time.monotonic()
    releases, original_pids = Releases(fleet), pids(fleet)
    releases.publish_script("strict", "echo there is no setting quota; exit 1", "exit 1")
    output = fleet.operate(*UPGRADE, status=3)
    expect(
        "there is no setting quota" in output and pids(fleet) == original_pids,
        f"a release that rejects the configuration was started:\n{output}")
    expect(releases.hook_calls() == [], "hooks ran for steps that never started")
    releases.publish_script("broken", "exit 0", "echo cannot start >&2; exit 1")
    output = fleet.operate(*UPGRADE, status=1)
    restarted = [name for name, pid in pids(fleet).items() if pid != original_pids[name]]
    expect(len(restarted) == 1 and f"{restarted[0]} runs its previous release again" in output, f"{restarted} were restarted:\n{output}")
    expect(restarted[0] != fleet.leader().name, "the leader was the canary")
    hook_log = [(hook, f"restart {restarted[0]}") for hook in ("beforeStep", "onFailure")]
    expect(releases.hook_calls() == hook_log, f"hooks did not run for {hook_log}")
    releases.withdraw()
    print(f"{time.monotonic() - started_at:.1f} s; {longest_gap_summary(testbed, started_at)}")


@runs_on(FLEET)
def test_a_slow_release_is_rolled_back(testbed):
    """Drill 21, latency: the new release adds 100 ms to each WAL sync. The slowdown must last five minutes to cause a rollback."""
    fleet, started_at = testbed.cluster, time.monotonic()
    releases, original_pids = Releases(fleet), pids(fleet)
    releases.publish_script("slow", "exit 0", 'export COVEY_FAILPOINTS=log.sync=delay:100@1+; exec /usr/bin/covey "$@"')
    output = fleet.operate("upgrade", "--canary", "20m", status=1, timeout=600)
    restarted = [name for name, pid in pids(fleet).items() if pid != original_pids[name]]
    expect(len(restarted) == 1 and f"{restarted[0]} runs its previous release again" in output, f"{restarted} were restarted:\n{output}")
    expect("1.5 times the latency of the other members" in output, f"the output does not give the reason:\n{output}")
    releases.withdraw()
    print(f"{time.monotonic() - started_at:.1f} s; {longest_gap_summary(testbed, started_at)}")


@runs_on(FLEET)
def test_members_are_upgraded_and_rolled_back(testbed):
    """Drills 22 and 23: an upgrade is interrupted during the canary phase, resumed while an agent is killed, and finalized. A second
    upgrade is then reverted with `covey release rollback`."""
    fleet, started_at = testbed.cluster, time.monotonic()
    releases, original_pids = Releases(fleet), pids(fleet)
    releases.publish_copy()
    command = fleet.start_command(*UPGRADE)
    canary = command.wait_for(r"(h\d) +healthy; observing it as a canary for \d+ s")[1]
    interrupt(command)
    output = command.finish(4)
    expect("STOPPED: interrupted" in output and "covey op resume" in output, f"the output does not explain how to continue:\n{output}")
    victim = next(host for host in fleet.followers() if host.name != canary)
    fleet.crash_agent_at(victim, "activate/linked")
    output = fleet.operate("op", "resume", "--soak", "1s", status=(0, 4))
    fleet.wait_for_crash(victim)
    outcome = "resumed once" if "STOPPED" not in output else "resumed twice"
    if "STOPPED" in output:
        fleet.wait_for_agent(victim)
        output += fleet.operate("op", "resume", "--soak", "1s")
    passed = set(re.findall(r"(h\d) +canary passed", output))
    expect(passed == set(original_pids), f"only {passed} passed the canary check:\n{output}")
    expect(all(pid != original_pids[name] for name, pid in pids(fleet).items()), "not all members were restarted")
    expect("Nothing to do" in fleet.operate("apply"), "apply is not a no-op after the upgrade")
    interrupted, since = longest_gap_summary(testbed, started_at), time.monotonic()
    output = fleet.operate("release", "finalize")
    expect("rollback target" in output, f"finalize does not list the rollback target that it removes:\n{output}")
    fleet.operate("release", "rollback", status=3)
    # Upgrade to the binary of the installed package, then roll back.
    releases.withdraw()
    leader = fleet.leader().name
    output = fleet.operate(*UPGRADE)
    order = re.findall(r"\] \d/\d restart (h\d)", output)
    expect(len(order) == 3 and order[-1] == leader, f"the leader {leader} was not last: {order}")
    upgraded, since = longest_gap_summary(testbed, since), time.monotonic()
    fleet.operate("release", "rollback", "--soak", "0s")
    fleet.operate("release", "rollback", status=3)
    rolled_back = longest_gap_summary(testbed, since)
    print(f"{time.monotonic() - started_at:.1f} s, {outcome}; {interrupted}; uninterrupted: {upgraded}; rollback: {rolled_back}")


@runs_on(ETCD34)
def test_etcd_is_upgraded_to_the_next_minor_version(testbed, options):
    """Follows docs/how-to/manage-upstream-etcd.md. The members keep the new version, so this is the last drill of its suite."""
    fleet, started_at = testbed.cluster, time.monotonic()
    for host in fleet.all_hosts:
        host.put(installed(os.path.join(options.etcd35, "etcd"), "make deps"), fleet.engine, mode=0o755)
    fleet.operate("restart", "--soak", "1s")
    versions = [one["Status"]["version"] for one in json.loads(fleet.control("endpoint", "status", "--write-out=json"))]
    expect(len(versions) == 3 and all(version.startswith("3.5.") for version in versions), f"the members run {versions}")
    print(longest_gap_summary(testbed, started_at))
