"""Names, bastions, NAT and other networks that people really have (ADR 53). Each drill begins with bare hosts."""

import pty
import re
import subprocess
import urllib.request
from types import SimpleNamespace

import pytest

from drills.cluster import UNIT
from drills.fleet import AGENT
from drills.shell import leftovers
from drills.site import sh
from drills.suites import SITE, runs_on
from systemdlab.processes import until

pytestmark = [runs_on(SITE), pytest.mark.qualify("drills-networks")]
NAMES = [f"kv{number}.example.test" for number in (1, 2, 3)]


def zone(addresses):
    return "".join(f"{address} {name}\n" for address, name in zip(addresses, NAMES))


def test_names_with_debians_hosts_file_survive_a_virtual_ip_and_a_new_address(site):
    first, second, third = site.hosts
    site.set_zone(zone(host.address for host in site.hosts))
    for host, name in zip(site.hosts, NAMES):
        site.set_names(host, f"127.0.1.1 {name}\n")
    site.add_virtual_ip(second, 200)
    site.describe(NAMES)
    site.create()
    site.exercise()

    processes = [third.property(unit, "MainPID") for unit in (AGENT, UNIT)]
    third.change_address(f"{site.lab.network}.100")
    site.set_zone(zone(host.address for host in site.hosts))
    site.wait_until_healthy(120)
    site.run("covey restart kv1")
    site.expect_intact()
    assert [third.property(unit, "MainPID") for unit in (AGENT, UNIT)] == processes


def test_two_of_three_hosts_get_new_addresses(site):
    site.describe()
    site.create()
    members = site.member_ids()
    for number, host in enumerate(site.hosts[:2]):
        old = host.address
        host.change_address(f"{site.lab.network}.10{number}")
        site.edit(f": {old}", f": {host.address}")
    site.run("covey host enroll kv1 kv2")
    assert "covey apply" in site.run("covey recover plan", status=3)
    site.run("covey apply --yes")
    site.expect_intact()
    assert site.member_ids() == members


def test_two_hosts_exchange_their_addresses(site):
    site.describe()
    site.create()
    members, (first, second, third) = site.member_ids(), site.hosts
    one, other = first.address, third.address
    for host, address in ((first, other), (third, one)):
        sh(host, f"systemctl stop {AGENT} {UNIT}")
        host.change_address(address)
    site.route("ip neighbor flush all")
    sh(second, "ip neighbor flush all")
    for host in (first, third):
        sh(host, f"systemctl start --no-block {AGENT} {UNIT}")
    site.edit(f"kv1: {one}", f"kv1: {other}")
    site.edit(f"kv3: {other}", f"kv3: {one}")
    site.run("covey host enroll kv1 kv3")
    site.run("covey apply --yes")
    site.expect_intact()
    assert site.member_ids() == members


def test_a_virtual_ip_does_not_keep_a_member_from_rejoining(site):
    site.describe()
    site.create()
    site.add_virtual_ip(site.hosts[1], 200)
    site.exercise()


def test_names_that_have_only_ipv6_addresses(site):
    site.route("ip address add fd73::1/64 dev br0 nodad")
    names = zone(f"fd73::1{number}" for number in (1, 2, 3))
    for number, host in enumerate(site.hosts, 1):
        sh(host, f"ip address add fd73::1{number}/64 dev eth0 nodad")
        site.set_names(host, names)
    site.set_own_names(names)
    site.describe(NAMES)
    site.create()
    site.exercise()


def test_names_whose_ipv6_addresses_are_firewalled(site):
    names = zone(f"fd73::1{number}" for number in (1, 2, 3)) + zone(host.address for host in site.hosts)
    for number, host in enumerate(site.hosts, 1):
        sh(host, f"ip address add fd73::1{number}/64 dev eth0 nodad; echo 'precedence fc00::/7 200' > /etc/gai.conf")
        host.drop("iifname != lo meta nfproto ipv6 tcp dport 2377-2380")
        site.set_names(host, names)
    site.set_own_names(names)
    site.describe(NAMES)
    site.create()
    site.exercise()


