"""Members without agents, under systemd and with network, disk and power failures."""

import json
import re
import time

import pytest

from drills.cluster import NAME, UNIT
from drills.suites import MANUAL, runs_on, under_load
from harness.checks import expect
from systemdlab.processes import LabError, run, until

pytestmark = [runs_on(MANUAL), pytest.mark.thorough]


def restarts(host):
    return int(host.property(UNIT, "NRestarts"))


def wait_restarted(host, before, seconds=60):
    until(lambda: restarts(host) > before and host.property(UNIT, "ActiveState") == "active", seconds, f"{UNIT} on {host.name} is not back")


def journal(host, since, *args):
    return host.text("journalctl", "--no-pager", "-o", "cat", f"--since=@{since:.3f}", f"--unit={UNIT}", *args)


# Without load: installation and bootstrap


def test_lintian_accepts_the_package(package):
    run(["lintian", "--allow-root", "--fail-on=error", package])


def test_the_package_installs_on_bare_hosts(testbed):
    testbed.cluster.install()
    for host in testbed.cluster.hosts:
        host.run(["getent", "passwd", "covey"])
        expect(host.text("stat", "-c", "%U:%G %a", "/etc/covey") == "root:covey 750", f"{host.name}: owner of /etc/covey")
        running = host.text("systemctl", "list-units", "--no-legend", "--state=active", "covey-*")
        expect(running == "", f"{host.name}: installing started {running}")
        expect(host.text("covey", "version").startswith("covey "), f"{host.name}: the binary does not run")
    expect_etcd_tools(testbed.cluster.hosts[0])
    size = testbed.cluster.package.stat().st_size / 1e6
    print(f"{size:.1f} MB, starts nothing")


def expect_etcd_tools(host):
    """Checks that etcdctl and etcdutl are on the PATH, that another package's etcdctl takes precedence, and that ours returns after it."""
    expect("etcdctl version" in host.text("etcdctl", "version"), "etcdctl is not on the PATH")
    expect("etcdutl version" in host.text("etcdutl", "version"), "etcdutl is not on the PATH")
    directory = "/var/tmp/other"
    control = "Package: other-etcdctl\\nVersion: 1\\nArchitecture: all\\nMaintainer: x <x@localhost>\\nDescription: x\\n"
    host.run(["sh", "-ec", f"""
        mkdir -p {directory}/DEBIAN {directory}/usr/bin
        printf '{control}' > {directory}/DEBIAN/control
        printf '#!/bin/sh\\necho other\\n' > {directory}/usr/bin/etcdctl
        chmod 755 {directory}/usr/bin/etcdctl
        dpkg-deb --build {directory} {directory}.deb
        dpkg --install {directory}.deb"""])
    expect(host.text("etcdctl") == "other", "the etcdctl of another package does not take precedence")
    host.run(["dpkg", "--purge", "other-etcdctl"])
    expect("etcdctl version" in host.text("etcdctl", "version"), "etcdctl is gone with the other package")
    host.run(["rm", "-r", directory, f"{directory}.deb"])


def test_three_members_come_up_with_mutual_tls(testbed):
    cluster = testbed.cluster
    first = cluster.bootstrap()
    for host in cluster.hosts:
        text = host.text("cat", f"/etc/covey/{NAME}/server.yaml")
        expect('initial-cluster-state: "existing"' in text, f"{host.name} could bootstrap again")
    print(f"first acknowledged write after {first:.2f} s")


@pytest.mark.usefixtures("cluster")
def test_a_client_without_a_certificate_is_refused(testbed):
    host = testbed.cluster.hosts[0]
    args = [testbed.cluster.binary, "ctl", f"--endpoints=https://{host.address}:2379", f"--cacert={testbed.cluster.client_ca}"]
    try:
        testbed.lab.operator([*args, "--dial-timeout=2s", "--command-timeout=3s", "get", "first"], timeout=30)
    except LabError:
        pass
    else:
        raise LabError("a client without a certificate was served")
    expect("write" in testbed.cluster.control("get", "first"), "the operator is not served")


@pytest.mark.usefixtures("cluster")
def test_systemctl_shows_the_state_of_a_member(testbed):
    leader = testbed.cluster.leader()
    lines = {}
    for host in testbed.cluster.hosts:
        role = "leader" if host.name == leader.name else "follower"
        until(
            lambda: host.property(UNIT, "StatusText").startswith(role), 10,
            f"{host.name} is {role} but reports {host.property(UNIT, 'StatusText')!r}")
        lines[host.name] = host.property(UNIT, "StatusText")
        shown = host.text("systemctl", "status", "--no-pager", "--full", UNIT)
        expect(f'Status: "{role}' in shown, f"systemctl status on {host.name} shows no status:\n{shown}")
        expect("3 voters" in lines[host.name] and "certificate" in lines[host.name], lines[host.name])
    print(lines[leader.name])


