"""Conditions from the public trackers of etcd, kubespray, k0sctl and Patroni. Each names its report, and begins with bare hosts."""

import pytest

from drills.cluster import DATA, UNIT
from drills.fleet import AGENT
from drills.shell import leftovers
from drills.site import sh
from drills.suites import SITE, runs_on
from systemdlab.processes import until

pytestmark = [runs_on(SITE), pytest.mark.qualify("drills-field-reports")]


def everywhere(variables):
    return f"printf '%s\\n' {variables} >> /etc/environment; systemctl set-environment {variables}"


# What is done on each host before the bootstrap.
HARMLESS = {
    "k0sctl-1135-login-shell": "usermod --shell /usr/bin/fish admin",
    "k0sctl-695-secure-path": """echo 'Defaults secure_path="/usr/bin:/bin"' > /etc/sudoers.d/path""",
    "sudo-logs-its-input": "echo 'Defaults log_input, log_output' > /etc/sudoers.d/00-audit",
    "k0sctl-172-same-default-address": """
        ip link add nat0 type veth peer name nat1; ip link set nat0 up; ip link set nat1 up
        ip address add 10.0.2.15/24 dev nat0; ip route add default via 10.0.2.2""",
    "kubespray-1925-proxy": everywhere("http_proxy=http://127.0.0.1:9 https_proxy=http://127.0.0.1:9 HTTPS_PROXY=http://127.0.0.1:9"),
    "kubespray-8051-sudo-waits-for-dns": """
        hostname unlisted; echo 'Defaults fqdn' > /etc/sudoers.d/fqdn
        ip neighbor add 10.73.0.53 lladdr 02:00:00:00:00:53 dev eth0; echo 'nameserver 10.73.0.53' > /etc/resolv.conf""",
    "etcd-2571-foreign-files": f"mkdir -p {DATA}/lost+found; cp /etc/skel/.bashrc {DATA}",
    "etcd-20218-mount-point": f"mkdir /var/lib/covey/disk {DATA}; mount --bind /var/lib/covey/disk {DATA}",
    "etcd-11111-variables": everywhere("ETCD_NAME=old ETCD_DATA_DIR=/var/lib/etcd ETCDCTL_ENDPOINTS=http://127.0.0.1:4001"),
    "patroni-480-missing-locale": everywhere("LANG=en_US.ISO-8859-1 LC_ALL=en_US.ISO-8859-1"),
}


@pytest.mark.parametrize("condition", HARMLESS)
def test_a_cluster_is_created_and_repaired(site, condition):
    for host in site.hosts:
        sh(host, HARMLESS[condition])
    site.describe()
    site.create()
    site.run("covey member rebuild kv2 --yes")
    site.expect_intact()


def test_k0sctl_673_names_with_capitals(site):
    names = [f"KV{number}-Prod" for number in (1, 2, 3)]
    lines = "".join(f"{host.address} {name}\n" for host, name in zip(site.hosts, names))
    site.set_own_names(lines)
    for host, name in zip(site.hosts, names):
        site.set_names(host, lines)
        sh(host, f"hostname {name}")
    site.describe(names)
    site.create()
    site.exercise()


def test_docker_swarm_has_a_port_of_the_agent(site):
    sh(site.hosts[2], "systemd-run --unit swarm systemd-socket-activate --listen 2377 cat")
    until(lambda: ":2377" in site.hosts[2].text("ss", "-ltn"), 30, "the other process does not listen")
    site.describe()
    output = site.run("covey apply", status=3)
    assert ":2377, which is used by systemd-socket-" in output and "spec.instance: 1" in output and "No host was changed" in output, output
    site.edit("spec:\n", "spec:\n  instance: 1\n")
    site.create()


def test_patroni_1880_names_without_ipv6(site):
    site.set_own_names("".join(f"{host.address} {host.name}\n" for host in site.hosts))
    for host in site.hosts:
        site.route(f"ip netns exec {host.name} sysctl -qw net.ipv6.conf.all.disable_ipv6=1")
        sh(host, "echo '::1 localhost' >> /etc/hosts")
    site.describe([host.name for host in site.hosts])
    site.create()
    site.exercise()


def test_k0sctl_849_no_room_for_programs(site):
    sh(site.hosts[1], "mount -t tmpfs -o size=20m,mode=755 small /opt")
    site.describe()
    site.create()
    site.exercise()


def test_patroni_997_data_behind_a_symbolic_link(site):
    for host in site.hosts:
        sh(host, f"mkdir -p /srv/disk; mount -t tmpfs -o size=9g disk /srv/disk; mkdir /srv/disk/main; ln -s /srv/disk/main {DATA}")
    site.describe()
    output = site.run("covey apply", status=3)
    assert "is a symbolic link to /srv/disk/main" in output and "set spec.storage.dataDir" in output, output
    for host in site.hosts:
        sh(host, f"rm {DATA}")
    site.edit("quota: 256MiB", "quota: 256MiB, dataDir: /srv/disk/main")
    site.create()
    site.exercise()


def test_kubespray_980_data_of_root(site):
    site.describe()
    site.create()
    sh(site.hosts[1], f"systemctl stop {UNIT}; chown -R root:root {DATA}/*; systemctl start --no-block {UNIT}")
    site.wait_for_status("covey apply")
    site.run("covey apply")
    site.expect_intact()


def test_etcd_7655_the_address_arrives_late(site):
    site.describe()
    site.create()
    late = site.hosts[1]
    sh(late, f"ip address del {late.address}/24 dev eth0; systemctl restart --no-block {AGENT} {UNIT}")
    until(lambda: int(late.property(UNIT, "NRestarts")) > 1, 60, "the member does not try again", pause=1)
    sh(late, f"ip address add {late.address}/24 dev eth0")
    site.expect_intact()


def test_etcd_5518_a_restart_with_a_full_disk(site):
    site.describe()
    site.create()
    full = site.hosts[1]
    full.fill_disk()
    sh(full, f"systemctl restart --no-block {AGENT} {UNIT}")
    site.wait_for_status("[disk.full] kv2")
    site.run("covey ctl put later yes")
    full.empty_disk()
    site.wait_until_healthy(180)
    site.expect_intact()


def test_kubespray_finds_its_commands_in_the_tarball(site):
    for level in ("3.5", "3.6"):
        site.run(f"etcd-v{level}.*-linux-*/etcd --version")
    output = site.run("ETCDCTL_API=2 etcd-v3.5.*-linux-*/etcdctl backup --data-dir /var/lib/etcd --backup-dir v2-backup")
    assert "Nothing was copied" in output, output
    site.run("ETCDCTL_API=2 etcd-v3.5.*-linux-*/etcdctl backup --with-v3 --data-dir /var/lib/etcd --backup-dir v2-backup", status=1)
