"""Bootstrap, membership changes, releases and migration, with real agents as processes and the operator's real commands."""

import base64
import json
import os
import re
import shutil
import signal
import socket
import urllib.request

import pytest

from harness.addresses import free_ports
from harness.agents import AGENT_METRICS_PORT, Deployment, Process, server_setting, until, write_script

OLDER_ETCD = [pytest.param(kind, marks=pytest.mark.qualify("operations")) for kind in ("etcd34", "etcd351")]
LATER_ETCD = [pytest.param(kind, marks=pytest.mark.qualify(kind)) for kind in ("etcd36", "etcd37")]
NO_TLS = "{clientCA: {mode: none}, peerCA: {mode: none}}"


def etcd_version(env, operator, kind):
    return operator.run(env.commands[kind][0], "--version").stdout.split()[2]


def curl(operator, host, path, body, *options):
    """Returns the command line that posts to a member's JSON gateway."""
    variables = operator.client_variables()
    return [
        "curl", "-s", "--noproxy", "*", "--cacert", variables["ETCDCTL_CACERT"], "--cert", variables["ETCDCTL_CERT"],
        "--key", variables["ETCDCTL_KEY"], "-d", json.dumps(body), *options, "https://%s:%d%s" % (host.address, host.ports["client"], path)]


# Bootstrap


def test_bootstrap_survives_an_agent_crash_and_daily_commands_work(env, directory):
    cluster = Deployment(env, directory, server="{accessLog: writes}", maintenance="{defrag: off}").enroll()
    operator = cluster.operator
    cluster.n2.kill()
    assert "n2" in operator.covey("apply", code=3)
    cluster.n2.start(crash_at="render/intent")
    assert "covey op resume" in operator.covey("apply", code=4)
    cluster.n2.start()
    operator.covey("apply", code=5)
    assert "first write acknowledged by a quorum" in operator.covey("op", "resume")
    assert "Nothing to do" in operator.covey("apply")
    for host in cluster.voters:
        assert 'initial-cluster-state: "existing"' in (host.configuration / "server.yaml").read_text()
    assert "kubeadm.k8s.io/v1beta4" in operator.covey("kubeadm")

    operator.ctl("put", "greeting", "hello")
    until(lambda: "written by certificate root, from 127." in operator.covey("who", "greeting", code=(0, 1)), "the write is not logged")
    assert "The key does not exist." in operator.covey("who", "greetings", code=1)

    for name in ("n2", "n3"):
        operator.covey("member", "move-leader", "--to", name)
        assert operator.status()["leader"] == name
    assert "is already the leader" in operator.covey("member", "move-leader", "--to", "n3")
    operator.covey("member", "move-leader", "--to", "n4", code=2)

    assert "main  HEALTHY  voters 3" in operator.run("covey", "status", cluster.n1.configuration / "cluster.yaml")
    watch = operator.start("status", "--watch")
    watch.wait_for("main  HEALTHY  voters 3 healthy 3")
    watch.send(signal.SIGINT)
    watch.wait(0)

    # An alarm blocks operations, unless it is overridden with a reason.
    members = operator.member_ids()
    alarm = {"action": "ACTIVATE", "memberID": str(members["n1"]), "alarm": "NOSPACE"}
    assert "NOSPACE" in operator.run(*curl(operator, cluster.n1, "/v3/maintenance/alarm", alarm))
    assert "ALARM: NOSPACE on n" in operator.covey("member", "replace", "n2", "n4", "--yes", code=3)
    operator.covey("restart", code=3)
    operator.covey("member", "move-leader", "--override", "ALARM", code=2)
    operator.covey("member", "move-leader", "--override", "MEMBERS", "--reason", "no", code=2)
    operator.covey("member", "move-leader", "--override", "ALARM", "--reason", "it is being dealt with")
    for command in (["op", "show"], ["op", "audit"]):
        assert "--override=ALARM --reason=it is being dealt with" in operator.covey(*command)
    operator.ctl("alarm", "disarm")

    # Servers refuse membership changes until their peer connections are five seconds old.
    add = ["member", "add", "ghost", "--learner", "--peer-urls", "https://%s.9:9" % cluster.subnet]
    until(lambda: operator.ctl(*add, code=(0, 1)).code == 0, "the learner was not added")
    assert "covey apply" in operator.wait_for_status("DEGRADED")["remedies"]
    assert "REMOVES member" in operator.covey("apply", code=3)
    operator.covey("apply", "--yes")
    assert operator.member_ids() == members
    operator.wait_until_healthy()


