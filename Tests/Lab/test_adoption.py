"""Adopts an unmanaged etcd cluster (Debian's unit, its own certificates) without a restart, migrates it to Covey and back, then backs it
up and replaces a member."""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

from systemdlab.processes import until

from .suites import ADOPTED, expect
from .backups import enable_backups
from .certificates import CA
from .cluster import NAME, UNIT
from .fleet import check_exit_code
from .migration import migrate
from .upstream import BINARIES, Upstream

drill = ADOPTED.drill

ETCD = "etcd.service"
PLACE = "/etc/etcd"
DATA = "/var/lib/etcd/default"
# The unit of Debian's package.
SERVICE = """[Unit]
Description=etcd - highly-available key value store
After=network.target

[Service]
Environment=DAEMON_ARGS=
Environment=ETCD_NAME=%H
Environment=ETCD_DATA_DIR=/var/lib/etcd/default
EnvironmentFile=-/etc/default/%p
Type=notify
User=etcd
ExecStart=/usr/bin/etcd $DAEMON_ARGS
Restart=on-abnormal
LimitNOFILE=65536

[Install]
WantedBy=multi-user.target
"""


class Adopted(Upstream):
    """A cluster whose inventory `covey adopt` writes."""

    engine = "/usr/bin/etcd"
    data = DATA
    # The inventory that `covey adopt` wrote, with the lab's adjustments.
    found = None

    def __init__(self, lab, hosts, package, binary):
        super().__init__(lab, hosts, package, binary)
        self.clients, self.peers = CA(self.directory, "client"), CA(self.directory, "peer")
        self.client_ca = self.clients.certificate
        self.operator_certificate, self.operator_key = self.clients.issue("operator", "root")

    def write_inventory(self):
        if self.found is None:
            return self.inventory.unlink(missing_ok=True)
        head, hosts = self.found.split("  hosts:\n")
        lines = {line.split(":")[0].strip(): line for line in hosts.splitlines()}
        text = head + "".join(f"  {line}\n" for line in self.settings) + "  hosts:\n"
        for host in self.all_hosts:
            line = lines.get(host.name, f"    {host.name}: {{address: {host.address}}}")
            text += (line if host in self.hosts else line[:-1] + ", role: spare}") + "\n"
        self.inventory.write_text(text)

    def adopt(self, *args, status=0):
        """Runs outside the lab's namespaces, like `enroll`, because the remote shell enters the hosts from there."""
        done = subprocess.run(
            [
                self.binary, "adopt", self.endpoints[0], f"--cacert={self.client_ca}", f"--cert={self.operator_certificate}",
                f"--key={self.operator_key}", "--remote-shell", self.remote_shell(self.all_hosts), *args,
            ], cwd=self.directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300)
        return check_exit_code(("adopt", *args), done.returncode, status, done.stdout)

    def processes(self):
        """Returns each member's pid and start time."""
        return {host.name: (host.property(ETCD, "MainPID"), host.property(ETCD, "ExecMainStartTimestampMonotonic")) for host in self.hosts}

    def variables(self, host):
        names = ",".join(f"{one.name}=https://{one.address}:2380" for one in self.hosts)
        return "\n".join([
            f"ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:2379,https://{host.address}:2379",
            f"ETCD_ADVERTISE_CLIENT_URLS=https://{host.address}:2379", f"ETCD_LISTEN_PEER_URLS=https://{host.address}:2380",
            f"ETCD_INITIAL_ADVERTISE_PEER_URLS=https://{host.address}:2380", f"ETCD_INITIAL_CLUSTER={names}",
            "ETCD_INITIAL_CLUSTER_STATE=new", "ETCD_INITIAL_CLUSTER_TOKEN=somebody", "ETCD_LISTEN_METRICS_URLS=http://127.0.0.1:2381",
            f"ETCD_CERT_FILE={PLACE}/server.crt", f"ETCD_KEY_FILE={PLACE}/server.key", "ETCD_CLIENT_CERT_AUTH=true",
            f"ETCD_TRUSTED_CA_FILE={PLACE}/clients.crt", f"ETCD_PEER_CERT_FILE={PLACE}/peer.crt", f"ETCD_PEER_KEY_FILE={PLACE}/peer.key",
            "ETCD_PEER_CLIENT_CERT_AUTH=true", f"ETCD_PEER_TRUSTED_CA_FILE={PLACE}/peers.crt", "ETCD_QUOTA_BACKEND_BYTES=268435456", ""])


