"""Sets up a cluster of Covey on the lab's hosts as an operator would: package, rendered files, certificates, systemctl."""

import secrets
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from systemdlab.processes import run, until

from .certificates import CA
from .client import MemberClient

NAME = "main"
UNIT = f"covey-server@{NAME}.service"
CONFIG = f"/etc/covey/{NAME}"
DATA = f"/var/lib/covey/{NAME}"
QUARANTINE = "/var/lib/covey/quarantine"
AGENT_STATE = f"/var/lib/covey-agent/{NAME}"


class Cluster:
    """Members without agents. The fixtures call `install` and `bootstrap` unless an earlier drill has."""

    is_installed = is_bootstrapped = False

    def __init__(self, lab, hosts, package, binary):
        self.lab, self.hosts, self.package, self.binary = lab, hosts, Path(package), Path(binary)
        self.all_hosts = hosts
        self.directory = Path(tempfile.mkdtemp(prefix=f"covey-{lab.id}-"))
        self.inventory = self.directory / "cluster.yaml"
        lines = [f"metadata: {{name: {NAME}}}", "spec:", "  hosts:"] + [f"    {host.name}: {host.address}" for host in hosts]
        self.inventory.write_text("\n".join(lines) + "\n")

    @property
    def endpoints(self):
        return [f"https://{host.address}:2379" for host in self.hosts]

    # Set up

    def install(self):
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.install_on, self.all_hosts))
        self.is_installed = True

    def install_on(self, host):
        host.put(self.package, "/var/tmp/covey.deb")
        host.run(["dpkg", "--install", "/var/tmp/covey.deb"])

    def bootstrap(self):
        """Creates the cluster. Returns the seconds from the start of the members to the first acknowledged write."""
        if not self.is_installed:
            self.install()
        self.issue_certificates()
        for host in self.hosts:
            # The default watchdog timeout of a minute is too long for a drill.
            short_watchdog = "[Service]\nWatchdogSec=4\nTimeoutAbortSec=2\n"
            host.run(["mkdir", "-p", f"/etc/systemd/system/{UNIT}.d"])
            host.run(["tee", f"/etc/systemd/system/{UNIT}.d/90-drill.conf"], input=short_watchdog)
        self.render(token=secrets.token_hex(16))
        started_at = time.monotonic()
        for host in self.hosts:
            # A member reports readiness only once there is a quorum, so start all of them before waiting for any.
            host.run(["systemctl", "enable", "--now", "--no-block", UNIT])
        until(self._put_first_key, 60, "no write is acknowledged", pause=0.02)
        first = time.monotonic() - started_at
        self.wait_healthy()
        # The configuration that can bootstrap a cluster is used only once.
        self.render()
        for host in self.hosts:
            until(lambda: host.property(UNIT, "ActiveState") == "active", 30, f"{UNIT} on {host.name} does not become active")
        self.is_bootstrapped = True
        return first

    def _put_first_key(self):
        for host in self.hosts:
            try:
                return self.client(host).put(b"first", b"write")
            except (OSError, ValueError):
                continue
        return None

    def issue_certificates(self):
        clients, peers = CA(self.directory, "client"), CA(self.directory, "peer")
        self.operator_certificate, self.operator_key = clients.issue("operator", "operator")
        self.client_ca = clients.certificate
        for host in self.hosts:
            names = [f"DNS:{host.name}", f"IP:{host.address}"]
            server = clients.issue(f"{host.name}-server", host.name, names + ["DNS:localhost", "IP:127.0.0.1"])
            peer = peers.issue(f"{host.name}-peer", host.name, names)
            files = {
                "client-ca.crt": clients.certificate, "peer-ca.crt": peers.certificate, "server.crt": server[0], "server.key": server[1],
                "peer.crt": peer[0], "peer.key": peer[1],
            }
            for name, source in files.items():
                # The server may read its key but not change it.
                host.put(source, f"/etc/covey/{NAME}/tls/{name}", mode=0o640, owner="root:covey")
            host.run(["chmod", "0755", f"/etc/covey/{NAME}", f"/etc/covey/{NAME}/tls"])

    def render(self, token=""):
        """With `token`, renders the configuration for a new cluster; without it, for existing members."""
        output_directory = self.directory / ("new" if token else "existing")
        run([self.binary, "inventory", "render", "--output-dir", output_directory, *(["--new", token] if token else []), self.inventory])
        for host in self.hosts:
            for file in (output_directory / host.name).rglob("*"):
                if file.is_file():
                    host.put(file, "/" + str(file.relative_to(output_directory / host.name)), mode=0o644)
            host.run(["systemctl", "daemon-reload"])

    # Queries

    def ctl_args(self, *args):
        """Returns a `covey ctl` command line with endpoints and credentials, to be run in the lab's network."""
        return [
            self.binary, "ctl", f"--endpoints={','.join(self.endpoints)}", f"--cacert={self.client_ca}",
            f"--cert={self.operator_certificate}", f"--key={self.operator_key}", *args,
        ]

    def control(self, *args, timeout=20):
        return self.lab.operator(self.ctl_args(*args), timeout=timeout)

    def client(self, host, timeout=2.0):
        return MemberClient(host, (self.client_ca, self.operator_certificate, self.operator_key), timeout)

    def statuses(self):
        return self.statuses_of(self.hosts)

    def statuses_of(self, hosts):
        """Returns each member's status by host name, or None for an unreachable member."""
        found = {}
        for host in hosts:
            try:
                found[host.name] = self.client(host).status()
            except (OSError, ValueError):
                found[host.name] = None
        return found

    def hashes(self, revision):
        """Returns each member's hash up to a revision, or None while a member has not reached it."""
        try:
            return {host.name: self.client(host, timeout=10).hash(revision) for host in self.hosts}
        except (OSError, ValueError):
            return None

    def with_agents(self):
        """Returns the running hosts that have an agent."""
        return []

    def clear_quarantine(self):
        """Deletes quarantined data. The disks are small, and each replacement leaves the old member's data behind."""
        for host in self.with_agents():
            host.run(["sh", "-c", f"rm -rf {QUARANTINE}/*"])

    def leader(self, among=None):
        """Waits until a member of `among` reports itself as the leader, and returns its host."""

        def found():
            for host in among or self.hosts:
                try:
                    status = self.client(host).status()
                except (OSError, ValueError):
                    continue
                if status["leader"] == status["member_id"]:
                    return host
            return None

        return until(found, 30, "no leader is elected", pause=0.05)

    def followers(self):
        leader = self.leader()
        return [host for host in self.hosts if host.name != leader.name]

    def wait_healthy(self, seconds=60):
        """Waits until all members respond, agree on the leader and acknowledge a write. Returns the seconds that this took."""
        started_at = time.monotonic()

        def healthy():
            statuses = self.statuses().values()
            if None in statuses or len({status["leader"] for status in statuses}) != 1:
                return False
            if 0 in {status["leader"] for status in statuses}:
                return False
            try:
                for host in self.hosts:
                    self.client(host).put(b"health", host.name.encode())
            except (OSError, ValueError):
                return False
            return True

        until(healthy, seconds, "the cluster does not become healthy", pause=0.1)
        return time.monotonic() - started_at
