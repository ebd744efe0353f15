"""Late disks, hardened hosts, virtual machines and starved hosts (ADR 54). Each drill begins with bare hosts."""

import pathlib
import re
import shutil
import subprocess

import pytest

from drills.cluster import UNIT
from drills.fleet import AGENT
from drills.shell import leftovers
from drills.site import ANY_STATUS, sh
from drills.suites import SITE, runs_on
from harness import ROOT
from systemdlab.processes import until

pytestmark = [runs_on(SITE), pytest.mark.qualify("drills-real-hosts")]
MOUNT = "mount --bind /var/lib/covey/disk /srv/disk"


@pytest.mark.parametrize("fstab", ["/dev/mapper/locked /srv/disk ext4 nofail 0 0", ""], ids=["fstab", "by-hand"])
def test_a_late_disk_is_named_and_waited_for(site, fstab):
    for host in site.all_hosts:
        sh(host, f"mkdir /var/lib/covey/disk /srv/disk; echo '{fstab}' >> /etc/fstab; systemctl daemon-reload")
    for host in site.hosts:
        sh(host, MOUNT)
    site.describe()
    site.edit("storage: {", "storage: {dataDir: /srv/disk/etcd, ")
    site.create()
    members, late = site.member_ids(), site.hosts[1]

    late.wait_rebooted(late.reboot())
    output = site.wait_for_status("[disk.unmounted] kv2: /srv/disk is not mounted")
    # The host's agent holds the lock until its member is back, for at most five minutes.
    site.run("covey op abort --yes")
    assert "rebuild" not in output and "GONE" not in output.upper().replace("GONE FOR GOOD", ""), output
    for command in ("member rebuild kv2", "apply"):
        assert "/srv/disk is not mounted" in site.run(f"covey {command} --yes", status=3)
    assert "Free some space" not in site.run("covey restart kv1", status=3)
    late.run(["systemctl", "start", UNIT], check=False)
    if fstab:
        site.add_spare()
        assert "although /etc/fstab lists it" in site.run("covey member replace kv2 kv4 --yes", status=3)
        sh(site.extra, MOUNT)
    assert sh(late, "find /srv/disk -type f -o -name member") == "" and site.member_ids() == members

    sh(late, MOUNT)
    until(lambda: late.property(UNIT, "ActiveState") == "active", 90, "the member does not start", pause=1)
    if fstab:
        site.run("covey apply")
    site.wait_until_healthy()
    assert site.member_ids() == members and "yes" in site.run("covey ctl get kept")

    # The disk is gone for good, and the host's own one takes over.
    late.power_loss()
    late.boot()
    memory = re.search(r"or delete (\S+\.conf)", site.wait_for_status("[disk.unmounted]"))[1]
    sh(late, f"rm {memory}; : > /etc/fstab; systemctl daemon-reload")
    site.run("covey member rebuild kv2 --yes")
    site.expect_intact()


@pytest.mark.parametrize("point, source, between", [
    ("/mnt/disk", "/mnt/disk", ""), ("/home", "/home/etcd", ""), ("/mnt/disk", "/data/etcd", "/data")])
def test_a_bind_mount_does_not_hide_a_late_disk(site, point, source, between):
    """The agent's sandbox hides /home."""
    disk = f"mount --bind /var/lib/covey/disk {point}"
    binds = [(point, between)] * bool(between) + [(source, "/srv/etcd")]
    fstab = "".join(f"{origin} {target} none bind,nofail 0 0\n" for origin, target in binds)
    for host in site.hosts:
        sh(host, f"""
            mkdir -p /var/lib/covey/disk/etcd {point}/etcd /srv/etcd {between}; cp -a {point}/. /var/lib/covey/disk
            echo '{fstab}' >> /etc/fstab; systemctl daemon-reload; {disk}; mount -a""")
    site.describe()
    site.edit("storage: {", "storage: {dataDir: /srv/etcd/main, ")
    site.create()
    members, late = site.member_ids(), site.hosts[1]
    sh(late, f"""
        systemctl stop {AGENT} {UNIT}; umount /srv/etcd {between} {point}; mount -a
        for path in /srv/etcd {between}; do mount --make-private $path; done; systemctl start {AGENT}""")
    site.wait_for_status(f"kv2: {point} is not mounted")
    site.run("covey member rebuild kv2 --yes", status=3)
    sh(late, disk)
    steps = {f"Run umount {binds[0][1]} first": f"umount {binds[0][1]}; mount -a"}
    if between:
        # That has bound the second directory again, on top of its private mount.
        steps["Restart the agent"] = f"systemctl restart {AGENT}"
    for advice, command in steps.items():
        site.wait_for_status(advice)
        site.run("covey member rebuild kv2 --yes", status=3)
        sh(late, command)
    if between:
        # The new agent cannot know that the server was waiting for its disk, and was not stopped on purpose.
        site.wait_for_status("is stopped: covey apply")
        site.run("covey apply")
    site.expect_intact()
    assert site.member_ids() == members