def test_a_host_that_has_ipv6_although_its_name_has_not(site):
    names = zone(["fd73::11", "fd73::12"]) + zone(host.address for host in site.hosts)
    for number, host in enumerate(site.hosts, 1):
        sh(host, f"ip address add fd73::1{number}/64 dev eth0 nodad; echo 'precedence fc00::/7 200' > /etc/gai.conf")
        site.set_names(host, names)
    site.set_own_names(names)
    site.describe(NAMES)
    site.create()
    site.exercise()


def test_peers_have_a_network_of_their_own(site):
    site.describe()
    for number, host in enumerate(site.hosts, 1):
        sh(host, f"ip address add 10.74.0.{number}/24 dev eth0")
        site.edit(f"kv{number}: {host.address}", f"kv{number}: {{address: {host.address}, peerAddress: 10.74.0.{number}}}")
    site.create()
    site.exercise()
    assert re.findall(r"(\S+):2380", site.hosts[0].text("ss", "-Hltn")) == ["10.74.0.1"]

    site.edit(", peerAddress: 10.74.0.3", "")
    sh(site.hosts[2], "ip address del 10.74.0.3/24 dev eth0")
    for host in site.hosts[:2]:
        sh(host, f"ip route replace {site.hosts[2].address} dev eth0")
    sh(site.hosts[2], "ip route add 10.74.0.0/24 dev eth0")
    site.hosts[2].close_port(2380)
    assert "cannot reach kv3 port 2380" in site.run("covey apply --yes", status=3)
    site.hosts[2].heal()
    assert "move kv3 to its new address" in site.run("covey apply --yes")
    site.expect_intact()


def test_a_peer_network_that_loses_large_packets_gets_no_clients(site):
    site.describe()
    peers = [SimpleNamespace(address=f"10.74.0.{number}") for number in (1, 2, 3)]
    for number, (host, peer) in enumerate(zip(site.hosts, peers), 1):
        sh(host, f"ip address add {peer.address}/24 dev eth0")
        site.edit(f"kv{number}: {host.address}", f"kv{number}: {{address: {host.address}, peerAddress: {peer.address}}}")
    site.hosts[0].drop_large_packets(over=1400, sources=peers)
    output = site.run("covey apply", status=4)
    assert "cannot reach kv1 port 2380: small packets arrive, but large ones do not" in output, output
    site.hosts[0].heal()
    site.run("covey op resume")
    site.create()

    members = site.member_ids()
    sh(site.extra, "ip address add 10.74.0.4/24 dev eth0")
    site.add_spare(f"{site.extra.address}, peerAddress: 10.74.0.4")
    site.extra.drop_large_packets(over=1400, sources=peers)
    for command, status in (("apply", 3), ("host preflight", 1), ("member replace kv2 kv4 --yes", 3)):
        assert "small packets arrive, but large ones do not" in site.run(f"covey {command}", status=status)
    assert site.member_ids() == members
    site.extra.heal()
    site.run("covey member replace kv2 kv4 --yes")


def test_names_that_only_the_hosts_files_have(site):
    names = [*NAMES, "kv4.example.test"]
    lines = [f"{host.address} {name}\n" for host, name in zip(site.all_hosts, names)]
    site.set_own_names("".join(lines))
    for host, name, line in zip(site.all_hosts, names, lines):
        site.set_names(host, "".join(lines[:3]).replace(line, "") + f"127.0.1.1 {name}\n")
    site.describe(NAMES, "network: {listen: 0.0.0.0}")
    assert "behind NAT" not in site.create()
    assert "skip-client-san" not in site.hosts[0].text("cat", "/etc/covey/main/server.yaml")

    site.add_spare(names[3])
    output = site.run("covey apply", status=3)
    assert "make the name resolve on every host" in output and "firewall" not in output, output
    for host in site.hosts:
        host.run(["tee", "-a", "/etc/hosts"], input=lines[3])
    site.run("covey apply")

    site.add_virtual_ip(site.hosts[1], 200)
    output = site.run("covey host preflight", status=1)
    assert f"{NAMES[1]} resolves to 127.0.1.1" in output and "look for a virtual IP" in output, output