@pytest.mark.usefixtures("cluster")
def test_the_journal_explains_its_entries(testbed):
    host = testbed.cluster.hosts[0]
    lines = host.text("journalctl", "--no-pager", "-o", "json", f"--unit={UNIT}").splitlines()
    ready = [entry for entry in map(json.loads, lines) if entry["MESSAGE"] == "ready to serve client requests"]
    expect(ready and ready[-1]["PRIORITY"] == "6" and "MESSAGE_ID" in ready[-1], "no entry with a message ID reports readiness")
    elections = [entry for entry in map(json.loads, lines) if entry["MESSAGE"].startswith("elected leader")]
    expect(elections and "COVEY_LEADER" in elections[-1], "entries have no fields")
    shown = host.text("journalctl", "--no-pager", "-x", f"MESSAGE_ID={ready[-1]['MESSAGE_ID']}")
    expect("Subject: The member serves clients" in shown, f"the catalog does not explain it:\n{shown}")
    print(f"{len(lines)} entries on {host.name}")


@pytest.mark.usefixtures("cluster")
def test_the_units_are_sandboxed(testbed):
    host = testbed.cluster.hosts[0]
    shown = []
    for unit, threshold in ((UNIT, 15), ("covey-agent.service", 25)):
        text = host.text("systemd-analyze", "security", "--no-pager", f"--threshold={threshold}", unit)
        shown.append(unit.split("@")[0].removesuffix(".service") + " " + re.search(r"exposure level for \S+: (\S+)", text)[1])
    pid = host.property(UNIT, "MainPID")
    status = dict(line.split(":\t", 1) for line in host.text("cat", f"/proc/{pid}/status").splitlines() if ":\t" in line)
    expect(status["Seccomp"] == "2" and status["NoNewPrivs"] == "1", "no system call filter")
    expect(int(status["CapEff"], 16) == 0 and int(status["CapBnd"], 16) == 0, "the server has capabilities")
    owner = host.text("stat", "-c", "%U %a", f"/var/lib/covey/{NAME}")
    expect(owner == "covey 700", f"the data directory has owner and mode {owner}")
    print(", ".join(shown))


# Under load from the writer and the watcher


@under_load
def test_a_killed_member_is_restarted(testbed):
    leader = testbed.cluster.leader()
    before, since = restarts(leader), time.monotonic()
    leader.run(["systemctl", "kill", "--signal=KILL", UNIT])
    testbed.writer.wait_for_more()
    gap = testbed.writer.longest_gap(since, time.monotonic())
    wait_restarted(leader, before)
    testbed.cluster.wait_healthy()
    print(f"leader killed; write gap {gap:.2f} s")


@under_load
def test_a_hung_member_is_killed_by_the_watchdog(testbed):
    leader, since, at = testbed.cluster.leader(), time.time(), time.monotonic()
    before = restarts(leader)
    expect("WatchdogSec=60" in leader.text("systemctl", "cat", UNIT), "the unit has no watchdog")
    leader.pause(UNIT)
    testbed.writer.wait_for_more()
    gap = testbed.writer.longest_gap(at, time.monotonic())
    wait_restarted(leader, before)
    expect(
        "Watchdog timeout" in leader.text("journalctl", "--no-pager", "-o", "cat", f"--since=@{since:.3f}", f"UNIT={UNIT}"),
        "the restart was not caused by the watchdog")
    testbed.cluster.wait_healthy()
    print(f"write gap {gap:.2f} s")


@under_load
def test_power_loss_of_the_leader(testbed):
    leader, since = testbed.cluster.leader(), time.monotonic()
    leader.power_loss(lose_unsynced=True)
    testbed.writer.wait_for_more()
    gap = testbed.writer.longest_gap(since, time.monotonic())
    started_at = time.monotonic()
    leader.boot()
    testbed.cluster.wait_healthy()
    print(f"unsynced writes gone; write gap {gap:.2f} s; healthy {time.monotonic() - started_at:.1f} s after power is back")