def create_on_own_disks(site):
    for host in site.hosts:
        sh(host, f"mkdir /var/lib/covey/disk /srv/disk; {MOUNT}")
    site.describe()
    site.edit("storage: {", "storage: {dataDir: /srv/disk/etcd, ")
    site.create()


def test_a_coordinated_reboot_waits_for_a_late_disk(site):
    create_on_own_disks(site)
    with site.shell.start("covey host reboot kv2") as reboot:
        assert any("/srv/disk is not mounted" in line for line in reboot.stdout)
        sh(site.hosts[1], MOUNT)
        output = reboot.communicate(timeout=300)[0]
    assert reboot.returncode == 0, output
    site.expect_intact()


def test_a_recovery_plan_waits_for_disks_that_are_late(site):
    create_on_own_disks(site)

    def unmount(host):
        sh(host, f"systemctl stop {AGENT} {UNIT}; umount /srv/disk; systemctl start {AGENT}")

    for host in site.hosts[:2]:
        unmount(host)
    output = site.run("covey recover plan")
    assert "NOTHING IS LOST if 1 of kv1, kv2 comes back" in output and "mount -a (on kv1)" in output, output
    unmount(site.hosts[2])
    output = site.run("covey recover plan", status=3)
    assert "mount -a (on kv1)" in output and "covey restore" not in output, output
    for host in site.hosts:
        sh(host, MOUNT)
    site.expect_intact()


def test_directories_that_were_made_with_umask_077(site):
    for host in site.hosts:
        sh(host, "umask 077; mkdir -p /srv/disk/covey")
    site.describe(None, "backup: {targets: {near: /srv/backup}}")
    site.edit("storage: {", "storage: {dataDir: /srv/disk/covey/main, ")
    sh(site.hosts[0], "chmod 750 /opt")
    output = site.run("covey apply", status=3)
    assert all(f"may not enter {path}," in output for path in ("/srv/disk", "/srv/disk/covey", "/opt")), output
    sh(site.hosts[0], "chmod a+x /opt")
    site.edit("dataDir: /srv/disk/covey/main, ", "")
    site.run("covey apply")
    advice = re.search(r"install -d [^\n]*/srv/backup", site.run("covey backup now", status=ANY_STATUS))[0]
    for host in site.hosts:
        sh(host, advice)
    site.run("covey backup now")
    site.create()

    sh(site.hosts[1], f"systemctl stop {UNIT}; rm -r /var/lib/covey/main; chmod 700 /var/lib/covey")
    site.run("covey member rebuild kv2 --yes")
    site.expect_intact()


def test_hardening_that_would_stop_the_next_start_is_reported(site):
    site.describe()
    site.create()
    host = site.hosts[1]
    for damage in ("chmod 750 /opt", "chmod 700 /var/lib/covey", "mount --bind -o noexec /opt /opt"):
        sh(host, damage)
        advice = re.search(r"Run ((chmod|mount) [^\n]*?)(, and|\n)", site.wait_for_status("[unit.access] kv2: its server cannot start"))[1]
        assert advice in site.run("covey restart", status=3)
        assert "Nothing to do" not in site.run("covey apply", status=ANY_STATUS)
        sh(host, advice)
        site.wait_until_healthy()

    # A supplementary group opens a directory too.
    sh(host, "groupadd software; chgrp software /opt; chmod 750 /opt")
    site.wait_for_status("[unit.access]")
    sh(host, "usermod --append --groups software covey")
    site.wait_until_healthy()
    site.run("covey restart kv2")
    site.expect_intact()