def test_a_name_server_that_is_down_is_not_taken_for_an_unknown_name(site):
    site.set_zone(zone(host.address for host in site.hosts))
    site.describe(NAMES)
    site.create()
    site.hosts[0].run(["tee", "/etc/resolv.conf"], input="nameserver 127.0.0.1\n")
    output = site.run("covey host preflight", status=1)
    assert "Temporary failure in name resolution" in output and "no such host" not in output, output
    site.wait_for_status("name resolution")


def test_a_connector_serves_while_no_name_server_answers(site, options):
    site.set_zone(zone(host.address for host in site.hosts))
    site.describe(NAMES)
    site.create()
    host = site.extra
    host.put(options.covey, "/usr/bin/covey", mode=0o755)
    done = host.run(["covey", "connect", "app", NAMES[0]])
    site.edit("spec:\n", "spec:\n" + done.stderr[done.stderr.index("  applications:"):])
    site.run("covey apply")
    until(lambda: "3 of 3" in host.property("covey-connector@app", "StatusText"), 60, "the connector reaches no member")
    host.run(["tee", "/etc/resolv.conf"], input="nameserver 127.0.0.1\n")
    site.run("covey restart --soak 0s")
    sh(host, done.stdout + "covey ctl put /app/a 1")
    sh(host, "sed -i 's/^hosts:.*/hosts: files/' /etc/nsswitch.conf")
    site.run("covey restart --soak 0s")
    sh(host, done.stdout + "covey ctl put /app/a 1")


def test_members_rejoin_and_join_while_the_first_name_server_is_down(site):
    site.set_zone(zone(host.address for host in site.hosts))
    site.describe(NAMES)
    site.create()
    for host in site.hosts:
        sh(host, f"""
            ip neighbor add {site.lab.network}.53 lladdr 02:00:00:00:00:53 dev eth0
            sed -i '1i nameserver {site.lab.network}.53' /etc/resolv.conf""")
    sh(site.hosts[2], f"systemctl restart --no-block {AGENT} {UNIT}")
    site.wait_until_healthy(180)
    site.run("covey restart kv2")
    site.run("covey member rebuild kv1 --yes")
    site.expect_intact()


def test_agents_remove_no_member_for_a_spare_that_cannot_resolve_names(site):
    names = [*NAMES, "kv4.example.test"]
    site.set_zone("".join(f"{host.address} {name}\n" for host, name in zip(site.all_hosts, names)))
    site.describe(NAMES)
    site.edit("policy: {", "policy: {autoReplace: on, replaceAfter: 20s, ")
    site.add_spare(names[3])
    site.create()
    members = site.member_ids()
    site.extra.run(["tee", "/etc/resolv.conf"], input="nameserver 127.0.0.1\n")
    site.hosts[1].power_loss()
    site.wait_for_status("kv4 cannot reach", 180)
    assert site.member_ids() == members
    site.extra.run(["tee", "/etc/resolv.conf"], input=f"nameserver {site.lab.operator_address}\n")
    until(lambda: len(set(site.member_ids()) - set(members)) == 1, 180, "kv2 is not replaced", pause=2)


def test_names_that_lead_through_nat(site):
    public = [f"198.51.100.{number}" for number in (1, 2, 3)]
    site.put_behind_nat(site.hosts, public)
    site.set_zone(zone(public))
    for host, name in zip(site.hosts, NAMES):
        site.set_names(host, f"127.0.1.1 {name}\n")
    site.describe(NAMES)
    assert "spec.network.listen: 0.0.0.0" in site.run("covey apply", status=3)
    site.edit("spec:\n", "spec:\n  network: {listen: 0.0.0.0}\n")
    assert site.create().count("it is behind NAT") == 3
    site.exercise()


