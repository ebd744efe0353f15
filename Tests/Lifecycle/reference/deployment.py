"""Creates the reference deployment in a lab, and does the operator's routine work on it."""

import json
import shutil
from pathlib import Path

from harness import ROOT
from harness.checks import Failure
from systemdlab.lab import Lab
from systemdlab.processes import LabError, run, until

from .applications import DOWNLOADS, WHEELS, Kubernetes, Patroni, Recorder, download_wheels
from .clock import Clock
from .hosts import GUEST, TESTS, concurrently, install_unit, script, start_sshd, write
from .operator import SAFE, USER, Operator
from .team import Team

HOST_COUNT = 9
PACKAGES = ("age", "git", "libcurl4", "openssl", "patroni", "postgresql", "python3-etcd")
WEBHOOK_PORT, WEBHOOK_LOG = 8080, "/var/log/webhook"
CREDENTIALS = f"--credentials {SAFE}/offsite"
BACKUP_KEYS = f"{CREDENTIALS} -i {SAFE}/key.txt"
KIT = f"{SAFE}/main-recovery-kit.age"
# The lab's disk is slower than a server's, and no step tests the quiet time. The quota and `replaceAfter` have their defaults.
SETTINGS = """\
  auth: {enabled: true}
  backup: {targets: {offsite: "%s"}, encryptTo: [%s]}
  policy: {autoReplace: on, replaceAfter: 10m, quietTime: 2s}
  storage: {quota: 8GiB, maxFsyncP99: 1s}
  tuning: {watchProgress: 5s}
"""