@pytest.mark.parametrize("log", ["/var/lib/covey/main/member/wal", "/srv/log/wal"], ids=["default", "separate"])
def test_a_mount_at_the_log_prevents_a_rebuild_and_a_restore(site, log):
    site.describe()
    if log.startswith("/srv"):
        site.edit("storage: {", f"storage: {{walDir: {log}, ")
    site.create()
    host = site.hosts[1]
    site.run(f"covey ctl snapshot save monday.db --endpoints=https://{host.address}:2379")
    sh(host, f"mount --bind {log} {log}")
    site.wait_for_status("[disk.nested-mount] kv2")
    for command in ("member rebuild kv2", "restore monday.db"):
        assert f"{log} is a mount point" in site.run(f"covey {command} --yes", status=3)
    sh(host, f"systemctl stop {UNIT}; umount {log}")
    if log.startswith("/srv"):
        sh(host, "rm " + re.search(r"or delete (\S+\.conf)", site.wait_for_status("[disk.unmounted]"))[1])
    sh(host, f"systemctl daemon-reload; systemctl start {UNIT}")
    site.expect_intact()


def test_an_existing_account_with_a_shared_primary_group(site):
    host = site.hosts[0]
    sh(host, "useradd --gid users covey; useradd --gid users neighbor")
    site.describe()
    site.create()
    assert "server.key" in sh(host, "runuser -u covey -g covey -- find -L /etc/covey -name '*.key' -readable || true")
    assert sh(host, "find -L /etc/covey /var/lib/covey* -group users -perm /g+rwx") == ""
    site.expect_intact()


def test_needrestart_leaves_the_members_alone_as_with_the_package(site):
    site.describe()
    site.create()
    packaged = pathlib.Path(ROOT, "Units/package/needrestart/covey.conf").read_text()
    assert sh(site.hosts[0], "cat /etc/needrestart/conf.d/covey.conf") == packaged


def test_the_parent_of_the_default_data_directory_is_refused(site):
    site.describe()
    site.edit("storage: {", "storage: {dataDir: /var/lib/covey, ")
    assert "such as the default, /var/lib/covey/main" in site.run("covey apply", status=3)


def test_an_account_that_appears_late_or_changes(site):
    site.describe()
    site.add_spare()
    site.create()
    host = site.hosts[0]
    sh(host, f"cp /etc/passwd /root/passwd; sed -i /^covey:/d /etc/passwd; systemctl restart {AGENT}; cp /root/passwd /etc/passwd")
    site.run("covey certs renew kv1 && covey restart kv1")
    site.expect_intact()

    sh(site.extra, "usermod --uid 2379 covey; groupmod --gid 2379 covey")
    site.run("covey member replace kv2 kv4 --yes")
    site.expect_intact()


def test_a_target_that_belongs_to_the_user_id_of_another_host(site):
    for host in site.hosts:
        sh(host, "install -d -o 2379 -m 0700 /srv/backup")
    site.describe(None, "backup: {targets: {near: /srv/backup}}")
    site.run("covey apply")
    output = site.run("covey backup now", status=ANY_STATUS)
    assert "belongs to UID 2379" in output and "the same UID on every host" in output, output
    for host in site.hosts:
        sh(host, f"systemctl stop {AGENT} covey-backup@main {UNIT}; usermod --uid 2379 covey; systemctl start --no-block {AGENT} {UNIT}")
        until(lambda: host.property(AGENT, "ActiveState") == "active", 60, "the agent does not start")
        site.run("covey apply --yes")
    site.run("covey backup now")


def test_a_spare_that_cannot_enter_its_log_directory_costs_no_member(site):
    site.describe()
    site.edit("storage: {", "storage: {walDir: /srv/wal/covey/main, ")
    site.add_spare()
    sh(site.extra, "umask 077; mkdir -p /srv/wal/covey")
    site.create()
    assert "may not enter /srv/wal," in site.run("covey member replace kv1 kv4 --yes", status=3)
    sh(site.extra, "chmod a+x /srv/wal")
    # Covey opens no directory that may have other files.
    assert "may not enter /srv/wal/covey," in site.run("covey member replace kv1 kv4 --yes", status=3)
    assert sh(site.extra, "stat -c %a /srv/wal/covey").strip() == "700"
    sh(site.extra, "chmod a+x /srv/wal/covey")
    site.run("covey member replace kv1 kv4 --yes")