def test_hosts_behind_nat_that_cannot_reach_their_own_address(site):
    public = [f"198.51.100.{number}" for number in (1, 2, 3)]
    site.put_behind_nat(site.hosts, public)
    for host in site.hosts:
        sh(host, "install -d -m 0777 /srv/backup")
    # Usual beside HAProxy or keepalived.
    site.route(f"ip netns exec {site.hosts[1].name} sysctl -qw net.ipv4.ip_nonlocal_bind=1")
    site.describe(public, "backup: {targets: {near: /srv/backup}}")
    output = site.run("covey apply", status=3)
    assert output.count("is not an address of this host") == 3 and "spec.network.listen: 0.0.0.0" in output, output
    assert [leftovers(host) for host in site.hosts] == [[]] * 3

    site.edit("spec:\n", "spec:\n  network: {listen: 0.0.0.0}\n")
    site.create()
    site.run("covey backup now && covey certs rotate-ca agent --yes && covey certs rotate-ca peer --yes")
    site.exercise()
    assert "HEALTHY" in site.hosts[0].text("covey", "status")


def test_a_spare_whose_source_is_not_its_address_costs_no_member(site):
    spare, public = site.extra, "198.51.100.4"
    site.put_behind_nat([spare], [public])
    site.describe(None, "network: {listen: 0.0.0.0}")
    site.add_spare(public)
    site.create()
    members = site.member_ids()
    site.hosts[1].power_loss()
    assert "make that address its peerAddress" in site.run("covey member replace kv2 kv4 --yes", status=4)
    assert site.member_ids() == members and f"refused {spare.address}" in site.hosts[0].text("journalctl", "-u", UNIT)

    site.edit(f"address: {public}", f"address: {public}, peerAddress: {spare.address}")
    site.run("covey op abort --yes; covey member replace kv2 kv4 --yes")
    assert len(set(site.member_ids()) - set(members)) == 1


