"""Problems in a host's environment: wrong clocks, wrong name resolution and an unplanned election. Each is reported with the host's name
and the evidence before anything is changed."""

import re
import subprocess
import time
import urllib.request

import pytest

from drills.cluster import CONFIG, UNIT
from drills.damage import skewed_clock
from drills.fleet import check_exit_code
from drills.gaps import longest_gap_summary
from drills.suites import FLEET, runs_on, under_load
from harness.checks import expect
from systemdlab.processes import until

pytestmark = [runs_on(FLEET), under_load, pytest.mark.qualify("drills-hosts")]


def expect_members(fleet, members):
    listing = fleet.operate("member", "ls")
    expect(members == {line.split()[0] for line in listing.splitlines()[1:]}, f"the membership changed:\n{listing}")


def test_clock_skew_is_reported(testbed):
    """For a fast and a slow clock, preflight and doctor report the host and the offset, and the CLOCK safety check refuses the host."""
    fleet, started_at = testbed.cluster, time.monotonic()
    wrong, old = fleet.spare, fleet.followers()[0]
    members = {host.name for host in fleet.hosts}
    for seconds in (180, -180):
        with skewed_clock(fleet, wrong, seconds):
            for subcommand, code in ((("host", "preflight"), 1), ("doctor", 1), (("member", "replace", old.name, wrong.name, "--yes"), 3)):
                output = fleet.operate(*((subcommand,) if isinstance(subcommand, str) else subcommand), status=code)
                found = re.search(rf"the clock of {wrong.name} differs by (-?\d+) ms", output)
                reported = found and abs(int(found[1]) - seconds * 1000) < 5000
                expect(reported, f"{subcommand} does not report that {wrong.name} is {seconds} s off:\n{output}")
        expect("CLOCK" in output and "nothing was changed" in output, f"the refusal does not name the safety check:\n{output}")
        expect_members(fleet, members)
    print(f"{found[0]}; {longest_gap_summary(testbed, started_at)}")


def test_a_clock_that_is_weeks_ahead_causes_no_renewal(testbed):
    """By the host's own clock, its certificates are due for renewal, and so would every new one be."""
    fleet = testbed.cluster
    host = fleet.followers()[0]
    fleet.operate("certs", "renew", host.name)
    generations = ["sh", "-c", f"readlink {CONFIG}/tls; ls -d {CONFIG}/tls-*"]
    before = host.text(*generations)
    with skewed_clock(fleet, host, 25 * 86_400 + 3_600):
        refusal = "this host's clock is 25d ahead"
        until(lambda: refusal in fleet.operate("status", status=(0, 11, 12)), 90, f"{host.name} has not refused to renew")
        output = fleet.operate("status", status=11)
        expect(f"the clock of {host.name} is 25 d ahead" in output, f"status does not report the clock:\n{output}")
        expect(host.text(*generations) == before, f"{host.name} has renewed its certificates:\n{host.text(*generations)}")
    fleet.wait_status_healthy()


def test_a_member_moves_to_a_new_address(testbed):
    """The host loses its address and gets another one, and later the first one again. Its member keeps its ID and its data."""
    fleet, started_at = testbed.cluster, time.monotonic()
    host = fleet.followers()[0]
    member_id = fleet.client(host).status()["member_id"]
    for address in (f"{fleet.lab.network}.100", host.address):
        host.change_address(address)
        fleet.write_inventory()
        fleet.enroll(host)
        output = fleet.operate("apply", "--yes")
        expect(f"move {host.name} to its new address" in output, f"the plan does not move {host.name}:\n{output}")
        fleet.wait_healthy()
        expect(fleet.client(host).status()["member_id"] == member_id, f"{host.name} has another member")
        expect(fleet.find_member(host, fleet.others(host)) == {"learner": False}, f"no voter has the address {address}")
        expect("Nothing to do" in fleet.operate("apply"), "a second apply is not a no-op")
    print(longest_gap_summary(testbed, started_at))


