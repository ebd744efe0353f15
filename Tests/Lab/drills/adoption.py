"""An etcd cluster that runs under Debian's unit with its own certificates, for agents to adopt."""

import re
import subprocess

from .certificates import CA
from .fleet import check_exit_code
from .upstream import Upstream

ETCD = "etcd.service"
ETCD_CONFIG = "/etc/etcd"
# As with kubespray and kubeadm. The directory above it is not etcd's.
ETCD_DATA = "/var/lib/etcd"
# A further name in the certificates.
LOAD_BALANCER = "etcd.example.test"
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
    data = ETCD_DATA
    # The inventory that `covey adopt` wrote, with the lab's adjustments.
    adopted_inventory = None

    def __init__(self, lab, hosts, package, binary, etcd):
        super().__init__(lab, hosts, package, binary, etcd)
        self.clients, self.peers = CA(self.directory, "client"), CA(self.directory, "peer")
        self.client_ca = self.clients.certificate
        self.operator_certificate, self.operator_key = self.clients.issue("operator", "root")

    def write_inventory(self):
        if self.adopted_inventory is None:
            return self.inventory.unlink(missing_ok=True)
        head, hosts = self.adopted_inventory.split("  hosts:\n")
        head = re.sub(r"(?m)^metadata: .*$", self.metadata(), head)
        lines = {line.split(":")[0].strip(' "'): line for line in hosts.splitlines()}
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

    def args(self, *args):
        """`migrate` inspects the hosts like `adopt`."""
        if args[0] != "migrate":
            return super().args(*args)
        return ["env", "-C", self.directory, self.binary, *args, "--remote-shell", self.remote_shell(self.all_hosts)]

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
            f"ETCD_CERT_FILE={ETCD_CONFIG}/server.crt", f"ETCD_KEY_FILE={ETCD_CONFIG}/server.key", "ETCD_CLIENT_CERT_AUTH=true",
            f"ETCD_TRUSTED_CA_FILE={ETCD_CONFIG}/clients.crt", f"ETCD_PEER_CERT_FILE={ETCD_CONFIG}/peer.crt",
            f"ETCD_PEER_KEY_FILE={ETCD_CONFIG}/peer.key", "ETCD_PEER_CLIENT_CERT_AUTH=true",
            f"ETCD_PEER_TRUSTED_CA_FILE={ETCD_CONFIG}/peers.crt", "ETCD_QUOTA_BACKEND_BYTES=268435456", f"ETCD_DATA_DIR={ETCD_DATA}", ""])

    def bootstrap(self):
        """Sets up etcd manually, following the package's documentation."""
        for host in self.all_hosts:
            # Imitates the installation of the package.
            host.run(["useradd", "--system", "--home-dir", "/var/lib/etcd", "--shell", "/usr/sbin/nologin", "etcd"])
            host.run(["install", "-d", "-m", "0700", "-o", "etcd", "-g", "etcd", "/var/lib/etcd"])
        for host in self.hosts:
            names = [f"DNS:{host.name}", f"IP:{host.address}", "IP:127.0.0.1", f"DNS:{LOAD_BALANCER}"]
            for kind, ca in (("server", self.clients), ("peer", self.peers)):
                certificate, key = ca.issue(f"{host.name}-{kind}", host.name, names)
                host.put(certificate, f"{ETCD_CONFIG}/{kind}.crt", mode=0o644)
                host.put(key, f"{ETCD_CONFIG}/{kind}.key", mode=0o640, owner="root:etcd")
            host.put(self.clients.certificate, f"{ETCD_CONFIG}/clients.crt", mode=0o644)
            host.put(self.peers.certificate, f"{ETCD_CONFIG}/peers.crt", mode=0o644)
            host.run(["tee", "/etc/default/etcd"], input=self.variables(host))
            host.run(["tee", f"/lib/systemd/system/{ETCD}"], input=SERVICE)
            host.run(["systemctl", "daemon-reload"])
            host.run(["systemctl", "enable", ETCD])
            host.run(["systemctl", "start", "--no-block", ETCD])
        self.wait_healthy()
        self.is_bootstrapped = True