def test_ssh_through_a_bastion_is_enough_for_every_command(site):
    bastion, password = site.extra, "it's a $ecret"
    for host in site.hosts:
        host.partition_from(site.lab.operator_address)
        host.run(["chpasswd"], input=f"admin:{password}\n")
        sh(host, r"""
            printf 'Defaults requiretty, timestamp_timeout=0\nadmin ALL=(ALL) ALL\n' > /etc/sudoers.d/admin
            printf 'AllowTcpForwarding no\nMaxSessions 1\n' > /etc/ssh/sshd_config.d/hardened.conf
            echo 'umask 077' >> ~admin/.bashrc
            systemctl restart ssh""")
    site.describe(options=f"--jump admin@{bastion.address}")
    adopt = f"covey adopt http://{site.hosts[0].address}:2379 -f other.yaml --ssh-user admin --ssh-jump admin@{bastion.address}"
    assert "If that is covey, install it there" in site.run(adopt, status=1)
    assert "there is no terminal to ask for it" in site.run("covey apply", status=3)
    askpass = site.directory / "askpass"
    askpass.write_text("#!/bin/sh\necho wrong\n")
    askpass.chmod(0o700)
    assert "sudo did not accept the password" in site.run(f"(SUDO_ASKPASS={askpass} covey apply)", status=3)

    terminal, other_end = pty.openpty()
    with site.shell.start("covey apply", stdin=other_end) as apply, open(terminal, "wb", buffering=0) as keyboard:
        keyboard.write(password.encode() + b"\n")
        output = apply.communicate(timeout=300)[0]
    assert apply.returncode == 0 and output.count("Password for sudo") == 1, output
    for place in [["grep", "-rlF", password, site.directory]] + [host.wrap_command(["grep", "-rlF", password, "/var/log"]) for host in site.hosts]:
        assert subprocess.run(place).returncode == 1

    site.run("covey ctl put kept yes; head -c 1000000 /dev/urandom | base64 | covey ctl put large")
    site.run(f"covey ctl --endpoints https://{site.hosts[0].address}:2379 snapshot save saved.db")
    assert "yes" in site.run('(eval "$(covey env)"; covey ctl get kept)')
    # In another directory, and with no context selected, only the variables lead to the cluster.
    selected = "${XDG_CONFIG_HOME:-$HOME/.config}/covey/current"
    assert "yes" in site.run(f'(eval "$(covey env)"; rm "{selected}"; cd /; covey ctl get kept)')
    site.run("covey doctor; covey member ls; covey certs ls; covey op audit --verify; covey support-bundle --output-file bundle.json")
    with site.shell.start("exec covey ui --listen 127.0.0.1:12374") as page:
        try:
            address = next(line for line in page.stdout if line.startswith("http")).strip()
            browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
            until(lambda: b"HEALTHY" in browser.open(address).read(), 60, "the page does not show the cluster", pause=1)
        finally:
            page.terminate()
    site.exercise()
    site.run("covey restore saved.db --yes")

    site.hosts[2].power_loss()
    assert "kv3" in site.wait_for_status("AT-RISK")
    site.hosts[2].boot()
    site.expect_intact()
    askpass.write_text(f"#!/bin/sh\ncat << 'END'\n{password}\nEND\n")
    site.run(f"SUDO_ASKPASS={askpass} covey decommission --uninstall --yes")
    assert [leftovers(host) for host in site.hosts] == [[]] * 3


def test_all_problems_of_a_round_are_reported_at_once(site):
    first, second, third = site.hosts
    site.set_own_names(zone(host.address for host in site.hosts))
    for host in site.hosts:
        site.set_names(host, zone(host.address for host in site.hosts))
    site.describe(NAMES)
    sh(first, "echo 'Defaults noexec' > /etc/sudoers.d/00-hardened")
    site.set_names(second, f"{first.address} {NAMES[0]}\n")
    site.set_names(third, f"127.0.1.1 {NAMES[0]}\n{second.address} {NAMES[1]}\n")
    sh(second, "systemctl stop dbus.socket dbus.service")
    output = site.run("covey apply", status=3)
    assert "its system bus does not run" in output, output
    sh(second, "systemctl start dbus")
    for cause in ("sudo's option noexec", f"cannot resolve {NAMES[2]}", f"resolves {NAMES[0]}, which is another host, to 127.0.1.1"):
        assert cause in output, output
    assert "not supported" not in output and [leftovers(host) for host in site.hosts] == [[]] * 3

    first.run(["tee", "-a", "/etc/sudoers"], input=re.search(r"visudo: (.*)", output)[1] + "\n")
    for host in site.hosts:
        site.set_names(host, zone(host.address for host in site.hosts))
    first.drop_large_packets(over=1400, sources=site.hosts)
    second.close_port(2380)
    third.move_away(milliseconds=150)
    output = site.run("covey apply", status=3)
    for cause in ("kv1 port 2378: small packets arrive, but large ones do not", "kv2 port 2380: no response", "FAIL network.round-trip"):
        assert cause in output, output

    first.heal()
    second.heal()
    site.edit("spec:\n", "spec:\n  " + re.search(r"set spec\.(tuning: \{.*\})", output)[1] + "\n")
    site.create()


def test_three_sites_that_are_80_ms_apart_and_lose_packets(site):
    for host in site.all_hosts:
        host.move_away(milliseconds=20, loss=0.005)
    site.describe()
    site.add_spare()
    assert "FAIL 0" in site.create()
    site.run("covey restart --soak 0s && covey member replace kv1 kv4 --yes")
    site.expect_intact()
