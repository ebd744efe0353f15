"""Three bare hosts and a fourth machine, with the names, networks and restrictions that real sites have."""

import json
import sys
from pathlib import Path

from systemdlab.processes import run, until

from .shell import LAB_SETTINGS

ANY_STATUS = range(256)
DNS_SERVER = Path(__file__).with_name("dns_server.py")


def sh(host, script):
    return host.run(["sh", "-ec", script]).stdout


class Site:
    def __init__(self, testbed, shell):
        self.lab, self.shell, self.directory = testbed.lab, shell, testbed.cluster.directory
        self.all_hosts = testbed.cluster.all_hosts
        *self.hosts, self.extra = self.all_hosts
        self.run, self.edit = shell.run, shell.edit_inventory
        shell.waits_for_health = False
        # The drills give the hosts other names and addresses.
        (shell.keys / "known_hosts").write_text("".join("* " + line.split(" ", 1)[1] for line in shell.known_hosts.values()))

    def describe(self, addresses=None, *settings, options=""):
        """Writes the inventory, in which kv1 to kv3 have these addresses."""
        addresses = addresses or [host.address for host in self.hosts]
        self.run(f"covey init --user admin {options} {' '.join(addresses)} > cluster.yaml")
        self.edit("spec:\n", "spec:\n" + LAB_SETTINGS + "".join(f"  {line}\n" for line in settings))
        self.edit("maxFsyncP99: 1s", "maxFsyncP99: 1s, quota: 256MiB")

    def create(self):
        output = self.run("covey apply")
        self.run("covey ctl put kept yes")
        self.wait_until_healthy()
        return output

    def add_spare(self, address=None):
        self.shell.add_host(f"kv4: {{address: {address or self.extra.address}, role: spare}}")

    def status(self):
        self.run("covey status -o json > status.json", status=ANY_STATUS)
        return json.loads((self.directory / "status.json").read_text())

    def wait_for_status(self, text, seconds=90):
        """Returns the status once it has the text."""
        outputs = []
        try:
            until(lambda: outputs.append(self.run("covey status", status=ANY_STATUS)) or text in outputs[-1], seconds, text, pause=1)
        except Exception as error:
            raise AssertionError(f"the status lacks {text!r}:\n{outputs[-1:] and outputs[-1]}") from error
        return outputs[-1]

    def wait_until_healthy(self, seconds=90):
        self.wait_for_status("main  HEALTHY", seconds)

    def member_ids(self):
        return sorted(line.split(",")[0] for line in self.run("covey ctl member list").splitlines())

    def expect_intact(self):
        self.wait_until_healthy()
        assert "yes" in self.run("covey ctl get kept")
        assert "Nothing to do" in self.run("covey apply")

    def exercise(self):
        """What fails later, if anything was only tolerated at the bootstrap."""
        for command in ("certs renew", "restart --soak 0s", "member rebuild kv2 --yes", "certs verify"):
            self.run(f"covey {command}")
        self.expect_intact()

    # Names

    def set_names(self, host, text):
        host.run(["tee", "/etc/hosts"], input="127.0.0.1 localhost\n" + text)

    def set_own_names(self, text):
        """Those of the operator's machine."""
        (self.directory / "hosts").write_text("127.0.0.1 localhost\n" + text)
        self.shell.wrapper = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', self.directory / "hosts"]

    def set_zone(self, text):
        """Serves these names to the hosts by DNS, and gives them to the operator."""
        zone = self.directory / "zone"
        if not zone.exists():
            zone.touch()
            self.lab.operator([sys.executable, DNS_SERVER, self.lab.operator_address, zone])
            for host in self.all_hosts:
                host.run(["tee", "/etc/resolv.conf"], input=f"nameserver {self.lab.operator_address}\n")
        zone.write_text(text)
        self.set_own_names(text)

    # Networks

    def route(self, script):
        """Runs a script on the machine that connects the hosts, which is also the operator's."""
        run(self.lab.wrap_command(["sh", "-ec", script]))

    def put_behind_nat(self, hosts, addresses):
        """The addresses are in 198.51.100.0/24. No host reaches its own."""
        self.route("sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.br0.send_redirects=0; ip route add 198.51.100.0/24 dev br0")
        rules = "add table ip nat; add chain ip nat source { type nat hook postrouting priority 100; }; "
        rules += "add rule ip nat source ct status dnat masquerade; "
        for chain in ("prerouting", "output"):
            rules += f"add chain ip nat {chain} {{ type nat hook {chain} priority -100; }}; "
            for host, address in zip(hosts, addresses):
                rules += f"add rule ip nat {chain} ip daddr {address} ip saddr != {host.address} dnat to {host.address}; "
        self.route(f"nft '{rules}'")
        for host in self.all_hosts:
            sh(host, f"ip route add 198.51.100.0/24 via {self.lab.operator_address}")

    def add_virtual_ip(self, host, number):
        """As some failover managers do, it also becomes the source of the host's connections."""
        address = f"{self.lab.network}.{number}"
        sh(host, f"ip address add {address}/32 dev eth0; ip route replace {self.lab.network}.0/24 dev eth0 src {address}")
