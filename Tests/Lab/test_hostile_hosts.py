"""A compromised server must not gain root's files on its host, and an evicted host must lose all access to the cluster."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from drills.client import CallError, Channel, connect, encode
from drills.cluster import CONFIG, DATA, NAME
from drills.gaps import longest_gap_summary
from drills.suites import FLEET, runs_on, under_load
from harness.checks import expect

pytestmark = [runs_on(FLEET), under_load, pytest.mark.qualify("drills-recovery")]

# Root's directories, each with a file `secret`. The agent's sandbox may write to both, and the first is on the member's disk.
TARGETS = ("/var/lib/covey/drill-target", "/etc/systemd/system/drill-target")
BAIT = f"{DATA}/member/drill"
RACER = "drill-racer.service"
AS_COVEY = ["setpriv", "--reuid=covey", "--regid=covey", "--clear-groups"]


def describe_targets(host):
    return host.text("sh", "-c", 'find "$@" -printf "%p %u:%g %m\\n" -type f -exec cat {} \\; | sort', "sh", *TARGETS)


def plant_symbolic_links(host):
    """Puts links to the targets into every directory that the server's user may write to. In BAIT, `a` is a real directory with a file
    `secret`, and `b` is a link to a target."""
    host.run([*AS_COVEY, "sh", "-ec", f"""
        for directory in {DATA} {DATA}/member {CONFIG} {CONFIG}/tls/ /var/lib/covey /var/lib/covey/quarantine; do
            [ -w $directory ] || continue
            ln -s {TARGETS[0]} $directory/drill-link-1
            ln -s {TARGETS[1]}/secret $directory/drill-link-2
        done
        mkdir -p {BAIT}/a
        touch {BAIT}/a/secret
        ln -s {TARGETS[1]} {BAIT}/b"""])


def test_links_of_the_server_user_do_not_expose_the_files_of_root(testbed):
    """The agent repairs ownership, renders files and quarantines data among symbolic and hard links, some of which keep moving."""
    fleet = testbed.cluster
    host = fleet.followers()[0]
    for target in TARGETS:
        host.run(["sh", "-ec", f"mkdir -m 755 {target}; umask 077; echo owned by root > {target}/secret"])
    original = describe_targets(host)

    def operate(*args, status=0):
        # Gives the agent something to render.
        host.run(["sed", "-i", "s/^snapshot-count: .*/snapshot-count: 7/", f"{CONFIG}/server.yaml"])
        output = fleet.operate(*args, status=status)
        expect(describe_targets(host) == original, f"covey {' '.join(args)} changed root's files:\n{describe_targets(host)}\n{output}")
        if "STOPPED" in output:
            fleet.operate("op", "abort", "--yes")

    plant_symbolic_links(host)
    host.run(["chown", "root:root", f"{BAIT}/a/secret"])
    # The agent repairs the file, and reports the links as a problem that it cannot repair.
    operate("apply", status=4)
    expect(host.text("stat", "-c", "%U", f"{BAIT}/a/secret") == "covey", "the agent does not repair ownership, so the drill tests nothing")

    swap = "while :; do mv -T a t; mv -T b a; mv -T t b; done"
    host.run(["systemd-run", f"--unit={RACER}", "--uid=covey", f"--working-directory={BAIT}", "sh", "-c", swap])
    for attempt in range(6):
        if attempt == 3:
            # Root creates it, because the kernel's protected_hardlinks setting may forbid that to other users.
            host.run(["ln", f"{TARGETS[0]}/secret", f"{BAIT}/hard-link"])
        # Paths change during the command, so it may fail. If it follows the link, it leaves the target as it is.
        host.run(["sh", "-c", f"chown root:root {BAIT}/?/secret"], check=False)
        # The agent may refuse what it finds.
        operate("apply", status=(0, 1, 3, 4))
    expect(host.property(RACER, "ActiveState") == "active", "the links were not being swapped")

    operate("member", "rebuild", host.name, "--yes")
    expect("removed" in fleet.quarantined(host), "the data with the links is not quarantined")
    host.run(["systemctl", "stop", RACER])
    host.run(["find", "/var/lib/covey", "/etc/covey", "-name", "drill-link-*", "-delete"])
    host.run(["rm", "-r", *TARGETS])


class StolenKeys:
    """A copy of a host's certificates and keys. They are used from that host's own address, to which some of them are bound."""

    def __init__(self, fleet, host):
        self.fleet, self.host, self.credentials = fleet, host, {}
        tls, agent = f"{CONFIG}/tls", "/etc/covey/agent"
        for kind, directory, ca in (("client", tls, "client-ca"), ("peer", tls, "peer-ca"), ("agent", agent, "ca")):
            sources = (f"{ca}.crt", f"{kind}.crt", f"{kind}.key")
            self.credentials[kind] = [fleet.directory / f"stolen-{name}" for name in sources]
            for source, copy in zip(sources, self.credentials[kind]):
                host.get(f"{directory}/{source}", copy)

    def accepted_by(self, target):
        """Returns the kinds of port on `target` that serve a request with these keys."""
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(self._try_ports, target).result()

    def _try_ports(self, target):
        descriptor = os.open(f"/proc/{self.host.init_pid()}/ns/net", os.O_RDONLY)
        self.fleet.lab.set_network(descriptor)
        os.close(descriptor)
        accepted = set()
        for kind, request in (("client", self._write), ("peer", self._get_version), ("agent", self._observe)):
            try:
                if request(target):
                    accepted.add(kind)
            except (TimeoutError, ConnectionRefusedError):
                # This says nothing about the keys.
                raise
            except (OSError, CallError):
                continue
        return accepted

    def _write(self, target):
        return Channel(target, 2379, self.credentials["client"], 10).call("/etcdserverpb.KV/Put", (1, b"stolen"), (2, b"x"))

    def _get_version(self, target):
        with connect(target.address, 2380, self.credentials["peer"], 10, "http/1.1") as connection:
            connection.sendall(b"GET /version HTTP/1.1\r\nHost: peer\r\n\r\n")
            return connection.recv(4096).startswith(b"HTTP/1.1 200")

    def _observe(self, target):
        envelope = (1, self.fleet.uid().encode()), (2, target.name.encode()), (3, encode((1, NAME.encode())))
        return Channel(target, 2378, self.credentials["agent"], 10).call("/coveyagentpb.Agent/Observe", *envelope)


def test_an_evicted_host_loses_all_access(testbed):
    """The host keeps running, and takes no part in its eviction. Afterwards the suite has one host fewer."""
    fleet, started_at = testbed.cluster, time.monotonic()
    evicted, spare = fleet.followers()[0], fleet.spare
    kept, keys = fleet.others(evicted), StolenKeys(fleet, evicted)
    for host in kept:
        accepted = keys.accepted_by(host)
        expect(accepted == {"client", "peer", "agent"}, f"before the eviction, {host.name} accepts the keys only on the ports {accepted}")
    output = fleet.operate("host", "evict", evicted.name, "--yes")
    expect("every reachable voter rejects" in output, f"the command does not verify the eviction:\n{output}")
    for host in kept:
        accepted = keys.accepted_by(host)
        expect(not accepted, f"{host.name} still accepts the keys of {evicted.name} on the ports {accepted}")
    expect(fleet.find_member(evicted, kept) is None, f"{evicted.name} is still a member")
    evicted.power_loss(lose_unsynced=False, silent=False)
    fleet.all_hosts = [host for host in fleet.all_hosts if host is not evicted]
    fleet.operate("member", "add", spare.name)
    fleet.set_members(*kept, spare)
    print(longest_gap_summary(testbed, started_at))