def test_unfinished_bootstrap_runs_only_the_operators_own_hooks_and_can_be_aborted(env, directory):
    cluster = Deployment(env, directory).enroll()
    operator, ran = cluster.operator, cluster.directory / "ran"
    evidence = cluster.n1.data / "member/evidence"
    evidence.parent.mkdir(parents=True)
    evidence.write_text("data")
    assert "DATA" in operator.covey("apply", "--yes", code=3)
    assert evidence.read_text() == "data" and not any(path.exists() for host in cluster.hosts for path in host.record_files)
    shutil.rmtree(cluster.n1.data)

    # The record keeps the inventory with which the operation began, and that inventory must not choose what runs here.
    operator.before_step("certificates", "echo recorded >> %s; exit 1" % ran)
    operator.covey("apply", code=4)
    first = json.loads(cluster.n1.record().membership)
    assert first["state"] == "pending" and ran.read_text() == "recorded\n"
    operator.before_step("certificates", "echo own >> %s; exit 1" % ran)
    operator.covey("op", "resume", code=4)
    assert ran.read_text() == "recorded\nown\n"
    operator.covey("op", "abort", "--yes")

    binary = write_script(cluster.directory / "planted", 'echo binary >> %s\nexec %s "$@"' % (ran, env.covey))
    operator.configure(server="{artifact: {file: %s, allowUnsigned: true}}" % binary)
    operator.covey("apply", code=4)
    ran.unlink()
    operator.configure(server=None, hooks=None)
    assert "does not specify" in operator.covey("op", "resume", code=3)
    assert not ran.exists()

    # n3 misses the abort, and returns with a membership that has ended.
    cluster.n3.kill()
    operator.covey("op", "abort", "--yes")
    assert cluster.n1.record().membership == "" and not (cluster.n1.configuration / "ledger.json").exists()
    cluster.n3.start()
    with socket.create_server((cluster.n2.address, cluster.n2.ports["client"])):
        assert "n2 cannot listen on port %d" % cluster.n2.ports["client"] in operator.covey("apply", code=3)
    operator.covey("apply")
    operator.wait_until_healthy()
    tokens = {json.loads(host.record().membership)["token"] for host in cluster.voters}
    assert len(tokens) == 1 and first["token"] not in tokens


# Members


