"""Adopts an unmanaged etcd cluster (Debian's unit, its own certificates) without a restart, migrates it to Covey and back, then backs it
up and replaces a member."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from drills.adoption import ETCD, ETCD_CONFIG, ETCD_DATA, LOAD_BALANCER
from drills.backups import enable_backups
from drills.cluster import NAME, UNIT
from drills.fleet import AGENT
from drills.migration import migrate
from drills.site import sh
from drills.suites import ADOPTED, runs_on, under_load
from harness.checks import expect
from systemdlab.processes import until

pytestmark = [runs_on(ADOPTED), pytest.mark.thorough]

FAKE_UNIT = "drill-fake-etcd.service"
APPLICATION = "drill-application.service"


@pytest.fixture
def adopted(cluster):
    if cluster.adopted_inventory is None:
        adopt_and_check(cluster)


def start_fake_etcd(host):
    """Starts a shell that is named etcd and has etcd's flags, as any local user could."""
    host.run(["install", "-D", "-o", "nobody", "/bin/sh", "/var/tmp/impostor/etcd"])
    flags = [f"--name={host.name}", "--data-dir=/var/tmp/impostor", f"--initial-advertise-peer-urls=https://{host.address}:2380"]
    host.run(["systemd-run", f"--unit={FAKE_UNIT}", "--uid=nobody", "/var/tmp/impostor/etcd", "-c", "sleep 3600; exit", *flags])
    until(lambda: host.run(["pgrep", "-x", "-u", "nobody", "etcd"], check=False).returncode == 0, 10, "the fake etcd does not run")


def give_certificates(fleet, host):
    """Installs the externally issued files that a member needs under Covey's unit."""
    names = [f"DNS:{host.name}", f"IP:{host.address}", "DNS:localhost", "IP:127.0.0.1", "IP:::1"]
    for kind, ca, role in (("server", fleet.clients, "client"), ("client", fleet.clients, "client"), ("peer", fleet.peers, "peer")):
        certificate, key = ca.issue(f"{host.name}-{kind}", host.name, names)
        host.put(certificate, f"/etc/covey/{NAME}/given/{kind}.crt", mode=0o644)
        host.put(key, f"/etc/covey/{NAME}/given/{kind}.key", mode=0o600)
        host.put(ca.certificate, f"/etc/covey/{NAME}/given/{role}-ca.crt", mode=0o644)


def adopt_and_check(fleet):
    """Adopts the cluster, and checks that no member restarts. Returns the duration of each step."""
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: host.put(fleet.package, "/var/tmp/covey.deb"), fleet.all_hosts))
        list(pool.map(lambda host: host.run(["dpkg", "--install", "/var/tmp/covey.deb"]), fleet.all_hosts))
    before = fleet.processes()
    impostor = fleet.hosts[0]
    start_fake_etcd(impostor)
    output = fleet.adopt()
    expect("impostor" not in output + fleet.inventory.read_text(), f"adopt believes a process that is only named etcd:\n{output}")
    expect("Nothing was changed on any host" in output and f'unit: "{ETCD}"' in output, f"adopt does not describe its plan:\n{output}")
    for host in fleet.hosts:
        expect(host.run(["test", "-e", "/etc/covey/agent/agent.key"], check=False).returncode, f"{host.name} was changed without --yes")
    # The lab's disk is slower than a server's, and only one drill needs the default 30 s wait after an election.
    text = fleet.inventory.read_text().replace("quota:", "maxFsyncP99: 1s, quota:")
    fleet.adopted_inventory = text.replace("  hosts:\n", "  policy: {quietTime: 2s}\n  hosts:\n")
    fleet.write_inventory()
    done = fleet.adopt("--yes")
    expect(fleet.processes() == before, f"a member was restarted: {before}, {fleet.processes()}")
    impostor.run(["systemctl", "stop", FAKE_UNIT])
    fleet.wait_status_healthy()
    expect("Nothing to do" in fleet.operate("apply"), "apply is not a no-op after the adoption")
    fleet.adopt("--yes")
    expect(fleet.processes() == before, "a second adoption restarted a member")
    # A busy agent may be unresponsive for a moment.
    until(lambda: "external, in " in fleet.operate("certs", "ls"), 60, "certs ls does not list the external certificates", pause=1)
    return ", ".join(f"{name} {time}" for name, time in re.findall(r"\] \d/3 (\w+)  .*  ([\d.]+ s)", done))