@drill(loaded=False)
def a_cluster_of_etcd_serves(stage):
    """Sets up etcd manually, following the package's documentation."""
    fleet = stage.cluster
    for host in fleet.all_hosts:
        # Imitates the installation of the package.
        host.run(["useradd", "--system", "--home-dir", "/var/lib/etcd", "--shell", "/usr/sbin/nologin", "etcd"])
        host.run(["install", "-d", "-m", "0700", "-o", "etcd", "-g", "etcd", "/var/lib/etcd"])
        host.put(BINARIES["3.5"], fleet.engine, mode=0o755)
    for host in fleet.hosts:
        names = [f"DNS:{host.name}", f"IP:{host.address}", "IP:127.0.0.1"]
        for kind, ca in (("server", fleet.clients), ("peer", fleet.peers)):
            certificate, key = ca.issue(f"{host.name}-{kind}", host.name, names)
            host.put(certificate, f"{PLACE}/{kind}.crt", mode=0o644)
            host.put(key, f"{PLACE}/{kind}.key", mode=0o640, owner="root:etcd")
        host.put(fleet.clients.certificate, f"{PLACE}/clients.crt", mode=0o644)
        host.put(fleet.peers.certificate, f"{PLACE}/peers.crt", mode=0o644)
        host.run(["tee", "/etc/default/etcd"], input=fleet.variables(host))
        host.run(["tee", f"/lib/systemd/system/{ETCD}"], input=SERVICE)
        host.run(["systemctl", "daemon-reload"])
        host.run(["systemctl", "enable", ETCD])
        host.run(["systemctl", "start", "--no-block", ETCD])
    fleet.wait_healthy()


@drill()
def the_cluster_is_adopted_without_a_restart(stage):
    fleet = stage.cluster
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: host.put(fleet.package, "/var/tmp/covey.deb"), fleet.all_hosts))
        list(pool.map(lambda host: host.run(["dpkg", "--install", "/var/tmp/covey.deb"]), fleet.all_hosts))
    before = fleet.processes()
    output = fleet.adopt()
    expect("Nothing was changed on any host" in output and f"unit: {ETCD}" in output, f"adopt does not describe its plan:\n{output}")
    for host in fleet.hosts:
        expect(host.run(["test", "-e", "/etc/covey/agent/agent.key"], check=False).returncode, f"{host.name} was changed without --yes")
    # The lab's disk is slower than a server's, and only one drill needs the default 30 s wait after an election.
    text = fleet.inventory.read_text().replace("quota:", "maxFsyncP99: 1s, quota:")
    fleet.found = text.replace("  hosts:\n", "  policy: {quietTime: 2s}\n  hosts:\n")
    fleet.write_inventory()
    done = fleet.adopt("--yes")
    expect(fleet.processes() == before, f"a member was restarted: {before}, {fleet.processes()}")
    fleet.wait_status_healthy()
    expect("Nothing to do" in fleet.operate("apply"), "apply is not a no-op after the adoption")
    fleet.adopt("--yes")
    expect(fleet.processes() == before, "a second adoption restarted a member")
    # A busy agent may be unresponsive for a moment.
    until(lambda: "external, in " in fleet.operate("certs", "ls"), 60, "certs ls does not list the external certificates", pause=1)
    return ", ".join(f"{name} {time}" for name, time in re.findall(r"\] \d/3 (\w+)  .*  ([\d.]+ s)", done))


@drill()
def the_cluster_is_migrated_to_covey_and_back(stage):
    fleet = stage.cluster
    there = migrate(stage, "covey")
    for host in fleet.hosts:
        states = host.property(UNIT, "ActiveState"), host.property(ETCD, "ActiveState")
        expect(states == ("active", "inactive"), f"{host.name}: {UNIT} and {ETCD} are {states}")
        # Starting the old unit by mistake must be harmless.
        host.run(["systemctl", "start", ETCD], check=False)
        expect(host.property(ETCD, "ActiveState") == "inactive", f"{host.name}: {ETCD} was started on Covey's data")
    stage.writer.wait_for_more(500, seconds=120)
    back = migrate(stage, "etcd")
    for host in fleet.hosts:
        states = host.property(UNIT, "ActiveState"), host.property(ETCD, "ActiveState")
        expect(states == ("inactive", "active"), f"{host.name}: {UNIT} and {ETCD} are {states}")
        expect(host.text("stat", "-c", "%U", f"{DATA}/member") == "etcd", f"{host.name}: the data is not owned by the etcd user again")
    return f"{there}; {back}; {NAME} runs under {ETCD} again"


@drill()
def the_cluster_is_backed_up_and_a_member_is_replaced(stage):
    """The new member runs etcd under Covey's unit, with externally issued certificates."""
    fleet = stage.cluster
    backup_host = enable_backups(fleet)
    old, new = fleet.followers()[0], fleet.host("h4")
    names = [f"DNS:{new.name}", f"IP:{new.address}", "DNS:localhost", "IP:127.0.0.1", "IP:::1"]
    for kind, ca, role in (("server", fleet.clients, "client"), ("client", fleet.clients, "client"), ("peer", fleet.peers, "peer")):
        certificate, key = ca.issue(f"{new.name}-{kind}", new.name, names)
        new.put(certificate, f"/etc/covey/{NAME}/given/{kind}.crt", mode=0o644)
        new.put(key, f"/etc/covey/{NAME}/given/{kind}.key", mode=0o600)
        new.put(ca.certificate, f"/etc/covey/{NAME}/given/{role}-ca.crt", mode=0o644)
    fleet.operate("member", "replace", old.name, new.name)
    fleet.set_members(*fleet.others(old), new)
    old.run(["systemctl", "start", ETCD], check=False)
    expect(old.property(ETCD, "ActiveState") == "inactive", f"{old.name}: the replaced member could be started again")
    expect(new.property(UNIT, "ActiveState") == "active", f"{new.name}: {UNIT} does not run")
    return f"{backup_host.name} takes verified backups; {new.name} replaced {old.name}"