def test_inventory_needs_no_edit_after_a_replacement_and_a_member_can_move(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, colleague = cluster.operator, cluster.add_operator("alice")
    members, text = operator.member_ids(), operator.file.read_text()
    refused = operator.covey("member", "replace", "n2", "n4", code=3)
    assert "REMOVES member n2" in refused and "QUARANTINES the data on n2" in refused and "--yes" in refused
    assert operator.member_ids() == members and operator.file.read_text() == text

    operator.covey("member", "replace", "n2", "n4", "--yes")
    operator.wait_until_healthy(["n1", "n3", "n4"])
    assert len(cluster.n2.quarantine()) == 1 and cluster.n2.server_pid() is None
    assert operator.file.read_text() == text
    assert "Nothing to do" in operator.covey("apply")
    for printed in (operator.client_variables()["ETCDCTL_ENDPOINTS"], operator.covey("kubeadm").stdout):
        assert cluster.n4.address + ":" in printed and cluster.n2.address + ":" not in printed

    members = operator.member_ids()
    assert "Nothing to do" in colleague.covey("apply", "--yes") and "n2 is a spare, n4 is a voter" in colleague.covey("status")
    colleague.covey("inventory", "pull")
    assert (colleague.directory / "cluster.yaml.bak").read_text() == text and "unlike in" not in colleague.covey("status")

    old, new = cluster.n3.address, cluster.subnet + ".13"
    operator.edit("address: %s," % old, "address: %s," % new)
    assert "covey host enroll n3" in operator.covey("apply", code=3)
    operator.covey("host", "enroll", "n3", *cluster.remote_shell)
    cluster.n3.address = new
    cluster.n3.start()
    operator.covey("apply", "--soak", "0s")
    operator.wait_until_healthy(["n1", "n3", "n4"])
    listed = operator.ctl("member", "list")
    assert "%s:%d" % (new, cluster.n3.ports["peer"]) in listed and old + ":" not in listed
    assert operator.member_ids() == members and cluster.n3.quarantine() == []

    for host, port in zip((cluster.n1, cluster.n3, cluster.n4), free_ports(3)):
        operator.edit("client: %d," % host.ports["client"], "client: %d," % port)
        host.ports["client"] = port
    assert "CUTS OFF kubeadm" in operator.covey("apply", "--soak", "0s", code=3)
    operator.covey("apply", "--soak", "0s", "--yes")
    operator.covey("env", "--application", "kubeadm", "--yes")
    operator.wait_until_healthy(["n1", "n3", "n4"])
    assert "Nothing to do" in operator.covey("apply")
    operator.expect_keys()


@pytest.mark.qualify("operations")
def test_port_change_that_fails_midway_is_reported_and_can_be_reverted(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, text = cluster.operator, cluster.operator.file.read_text()
    leader = operator.status()["leader"]
    first, second = (host for host in cluster.voters if host.name != leader)
    with socket.create_server((second.address, 0)) as obstacle:
        for host, port in ((first, free_ports(1)[0]), (second, obstacle.getsockname()[1])):
            operator.edit("client: %d," % host.ports["client"], "client: %d," % port)
        operator.covey("apply", "--soak", "0s", code=4)
        operator.covey("op", "abort", "--yes")
        operator.file.write_text(text)
        assert first.name + " does not listen for clients" in operator.covey("status", code=12)
        operator.covey("apply", "--soak", "0s")
    until(lambda: operator.status()["votersHealthy"] == 3, "not all members serve")
    for host in cluster.voters:
        operator.ctl("get", "greeting", host=host)


@pytest.mark.qualify("operations")
def test_client_tls_is_switched_on_and_off(env, directory):
    cluster = Deployment(env, directory, tls="{clientCA: {mode: none}}").bootstrap()
    operator = cluster.operator
    for setting, scheme in ((None, "https:"), ("{clientCA: {mode: none}}", "http:")):
        operator.configure(tls=setting)
        operator.covey("host", "enroll", "n4", *cluster.remote_shell)
        operator.covey("apply", "--soak", "0s", "--yes")
        operator.wait_until_healthy()
        assert operator.client_variables()["ETCDCTL_ENDPOINTS"].startswith(scheme)
        operator.expect_keys()


def test_a_join_shows_the_progress_of_its_snapshot(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator = cluster.operator
    # A sole voter keeps 4 MiB of stored entries. The defragmentation waits until all are stored.
    operator.run(*curl(operator, cluster.n1, "/v3/kv/put#[1-100]", {"key": "YQ==", "value": "A" * 100_000}))
    operator.ctl("defrag")
    cluster.n2.start(variables={"COVEY_FAILPOINTS": "snapshot.receive=delay:2000@1+"})
    join = operator.start("member", "add", "n2", "--accept-even", "--yes")
    join.wait_for("receiving a snapshot: ")
    join.kill()


@pytest.mark.qualify("operations")
def test_replacement_survives_an_agent_crash_and_a_dead_member_is_replaced(env, directory):
    cluster = Deployment(env, directory).bootstrap(n4="unmask+enable+start/acted")
    operator = cluster.operator
    operator.covey("member", "replace", "n2", "n4", "--yes", code=4)
    cluster.n4.start()
    operator.covey("op", "resume", "--soak", "0s", "--yes")
    operator.wait_until_healthy(["n1", "n3", "n4"])

    cluster.n3.kill()
    assert "covey member replace n3 n2" in operator.wait_for_status("AT-RISK")["remedies"]
    assert "REMOVES member n3" in operator.covey("member", "replace", "n3", "n2", code=3)
    operator.covey("member", "replace", "n3", "n2", "--yes")
    operator.wait_until_healthy(["n1", "n2", "n4"])
    operator.expect_keys()
    operator.covey("decommission", "--yes")
    operator.covey("kubeadm", code=(1, 3))


@pytest.mark.parametrize("kind", ["etcd35", *OLDER_ETCD, *LATER_ETCD])
def test_replacement_and_restart_work_with_upstream_etcd(env, directory, kind):
    tls = "{clientCA: {mode: none}}" if kind == "etcd34" else None
    cluster = Deployment(env, directory, server=server_setting(env, kind), tls=tls).bootstrap()
    operator = cluster.operator
    version = etcd_version(env, operator, kind)
    assert version in operator.covey("status")
    objection = {"etcd34": "spec.tls.clientCA: has mode none", "etcd351": "has version 3.5.1, but kubeadm needs 3.5.24"}.get(kind)
    assert (objection or "kubeadm.k8s.io") in operator.covey("kubeadm", code=1 if objection else 0)

    def metrics():
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open("http://%s:%d/metrics" % (cluster.n1.address, AGENT_METRICS_PORT), timeout=20) as response:
            return response.read().decode()
    wanted = ['covey_cluster_health{cluster="main"} 0', 'covey_cluster_tolerance{cluster="main"} 1']
    until(lambda: all(line in metrics() for line in wanted), "the agent does not report a healthy cluster", metrics)

    operator.covey("member", "replace", "n2", "n4", "--yes")
    cluster.n3.kill()
    operator.wait_for_status("AT-RISK")
    operator.covey("member", "replace", "n3", "n2", "--yes")
    operator.covey("member", "move-leader", "--to", "n4")
    operator.covey("restart", "--soak", "0s")
    operator.covey("certs", "renew", "n4")
    operator.wait_until_healthy(["n1", "n2", "n4"])
    operator.expect_keys()


# Releases


def trusting(operator, binary):
    """Returns `spec.server` for a binary that the key `release` must have signed."""
    return '{artifact: {file: %s, keys: {release: "%s"}}}' % (binary, (operator.directory / "release.pub").read_text().split("\n")[0])


def test_signed_release_is_installed_and_audit_logs_are_verified(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, packaged = cluster.operator, cluster.n1.release()
    assert {host.release() for host in cluster.voters} == {packaged} and packaged in operator.covey("status")

    # The same binary with another digest.
    binary = shutil.copy(env.covey, cluster.directory / "covey-next")
    with open(binary, "ab") as file:
        file.write(b"\n")
    for name in ("release", "other"):
        operator.run("covey", "release", "key", name, "--output-dir", ".")
    operator.configure(server=trusting(operator, binary))
    assert "is not signed" in operator.covey("apply", code=3)
    operator.run("covey", "release", "sign", binary, "--key", "other.key")
    operator.run("covey", "release", "verify", binary, "--key", "release.pub", code=1)
    assert "does not match any trusted key (release)" in operator.covey("apply", code=3)
    operator.run("covey", "release", "sign", binary, "--key", "release.key")
    operator.run("covey", "release", "verify", binary, "--key", "release.pub")
    assert {host.release() for host in cluster.voters} == {packaged}

    cluster.n2.start(crash_at="activate/kept")
    operator.wait_until_healthy()
    operator.covey("status", "--detailed-exitcode", code=10)
    assert "covey op resume" in operator.covey("apply", "--soak", "2s", code=4)
    cluster.n2.start()
    until(lambda: operator.status()["votersHealthy"] == 3, "n2 has not rejoined")
    operator.covey("op", "resume", "--soak", "2s")
    upgraded = cluster.n1.release()
    assert upgraded != packaged and {host.release() for host in cluster.voters} == {upgraded}
    assert "Nothing to do" in operator.covey("apply")
    lines = operator.covey("release", "ls").stdout.splitlines()
    assert sum(upgraded in line and "release" in line and line.endswith("runs") for line in lines) == 3
    assert sum(packaged in line for line in lines) >= 3, "the previous release is kept for a rollback"
    operator.expect_keys()

    shown = operator.covey("op", "audit", "--last", "500")
    assert "ARTIFACT: " in shown and "activate" in shown and "operator 127." in shown
    assert operator.covey("op", "audit", "--verify").stdout.count("  intact  ") == 4
    log = min((cluster.n3.state / "audit").glob("audit-*.log"))
    lines = log.read_text().split("\n")
    lines[1] = lines[1].replace("operator", "intruder", 1)
    log.write_text("\n".join(lines))
    assert "n3  BROKEN  record 1 " in operator.covey("op", "audit", "--verify", code=1)
    assert "record 1 " in operator.run("covey", "op", "audit", "--verify", "--dir", log.parent, code=1)


def use_release(cluster, version, prelude):
    """Configures a release that runs a shell command before the binary under test serves."""
    binary = write_script(cluster.directory / version, """case "$*" in
--version) echo "covey %s" ;;
*--check-config) exit 0 ;;
*) %s; exec %s "$@" ;;
esac""" % (version, prelude, cluster.binary))
    cluster.operator.configure(server="{artifact: {file: %s, allowUnsigned: true}}" % binary)


@pytest.mark.qualify("operations")
def test_canary_that_fails_requests_is_rolled_back(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, packaged = cluster.operator, cluster.n1.release()
    # The first follower is the canary.
    operator.covey("member", "move-leader", "--to", "n3")
    use_release(cluster, "9.9.9", "export COVEY_FAILPOINTS=member.propose=error:EIO@1+")
    # curl repeats the request for each number, and does not send what follows the #.
    load = curl(operator, cluster.n1, "/v3/kv/put#[1-1000000]", {"key": "YQ==", "value": "YQ=="}, "-o", "/dev/null", "--rate", "40/s")
    writes = Process(load, cluster.directory / "writes.log", cwd=operator.directory)
    failed = operator.covey("upgrade", "--canary", "5m", code=1)
    writes.kill()
    assert " calls to n1 failed in the last minute, " in failed and "n1 runs its previous release again" in failed
    assert {host.release() for host in cluster.voters} == {packaged}
    operator.ctl("put", "a", "b", host=cluster.n1)
    operator.expect_keys()


@pytest.mark.qualify("operations")
def test_a_rollback_after_a_failed_upgrade_does_not_undo_the_one_before(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    use_release(cluster, "9.9.8", "true")
    cluster.operator.covey("upgrade", "--canary", "0s", "--soak", "0s")
    use_release(cluster, "9.9.9", "exit 1")
    cluster.operator.covey("upgrade", code=1)
    cluster.operator.covey("member", "move-leader")
    assert "nothing to roll back" in cluster.operator.covey("release", "rollback", code=3)


@pytest.mark.qualify("operations")
def test_canary_that_corrupts_data_is_rolled_back(env, directory):
    cluster = Deployment(env, directory)
    operator = cluster.operator
    # In storage format 1, records have no checksums, so the member cannot tell a changed value from a defective release's.
    use_release(cluster, "9.9.8", """file=${2#--config-file=}; member=${file%/etc/covey/*}/var/lib/covey/main/member
[ -e $member ] || { (umask 077; mkdir -p $member); echo '{"format":1}' > $member/covey.json; }""")
    cluster.bootstrap()
    operator.covey("member", "move-leader", "--to", "n3")
    use_release(cluster, "9.9.9", "true")
    upgrade = operator.start("upgrade", "--canary", "5m")
    upgrade.wait_for("n1  healthy; observing it as a canary for 300 s")
    for path in (cluster.n1.data / "member/store").iterdir():
        with open(path, "r+b") as file:
            for match in re.finditer(b"value-0", file.read()):
                os.pwrite(file.fileno(), b"VALUE", match.start())
    upgrade.wait(1)
    assert "data hash mismatch: n1 has " in upgrade.output
    assert "n1 was rolled back to its previous release, but refuses to start because its data differs" in upgrade.output

    operator.configure(server=None)
    operator.follow(re.search(r"covey member rebuild n1.*", upgrade.output)[0])
    operator.wait_until_healthy()
    assert operator.ctl("get", "data/00", host=cluster.n1).stdout == "data/00\nvalue-0\n"


@pytest.mark.qualify("operations")
def test_data_stays_readable_for_the_rollback_target(env, directory):
    cluster = Deployment(env, directory, voters=1)
    operator, marker = cluster.operator, cluster.n1.data / "member/covey.json"
    use_release(cluster, "0.0.9", '[ $1 != util ] || { echo "Error: unknown flag: --data-format"; exit 1; }')
    old = cluster.bootstrap().n1.release()
    operator.configure(server=None)
    operator.covey("upgrade", "--canary", "0s", "--yes")
    # Unlike a real old release, the stand-in has written the newest format.
    assert "cannot read the data on n1" in operator.covey("release", "rollback", "--yes", code=(3, 4))
    assert cluster.n1.release() != old
    operator.covey("op", "abort", code=(0, 1, 3))

    operator.ctl("snapshot", "save", "saved.db")
    operator.covey("restore", "saved.db", "--yes")
    assert json.loads(marker.read_text())["format"] == 2
    operator.covey("release", "rollback", "--yes")
    assert cluster.n1.release() == old
    operator.expect_keys()


# Migration


@pytest.mark.qualify("operations")
def test_a_host_joins_once_it_has_the_members_restrictions(env, directory):
    cluster = Deployment(env, directory).bootstrap()

    def restrict(host):
        (host.configuration / "server.d").mkdir(parents=True, exist_ok=True)
        (host.configuration / "server.d/own.yaml").write_text("host-whitelist: example.org\n")
    for host in cluster.voters:
        restrict(host)
    assert "it lacks host-whitelist" in cluster.operator.covey("member", "replace", "n1", "n4", "--dry-run", code=3).output
    restrict(cluster.n4)
    cluster.operator.covey("member", "replace", "n1", "n4", "--dry-run")


@pytest.mark.qualify("operations")
@pytest.mark.parametrize("kind", ["etcd34", "etcd35"])
def test_a_restriction_that_etcd_would_ignore_is_refused(env, directory, kind):
    cluster = Deployment(env, directory, voters=1, server=server_setting(env, kind)).bootstrap()
    overrides = cluster.n1.configuration / "server.d/own.yaml"
    overrides.parent.mkdir(exist_ok=True)
    overrides.write_text("grpc-keepalive-min-time: 1s\n")
    assert "would not start" in cluster.operator.covey("apply", "--yes", code=(1, 3, 4)).output
    if cluster.operator.covey("restart", "--yes", code=(1, 3, 4)).code == 4:
        cluster.operator.covey("op", "abort", "--yes")
    assert "keepalive" not in (cluster.n1.configuration / "server.yaml").read_text()
    overrides.write_text("peer-cert-allowed-cn: n1\n")
    assert "etcd needs a list" in cluster.operator.covey("apply", "--yes", code=(1, 3, 4)).output
    overrides.write_text("peer-cert-allowed-cn: [n1]\n")
    if kind == "etcd34":
        assert "Upgrade to etcd 3.5.15" in cluster.operator.covey("apply", "--yes", code=(1, 3, 4)).output
    else:
        cluster.operator.covey("apply", "--yes", "--soak", "0s")
        assert "\n  allowed-cn: [n1]" in (cluster.n1.configuration / "server.yaml").read_text()


@pytest.mark.qualify("etcd36")
def test_an_installed_etcd_that_cannot_join_is_not_started(env, directory):
    env.require("etcd36")
    binary = os.path.join(directory, "etcd")
    shutil.copy(env.commands["etcd34"][0], binary)
    operator = Deployment(env, directory, server="{binary: %s, engine: etcd}" % binary).bootstrap().operator
    os.remove(binary)
    shutil.copy(env.commands["etcd36"][0], binary)
    for command in (("member", "replace", "n2", "n4"), ("member", "rebuild", "n2"), ("certs", "rotate-ca", "client")):
        assert "cannot work with the members that run 3.4" in operator.covey(*command, "--yes", code=(3, 4)).output
        assert operator.status()["votersHealthy"] == 3


@pytest.mark.qualify("etcd36")
def test_neither_healing_nor_an_eviction_starts_an_etcd_that_cannot_join(env, directory):
    env.require("etcd36")
    binary = os.path.join(directory, "etcd")
    shutil.copy(env.commands["etcd34"][0], binary)
    cluster = Deployment(env, directory, server="{binary: %s, engine: etcd}" % binary)
    cluster.operator.configure(policy="{quietTime: 1s, autoReplace: on, replaceAfter: 5s}")
    operator = cluster.bootstrap().operator
    servers = cluster.n1.server_pid(), cluster.n3.server_pid()
    os.remove(binary)
    shutil.copy(env.commands["etcd36"][0], binary)
    cluster.n2.kill()
    refusal = "cannot work with the members that run 3.4"
    until(lambda: refusal in str(operator.status()), "the agents give no reason", lambda: str(operator.status()))
    assert refusal in operator.covey("host", "evict", "n2", "--yes", code=(3, 4)).output
    assert (cluster.n1.server_pid(), cluster.n3.server_pid()) == servers and not cluster.n4.server_pid()
    assert operator.status()["votersHealthy"] == 2


@pytest.mark.qualify("operations")
def test_a_restart_completes_an_upgrade_of_etcd_that_a_reboot_has_begun(env, directory):
    binary = os.path.join(directory, "etcd")
    shutil.copy(env.commands["etcd34"][0], binary)
    cluster = Deployment(env, directory, server="{binary: %s, engine: etcd}" % binary).bootstrap()
    os.remove(binary)
    shutil.copy(env.commands["etcd35"][0], binary)
    cluster.n2.start()
    until(lambda: cluster.operator.status()["votersHealthy"] == 3, "the member does not rejoin")
    assert "then run covey restart" in cluster.operator.covey("member", "replace", "n3", "n4", "--yes", code=3)
    cluster.operator.covey("restart", "--yes", "--soak", "0s")
    assert "3.4." not in cluster.operator.ctl("endpoint", "status").stdout


def put_values(host, count, size):
    value = base64.b64encode(b"x" * size).decode()
    for batch in range(count // 100):
        keys = [base64.b64encode(b"data/%d/%d" % (batch, number)).decode() for number in range(100)]
        body = json.dumps({"success": [{"requestPut": {"key": key, "value": value}} for key in keys]}).encode()
        urllib.request.urlopen("http://%s:%d/v3/kv/txn" % (host.address, host.ports["client"]), body, timeout=60).close()


@pytest.mark.qualify("operations")
def test_a_migration_that_could_exceed_the_quota_is_refused(env, directory):
    cluster = Deployment(env, directory, voters=1, tls=NO_TLS, server=server_setting(env, "etcd35"))
    operator = cluster.bootstrap().operator
    # Each of these values takes two pages in Covey's store.
    put_values(cluster.n1, 8300, size=4200)
    for option in ("--dry-run", "--yes"):
        advice = re.search(r"raise spec.storage.quota to (\w+)", operator.covey("migrate", "--to", "covey", option, code=3).output)
    operator.configure(storage="{maxFsyncP99: 1s, quota: %s}" % advice[1])
    operator.covey("migrate", "--to", "covey", "--yes", "--soak", "0s")
    operator.ctl("put", "still", "writable")
    operator.configure(storage="{maxFsyncP99: 1s, quota: 100MiB}")
    operator.covey("apply", "--yes", "--soak", "0s")
    assert "QUOTA" in operator.covey("migrate", "--to", "etcd", "--yes", code=3).output


@pytest.mark.qualify("operations")
def test_a_migrated_member_that_refuses_a_client_is_reverted(env, directory):
    cluster = Deployment(env, directory, server=server_setting(env, "etcd35")).bootstrap()
    operator = cluster.operator
    # Only etcd takes a CA's own certificate for an identity.
    client = cluster.n1.intermediate("client")
    assert all(host.accepts("client", client) for host in cluster.voters)

    def migrated():
        return [host for host in cluster.voters if (host.data / "member/covey.json").exists()]
    migration = operator.start("migrate", "--to", "covey", "--yes", "--soak", "10m")
    migration.wait_for("[ok ] 1/")
    # An interruption does not end the member's probation.
    migration.kill()
    migration = operator.start("op", "resume", "--yes")
    assert not migrated()[0].accepts("client", client)
    migration.wait(1)
    assert "has refused clients that etcd may accept: certificate's extended key usage" in migration.output
    assert not migrated() and all(host.accepts("client", client) for host in cluster.voters)
    operator.wait_until_healthy()
    assert "Nothing to do" in operator.covey("apply")

    migration = operator.start("migrate", "--to", "covey", "--yes", "--soak", "3s", "--override", "CERT", "--reason", "a stray client")
    migration.wait_for("[ok ] 1/")
    assert not migrated()[0].accepts("client", client)
    migration.wait(0)
    operator.expect_keys()


@pytest.mark.qualify("etcd36")
@pytest.mark.parametrize("voters, installed, refusal", [
    (1, "etcd34", "A downgrade to 3.4 is not possible"), (3, "etcd36", "cannot work with the members that run 3.4")])
def test_no_way_back_starts_an_etcd_that_cannot_run_the_cluster(env, directory, voters, installed, refusal):
    env.require("etcd36")
    binary = os.path.join(directory, "etcd")
    shutil.copy(env.commands["etcd34"][0], binary)
    cluster = Deployment(env, directory, voters=voters, server="{binary: %s, engine: etcd}" % binary).bootstrap()
    operator = cluster.operator
    os.remove(binary)
    shutil.copy(env.commands[installed][0], binary)
    migration = operator.start("migrate", "--to", "covey", "--yes", "--soak", "10m")
    migration.wait_for("[ok ] 1/")
    servers = cluster.server_pids()
    for host in cluster.voters:
        host.accepts("client", cluster.n1.intermediate("client"))
    migration.wait(4)
    assert "is not reverted" in migration.output and refusal in migration.output
    # A member that is silent for a while has as much to lose.
    paused = cluster.n1.server_pid() if voters == 1 else None
    if paused:
        os.kill(paused, signal.SIGSTOP)
    assert refusal in operator.covey("op", "abort", "--yes", code=1)
    if paused:
        os.kill(paused, signal.SIGCONT)
        until(lambda: operator.status()["votersHealthy"] == 1, "the member does not serve again")
    assert refusal in operator.covey("migrate", "--to", "etcd", "--yes", code=3)
    assert cluster.server_pids() == servers
    operator.covey("migrate", "--to", "covey", "--yes", "--soak", "0s")
    operator.wait_until_healthy([host.name for host in cluster.voters])
    operator.expect_keys()


@pytest.mark.qualify("operations")
@pytest.mark.parametrize("engine", ["covey", "etcd"])
def test_a_store_that_has_grown_during_a_migration_needs_a_larger_quota(env, directory, engine):
    cluster = Deployment(env, directory, tls=NO_TLS, server=server_setting(env, "etcd35"))
    operator = cluster.bootstrap().operator
    migration = operator.start("migrate", "--to", "covey", "--yes", "--soak", "10m")
    migration.wait_for("[ok ] 1/")
    migration.kill()
    put_values(cluster.n1, 9000, size=4000)
    paused = next(host for host in cluster.voters if (host.data / "member/covey.json").exists()).server_pid()
    os.kill(paused, signal.SIGSTOP)
    assert "QUOTA" in operator.covey("op", "abort", "--yes", code=1)
    os.kill(paused, signal.SIGCONT)
    until(lambda: operator.status()["votersHealthy"] == 3, "the member does not serve again")
    advice = re.search(r"raise spec.storage.quota to (\w+)", operator.covey("migrate", "--to", engine, "--yes", code=3).output)
    operator.configure(storage="{maxFsyncP99: 1s, quota: %s}" % advice[1])
    operator.covey("migrate", "--to", engine, "--yes", "--soak", "0s")
    operator.ctl("put", "still", "writable")
    operator.wait_until_healthy()
    assert "Nothing to do" in operator.covey("apply")


@pytest.mark.qualify("operations")
def test_no_member_is_stopped_for_a_server_that_would_refuse_its_overrides(env, directory):
    cluster = Deployment(env, directory, server=server_setting(env, "etcd35")).bootstrap()
    operator, servers = cluster.operator, cluster.server_pids()
    overrides = cluster.n2.root / "etc/covey/main/server.d/own.yaml"
    overrides.parent.mkdir(exist_ok=True)
    for setting in ("proxy: readonly", "discovery-srv: example.org", "grpc-keepalive-min-time: 1s"):
        overrides.write_text(setting + "\n")
        assert setting.split(":")[0] in operator.covey("migrate", "--to", "covey", "--yes", code=3)
    assert "grpc-keepalive-min-time" in operator.covey("member", "rebuild", "n2", "--yes", code=3)
    assert cluster.server_pids() == servers


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["etcd35", *LATER_ETCD])
def test_etcd_migrates_to_covey_and_back_although_an_agent_crashes(env, directory, kind):
    """Runs without TLS, like most small clusters."""
    cluster = Deployment(env, directory, tls=NO_TLS, server=server_setting(env, kind))
    operator = cluster.bootstrap(n2="change-engine/acted").operator
    version = etcd_version(env, operator, kind)

    def engines():
        return ["covey" if (host.data / "member/covey.json").exists() else "etcd" for host in cluster.voters]
    shown = operator.covey("migrate", "--to", "covey", "--dry-run")
    assert "etcd " + version in shown and "Afterwards, to revert: covey migrate --to etcd" in shown
    operator.covey("migrate", code=2)
    assert engines() == ["etcd"] * 3

    # Followers are migrated first.
    operator.covey("member", "move-leader", "--to", "n1")
    assert "covey op resume" in operator.covey("migrate", "--to", "covey", "--soak", "0s", code=4)
    assert set(engines()) == {"covey", "etcd"}
    cluster.n2.start()
    operator.covey("op", "resume", "--soak", "0s")
    assert engines() == ["covey"] * 3
    assert "engine: etcd}" in operator.file.read_text() and "the engine is covey" in operator.covey("status")
    assert "Nothing to do" in operator.covey("apply") and "Nothing to do" in operator.covey("migrate", "--to", "covey")
    operator.expect_keys()
    operator.ctl("put", "greeting", "from Covey")

    operator.covey("migrate", "--to", "etcd", "--soak", "0s")
    assert engines() == ["etcd"] * 3
    assert operator.ctl("get", "greeting").stdout == "greeting\nfrom Covey\n"
    operator.expect_keys()
    operator.wait_until_healthy()
    status = operator.covey("status")
    assert version in status and "- traffic is not encrypted" in status and " http://127." in status
    operator.covey("certs", "verify", code=3)
    operator.covey("certs", "rotate-ca", "peer", code=3)
    operator.covey("release", "rollback", code=3)


# Changes without an operator


def place(cluster, hosts, text=None):
    """Puts the operator's inventory on hosts, as configuration management would."""
    for host in hosts:
        path = host.root / "etc/covey/inventory.yaml"
        path.with_suffix(".new").write_text(text or cluster.operator.file.read_text())
        path.with_suffix(".new").replace(path)


def wait_until_in_effect(hosts, generation):
    for host in hosts:
        host.agent.wait_for("inventory.yaml: in effect, generation %d" % generation)


def test_hosts_create_and_update_a_cluster_from_their_inventory_files(env, directory):
    cluster = Deployment(env, directory)
    operator, n1, n2, n3 = cluster.operator, *cluster.voters
    operator.edit("name: main", "name: main, generation: 1")
    cluster.enroll(n1="render/intent")
    operator.covey("certs", "distribute-cas")
    place(cluster, [n1, n2, cluster.n4])
    n1.agent.wait_for("n3 has no inventory file")
    place(cluster, [n3])
    # The coordinator crashes during the bootstrap.
    until(lambda: n1.agent.popen.poll() is not None, "the agent on n1 has not crashed", lambda: n1.agent.output)
    n1.start()
    wait_until_in_effect(cluster.voters, 1)
    operator.wait_until_healthy()
    operator.put_keys()
    assert "Nothing to do" in operator.covey("apply")

    # Nothing changes while the files differ, while one is invalid, or while the cluster is paused.
    before = cluster.server_pids()
    operator.edit("generation: 1", "generation: 2")
    operator.edit("64MiB", "96MiB")
    place(cluster, [n1, n3, cluster.n4])
    n1.agent.wait_for("waiting: inventory mismatch on n2")
    until(lambda: "waiting: inventory mismatch on n2" in operator.covey("status"), "the status does not show the mismatch")
    place(cluster, [n2], operator.file.read_text().replace("quota:", "qouta:"))
    n1.agent.wait_for("invalid inventory on n2: ")
    assert "FAIL inventory.file n2: " in operator.covey("doctor", code=range(1, 15))
    operator.covey("op", "pause", "--reason", "maintenance window")
    place(cluster, [n2])
    n1.agent.wait_for("maintenance window")
    assert cluster.server_pids() == before

    operator.covey("op", "unpause")
    wait_until_in_effect(cluster.voters, 2)
    operator.wait_until_healthy()
    assert all(pid != before[name] for name, pid in cluster.server_pids().items())
    assert all("quota-backend-bytes: 100663296" in (host.configuration / "server.yaml").read_text() for host in cluster.voters)
    assert "agent:n1" in operator.covey("op", "show")

    # A change with losses waits for an operator.
    members = operator.member_ids()
    text = operator.file.read_text().replace("generation: 2", "generation: 3").replace("n3: {", "n3: {role: spare, ")
    place(cluster, cluster.hosts, text.replace("quietTime: 1s", "quietTime: 1s, evenVoters: true"))
    until(lambda: re.search("waiting for an operator: .*n3.*covey apply", n1.agent.output), "n1 does not wait", lambda: n1.agent.output)
    assert operator.member_ids() == members
    operator.expect_keys()


@pytest.mark.qualify("operations")
def test_hosts_grow_a_cluster_from_one_member_although_an_agent_crashes(env, directory):
    cluster = Deployment(env, directory, voters=1)
    operator, n3 = cluster.operator, cluster.n3
    operator.edit("name: main", "name: main, generation: 1")
    cluster.enroll(n3="unmask+enable+start/acted")
    operator.covey("certs", "distribute-cas")
    place(cluster, cluster.hosts)
    wait_until_in_effect([cluster.n1], 1)
    operator.put_keys()

    operator.edit("generation: 1", "generation: 2")
    for host in (cluster.n2, n3):
        operator.edit(host.inventory_entry + ", role: spare", host.inventory_entry)
    place(cluster, cluster.hosts)
    until(lambda: n3.agent.popen.poll() is not None, "the agent on n3 has not crashed", lambda: cluster.n1.agent.output)
    n3.start()
    wait_until_in_effect(cluster.hosts[:3], 2)
    operator.wait_until_healthy()
    operator.expect_keys()