def test_an_unmanaged_etcd_cluster_serves(testbed):
    testbed.cluster.bootstrap()


@under_load
def test_the_cluster_is_adopted_without_a_restart(testbed):
    print(adopt_and_check(testbed.cluster))


@under_load
@pytest.mark.qualify("drills-etcd")
def test_a_migration_notices_changes_of_the_adopted_unit(testbed, adopted):
    fleet = testbed.cluster
    host = fleet.followers()[0]

    def plan_with(variables, status):
        host.run(["tee", "/etc/default/etcd"], input=fleet.variables(host) + variables)
        host.run(["systemctl", "restart", ETCD])
        fleet.wait_status_healthy()
        return fleet.operate("migrate", "--to", "covey", "--dry-run", status=status)

    sh(host, f"mount --bind {ETCD_DATA}/member/wal {ETCD_DATA}/member/wal")
    assert f"member/wal on {host.name} is a mount point" in fleet.adopt(status=3)
    sh(host, f"umount --lazy {ETCD_DATA}/member/wal")

    listeners = f"https://127.0.0.1:2379,https://127.0.0.2:2379,https://{host.address}:2379"
    assert re.search(r"set clientListen: .*127\.0\.0\.2", plan_with(f"ETCD_LISTEN_CLIENT_URLS={listeners}\n", 3))
    fleet.operate("migrate", "--to", "covey", "--dry-run", "--skip-inspection")
    host.run(["cp", f"{ETCD_CONFIG}/peers.crt", f"{ETCD_CONFIG}/moved.crt"])
    assert f"now reads {ETCD_CONFIG}/moved.crt" in plan_with(f"ETCD_PEER_TRUSTED_CA_FILE={ETCD_CONFIG}/moved.crt\n", 3)
    fleet.adopt("--yes")
    fleet.operate("migrate", "--to", "covey", "--dry-run")
    assert "also has --max-wals" in plan_with(f"ETCD_PEER_TRUSTED_CA_FILE={ETCD_CONFIG}/moved.crt\nETCD_MAX_WALS=7\n", 0)

    refusal = plan_with(f"ETCD_PEER_TRUSTED_CA_FILE={ETCD_CONFIG}/moved.crt\nETCD_TLS_MIN_VERSION=TLS1.3\n", 3)
    path, line = re.search(r"Add this line to (\S+) on that host: (.*)", refusal).groups()
    host.run(["install", "-D", "-m", "644", "/dev/stdin", path], input=line + "\n")
    fleet.operate("migrate", "--to", "covey", "--dry-run")
    host.run(["rm", path])
    plan_with(f"ETCD_PEER_TRUSTED_CA_FILE={ETCD_CONFIG}/moved.crt\n", 0)


@under_load
@pytest.mark.qualify("drills-etcd")
def test_no_upgrade_installs_an_etcd_that_the_adopted_unit_would_not_run(testbed, adopted):
    fleet = testbed.cluster
    text = fleet.inventory.read_text()
    fleet.inventory.write_text(text.replace("engine: etcd", "engine: etcd, artifact: {file: /usr/bin/etcd, allowUnsigned: true}"))
    assert "would not run" in fleet.operate("upgrade", status=3)
    fleet.inventory.write_text(text)