def test_wrong_name_resolution_is_reported(testbed):
    """A name resolves to an outdated address on one host and not at all on another. Preflight reports both, and the CERT safety check
    refuses to add the named host."""
    fleet, started_at = testbed.cluster, time.monotonic()
    named, (wrong, unresolving, right) = fleet.spare, fleet.hosts
    old = fleet.followers()[0]
    name, original = f"{named.name}.lab.internal", fleet.inventory.read_text()
    members = {host.name for host in fleet.hosts}
    line = f"{named.address} {name}\n"
    lines = {wrong: f"{right.address} {name}\n", unresolving: ""}
    before = {}
    for host in fleet.all_hosts:
        before[host] = host.run(["cat", "/etc/hosts"], check=False).stdout
        host.run(["tee", "/etc/hosts"], input=before[host] + lines.get(host, line))
    hosts_file = fleet.directory / "hosts"
    hosts_file.write_text(f"127.0.0.1 localhost\n{line}")
    # The operator's machine must resolve the name too. The bind mount is visible only to this command.
    with_hosts_file = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', hosts_file]

    def operate(*args, status=0):
        command = fleet.lab.wrap_command([*with_hosts_file, "env", "-C", fleet.directory, fleet.binary, *args])
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
        return check_exit_code(args, done.returncode, status, done.stdout)

    def enroll(text):
        fleet.inventory.write_text(text)
        fleet.enroll(named, wrapper=with_hosts_file)

    try:
        enroll(original.replace(f"address: {named.address}", f"address: {name}"))
        output = operate("host", "preflight", status=1)
        for host, meaning in (
            (wrong, f"({name} resolves to {right.address} on that host)"), (unresolving, f"{name} cannot be resolved on that host"),
        ):
            lines = [line for line in output.splitlines() if line.startswith(f"FAIL agents.handshake {host.name}: ")]
            reported = lines and f"{named.name} port 2378" in lines[0] and meaning in lines[0]
            expect(reported, f"preflight does not show how {host.name} resolves the name:\n{output}")
        expect(f"FAIL agents.handshake {right.name}" not in output, f"{right.name} resolves the name correctly but is reported:\n{output}")
        output = operate("member", "replace", old.name, named.name, "--yes", status=3)
        # The leaving member does not need to reach anyone.
        reported = [host for host in (wrong, unresolving) if host != old]
        for host in reported:
            expect(f"{host.name} cannot reach {named.name} port 2378" in output, f"the safety check does not name {host.name}:\n{output}")
        expect("CERT" in output and "nothing was changed" in output, f"the refusal does not name the safety check:\n{output}")
    finally:
        for host, text in before.items():
            host.run(["tee", "/etc/hosts"], input=text)
        enroll(original)
    expect_members(fleet, members)
    print(f"{lines[0]}; {longest_gap_summary(testbed, started_at)}")


def wait_for_fresh_poll(fleet, hosts):
    """Waits until each host's agent has completed two polls of the cluster, so that one has run entirely after this call."""
    def age(host):
        page = urllib.request.urlopen(f"http://{host.address}:2377/metrics", timeout=5).read().decode()
        return float(re.search(r"(?m)^covey_cluster_observed_age_seconds.* (\S+)$", page)[1])

    for host in hosts:
        for _ in range(2):
            samples = [age(host)]
            until(
                lambda samples=samples: samples.append(age(host)) or samples[-1] < samples[-2], 40,
                f"the agent of {host.name} does not poll the cluster", pause=0.5)


def test_a_change_waits_after_an_unplanned_election(testbed):
    """The QUORUM safety check with a 30 s quiet time: a change waits after the leader was killed, but not after a planned transfer."""
    fleet, started_at = testbed.cluster, time.monotonic()
    fleet.settings = ["policy: {quietTime: 30s}"]
    fleet.write_inventory()
    try:
        fleet.operate("apply", "--yes")
        fleet.operate("member", "move-leader")
        output = fleet.operate("restart", fleet.followers()[0].name)
        expect("unplanned leader election" not in output, f"the restart waits after a planned leadership transfer:\n{output}")
        wait_for_fresh_poll(fleet, fleet.hosts)
        leader = fleet.leader()
        leader.run(["systemctl", "kill", "--signal=KILL", UNIT])
        fleet.leader(fleet.others(leader))
        fleet.wait_healthy()
        old, new = fleet.followers()[0], fleet.spare
        output = fleet.operate("member", "replace", old.name, new.name, "--yes")
        waited = re.search(r"unplanned leader election (\d+) s ago; waiting (\d+) s", output)
        expect(waited and int(waited[1]) + int(waited[2]) == 30, f"the replacement does not wait for the quiet time:\n{output}")
    finally:
        fleet.settings = []
    fleet.set_members(*fleet.others(old), new)
    print(f"{waited[0]}; {longest_gap_summary(testbed, started_at)}")