def test_a_dead_member_stays_until_its_successor_can_listen(site):
    site.describe()
    site.add_spare()
    site.create()
    members = site.member_ids()
    site.hosts[1].power_loss()
    unit = "/etc/systemd/system/var-lib-covey-main.mount"
    site.extra.run(["tee", unit], input="[Mount]\nWhat=/dev/missing\nWhere=/var/lib/covey/main\n")
    assert f"although {unit} lists it" in site.run("covey member replace kv2 kv4 --yes", status=3)
    sh(site.extra, f"rm {unit}")
    sh(site.extra, "systemd-run --unit other systemd-socket-activate --listen 2380 cat")
    until(lambda: ":2380" in site.extra.text("ss", "-ltn"), 30, "the other process does not listen")
    assert "kv4 cannot listen on port 2380" in site.run("covey member replace kv2 kv4 --yes", status=3)
    assert site.member_ids() == members


def test_a_start_that_systemd_has_queued_is_named_and_costs_no_member(site):
    site.describe()
    site.add_spare()
    site.create()
    members, late = site.member_ids(), site.hosts[1]
    for host in (late, site.extra):
        waiting = "[Unit]\nBefore=network-online.target\n[Service]\nType=oneshot\nExecStart=/bin/sleep infinity\n"
        host.run(["tee", "/etc/systemd/system/wait-online.service"], input=waiting)
        sh(host, "systemctl stop network-online.target; systemctl start --no-block wait-online")
    sh(late, f"systemctl stop {UNIT}; systemctl start --no-block {UNIT}")
    site.wait_for_status("[unit.queued] the server on kv2 is queued, while systemd waits for wait-online.service")
    assert "systemd waits for wait-online.service" in site.run("covey member replace kv2 kv4 --yes", status=3)
    sh(late, "systemctl stop wait-online")
    site.expect_intact()
    assert site.member_ids() == members


def test_a_spare_that_cannot_start_the_unit_costs_no_member(site):
    site.describe()
    site.add_spare()
    site.create()
    site.hosts[1].power_loss()
    dropin = "/etc/systemd/system/covey-server@.service.d"
    obstacles = {"[Service]\nSupplementaryGroups=missing": "step GROUP", "[Unit]\nRequires=missing.service": "missing.service"}
    for setting, cause in obstacles.items():
        sh(site.extra, f"mkdir -p {dropin}; echo '{setting}' > {dropin}/site.conf")
        assert cause in site.run("covey member replace kv2 kv4 --yes", status=3)
    sh(site.extra, f"""
        rm -r {dropin}; mount -t tmpfs -o nr_inodes=2 full /mnt; mkdir /mnt/journal
        mount --bind /var/log/journal /mnt/journal; mount --rbind /mnt /var/log""")
    assert "step LOGS_DIRECTORY" in site.run("covey member replace kv2 kv4 --yes", status=3)
    sh(site.extra, "umount -l /var/log; systemd-run --unit=other systemd-socket-activate --listen 127.0.0.1:2381 cat")
    assert "port.2381" in site.run("covey host preflight", status=1)
    site.run("covey member replace kv2 kv4 --yes", status=3)
    sh(site.extra, "systemctl stop other")
    site.extra.drop("iifname != lo tcp dport { 2379, 2380 }", "reject")
    assert "a firewall rejects" in site.run("covey member replace kv2 kv4 --yes", status=3)
    site.extra.heal()
    assert "covey-trial" not in sh(site.extra, "systemctl list-units --all; ls /run/systemd/system")
    site.run("covey member replace kv2 kv4 --yes")


def test_etcd_creates_its_log_in_a_separate_directory(site, etcd35):
    for host in site.hosts:
        host.put(f"{etcd35}/etcd", "/usr/local/bin/etcd", mode=0o755)
    site.describe(None, "server: {engine: etcd, binary: /usr/local/bin/etcd}")
    site.edit("storage: {", "storage: {walDir: /srv/wal/main, ")
    site.create()
    sh(site.hosts[1], "chown root /srv/wal; mkdir /srv/wal/other")
    assert "chown covey /srv/wal" in site.run("covey member rebuild kv2 --yes", status=3)
    sh(site.hosts[1], "chown covey /srv/wal")
    site.run("covey member rebuild kv2 --yes")
    site.expect_intact()