@under_load
@pytest.mark.qualify("drills-etcd")
def test_the_etcd_that_a_rebuilt_member_would_start_is_checked(testbed, adopted):
    fleet, drop_in = testbed.cluster, f"/run/systemd/system/{ETCD}.d/copy.conf"
    host = fleet.followers()[0]
    binary = host.text("readlink", f"/proc/{host.property(ETCD, 'MainPID')}/exe")
    host.run(["install", "-D", "-m", "644", "/dev/stdin", drop_in], input="[Service]\nExecStart=\nExecStart=/opt/copy/etcd\n")
    sh(host, f"install -D {binary} /opt/copy/etcd; chmod a-x {binary}; systemctl daemon-reload")
    assert "correct spec.server.binary" in fleet.operate("member", "rebuild", host.name, "--yes", status=3)
    sh(host, f"rm -r {drop_in} /opt/copy; chmod a+x {binary}; systemctl daemon-reload")


@under_load
@pytest.mark.qualify("drills-etcd")
@pytest.mark.parametrize("command", ["/opt/next/etcd", "/bin/sh -c 'exec /opt/next/etcd --max-wals=5'"], ids=["direct", "shell"])
def test_the_etcd_that_the_adopted_unit_would_start_is_checked(testbed, adopted, command):
    fleet, drop_in = testbed.cluster, f"/run/systemd/system/{ETCD}.d/next.conf"
    before = fleet.processes()
    for host in fleet.hosts:
        host.run(["install", "-D", "/dev/stdin", "/opt/next/etcd"], input="#!/bin/sh\necho 'etcd Version: 3.7.5'\n")
        host.run(["install", "-D", "-m", "644", "/dev/stdin", drop_in], input=f"[Service]\nExecStart=\nExecStart={command}\n")
        sh(host, "systemctl daemon-reload")
    assert "cannot be upgraded directly to 3.7" in fleet.operate("restart", status=3)
    for host in fleet.hosts:
        sh(host, f"rm -r {drop_in} /opt/next; systemctl daemon-reload")
    assert fleet.processes() == before


@under_load
@pytest.mark.qualify("drills-etcd")
def test_the_cluster_is_migrated_to_covey_and_back(testbed, adopted):
    fleet = testbed.cluster

    def install_application(dependency):
        text = f"[Unit]\nAfter={ETCD}\n{dependency}={ETCD}\n[Service]\nExecStart=/bin/sleep infinity\n"
        for host in fleet.hosts:
            host.run(["tee", f"/run/systemd/system/{APPLICATION}"], input=text)
            sh(host, f"systemctl daemon-reload; systemctl start {APPLICATION}")
        return [host.property(APPLICATION, "MainPID") for host in fleet.hosts]

    # etcd can share its directory, and need not own it.
    shared = fleet.followers()[0]
    sh(shared, f"chown root:etcd {ETCD_DATA}; chmod 770 {ETCD_DATA}; install -d -o nobody {ETCD_DATA}/postgres")
    for command in (("migrate", "--to", "covey"), ("member", "rebuild", shared.name, "--yes")):
        assert "also has postgres" in fleet.operate(*command, status=3)
    sh(shared, f"rmdir {ETCD_DATA}/postgres")
    sh(shared, "chgrp etcd /var/lib; chmod 750 /var/lib")
    assert "chmod a+x /var/lib" in fleet.operate("migrate", "--to", "covey", status=3)
    sh(shared, "chgrp root /var/lib; chmod 755 /var/lib")
    overrides = f"/etc/covey/{NAME}/server.d"
    sh(shared, f"mkdir -p {overrides}; echo 'auth-token: jwt,priv-key=/etc/shadow,sign-method=HS256' > {overrides}/jwt.yaml")
    assert "the user covey may not read it" in fleet.operate("migrate", "--to", "covey", "--dry-run", status=3)
    sh(shared, f"rm {overrides}/jwt.yaml")
    # The agent follows no link that etcd's user could change.
    for name in ("wal", "snap"):
        sh(shared, f"cd {ETCD_DATA}; mv member/{name} member.{name}; ln -s ../member.{name} member/{name}")
        refusal = fleet.operate("migrate", "--to", "covey", status=3)
        assert f"member/{name}" in refusal and "symbolic link" in refusal
        sh(shared, f"cd {ETCD_DATA}; rm member/{name}; mv member.{name} member/{name}")

    # Patroni and kube-apiserver often have such units.
    applications = install_application("BindsTo")
    assert f"systemctl edit --full {APPLICATION}" in fleet.operate("migrate", "--to", "covey", status=3)
    assert install_application("Requires") == applications
    fleet.operate("restart", "--soak", "0s")
    forward = migrate(testbed, "covey")
    for host in fleet.hosts:
        states = host.property(UNIT, "ActiveState"), host.property(ETCD, "ActiveState")
        expect(states == ("active", "inactive"), f"{host.name}: {UNIT} and {ETCD} are {states}")
        # Starting the old unit by mistake must be harmless.
        host.run(["systemctl", "start", ETCD], check=False)
        expect(host.property(ETCD, "ActiveState") == "inactive", f"{host.name}: {ETCD} was started on Covey's data")
    sh(fleet.hosts[0], "install -D /dev/null /var/lib/dpkg/info/etcd-server.postrm")
    assert "purging the package etcd-server would DELETE" in fleet.operate("doctor", status=range(15))
    testbed.writer.wait_for_more(500, seconds=120)
    assert "to their own units" in fleet.operate("migrate", "--to", "etcd", status=3)
    back = migrate(testbed, "etcd", options=["--yes"])
    for host in fleet.hosts:
        states = host.property(UNIT, "ActiveState"), host.property(ETCD, "ActiveState")
        expect(states == ("inactive", "active"), f"{host.name}: {UNIT} and {ETCD} are {states}")
        expect(host.text("stat", "-c", "%U", f"{ETCD_DATA}/member") == "etcd", f"{host.name}: the data is not owned by the etcd user again")
    assert [host.property(APPLICATION, "MainPID") for host in fleet.hosts] == applications
    for host in fleet.hosts:
        sh(host, f"systemctl stop {APPLICATION}; rm /run/systemd/system/{APPLICATION}; systemctl daemon-reload")
    print(f"{forward}; {back}; {NAME} runs under {ETCD} again")