class Deployment:
    """h1 to h6 are voters and spares, h7 and h8 run the applications, and h9 has the operators, the backup target and the webhook.
    The operators reach the first six only over SSH, through h8."""

    def __init__(self, lab_id, binary, kubernetes=None, megabytes=0):
        """`kubernetes` is the directory of kube-apiserver. `megabytes` adds that much data, and a steady load."""
        self.binary, self.kubernetes, self.megabytes = binary, kubernetes, megabytes
        # The disks are sparse files, large enough for the default quota.
        self.lab = Lab(lab_id, data_megabytes=32768, packages=PACKAGES, on_disk=megabytes > 0)
        self.lab.state.mkdir(mode=0o700)
        self.clock = Clock(self.lab.state / "clock")
        self.lab.options = [*self.clock.nspawn_options, f"--bind-ro={ROOT}/Tests:{TESTS}", f"--bind-ro={download_wheels()}:{WHEELS}"]
        self.hosts, self.applications, self.host_keys = {}, [], {}

    # Creation

    def create(self, hosts):
        *servers, first, second, office = hosts
        self.hosts = {f"kv{number}": host for number, host in enumerate(servers, 1)}
        self.operator = Operator(office, Path(run([Path(ROOT, "Units/package/tarball"), self.binary, self.lab.state]).strip()))
        self._start_services(office)
        self._start_bastion(second, servers)
        self._prepare(servers)
        self._bootstrap()

        self.recorder, self.patroni = Recorder(self.operator, second), Patroni(self.operator, [first, second])
        self.api_servers = [Kubernetes(self.operator, first, self.kubernetes)] if self.kubernetes else []
        self.applications = [self.recorder, self.patroni, *self.api_servers]
        self._connect_applications([first, second])
        self.team = Team(self.operator)
        if self.megabytes:
            self.recorder.add_bulk_data(self.megabytes)
        self.save_cas()

    def _start_services(self, host):
        self.host_keys[host] = start_sshd(host, "offsite", self.operator.read(f"{SAFE}/offsite.pub"))
        script(host, f"install -d -o offsite /srv/backup; touch {WEBHOOK_LOG}")
        self.target = f"sftp://offsite@{host.address}/srv/backup"
        install_unit(host, "webhook", f"python3 {GUEST}/webhook.py {WEBHOOK_PORT} {WEBHOOK_LOG}")
        host.run(["systemctl", "start", "webhook"])

    def _start_bastion(self, host, servers):
        self.bastion = host
        self.host_keys[host] = start_sshd(host, "jump", self.operator.read(f"{SAFE}/ssh.pub"))
        self.operator.host.confine_user(USER, away_from=servers)

    def _prepare(self, hosts):
        """Makes them as untidy as a new Debian installation with a hardened login."""
        def start(host):
            script(host, f"sed -i 's/.* {host.name}$/127.0.1.1 {host.name}/' /etc/hosts; echo 'Defaults umask=077' > /etc/sudoers.d/umask")
            self.host_keys[host] = start_sshd(host, "admin", self.operator.read(f"{SAFE}/ssh.pub"))
            write(host, "/etc/sudoers.d/admin", "admin ALL=(ALL) NOPASSWD: ALL\n", mode="0440")

        concurrently(start, hosts)
        write(self.operator.host, "/etc/ssh/ssh_known_hosts", "".join(self.host_keys.values()), mode="0644")

    def _bootstrap(self):
        operator, names = self.operator, list(self.hosts)
        recipients = operator.run(f"age-keygen -y {SAFE}/key.txt; age-keygen -y {SAFE}/second-key.txt").split()
        addresses = " ".join(self.hosts[name].name for name in names[:3])
        operator.run(f"covey init --user admin --jump jump@{self.bastion.name} {addresses} > cluster.yaml")
        operator.edit_inventory("spec:\n", "spec:\n" + SETTINGS % (self.target, ", ".join(recipients)))
        for name in names[3:]:
            self.add_spare(name)
        self.enroll(names)
        operator.run("covey apply")

    def _connect_applications(self, hosts):
        for host in hosts:
            host.run(["mkdir", "-p", DOWNLOADS])
            host.put(self.binary, f"{DOWNLOADS}/covey", mode=0o755)
        entries = "".join(application.connect(self.hosts["kv1"].name) for application in self.applications)
        self.operator.edit_inventory("spec:\n", "spec:\n  applications:\n" + entries)
        self.operator.run("covey apply --soak 0s")
        concurrently(lambda application: application.restart(), self.applications)

    # Hosts

    def add_spare(self, name):
        self.operator.edit_inventory("  hosts:\n", f"  hosts:\n    {name}: {{address: {self.hosts[name].name}, role: spare}}\n")

    def enroll(self, names):
        self.operator.run(f"covey host enroll {' '.join(names)}")
        self.install_secrets(names)

    def install_secrets(self, names):
        office = self.operator.host
        for host in map(self.hosts.get, names):
            write(host, "/etc/ssh/ssh_known_hosts", self.host_keys[office], mode="0644")
            write(host, "/etc/covey/backup/offsite", self.operator.read(f"{SAFE}/offsite"), "covey")
            write(host, "/etc/covey/webhook.url", f"http://{office.address}:{WEBHOOK_PORT}/\n")

    def cut_power(self, names):
        concurrently(lambda name: self.hosts[name].power_loss(), names)

    def reinstall(self, names):
        """Boots hosts that are off with empty disks."""
        hosts = [self.hosts[name] for name in names]
        for host in hosts:
            shutil.rmtree(host.directory)
        concurrently(lambda host: host.boot(), hosts)
        self._prepare(hosts)

    # The cluster

    def status(self):
        return self.operator.json("covey status -o json")

    def voters(self):
        return sorted(member["name"] for member in self.status()["members"] if member["isMember"])

    def spares(self):
        return sorted(set(self.hosts) - set(self.voters()))

    def wait_until_healthy(self, seconds=30):
        def is_settled():
            status = self.status()
            return status["level"] == "HEALTHY" and not status["runningOperation"]

        try:
            until(is_settled, seconds, "the cluster is not HEALTHY", pause=2)
        except LabError as error:
            raise Failure(f"{error}\n{self.operator.attempt('covey status').stdout}") from None

    def webhook_messages(self):
        return [json.loads(line) for line in self.operator.read(WEBHOOK_LOG).splitlines()]

    def save_cas(self):
        """What the guides ask for after a bootstrap, a CA rotation and an eviction."""
        self.operator.run(f"covey kit export --output-file {KIT}.new; mv {KIT}.new {KIT}")
        self.operator.run("covey backup now")

    def journal_tails(self):
        units = [(host, f"covey-{unit}") for host in self.hosts.values() for unit in ("server@main", "agent", "backup@main")]
        units += [
            (host, unit) for application in self.applications for host in application.hosts for unit in (application.unit, "covey-connector@*")]
        for host, unit in units:
            if host.init_pid():
                yield f"{unit} on {host.name}", host.run(["journalctl", "-n", "25", f"--unit={unit}"], check=False).stdout
