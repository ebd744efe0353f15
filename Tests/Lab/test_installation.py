"""What can go wrong between bare hosts and a cluster, and the Ansible role. test_documents.py covers the way that succeeds."""

import contextlib
import re
import shutil
import subprocess

import pytest

from drills.fleet import AGENT
from drills.reboots import one_at_a_time
from drills.shell import LAB_SETTINGS, leftovers
from drills.suites import ANSIBLE, TUTORIAL, runs_on
from systemdlab.processes import until


@contextlib.contextmanager
def changed(host, change, undo):
    host.run(["sh", "-ec", change])
    yield
    host.run(["sh", "-ec", undo])


@runs_on(TUTORIAL)
def test_failures_are_explained_and_leave_nothing_half_installed(testbed, shell):
    fleet = testbed.cluster
    h1, h2, h3, jump = fleet.all_hosts

    def init(*options):
        shell.run(f"covey init --name trial --user admin {' '.join(options)} {h1.address} {h2.address} {h3.address} > cluster.yaml")
        shell.edit_inventory("spec:\n", "spec:\n" + LAB_SETTINGS)

    def expect_refusal(*phrases):
        output = shell.run("covey apply", status=3)
        assert all(phrase in output for phrase in (*phrases, "No host was changed")), output
        assert [leftovers(host) for host in fleet.all_hosts] == [[]] * 4 and not (fleet.directory / ".covey/trial/pki").exists()

    init()
    # Each host's problem is reported, in one run.
    with changed(h1, "mv /home/admin/.ssh /home/admin/off", "mv /home/admin/off /home/admin/.ssh"), \
            changed(h2, "mv /etc/sudoers.d/admin /root", "mv /root/admin /etc/sudoers.d"), \
            changed(h3, "systemctl stop ssh", "systemctl start ssh"):
        expect_refusal("SSH refused the login", "may not use sudo", "its SSH server cannot be reached")
    flood = "yes | head -c 20000000 >&2; echo the reason >&2; exit 1"
    with changed(h1, f"mv ~admin/.bashrc ~admin/.bashrc.saved; echo '{flood}' > ~admin/.bashrc",
                 "mv ~admin/.bashrc.saved ~admin/.bashrc"):
        output = shell.run("covey apply", status=1)
        assert "the reason" in output and len(output) < 5000, output
    known_hosts = shell.keys / "known_hosts"
    known_hosts.write_text(shell.known_hosts[h3] + shell.known_hosts[h3].replace(h3.address, h2.address))
    old_libc = "printf '#!/bin/sh\\necho glibc 2.28\\n' > /usr/local/bin/getconf; chmod +x /usr/local/bin/getconf"
    with changed(h3, old_libc, "rm /usr/local/bin/getconf"):
        expect_refusal("host key, or that of the jump host, is not known", "host key has changed", "Covey needs glibc 2.34 or later")
    known_hosts.write_text("".join(shell.known_hosts.values()))

    # The connection to h2 is cut in the middle of the upload.
    init("--jump", f"admin@{jump.address}", "--key", "ssh/admin")
    h2.throttle(1_000_000)
    with subprocess.Popen(
        ["bash", "-c", ". ./exports; covey apply"], cwd=fleet.directory, env=shell.environment, stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as apply:
        until(lambda: h2.text("find", "/usr/bin", "-name", ".covey-upload*", "-size", "+100k"), 60, "the upload does not begin")
        h2.run(["pkill", "--signal", "KILL", "--full", "^sshd(-session)?: admin"])
        output = apply.communicate(timeout=120)[0]
    assert apply.returncode == 1 and f"kv2 ({h2.address}): the SSH connection was lost" in output, output
    until(lambda: not leftovers(h2), 30, "the upload was left behind")
    h2.heal()
    assert "add --yes" in shell.run("covey decommission --uninstall", status=3)
    own_server = "systemd-run --unit own --collect /usr/bin/covey server --data-dir /run/own"
    with changed(h1, own_server, "systemctl stop own; rm -rf /run/own"):
        until(lambda: h1.text("find", "/run", "-maxdepth", "1", "-name", "own"), 30, "the server does not start")
        assert "is a server that runs from" in shell.run("covey decommission --uninstall --yes", status=4)
    assert "/usr/bin/covey" in leftovers(h1) and leftovers(h3) == []

    # The firewall blocks a member's port.
    h3.close_port(2380)
    output = shell.run("covey apply", status=3)
    assert "FAIL ports.reach" in output and "kv3 port 2380" in output and "no cluster was created" in output, output
    h3.heal()

    # The hosts of a cluster that was never created can be uninstalled, unless a server without an agent needs the files.
    with changed(h1, "mkdir /etc/covey/own; touch /etc/covey/own/server.yaml", "rm -r /etc/covey/own"):
        assert "a server that no agent manages" in shell.run("covey decommission --uninstall --yes", status=4)
    assert "/usr/bin/covey" in leftovers(h1) and leftovers(h2) == leftovers(h3) == []

    # A binary alone is not an installation.
    h2.run(["cp", "/usr/bin/true", "/usr/bin/covey"])
    shell.edit_inventory("storage: {", "storage: {dataDir: /srv/trial, walDir: /srv/trial-wal, ")
    shell.run("covey apply")
    assert "trial  HEALTHY" in shell.run("covey status --context trial")

    # Neither is a damaged one.
    h2.run(["sh", "-c", f"systemctl stop {AGENT}; head -c 1M /usr/bin/covey > /run/part; install /run/part /usr/bin/covey"])
    assert "installed /usr/bin/covey" in shell.run("covey host enroll kv2")

    # The documented undo of an uninstallation finds data that is not in the default directory.
    shell.run("covey ctl put kept yes && covey decommission --uninstall --yes && covey host enroll")
    entry = re.search(r"^kv1 +(\d+-retired)", shell.run("covey quarantine ls"), re.M)[1]
    shell.run(f"covey quarantine restore kv1 {entry} --yes")
    assert "yes" in shell.run("covey ctl get kept")

    # A host misses its removal, and the end of the cluster.
    with changed(h3, f"systemctl stop ssh {AGENT} covey-server@trial", f"systemctl start ssh {AGENT}"):
        shell.run("covey member remove kv3 --accept-even --yes")
        shell.run("covey decommission --uninstall --yes", status=4)
    assert "--abandon-member" in shell.run("covey decommission --uninstall --yes", status=4)
    h3.run(["covey", "agent", "uninstall", "--abandon-member"])
    assert "member" in h3.text("ls", "/srv/trial").split()
    shell.run("covey decommission --uninstall --yes && covey context rm trial && rm cluster.yaml")
    assert [leftovers(host) for host in fleet.all_hosts] == [[]] * 4


@runs_on(TUTORIAL)
def test_two_clusters_share_their_hosts(testbed, shell):
    hosts, directory = testbed.cluster.all_hosts[:3], testbed.cluster.directory
    addresses = " ".join(host.address for host in hosts)

    def edit(name, old, new):
        (directory / name).write_text((directory / name).read_text().replace(old, new))

    def wait_until_healthy(name):
        until(lambda: f"{name}  HEALTHY" in shell.run(f"(covey status -f {name}.yaml || true)"), 120, f"{name} is not healthy", pause=1)

    for instance, name in enumerate(("first", "second")):
        shell.run(f"covey init --name {name} --user admin {addresses} > {name}.yaml")
        edit(f"{name}.yaml", "spec:\n", f"spec:\n  instance: {instance}\n{LAB_SETTINGS}")
    shell.run("covey apply -f first.yaml")
    edit("second.yaml", "storage: {", "storage: {dataDir: /var/lib/covey/first, ")
    for option in ("", "--skip-preflight"):
        assert "belongs to cluster first" in shell.run(f"covey apply -f second.yaml --yes {option}", status=3)
    edit("second.yaml", "dataDir: /var/lib/covey/first, ", "")
    shell.run("covey apply -f second.yaml")
    assert ":2479" in shell.run("covey env -f second.yaml")
    assert "also runs cluster first" in shell.run("covey host reboot kv1 -f second.yaml --yes", status=3)

    for host in hosts:
        until(lambda: host.text("systemd-inhibit", "--list").count("Covey") == 2, 30, f"an agent on {host.name} holds no inhibitor")
    with one_at_a_time(hosts, "covey-server@first.service", "covey-server@second.service"):
        for host, init_pid in [(host, host.reboot()) for host in hosts]:
            host.wait_rebooted(init_pid)
        wait_until_healthy("first")
        wait_until_healthy("second")
    for name in ("first", "second"):
        assert " reboot " in shell.run(f"covey op ls -f {name}.yaml")

    processes = [host.property("covey-server@second", "MainPID") for host in hosts]
    assert "stays installed for second" in shell.run("covey decommission -f first.yaml --uninstall --yes")
    wait_until_healthy("second")
    assert processes == [host.property("covey-server@second", "MainPID") for host in hosts]
    shell.run("covey decommission -f second.yaml --uninstall --yes && covey context rm first && covey context rm second")
    assert [leftovers(host) for host in hosts] == [[]] * 3


@runs_on(ANSIBLE)
def test_the_ansible_role_is_idempotent_and_has_a_check_mode(testbed, shell):
    if not shutil.which("ansible-playbook"):
        pytest.skip("this drill needs Ansible: apt-get install ansible-core")
    fleet = testbed.cluster
    hosts = "".join(f"{host.name} ansible_host={host.address} ansible_user=admin\n" for host in fleet.hosts)
    # Unlike Covey, Ansible needs help with the drills' SSH configuration and talkative shells.
    settings = "ansible_ssh_common_args='-o ClearAllForwardings=yes'\nansible_python_interpreter=/usr/bin/python3\n"
    (fleet.directory / "hosts").write_text(f"[covey]\n{hosts}[all:vars]\nansible_become=true\n{settings}")

    def play(options=""):
        """Returns the number of changes."""
        output = shell.run(f"LC_ALL=C.UTF-8 ansible-playbook -i hosts -e covey_inventory=$PWD/cluster.yaml {options} covey-v*/ansible/site.yml")
        return sum(map(int, re.findall(r"changed=(\d+)", output)))

    def refusal(options=""):
        return shell.run(f"LC_ALL=C.UTF-8 ansible-playbook -i hosts -e covey_inventory=$PWD/cluster.yaml {options} covey-v*/ansible/site.yml", 2)

    assert "without --limit" in refusal("--limit h1")
    assert play("--check") > 0
    assert not fleet.inventory.exists() and [leftovers(host) for host in fleet.hosts] == [[]] * 3
    assert play() > 0
    assert " HEALTHY " in shell.run("covey status")
    assert play() == play("--check") == 0

    fleet.hosts[1].run(["rm", "/usr/lib/systemd/system/covey.slice"])
    assert play("--check") == 1 and play() == 1
    until(lambda: fleet.hosts[1].property(AGENT, "ActiveState") == "active", 30, "the agent does not run")
    assert play() == 0
    shell.edit_inventory(f"    kv3: {fleet.hosts[2].address}\n", "")
    assert f"Add {fleet.hosts[2].address} to spec.hosts" in refusal("--check")