@under_load
@pytest.mark.qualify("drills-etcd")
def test_the_cluster_is_backed_up_and_a_member_is_replaced(testbed, adopted):
    """The new member runs etcd under Covey's unit, with externally issued certificates."""
    fleet = testbed.cluster
    backup_host = enable_backups(fleet)
    old, new = fleet.followers()[0], fleet.host("h4")
    give_certificates(fleet, new)
    fleet.operate("member", "replace", old.name, new.name, "--yes")
    fleet.set_members(*fleet.others(old), new)
    old.run(["systemctl", "start", ETCD], check=False)
    expect(old.property(ETCD, "ConditionResult") == "no", f"{old.name}: the replaced member could be started again")
    expect(new.property(UNIT, "ActiveState") == "active", f"{new.name}: {UNIT} does not run")
    print(f"{backup_host.name} takes verified backups; {new.name} replaced {old.name}")


@under_load
@pytest.mark.qualify("drills-etcd")
def test_an_adopted_member_that_lost_its_data_is_rebuilt_under_coveys_unit(testbed, adopted):
    fleet = testbed.cluster
    host = next(host for host in fleet.followers() if host.property(ETCD, "ActiveState") == "active")
    host.run(["systemctl", "stop", ETCD])
    host.run(["rm", "-r", f"{ETCD_DATA}/member"])
    give_certificates(fleet, host)
    fleet.operate("member", "rebuild", host.name, "--yes")
    states = host.property(UNIT, "ActiveState"), host.property(ETCD, "ActiveState")
    expect(states == ("active", "inactive"), f"{host.name}: {UNIT} and {ETCD} are {states}")
    fleet.wait_status_healthy()