def test_etcd_is_restarted_after_it_has_learned_of_a_revocation(site, etcd35, options):
    """A member that boots serves before its agent has caught up."""
    for host in site.hosts:
        host.put(f"{etcd35}/etcd", "/usr/local/bin/etcd", mode=0o755)
    site.describe(None, "server: {engine: etcd, binary: /usr/local/bin/etcd}")
    site.create()
    site.extra.put(options.covey, "/srv/covey", mode=0o755)
    printed = site.extra.run(["/srv/covey", "connect", "app", site.hosts[0].address]).stderr
    entry, late = printed[printed.index("  applications:"):], site.hosts[2]
    site.edit("spec:\n", "spec:\n" + entry)
    site.run("covey apply")
    sh(late, f"systemctl stop {AGENT} {UNIT}")
    site.edit(entry, "")
    assert "kv1, kv2 KEEP" in site.run("covey apply --yes", status=4)
    sh(late, f"systemctl start {UNIT}; systemctl start {AGENT}")
    site.wait_for_status("kv3 still serves any connections")
    assert "restart kv1, kv2, kv3 to end" in site.run("covey apply --yes --soak 0s")
    site.expect_intact()


def test_a_connector_survives_a_reboot_and_is_removed(site, options):
    site.describe(None, "auth: {enabled: true}")
    site.create()
    host, unit = site.extra, "covey-connector@app"
    host.put(options.covey, "/usr/bin/covey", mode=0o755)
    sh(host, "useradd app; install /usr/bin/covey /usr/local/bin/etcdctl")
    connect = f"umask 077; covey connect app {site.hosts[0].address} --user app"
    done = host.run(["sh", "-c", connect])
    site.edit("spec:\n", "spec:\n" + done.stderr[done.stderr.index("  applications:"):])
    site.run("covey apply")
    put = ["runuser", "-u", "app", "--", "sh", "-c", done.stdout + "etcdctl put /app/a 1"]
    host.run(put)

    process = host.property(unit, "MainPID")
    assert sh(host, connect) == done.stdout and host.property(unit, "MainPID") == process
    assert re.search(r"CapEff:\s0+\n", sh(host, f"cat /proc/{process}/status")) and host.property(unit, "User") == "app"
    # As if another connector of the host had been upgraded first.
    sh(host, f"path=$(readlink /proc/{process}/exe); cp $path $path.new; mv $path.new $path; {connect}")
    assert host.property(unit, "MainPID") != process
    # Like Patroni, which releases its lock when it stops.
    sh(host, f"cat > /root/stop <<'END'\n{done.stdout}etcdctl put /app/stopping 1 && etcdctl put /app/stopped yes\nEND")
    sh(host, "systemd-run --remain-after-exit -p After=network.target -p 'ExecStop=/bin/sh /root/stop' true")
    sh(host, "mv /usr/bin/covey /srv/covey; rm -rf /opt/covey")
    host.wait_rebooted(host.reboot())
    until(lambda: "3 of 3" in host.property(unit, "StatusText"), 60, "the connector has not returned")
    host.run(put)
    assert "yes" in sh(host, done.stdout + "etcdctl get /app/stopped")

    sh(host, "/srv/covey connect app --remove")
    assert sh(host, "find /etc/systemd /var/lib/covey-connector /opt -path '*connector*' ! -type d") == ""
    site.wait_for_status("application.connector")


def test_the_last_member_that_a_connector_reaches_is_not_removed_unasked(site, options):
    site.describe()
    site.add_spare()
    site.create()
    host = site.extra
    host.put(options.covey, "/srv/covey", mode=0o755)
    sh(host, "mount --bind /opt /opt; mount -o remount,bind,noexec /opt")
    assert "is mounted noexec" in sh(host, f"/srv/covey connect app {site.hosts[0].address} 2>&1 || true; umount /opt")
    done = host.run(["/srv/covey", "connect", "app", site.hosts[0].address])
    site.edit("spec:\n", "spec:\n" + done.stderr[done.stderr.index("  applications:"):])
    site.run("covey apply")
    until(lambda: "3 of 3" in host.property("covey-connector@app", "StatusText"), 60, "the connector does not reach all members")
    # Its connections stay half open.
    for member in site.hosts[1:3]:
        member.drop(f"ip saddr {host.address} tcp dport 2379")
    site.wait_for_status("does not reach kv2, kv3")
    assert re.search("CUTS OFF app on .*no member that stays reports", site.run("covey member replace kv1 kv4", status=3))
    site.hosts[1].heal()
    site.wait_for_status("does not reach kv3")
    site.hosts[2].heal()
    assert "CUTS OFF" not in site.run("covey member replace kv1 kv4 --yes")