@under_load
def test_a_leader_cut_off_from_its_peers(testbed):
    cluster = testbed.cluster
    leader = cluster.leader()
    others = [host for host in cluster.hosts if host.name != leader.name]
    since = time.monotonic()
    leader.partition(others)
    new = cluster.leader(among=others)
    testbed.writer.wait_for_more()
    gap = testbed.writer.longest_gap(since, time.monotonic())
    # The isolated leader must step down and refuse writes.
    until(
        lambda: leader.property(UNIT, "StatusText").startswith("NO LEADER"), 20,
        f"{leader.name} does not report the loss of its leadership")
    try:
        cluster.client(leader, timeout=3).put(b"alone", b"x")
    except (OSError, ValueError):
        pass
    else:
        raise LabError("a leader without followers acknowledged a write")
    leader.heal()
    cluster.wait_healthy()
    print(f"{new.name} leads; write gap {gap:.2f} s")


@under_load
def test_a_one_way_partition_causes_no_election(testbed):
    """One-way partition: the member can send but not receive. It must not depose a leader that the others still follow."""
    cluster = testbed.cluster
    leader, isolated = cluster.leader(), cluster.followers()[0]
    term = cluster.client(leader).status()["term"]
    since = time.monotonic()
    for other in cluster.hosts:
        if other.name != isolated.name:
            isolated.block(other)
    until(lambda: isolated.property(UNIT, "StatusText").startswith("NO LEADER"), 20, f"{isolated.name} does not report NO LEADER")
    testbed.writer.wait_for_more(200)
    gap = testbed.writer.longest_gap(since, time.monotonic())
    isolated.heal()
    cluster.wait_healthy()
    now = cluster.client(leader).status()["term"]
    expect(now == term, f"the term went from {term} to {now}: an unnecessary election")
    print(f"same term; write gap {gap:.2f} s")


@under_load
def test_a_follower_with_a_full_disk(testbed):
    cluster = testbed.cluster
    host, since = cluster.followers()[0], time.time()
    host.fill_disk()
    started_at = time.monotonic()
    full = f"the disk of /var/lib/covey/{NAME} is full"
    until(lambda: full in journal(host, since), 60, f"{host.name} does not report that its disk is full")
    output = next(line for line in journal(host, since).splitlines() if full in line)
    testbed.writer.wait_for_more()
    gap = testbed.writer.longest_gap(started_at, time.monotonic())
    host.empty_disk()
    cluster.wait_healthy(90)
    print(f"write gap {gap:.2f} s; the log: {output[:160]}")


@under_load
def test_a_leader_with_a_slow_disk(testbed):
    leader, since = testbed.cluster.leader(), time.monotonic()
    leader.slow_sync(UNIT, 100)
    testbed.writer.wait_for_more(30)
    gap = testbed.writer.longest_gap(since, time.monotonic())
    leader.normal_sync()
    testbed.cluster.wait_healthy()
    print(f"100 ms more each sync; between acknowledged writes at most {gap:.2f} s")


@under_load
def test_all_hosts_reboot_at_once(testbed):
    reboots = [(host, host.reboot()) for host in testbed.cluster.hosts]
    started_at = time.monotonic()
    for host, init_pid in reboots:
        host.wait_rebooted(init_pid)
    up = time.monotonic() - started_at
    testbed.cluster.wait_healthy()
    print(f"hosts up after {up:.1f} s, healthy after {time.monotonic() - started_at:.1f} s")


@under_load
def test_power_fails_everywhere(testbed):
    for host in testbed.cluster.hosts:
        host.power_loss(lose_unsynced=True)
    started_at = time.monotonic()
    for host in testbed.cluster.hosts:
        run(testbed.lab.wrap_command(["ip", "link", "set", host.veth, "up"]))
        host.start()
    for host in testbed.cluster.hosts:
        host.wait_ready()
    testbed.cluster.wait_healthy()
    testbed.writer.wait_for_more()
    print(f"unsynced writes gone on all; healthy {time.monotonic() - started_at:.1f} s after power is back")


# Removal


@pytest.mark.usefixtures("cluster")
def test_removing_the_package_keeps_the_data(testbed):
    for host in testbed.cluster.hosts:
        host.run(["dpkg", "--remove", "covey"])
        expect(host.text("systemctl", "list-units", "--no-legend", "--state=active,failed", "covey-*") == "", "a unit is still active")
        host.run(["test", "-d", f"/var/lib/covey/{NAME}/member/wal"])
        host.run(["dpkg", "--purge", "covey"])
        host.run(["test", "-d", f"/var/lib/covey/{NAME}/member/wal"])
        host.run(["test", "-f", f"/etc/covey/{NAME}/tls/peer.key"])
        expect("/usr/bin/covey" not in host.run(["sh", "-c", "ls /usr/bin/covey"], check=False).stdout, "the binary is still installed")
    # The package can be reinstalled over what remains.
    host = testbed.cluster.hosts[0]
    host.run(["dpkg", "--install", "/var/tmp/covey.deb"])
    print("removed and purged on three hosts")