@under_load
@pytest.mark.qualify("drills-etcd")
def test_an_adopted_member_does_not_start_below_a_missing_mount(testbed, adopted):
    fleet = testbed.cluster
    host = next(host for host in fleet.hosts if host.property(ETCD, "ActiveState") == "active")
    mount = f"mount --bind /srv/disk {ETCD_DATA}"
    sh(host, f"systemctl stop {ETCD}; mv {ETCD_DATA} /srv/disk; install -d -o etcd {ETCD_DATA}; {mount}; systemctl start {ETCD}")
    until(lambda: "40-covey-mounts" in host.property(ETCD, "DropInPaths"), 30, "the mount is not remembered", pause=1)
    sh(host, f"systemctl stop {ETCD}; umount {ETCD_DATA}; systemctl start {ETCD} || true")
    assert host.property(ETCD, "AssertResult") == "no" and sh(host, f"ls {ETCD_DATA}") == ""
    until(lambda: "is not mounted" in host.run(["covey", "status"], check=False).stdout, 30, "the mount is not named", pause=1)
    sh(host, mount)
    fleet.wait_status_healthy()
    # The agent does not see the mount go and come back.
    signal = f"systemctl kill --kill-who=main {AGENT} --signal"
    sh(host, f"{signal} STOP; systemctl stop {ETCD}; umount {ETCD_DATA}; systemctl start {ETCD} || true; {mount}; {signal} CONT")
    until(lambda: host.property(ETCD, "ActiveState") == "active", 30, "the member is not started", pause=1)
    fleet.wait_status_healthy()


@under_load
@pytest.mark.qualify("drills-etcd")
def test_the_cluster_gets_connectors_once_it_is_migrated(testbed, adopted):
    fleet = testbed.cluster
    own = f"clientCA: {{mode: files, certificate: {fleet.clients.certificate}, key: {{file: {fleet.clients.key}}}}}"

    def use_own_ca(text):
        return re.sub("clientCA: .*", own, text)

    text = fleet.inventory.read_text()
    fleet.inventory.write_text(use_own_ca(text))
    assert "covey migrate --to covey" in fleet.operate("apply", "--yes", status=3)
    fleet.inventory.write_text(text)
    [certificate] = fleet.directory.glob(".covey/*/client/client.crt")
    fleet.inventory.write_text(use_own_ca(text).replace("/client-ca.", "/peer-ca."))
    fleet.operate("apply", "--dry-run", status=3)
    fleet.inventory.write_text(text)
    migrate(testbed, "covey")
    assert certificate.read_text() == fleet.operator_certificate.read_text()
    # The agents' certificates are not named root, and are no clients.
    plan = fleet.operate("member", "replace", fleet.hosts[0].name, next(one.name for one in fleet.all_hosts if one not in fleet.hosts), "--dry-run")
    assert "do not report their clients" not in plan and "CUTS OFF h" not in plan

    fleet.inventory.write_text(use_own_ca(fleet.inventory.read_text()))
    assert f"CUTS OFF clients that connect to {LOAD_BALANCER}" in fleet.operate("apply", status=3)
    names = json.dumps({host.name: [LOAD_BALANCER] for host in fleet.hosts})
    fleet.inventory.write_text(fleet.inventory.read_text().replace(own, f"{own}\n    leaf: {{extraSANs: {names}}}"))
    plan = fleet.operate("apply", status=3)
    assert "clients that do not trust the first CA" in plan and LOAD_BALANCER not in plan.partition("CUTS OFF")[2]
    fleet.operate("apply", "--yes")
    fleet.wait_status_healthy()
    host = fleet.hosts[0]
    entry = json.loads(host.text("covey", "connect", "shop", host.address, "-o", "json"))
    application = {"shop": {"write": ["/shop/"], "connectors": {host.name: entry["entry"]}}}
    fleet.inventory.write_text(fleet.inventory.read_text().replace("  hosts:\n", f"  applications: {json.dumps(application)}\n  hosts:\n"))
    fleet.operate("apply")
    put = ["env", *map("=".join, entry["variables"].items()), "covey", "ctl", "put", "/shop/a", "1"]
    host.run(put)
    fleet.wait_status_healthy()

    # The adopted unit would go back to the original certificates, and ignore revocations.
    assert "Delete the setting unit" in fleet.operate("migrate", "--to", "etcd", status=3)
    fleet.inventory.write_text(fleet.inventory.read_text().replace(f', unit: "{ETCD}"', ""))
    fleet.operate("apply")
    migrate(testbed, "etcd")
    host.run(put)
    fleet.wait_status_healthy()