def test_a_server_that_cannot_start_is_quoted_by_the_bootstrap(site):
    dropin = f"/etc/systemd/system/{UNIT}.d"
    sh(site.hosts[1], f"mkdir -p {dropin}; printf '[Service]\\nLimitFSIZE=1M\\n' > {dropin}/site.conf")
    site.describe()
    output = site.run("covey apply", status=4)
    assert "kv2: its server has stopped" in output, output
    sh(site.hosts[1], f"rm {dropin}/site.conf; systemctl daemon-reload")
    site.run("covey op resume")
    site.create()


def test_a_read_only_usr_and_a_noexec_var(site):
    def restrict(host, path, option):
        sh(host, f"mountpoint -q {path} || mount --rbind {path} {path}; mount -o remount,bind,{option} {path}")

    for host in site.hosts:
        for path, option in (("/usr", "ro"), ("/var", "noexec"), ("/var/lib/covey", "noexec"), ("/tmp", "noexec")):
            restrict(host, path, option)
    restrict(site.hosts[0], "/opt", "noexec")
    site.describe()
    output = site.run("covey apply", status=3)
    assert "/opt/covey/bin is mounted noexec, and /usr/bin is read-only" in output and "No host was changed" in output, output
    restrict(site.hosts[0], "/opt", "exec")
    site.create()
    site.exercise()

    # A binary with other contents is another release.
    site.run("cp \"$(command -v covey)\" next; echo >> next; covey upgrade --binary next --canary 0s --soak 0s --yes")
    for host in site.hosts:
        assert sh(host, "sha256sum < /opt/covey/bin/covey") == site.run("sha256sum < next")
    site.expect_intact()
    site.run("covey decommission --uninstall --yes")
    assert [leftovers(host) for host in site.hosts] == [[]] * 3


def test_the_sandbox_is_no_source_of_false_diagnoses(site):
    site.describe(None, "backup: {targets: {near: /var/tmp/backups}}", "limits: {memoryMin: 64MiB}")
    site.edit("storage: {", "storage: {dataDir: /home/etcd, ")
    for command, status in (("inventory validate", 2), ("apply", 3)):
        output = site.run(f"covey {command}", status=status)
        assert "cannot see home directories" in output and "temporary directories of their own" in output, output
    assert [leftovers(host) for host in site.hosts] == [[]] * 3

    site.edit("  backup: {targets: {near: /var/tmp/backups}}\n", "")
    site.edit("/home/etcd", "/srv/disk/etcd")
    sh(site.hosts[0], "mkdir /home/big; ln -s /home/big /srv/disk")
    assert "/srv/disk/etcd leads to /home/big/etcd" in site.run("covey apply", status=3)
    sh(site.hosts[0], "rm /srv/disk")
    for host in site.hosts:
        sh(host, f"mkdir /var/lib/covey/disk /srv/disk; {MOUNT}; mount -o remount,bind,ro /srv/disk")
    output = site.run("covey apply", status=3)
    assert "/srv/disk is mounted read-only" in output and "faster" not in output, output
    for host in site.hosts:
        # Its sandbox now has a read-only copy of the mount.
        sh(host, f"systemctl restart {AGENT}")
        agent = host.property(AGENT, "MainPID")
        sh(host, "mount -o remount,bind,rw /srv/disk")
        until(lambda: host.property(AGENT, "MainPID") not in (agent, "0") and host.property(AGENT, "ActiveState") == "active", 30, "no restart")
    site.create()
    until(lambda: site.hosts[0].property("covey.slice", "MemoryMin") == str(64 << 20), 30, "the slice protects no memory")


def take_snapshot(host):
    host.power_loss(lose_unsynced=False)
    subprocess.run(["cp", "-a", "--sparse=always", host.directory, f"{host.lab.state}/{host.name}.snapshot"], check=True)


def use_snapshot(host, of):
    host.power_loss()
    until(lambda: not subprocess.check_output(["losetup", "-j", host.directory / "data.img"]), 10, "the disk is still in use")
    shutil.rmtree(host.directory)
    subprocess.run(["cp", "-a", "--sparse=always", f"{host.lab.state}/{of.name}.snapshot", host.directory], check=True)


def test_a_clone_becomes_a_spare_without_the_originals_member(site):
    site.describe()
    site.create()
    original, clone = site.hosts[2], site.extra
    take_snapshot(original)
    original.boot()
    use_snapshot(clone, of=original)
    clone.boot()
    site.wait_until_healthy()

    site.add_spare()
    site.run("covey host enroll kv4")
    assert sh(clone, "find /etc/covey/main -name '*.key' ! -type l") == "" and clone.property(UNIT, "ActiveState") in ("inactive", "failed")
    site.wait_for_status("kv4 has a copy of the data of kv3")
    assert "--yes" in site.run("covey apply < /dev/null || true")
    site.run("covey apply --yes")
    site.expect_intact()
    site.run("covey member replace kv3 kv4 --yes")
    site.expect_intact()


def test_the_agent_of_a_clone_does_not_act_under_the_originals_name(site):
    names = [f"{host.name}.example.test" for host in site.hosts]
    site.set_zone("".join(f"{host.address} {name}\n" for host, name in zip(site.hosts, names)))
    site.describe(names)
    site.create()
    original, clone = site.hosts[2], site.extra
    take_snapshot(original)
    original.boot()
    site.wait_until_healthy()
    use_snapshot(clone, of=original)
    clone.boot()
    until(lambda: "this host is a copy of kv3" in clone.text("journalctl", "-u", AGENT), 60, "the clone's agent runs", pause=1)
    site.expect_intact()


def test_one_host_and_then_all_are_rolled_back_to_a_snapshot(site):
    site.describe()
    site.create()
    for host in site.hosts:
        take_snapshot(host)
    for host in site.hosts:
        host.boot()
    site.wait_until_healthy()
    site.run("covey certs issue shop && covey certs revoke shop --yes && covey ctl put later yes")

    use_snapshot(site.hosts[0], of=site.hosts[0])
    site.hosts[0].boot()
    site.expect_intact()
    assert "yes" in site.run(f"covey ctl --endpoints https://{site.hosts[0].address}:2379 get later --consistency s")

    for host in site.hosts:
        use_snapshot(host, of=host)
    for host in site.hosts:
        host.boot()
    site.wait_for_status("[record.rolled-back]")
    until(lambda: "yes" in site.run("covey ctl get kept", status=ANY_STATUS), 60, "the cluster does not serve")
    site.run("covey apply --yes")
    site.expect_intact()


def test_members_that_are_killed_for_lack_of_memory_come_back(site):
    site.describe()
    site.create()
    for host in site.hosts:
        sh(host, f"systemctl set-property --runtime {UNIT} MemoryMax=2M MemorySwapMax=0 || true; systemctl restart --no-block {UNIT}")
    for host in site.hosts:
        until(lambda: int(host.property(UNIT, "NRestarts")) > 1, 120, f"the member on {host.name} is not killed", pause=1)
    output = site.wait_for_status("NO-QUORUM")
    assert "signal 9" in output or "SIGKILL" in output, output
    for host in site.hosts:
        sh(host, f"rm -r /run/systemd/system.control; systemctl daemon-reload")
    site.expect_intact()


def test_a_data_disk_without_inodes_is_reported_before_the_member_stops(site):
    site.describe()
    site.create()
    sh(site.hosts[2], "mkdir /var/lib/covey/junk; cd /var/lib/covey/junk; seq $(stat -f -c %d .) | xargs touch || true")
    assert "[disk.full] kv3" in site.wait_for_status("inodes")
    sh(site.hosts[2], "rm -r /var/lib/covey/junk")
    site.expect_intact()


def test_the_doctor_names_a_disk_that_hangs_and_leaves_its_agent_running(site):
    site.describe()
    site.create()
    site.hosts[2].freeze()
    try:
        for _ in range(2):
            output = site.run("covey doctor", ANY_STATUS)
            assert re.search(r"disk.writable kv3: .* hangs", output) and "agent.unreachable" not in output, output
    finally:
        site.hosts[2].thaw()
    site.expect_intact()


@pytest.mark.parametrize("lack", ["cpu", "disk"])
def test_slow_hosts_do_not_block_a_replacement(site, lack):
    site.describe()
    site.add_spare()
    site.create()
    site.edit("maxFsyncP99: 1s", "maxFsyncP99: 10ms")
    site.hosts[0].power_loss()
    for host in (site.hosts[1], site.extra):
        if lack == "disk":
            host.slow_sync(AGENT, 40)
        else:
            sh(host, "systemctl set-property --runtime covey.slice CPUQuota=5%")
    print(site.run("covey member replace kv1 kv4 --yes"))
    assert len(site.member_ids()) == 3 and "yes" in site.run("covey ctl get kept")
