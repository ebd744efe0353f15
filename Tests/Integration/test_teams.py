"""What teams do over the years, with real agents: kits, departures, discarded hosts, rehearsals, pipelines and upgrades (ADR 50)."""

import base64
import copy
import hashlib
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import ssl
import subprocess

import pytest

from harness.addresses import free_ports
from harness.agents import (
    AGE_IDENTITY, AGE_RECIPIENT, AGENT_PORT, OTHER_RECIPIENT, Credentials, Deployment, Host, Machine, is_published, message, openssl,
    server_setting, until, write_script)

pytestmark = pytest.mark.qualify("teams")
EMPTY_SETTINGS_FRAME = bytes.fromhex("000000040000000000")


def import_kit(cluster, machine):
    (machine.directory / "key.txt").touch(0o600)
    (machine.directory / "key.txt").write_text(AGE_IDENTITY)
    return machine.covey("kit", "import", cluster.operator.directory / "main-recovery-kit.age", "-i", "key.txt")


def test_the_newest_kit_has_the_usual_name_and_shows_its_fingerprint(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, laptop = cluster.operator, Machine(env.covey, cluster.directory / "laptop")
    first = (operator.directory / "main-recovery-kit.age").read_bytes()
    operator.covey("certs", "rotate-ca", "agent", "--yes")
    fingerprint = re.search(r"sha256:\w{64}", operator.covey("kit", "export", "--to", AGE_RECIPIENT).output)[0]
    assert (operator.directory / "main-recovery-kit.old-1.age").read_bytes() == first
    assert fingerprint in import_kit(cluster, laptop) and fingerprint not in cluster.first_apply
    laptop.wait_until_healthy(["n1"])
    assert ("kit key", AGE_RECIPIENT) in access(laptop)
    operator.covey("certs", "rotate-ca", "agent", "--compromised", "--yes")
    assert "is exposed" in operator.covey("kit", "export", "--to", AGE_RECIPIENT, code=3)


def test_a_host_that_is_deleted_from_the_inventory_loses_its_access(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, discarded = cluster.operator, cluster.n4
    operator.covey("certs", "distribute-cas")
    discarded.kill()
    root = discarded.intermediate("client").issue(cluster.directory / "root", "/CN=root")
    assert cluster.n1.accepts("client", root)

    operator.edit("    n4: {%s, role: spare}\n" % discarded.inventory_entry, "")
    assert "n4 is not in the inventory, but its certificates are valid" in operator.covey("status")
    assert "its certificates were revoked" in operator.covey("apply")
    until(lambda: not any(host.accepts("client", root) for host in cluster.voters), "a member accepts the discarded host")
    operator.edit("    n3: {", "    n4: {%s, role: spare}\n    n3: {" % discarded.inventory_entry)
    operator.covey("apply", "--yes")
    assert not cluster.n1.accepts("agent", discarded.credentials("agent"))
    operator.covey("host", "evict", "n4", "--yes")


def test_a_spare_whose_name_passes_to_another_machine_loses_its_access(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator = cluster.operator
    operator.covey("certs", "distribute-cas")
    cluster.n4.kill()
    root = cluster.n4.intermediate("client").issue(cluster.directory / "root", "/CN=root")
    shutil.rmtree(cluster.n4.root)
    assert cluster.n1.accepts("client", root)

    operator.covey("host", "enroll", "n4", *cluster.remote_shell)
    cluster.n4.start()
    operator.covey("apply")
    until(lambda: not any(host.accepts("client", root) for host in cluster.voters), "a member accepts the discarded machine")


def test_a_machine_loses_its_access_when_its_host_moves_to_a_copy_of_its_disk(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, pipeline = cluster.operator, cluster.add_operator("ci")
    left_behind = []
    for number, host in enumerate([cluster.n3, cluster.n4]):
        host.kill()
        root = host.intermediate("client").issue(cluster.directory / ("root-" + host.name), "/CN=root")
        peer = host.intermediate("peer").issue(cluster.directory / ("peer-" + host.name), "/CN=" + host.name, ["IP:" + host.address])
        left_behind += [("client", root, None), ("peer", peer, copy.copy(host))]
        old, host.address = host.address, "%s.%d" % (cluster.subnet, 30 + number)
        operator.edit(old + ",", host.address + ",")
    assert all(cluster.n1.accepts(*attempt) for attempt in left_behind)

    operator.covey("host", "enroll", "n3", "n4", *cluster.remote_shell)
    cluster.n3.start()
    cluster.n4.start()
    shutil.copy(operator.file, pipeline.file)
    assert "Ask a full operator" in pipeline.covey("apply", "--save-plan", "plan.json", code=3)
    # The plan names the clients that have used the certificates above.
    operator.covey("apply", "--soak", "0s", "--yes")
    until(lambda: not any(host.accepts(*attempt) for host in cluster.voters for attempt in left_behind), "a former machine is accepted")
    operator.wait_until_healthy()
    # The spare has new intermediate CAs.
    pipeline.covey("member", "replace", "n1", "n4", "--yes")
    operator.expect_keys()


def test_any_operator_revokes_the_agent_of_a_spare_that_was_reinstalled(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    bob = cluster.add_operator("bob")
    cluster.n4.kill()
    old = Credentials.at(cluster.n4.root.rename(cluster.directory / "discarded") / "etc/covey/agent/agent")
    cluster.operator.covey("host", "enroll", "n4", *cluster.remote_shell)
    cluster.n4.start()
    assert cluster.n1.accepts("agent", old) and cluster.n1.accepts("agent", cluster.n4.credentials("agent"))
    bob.covey("apply")
    until(lambda: not cluster.n1.accepts("agent", old), "the discarded machine is still accepted")


def reinstall(cluster, host):
    """Returns a certificate for root that the host's former disk has issued."""
    root = host.intermediate("client").issue(cluster.directory / (host.name + "-root"), "/CN=root")
    host.kill()
    shutil.rmtree(host.root)
    return root


def test_a_cluster_that_is_created_again_does_not_trust_its_former_machines(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    cluster.operator.covey("certs", "distribute-cas")
    control = cluster.n4.intermediate("client").issue(cluster.directory / "control", "/CN=root")
    cluster.operator.covey("decommission", "--yes")
    former = [reinstall(cluster, host) for host in (cluster.n1, cluster.n2)]
    cluster.operator.covey("host", "enroll", "n1", "n2", *cluster.remote_shell)
    for host in (cluster.n1, cluster.n2):
        host.start()
    cluster.operator.covey("apply", "--yes", "--soak", "0s")
    assert [cluster.n1.accepts("client", root) for root in former + [control]] == [False, False, True]


def test_a_voter_that_is_reinstalled_around_its_data_loses_its_former_certificates(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    host = cluster.n2
    former = host.intermediate("client").issue(cluster.directory / "root", "/CN=root")
    host.kill()
    shutil.rmtree(host.root / "etc/covey")
    cluster.operator.covey("host", "enroll", "n2", *cluster.remote_shell)
    host.start()
    until(lambda: "restarted" in cluster.operator.covey("status", code=(0, 11, 12, 13, 14)), "the server does not fail without its files")
    cluster.operator.covey("apply", "--yes", "--soak", "0s")
    cluster.operator.wait_until_healthy()
    until(lambda: not any(voter.accepts("client", former) for voter in cluster.voters), "the former disk is still accepted")


def test_an_agent_whose_enrollment_could_not_be_recorded_is_reported_and_then_listed(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    bob = cluster.add_operator("bob")
    cluster.n1.kill()
    cluster.operator.covey("host", "enroll", "n4", *cluster.remote_shell)
    for host in (cluster.n1, cluster.n4):
        host.start()
    assert not cluster.n1.accepts("agent", cluster.n4.credentials("agent"))
    until(lambda: [finding["code"] for finding in bob.status()["findings"]] == ["agent.unlisted"], "the agent is not reported")
    bob.covey("apply")
    assert cluster.n1.accepts("agent", cluster.n4.credentials("agent"))
    assert "Nothing to do" in bob.covey("apply")


# Former operators


@pytest.mark.parametrize("is_cluster_running", [True, False])
def test_a_host_that_is_enrolled_but_not_applied_yet_refuses_former_operators(env, directory, is_cluster_running):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, eve, bob = cluster.operator, cluster.add_operator("eve"), cluster.add_operator("bob")
    operator.covey("operator", "revoke", "eve")
    new = Host(env.covey, cluster.directory, "n5", cluster.subnet + ".5", free_ports(3))
    new.record = cluster.n1.record
    operator.edit("    n1: {", "    n5: {%s, role: spare}\n    n1: {" % new.inventory_entry)
    if not is_cluster_running:
        cluster.n1.kill()
    operator.covey("host", "enroll", "n5", *cluster.remote_shell)
    new.start()
    assert new.accepts("agent", key_of(bob)) and not new.accepts("agent", key_of(eve))

    if is_cluster_running:
        # This file does not list the new host.
        eve.file.rename(operator.file)
        operator.covey("operator", "revoke", "bob")
        until(lambda: not new.accepts("agent", key_of(bob)), "the new host does not learn of a later revocation")


def test_a_departure_names_the_enrolled_hosts_that_no_rotation_reaches(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, main = cluster.operator, cluster.operator.file.read_text()
    cluster.add_operator("eve", "--full")
    new = Host(env.covey, cluster.directory, "n5", cluster.subnet + ".5", free_ports(3))
    operator.edit("    n1: {", "    n5: {%s, role: spare}\n    n1: {" % new.inventory_entry)
    operator.covey("host", "enroll", "n5", *cluster.remote_shell)
    operator.file.write_text(main)
    assert "Reinstall or switch off n5." in operator.covey("operator", "revoke", "eve", "--yes", code=4)
    keys = ca_keys(operator)
    assert "revoked already" in operator.covey("operator", "revoke", "eve", "--yes", code=4) and ca_keys(operator) == keys


def test_a_revocation_ends_the_connections_that_etcd_has(env, directory):
    cluster = Deployment(env, directory, server=server_setting(env, "etcd35")).bootstrap()
    operator = cluster.operator
    for name in ("eve", "bob"):
        cluster.add_operator(name)
    before = cluster.server_pids()
    operator.covey("operator", "revoke", "eve")
    assert all(cluster.server_pids()[name] != pid for name, pid in before.items())
    operator.covey("op", "pause", "--reason", "no restarts")
    assert "STILL HAS any connection" in operator.covey("operator", "revoke", "bob", code=1)
    operator.covey("op", "unpause")
    assert "n1 still serves any connections" in " ".join(operator.wait_for_status("DEGRADED")["reasons"])
    operator.covey("apply", "--yes", "--soak=0s")
    operator.wait_until_healthy()


def test_the_certificates_that_a_rotation_supersedes_ask_for_no_further_restart_of_etcd(env, directory):
    cluster = Deployment(env, directory, voters=1, server=server_setting(env, "etcd35")).bootstrap()
    cluster.add_operator("ci")
    cluster.operator.covey("certs", "rotate-ca", "client", "--yes", "--waive=n1", "--waive=ci")
    assert "still serves any connections" not in str(cluster.operator.status()["reasons"])


def test_a_revocation_includes_the_certificates_from_clusters_that_share_the_client_ca(env, directory):
    main = Deployment(env, directory, voters=1).bootstrap()
    events = main.beside("events", 1, tls=main.share_client_ca()).bootstrap()
    for cluster, output in ((main, "of-main"), (events, "of-events")):
        cluster.operator.covey("certs", "issue", "shop", "--output-dir", output)
    foreign = Credentials.at(main.operator.directory / "of-events/client")
    assert main.n1.accepts("client", foreign)
    main.operator.covey("certs", "revoke", "shop", "--yes")
    until(lambda: not main.n1.accepts("client", foreign), "the certificate from the other cluster is still accepted")
    assert events.n1.accepts("client", foreign)

    alice = main.add_operator("alice").client_credentials()
    assert events.n1.accepts("client", alice)
    events.operator.covey("operator", "revoke", "alice")
    until(lambda: not events.n1.accepts("client", alice), "an operator of only the other cluster is still accepted")


def test_a_revocation_includes_what_a_colleague_has_issued_in_a_cluster_that_shares_the_client_ca(env, directory):
    main = Deployment(env, directory, voters=1).bootstrap()
    events = main.beside("events", 1, tls=main.share_client_ca()).bootstrap()
    colleague = Machine(env.covey, main.directory / "colleague", "events.yaml")
    shutil.copy(events.operator.file, colleague.file)
    shutil.copytree(main.operator.state, colleague.state)
    main.operator.covey("certs", "issue", "shop")
    assert (main.operator.directory / "shop/.gitignore").read_text() == "*\n"
    colleague.covey("certs", "issue", "shop")
    foreign = Credentials.at(colleague.directory / "shop/client")

    events.n1.kill()
    assert "may be MISSED" in main.operator.covey("certs", "revoke", "shop", "--yes", code=1)
    until(lambda: not main.n1.accepts("client", Credentials.at(main.operator.directory / "shop/client")), "nothing was revoked")
    assert main.n1.accepts("client", foreign)
    events.n1.start()
    main.operator.covey("certs", "revoke", "shop", "--yes")
    until(lambda: not main.n1.accepts("client", foreign), "the colleague's certificate is still accepted")


def test_a_revocation_that_fails_leaves_nothing_pending(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    cluster.add_operator("bob", "--full")
    for host in cluster.hosts:
        host.kill()
    cluster.operator.covey("operator", "revoke", "bob", "--yes", code=3)
    cluster.n1.start()
    cluster.operator.covey("op", "pause", "--reason", "test")
    assert access(cluster.operator)["operator", "bob"]["state"] == "active"


def test_a_grant_that_was_refused_is_not_listed_later(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, request = cluster.operator, cluster.directory / "request"
    request.write_text(cluster.machine("bob").covey("operator", "request", "bob").stdout)
    for host in cluster.hosts:
        host.kill()
    operator.covey("operator", "add", request, "--full", code=3)
    cluster.n1.start()
    operator.covey("op", "pause", "--reason", "test")
    assert ("operator", "bob") not in access(operator)


def key_of(machine):
    return Credentials.at(machine.state / "main/operator/agent")


def expired_key(cluster):
    return key_of(cluster.add_operator("bob")).reissue(Credentials.at(cluster.operator.state / "main/pki/agent-ca"), days_ago=40)


def revoked_key(cluster):
    key = key_of(cluster.add_operator("bob"))
    cluster.operator.covey("operator", "revoke", "bob", "--yes")
    return key


def http2_connection(host, port, credentials):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(credentials.certificate, credentials.key)
    context.set_alpn_protocols(["h2"])
    stream = context.wrap_socket(socket.create_connection((host.address, port), 20))
    stream.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + EMPTY_SETTINGS_FRAME)
    return stream


def is_open(stream):
    """Whether the server acknowledges a frame."""
    try:
        stream.sendall(EMPTY_SETTINGS_FRAME)
        return bool(stream.recv(4096))
    except (ssl.SSLError, ConnectionError):
        return False


def test_an_operators_connections_end_with_the_grant_but_an_applications_do_not(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    host, operator = cluster.n1, cluster.operator
    operator.covey("certs", "issue", "shop", "--lifetime", "45s")
    application = http2_connection(host, host.ports["client"], Credentials.at(operator.directory / "shop/client"))
    bob = cluster.add_operator("bob", "--lifetime", "45s")
    streams = [http2_connection(host, AGENT_PORT, key_of(bob)), http2_connection(host, host.ports["client"], bob.client_credentials())]
    assert all(map(is_open, streams))
    until(lambda: [is_open(stream) for stream in [application, *streams]] == [True, False, False], "the wrong connections are open")
    assert access(operator)["operator", "bob"]["state"] == "expired" and is_open(application)


def test_a_revocation_does_not_end_a_colleagues_restore(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, bob = cluster.operator, cluster.add_operator("bob", "--full")
    cluster.add_operator("carol")
    operator.covey("certs", "issue", "shop")
    operator.ctl("snapshot", "save", "saved.db", host=cluster.n1)
    operator.before_step("timeline", "kill -9 $PPID")
    operator.covey("restore", "saved.db", "--yes", code=-9)

    bob.covey("certs", "revoke", "shop", "--yes", code=5)
    bob.covey("operator", "revoke", "carol", code=5)
    bob.covey("host", "evict", "n4", "--yes", code=5)
    assert cluster.n1.record().operation.state == "open"

    bob.covey("op", "abort")
    assert not cluster.n1.record().revoked
    assert len(list(cluster.n1.root.rglob("data.mdb"))) == 1 and not any(cluster.n1.root.rglob(".received-*"))


def test_resuming_a_colleagues_restore_of_a_serving_cluster_needs_confirmation(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, bob = cluster.operator, cluster.add_operator("bob")
    operator.ctl("snapshot", "save", "saved.db", host=cluster.n1)
    operator.before_step("fence", "kill -9 $PPID")
    operator.covey("restore", "saved.db", "--yes", code=-9)
    assert "REPLACES the data" in bob.covey("op", "resume", code=3)
    bob.covey("op", "resume", "--yes")


def test_an_operator_who_cannot_verify_the_record_does_not_continue_from_an_older_one(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    colleague = cluster.add_operator("carol")
    colleague.covey("op", "pause", "--reason", "test")
    colleague.covey("op", "unpause")
    key = revoked_key(cluster)
    cluster.operator.covey("certs", "rotate-ca", "agent", "--yes", code=4)
    before = cluster.n1.record()

    assert "cannot be verified" in colleague.covey("op", "pause", "--reason", "test", code=3)
    assert cluster.n1.record() == before and not cluster.n1.accepts("agent", key)
    cluster.operator.covey("op", "pause", "--reason", "test")


def plant_record(hosts, key):
    """Gives the hosts a newer record that pauses the cluster and revokes nobody, and returns it."""
    record = hosts[0].record()
    record.ballot.epoch += 1
    record.pause_reason = "planted"
    del record.revoked[:]
    signed = key.sign(record)
    for host in hosts:
        host.kill()
        for path in host.record_files:
            path.write_bytes(signed.SerializeToString())
        host.start()
    return signed


@pytest.mark.parametrize("former_key", [expired_key, revoked_key])
def test_one_host_with_a_former_operators_key_decides_nothing(env, directory, former_key):
    cluster = Deployment(env, directory).bootstrap()
    pipeline = cluster.add_operator("pipeline")
    forged = plant_record([cluster.n3], former_key(cluster))
    revoked = {certificate.serial for certificate in cluster.n1.record().revoked}
    assert not cluster.n1.agent_accepts(cluster.n3.credentials("agent"), "Accept", forged)

    def is_reported(machine):
        return ("record.invalid", "n3") in {(finding["code"], finding["host"]) for finding in machine.status()["findings"]}

    until(lambda: is_reported(cluster.operator), "the forged record is not reported")
    assert not (pipeline.state / "main/record").exists() and is_reported(pipeline)
    until(lambda: pipeline.status()["votersHealthy"] == 3, "the members do not serve")
    pipeline.covey("host", "evict", "n3", "--yes")
    for host in (cluster.n1, cluster.n2, cluster.n4):
        assert host.record().pause_reason == "" and revoked <= {certificate.serial for certificate in host.record().revoked}


def test_a_record_outlives_the_certificate_of_its_signer(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    plant_record([cluster.n1, cluster.n2], expired_key(cluster))
    assert "paused: planted" in cluster.operator.covey("restart", "--yes", code=5)
    until(lambda: cluster.n3.record().pause_reason and cluster.n4.record().pause_reason, "the other hosts do not catch up")
    cluster.operator.covey("op", "unpause")


# Rehearsals


class Rehearsal:
    """A production cluster with backups, and other hosts of the same names, which the inventory of `machine` lists."""

    def __init__(self, env, directory, from_kit=True, **settings):
        self.target = pathlib.Path(directory, "target")
        self.target.mkdir()
        backup = "{targets: {near: %s}, encryptTo: [%s]}" % (self.target, AGE_RECIPIENT)
        self.production = Deployment(env, directory + "/production", backup=backup, **settings).bootstrap()
        operator = self.production.operator
        until(lambda: operator.covey("backup", "now", "--timeout", "2m", code=(0, 1, 3)).code == 0, "no backup was taken")

        self.machine = Machine(env.covey, directory + "/laptop", "new.yaml")
        import_kit(self.production, self.machine)
        self.command = ["restore", "-i", self.machine.directory / "key.txt"]
        if not from_kit:
            self.machine = Machine(env.covey, operator.directory, "new.yaml")
        self.copy = Deployment(env, directory + "/copy", self.machine, self.production.n1.record().uid, backup=backup, **settings)

    def restore(self, *options):
        restore = self.machine.start(*self.command, *options, "--yes", *self.copy.remote_shell)
        for host in self.copy.hosts:
            restore.wait_for(host.name + "  enrolled")
            host.start()
        restore.wait(0)
        return restore.output

    def production_state(self):
        return self.production.server_pids(), [(host.record(), (host.state / "promise").read_bytes()) for host in self.production.hosts]


@pytest.mark.parametrize("from_kit", [True, False])
def test_a_rehearsal_creates_a_clone_and_leaves_production_alone(env, directory, from_kit):
    rehearsal = Rehearsal(env, directory, from_kit)
    production, machine, before = rehearsal.production, rehearsal.machine, rehearsal.production_state()
    clone = Machine(env.covey, machine.directory, "new-clone.yaml")
    assert "is not dead" in machine.covey(*rehearsal.command, "--successor", "--yes", code=3)
    assert "CLONE" in machine.covey(*rehearsal.command, "--dry-run")
    assert "CLONE" in machine.covey(*rehearsal.command, code=3)
    assert not clone.file.exists()
    assert production.subnet + "." not in machine.covey("env", code=0 if from_kit else 3).stdout
    if not from_kit:
        assert "does not list" in machine.covey(*rehearsal.command, "--prefix", "data/", "--overwrite", code=3)

    rehearsal.restore()
    clone.wait_until_healthy()
    clone.expect_keys()
    assert rehearsal.copy.n1.record().uid != production.n1.record().uid and "backup:" not in clone.file.read_text()
    assert not production.n1.accepts("client", clone.client_credentials())
    assert not rehearsal.copy.n1.accepts("client", production.operator.client_credentials())

    request = machine.directory / "dev.request"
    request.write_text(clone.covey("operator", "request", "dev", "--state-dir", "dev").stdout)
    assert "another of that name" in production.operator.covey("operator", "add", request, code=2)

    assert "run a clone" in machine.covey("status", code=2)
    for command in (["prune"], ["unpin", "latest"]):
        assert "does not answer" in machine.covey("backup", *command, code=1)
    if not from_kit:
        assert "may be a copy" in machine.covey("kit", "export", code=3) and "may be a copy" in machine.covey("backup", "pin", "latest", code=1)
    clone.ctl("put", "data/staging", "")
    machine.covey(*rehearsal.command, "--yes")
    clone.expect_keys()
    clone.covey(*rehearsal.command, "--target", rehearsal.target, "--from-cluster", production.n1.record().uid, "--dry-run")

    clone.configure(backup="{targets: {near: %s}}" % rehearsal.target)
    assert "has the backups of another cluster" in clone.covey("apply", code=3)

    shutil.copy(production.operator.file, machine.file)
    machine.covey("apply", "--yes")
    assert rehearsal.production_state() == before and len(list(rehearsal.target.glob("main/*"))) == 1


def test_a_restore_from_scratch_keeps_what_was_decided_after_the_last_backup(env, directory):
    rehearsal = Rehearsal(env, directory)
    production, operator = rehearsal.production, rehearsal.production.operator
    operator.covey("certs", "rotate-ca", "agent", "--yes")
    bob = production.add_operator("bob")
    for name in ("shop", "bank"):
        operator.covey("certs", "issue", name)
    operator.covey("certs", "revoke", "shop", "--yes")
    discarded = production.n4.intermediate("client").issue(production.directory / "root", "/CN=root")
    operator.covey("host", "evict", "n4", "--yes")
    newer = pathlib.Path(shutil.copy(env.covey, production.directory / "newer"))
    with newer.open("ab") as file:
        file.write(b"\n")
    until(lambda: is_published(production, rehearsal.target), "the record does not reach the target")
    release = production.n1.release()
    for host in production.hosts:
        host.kill()

    declined = rehearsal.machine.covey(*rehearsal.command, "--successor", *rehearsal.copy.remote_shell, code=3)
    assert "ENROLLS these hosts" in declined and not any(rehearsal.copy.directory.rglob("agent.crt"))
    assert "n4 was evicted" in rehearsal.machine.covey(*rehearsal.command, "--successor", "--yes", *rehearsal.copy.remote_shell, code=3)
    rehearsal.machine.edit("    n4: {%s, role: spare}\n" % rehearsal.copy.n4.inventory_entry, "")
    rehearsal.copy.hosts.remove(rehearsal.copy.n4)
    for host in rehearsal.copy.hosts:
        host.binary = newer
    assert "The cluster ran " + release in rehearsal.restore("--successor")

    shop, bank = (Credentials.at(operator.directory / name / "client") for name in ("shop", "bank"))
    assert [rehearsal.copy.n1.accepts("client", client) for client in (shop, discarded, bank)] == [False, False, True]
    assert rehearsal.copy.n1.accepts("agent", key_of(bob))
    rehearsal.machine.covey("operator", "revoke", "bob")


@pytest.mark.parametrize("source", ["snapshot", "outdated target"])
def test_a_kit_has_what_a_colleague_revoked_before_its_export(env, directory, source):
    rehearsal = Rehearsal(env, directory, voters=1)
    production, operator, copied = rehearsal.production, rehearsal.production.operator, rehearsal.copy
    operator.covey("certs", "distribute-cas")
    bob, dave = production.add_operator("bob", "--full"), production.add_operator("dave")
    for name in ("shop", "bank"):
        operator.covey("certs", "issue", name)
    until(lambda: is_published(production, rehearsal.target), "the record does not reach the target")
    outdated = shutil.copytree(rehearsal.target, production.directory / "outdated")
    discarded = production.n4.intermediate("client").issue(production.directory / "root", "/CN=root")
    bob.covey("operator", "revoke", "dave")
    bob.covey("certs", "revoke", "shop", "--yes")
    bob.covey("host", "evict", "n4", "--yes")
    operator.covey("kit", "export")
    operator.ctl("snapshot", "save", rehearsal.machine.directory / "saved.db", host=production.n1)
    for host in production.hosts:
        host.kill()

    shutil.rmtree(rehearsal.machine.state)
    import_kit(production, rehearsal.machine)
    rehearsal.machine.edit("    n4: {%s, role: spare}\n" % copied.n4.inventory_entry, "")
    copied.hosts.remove(copied.n4)
    if source == "snapshot":
        rehearsal.machine.covey("host", "enroll", *copied.remote_shell)
        for host in copied.hosts:
            host.start()
        rehearsal.machine.covey("restore", "saved.db", "--successor", "--yes")
    else:
        shutil.rmtree(rehearsal.target)
        outdated.rename(rehearsal.target)
        rehearsal.restore("--successor")

    shop, bank = (Credentials.at(operator.directory / name / "client") for name in ("shop", "bank"))
    assert [copied.n1.accepts("client", client) for client in (shop, discarded, bank)] == [False, False, True]
    assert [copied.n1.accepts("agent", key_of(machine)) for machine in (dave, bob)] == [False, True]
    assert access(rehearsal.machine)["operator", "dave"]["state"] == "revoked"


def test_a_backup_from_an_old_checkout_keeps_the_cas_for_a_colleagues_new_key(env, directory):
    cluster = backed_up(env, directory, voters=1)
    bob = cluster.add_operator("bob", "--full")
    bob.edit(AGE_RECIPIENT, AGE_RECIPIENT + ", " + OTHER_RECIPIENT)
    bob.covey("apply", "--yes")
    bob.covey("backup", "now")
    archive = cluster.n1.configuration / "ca-keys.tar.age"
    for_both_keys = archive.read_bytes()
    assert "the CAs in the backups stay as they are" in cluster.operator.covey("backup", "now")
    assert archive.read_bytes() == for_both_keys


def test_a_kit_from_an_old_checkout_does_not_bring_a_retired_backup_key_back(env, directory):
    rehearsal = Rehearsal(env, directory, voters=1)
    production, machine = rehearsal.production, rehearsal.machine
    bob = production.add_operator("bob", "--full")
    bob.edit(AGE_RECIPIENT, OTHER_RECIPIENT)
    bob.covey("apply", "--yes")
    production.operator.covey("kit", "export", "--to", AGE_RECIPIENT)
    production.operator.ctl("snapshot", "save", machine.directory / "saved.db", host=production.n1)
    for host in production.hosts:
        host.kill()
    other = Machine(env.covey, directory + "/other")
    import_kit(production, other)
    assert OTHER_RECIPIENT in other.file.read_text() and AGE_RECIPIENT not in other.file.read_text()

    shutil.rmtree(machine.state)
    import_kit(production, machine)
    machine.covey("host", "enroll", *rehearsal.copy.remote_shell)
    for host in rehearsal.copy.hosts:
        host.start()
    for command in (["restore", "saved.db"], ["apply"]):
        assert "would undo changes of spec.backup" in machine.covey(*command, "--successor", "--yes", code=3)
    machine.edit(AGE_RECIPIENT, OTHER_RECIPIENT)
    machine.covey("restore", "saved.db", "--successor", "--yes")
    shutil.copy(machine.file, bob.file)
    assert "cluster.fork" not in {finding["code"] for finding in bob.status()["findings"]}


def test_a_full_operator_whose_first_command_is_a_restore_is_listed(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    bob = cluster.add_operator("bob", "--full")
    cluster.operator.ctl("snapshot", "save", bob.directory / "saved.db", host=cluster.n1)
    for host in cluster.hosts:
        host.kill()
        shutil.rmtree(host.root)
    bob.covey("host", "enroll", *cluster.remote_shell)
    for host in cluster.hosts:
        host.start()
    bob.covey("restore", "saved.db", "--successor", "--yes")
    assert access(bob)["operator", "bob"]["state"] == "active"


def test_a_recovery_on_a_host_that_was_down_keeps_the_revocations_that_it_missed(env, directory):
    cluster = backed_up(env, directory)
    dave, bob = cluster.add_operator("dave", "--full"), cluster.add_operator("bob")
    (dave.directory / "key.txt").touch(0o600)
    (dave.directory / "key.txt").write_text(AGE_IDENTITY)
    for host in (cluster.n3, cluster.n4):
        host.kill()
    cluster.operator.covey("operator", "revoke", "bob", code=1)
    until(lambda: is_published(cluster, cluster.target), "the record does not reach the target")
    for host in (cluster.n1, cluster.n2):
        host.kill()
    cluster.n3.start()

    plan = re.search(r"recover apply (\S+)", dave.covey("recover", "plan", "--ignore-backups").output)[1]
    declined = dave.covey("recover", "apply", plan, code=3)
    assert "LOST: any revocations" in declined and "rotate-ca agent --compromised" in declined
    dave.covey("recover", "apply", plan, "-i", "key.txt", "--yes")
    assert not cluster.n3.accepts("agent", key_of(bob))


def test_an_original_that_returns_beside_its_successor_is_reported_and_keeps_its_backups(env, directory):
    rehearsal = Rehearsal(env, directory)
    production, successor = rehearsal.production, rehearsal.machine
    for host in production.hosts:
        host.kill()
    rehearsal.restore("--successor")
    successor.ctl("put", "who", "successor")
    successor.covey("backup", "now")
    for host in production.hosts:
        host.start()
    until(lambda: production.operator.status()["votersHealthy"] == 3, "the original does not return")
    production.operator.ctl("put", "who", "original")
    for machine in (production.operator, successor):
        machine.covey("backup", "now")
        until(lambda: "backup.shared" in {finding["code"] for finding in machine.status()["findings"]}, "no finding")

    get = ["backup", "get", "--key", "who", *rehearsal.command[1:]]
    own_timelines = {}
    for machine, name in ((production.operator, "original"), (successor, "successor")):
        assert "--timeline" in machine.covey(*rehearsal.command, "--dry-run", code=1)
        own_timelines[name] = re.search(r"(--timeline) (\w+) is the one that this machine", machine.covey(*get, code=1).output).groups()
        assert machine.covey(*get, *own_timelines[name]).stdout == "who\n%s\n" % name

    production.operator.covey("backup", "pin", "latest", *own_timelines["original"])
    [pin] = rehearsal.target.rglob("*.pin")
    assert "another cluster" in successor.covey("backup", "unpin", "latest", *own_timelines["original"], code=1) and pin.exists()


def create_own_ca(ca, name="corp"):
    """Returns the `spec.tls` that uses it."""
    openssl("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "3000", "-subj", "/CN=" + name,
            "-keyout", ca.with_suffix(".key"), "-out", ca.with_suffix(".crt"), "-addext", "keyUsage=keyCertSign,cRLSign")
    return "{clientCA: {mode: files, certificate: %s.crt, key: {file: %s.key}}}" % (ca, ca)


def test_a_kit_works_without_the_users_own_ca_and_says_what_is_missing(env, directory):
    ca = pathlib.Path(directory, "ca")
    cluster = backed_up(env, directory, voters=1, tls=create_own_ca(ca))
    assert "your own CA. Store it too" in cluster.first_apply
    cluster.operator.covey("certs", "rotate-ca", "agent", "--yes")
    until(lambda: is_published(cluster, cluster.target), "the record is not in the target")
    for suffix in (".crt", ".key"):
        ca.with_suffix(suffix).unlink()
    laptop = Machine(env.covey, directory + "/laptop")
    assert "If it is lost, put a new CA there" in import_kit(cluster, laptop)
    laptop.wait_until_healthy(["n1"])

    for host in cluster.hosts:
        host.kill()
        shutil.rmtree(host.root)
    cluster.operator = laptop
    assert "put a new CA there" in laptop.covey("restore", "-i", "key.txt", "--successor", "--yes", *cluster.remote_shell, code=(1, 3))
    create_own_ca(ca)
    cluster.enroll()
    laptop.covey("restore", "-i", "key.txt", "--successor", "--yes")
    laptop.expect_keys()


def test_an_own_ca_whose_key_is_lost_is_replaced_as_advised(env, directory):
    ca = pathlib.Path(directory, "ca")
    cluster = Deployment(env, directory, tls=create_own_ca(ca)).bootstrap()
    operator = cluster.operator
    operator.covey("certs", "issue", "shop")
    create_own_ca(ca, "successor")
    assert "tls/client-ca.crt from a host" in operator.covey("certs", "renew", code=3)
    with ca.with_suffix(".crt").open("a") as bundle:
        bundle.write((cluster.n1.configuration / "tls/client-ca.crt").read_text())
    assert "CUTS OFF shop: it was not given the new CA" in operator.covey("certs", "renew", "--yes")
    assert cluster.n1.accepts("client", Credentials.at(operator.directory / "shop/client"))
    operator.covey("member", "replace", "n2", "n4", "--yes")
    operator.expect_keys()


@pytest.mark.parametrize("has_quorum", [True, False])
def test_dead_voters_are_replaced_as_advised_while_a_lost_own_ca_is_being_replaced(env, directory, has_quorum):
    ca = pathlib.Path(directory, "ca")
    cluster = Deployment(env, directory, tls=create_own_ca(ca)).bootstrap()
    operator, bundle = cluster.operator, ca.with_suffix(".crt")
    create_own_ca(ca, "successor")
    bundle.write_text(bundle.read_text() + (cluster.n1.configuration / "tls/client-ca.crt").read_text())
    cluster.n2.kill()
    if has_quorum:
        repair, advice = ["member", "replace", "n2", "n4", "--yes"], "covey certs renew n1"
    else:
        cluster.n3.kill()
        operator.covey("recover", "plan")
        recover = ["recover", "apply", "recovery-main.json", "--yes"]
        assert "Move %s aside" % bundle in operator.covey(*recover, code=3)
        aside = bundle.rename(ca.with_suffix(".aside"))
        operator.covey(*recover)
        aside.rename(bundle)
        cluster.n3.start()
        operator.covey("member", "remove", "n2", "n3", "--yes")
        repair, advice = ["member", "add", "n3", "n4", "--yes"], "covey certs renew"
    assert "and run: " + advice in operator.covey(*repair, code=3)
    operator.follow(advice)
    operator.covey(*repair)
    operator.wait_until_healthy(["n1", "n3", "n4"])
    operator.expect_keys()


def test_a_clone_does_not_get_the_users_own_ca(env, directory):
    ca = pathlib.Path(directory, "ca")
    rehearsal = Rehearsal(env, directory, voters=1, tls=create_own_ca(ca))
    rehearsal.restore()
    root = rehearsal.copy.n1.intermediate("client").issue(rehearsal.copy.directory / "root", "/CN=root")
    assert rehearsal.copy.n1.accepts("client", root) and not rehearsal.production.n1.accepts("client", root)

    bob = rehearsal.production.add_operator("bob", "--full")
    ca.with_suffix(".key").unlink()
    assert "without the CA keys" in bob.covey("op", "pause", "--reason", "test")

    rehearsal.production.n1.kill()
    assert "these hosts run the clone" in rehearsal.machine.covey(*rehearsal.command, "--successor", "--yes", code=3)


def test_a_clone_does_not_get_an_external_issuer(env, directory):
    rehearsal = Rehearsal(env, directory, voters=1)
    rehearsal.machine.configure(tls="{clientCA: {mode: external, directory: /etc/pki/kv}, peerCA: {mode: external, directory: /etc/pki/kv}}")
    rehearsal.restore()
    assert "external" not in (rehearsal.machine.directory / "new-clone.yaml").read_text()


def test_an_outdated_kit_enrolls_no_host(env, directory):
    rehearsal = Rehearsal(env, directory, voters=1)
    production = rehearsal.production
    production.operator.covey("certs", "rotate-ca", "agent", "--compromised", "--yes")
    production.operator.ctl("put", "later", "")
    production.operator.covey("backup", "now")
    until(lambda: is_published(production, rehearsal.target), "the record does not reach the target")
    for host in production.hosts:
        host.kill()

    result = rehearsal.machine.covey(*rehearsal.command, "--successor", "--yes", *rehearsal.copy.remote_shell, code=1)
    assert "import a newer recovery kit" in result and "enrolled" not in result
    first = min(rehearsal.target.glob("main/*/full/*.json"))
    earlier = [*rehearsal.command, first.stem.lstrip("0"), "--successor", "--yes", *rehearsal.copy.remote_shell]
    assert "import a newer recovery kit" in rehearsal.machine.covey(*earlier, code=1)
    assert "cannot be verified" in rehearsal.machine.covey(*earlier, "--accept-unsigned", code=3)
    assert "ACCESS AGAIN" in rehearsal.restore("--successor", "--accept-unverified", first.stem.lstrip("0"))


def test_an_old_kit_brings_back_neither_a_stolen_ca_nor_old_settings(env, directory):
    rehearsal = Rehearsal(env, directory, voters=1)
    production, operator, machine = rehearsal.production, rehearsal.production.operator, rehearsal.machine
    stolen = Credentials.at(operator.state / "main/pki/client-ca").issue(production.directory / "root", "/CN=root")
    operator.covey("certs", "rotate-ca", "client", "--compromised", "--yes")
    operator.edit("targets: {", "retention: {monthly: 99}, targets: {")
    operator.covey("apply")
    until(lambda: is_published(production, rehearsal.target), "the record does not reach the target")
    for host in production.hosts:
        host.kill()

    command = [*rehearsal.command, "--successor", "--yes"]
    option = re.search(r"a new CA created by adding: (.*)", machine.covey(*command, code=3).output)[1].split()
    assert "would undo changes of spec.backup.retention.monthly" in machine.covey(*command, *option, code=3)
    rehearsal.machine = Machine(env.covey, machine.directory, "new-latest.yaml")
    for old, new in zip(production.hosts, rehearsal.copy.hosts):
        rehearsal.machine.edit(old.inventory_entry, new.inventory_entry)
    rehearsal.restore("--successor", *option)
    assert "monthly: 99" in rehearsal.copy.n1.record().inventory and not rehearsal.copy.n1.accepts("client", stolen)
    rehearsal.machine.expect_keys()
    assert "OUTDATED" in machine.covey("apply", code=3)


def test_a_restore_without_the_kit_does_not_return_to_a_distrusted_client_ca(env, directory):
    rehearsal = Rehearsal(env, directory, voters=1)
    production, operator = rehearsal.production, rehearsal.production.operator
    stolen = Credentials.at(operator.state / "main/pki/client-ca").issue(production.directory / "root", "/CN=root")
    operator.covey("certs", "rotate-ca", "client", "--compromised", "--yes")
    until(lambda: is_published(production, rehearsal.target), "the record does not reach the target")
    production.n1.kill()
    shutil.rmtree(rehearsal.machine.state)

    rehearsal.restore("--successor", "--accept-unsigned")
    assert not rehearsal.copy.n1.accepts("client", stolen)


def test_a_restore_from_scratch_needs_the_key_of_the_latest_revocations(env, directory):
    rehearsal = Rehearsal(env, directory, voters=1)
    production = rehearsal.production
    production.operator.covey("backup", "pin", "latest")
    command = [*rehearsal.command, max(rehearsal.target.glob("main/*/full/*.json")).stem.lstrip("0"), "--successor"]
    production.operator.edit(AGE_RECIPIENT, OTHER_RECIPIENT)
    production.operator.covey("apply")
    until(lambda: any(OTHER_RECIPIENT in path.read_text() for path in rehearsal.target.glob("main/*/full/*.json")),
          "the new key gets no full backup")
    until(lambda: "Put both keys" in rehearsal.machine.covey(*command, code=3), "the record is read with the retired key")


def test_a_restore_onto_reinstalled_hosts_needs_the_key_of_the_latest_revocations(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, bob = cluster.operator, cluster.add_operator("bob", "--full")
    bob.covey("apply")
    (bob.directory / "key.txt").touch(0o600)
    (bob.directory / "key.txt").write_text(AGE_IDENTITY)
    operator.covey("backup", "pin", "latest")
    [pin] = cluster.target.rglob("*.pin")
    restore = ["restore", pin.stem.lstrip("0"), "-i", "key.txt", "--yes"]
    operator.edit(AGE_RECIPIENT, OTHER_RECIPIENT)
    operator.covey("apply")
    operator.covey("backup", "now")
    until(lambda: is_published(cluster, cluster.target), "the record is not in the target")
    for host in cluster.hosts:
        host.kill()
        shutil.rmtree(host.root)
    assert "Put both keys" in bob.covey(*restore, code=3)


def test_a_retired_backup_key_is_listed_and_gets_no_new_kit(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, bob = cluster.operator, cluster.add_operator("bob", "--full")
    operator.edit(AGE_RECIPIENT, OTHER_RECIPIENT)
    operator.covey("apply")
    assert ("former backup key", AGE_RECIPIENT) in access(bob)
    assert {AGE_RECIPIENT, OTHER_RECIPIENT}.isdisjoint(json.loads(bob.covey("kit", "export", "-o", "json").stdout)["recipients"])

    operator.covey("certs", "rotate-ca", "agent", "--compromised", "--keep-backup-keys", "--yes")
    assert "client" in access(operator)["former backup key", AGE_RECIPIENT]["access"]
    rotate_all(operator)
    assert ("former backup key", AGE_RECIPIENT) not in access(operator)
    operator.covey("kit", "export", "--to", AGE_RECIPIENT, code=3)


def test_a_retention_policy_deletes_nothing_until_it_is_applied(env, directory):
    operator = backed_up(env, directory, voters=1).operator
    operator.edit("targets: {", "retention: {monthly: 1}, targets: {")
    operator.covey("backup", "prune", "--dry-run")
    assert "is not in effect" in operator.covey("backup", "prune", code=1)
    assert "DELETES the backups" in operator.covey("apply", code=3)
    operator.covey("apply", "--yes")
    operator.covey("backup", "prune")


def test_a_copied_file_with_other_host_names_enrolls_nothing(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator = cluster.operator
    operator.ctl("snapshot", "save", "saved.db", host=cluster.n1)
    renamed = re.sub(r"    n(\d):", r"    s\1:", operator.file.read_text())
    operator.file.write_text(renamed.replace(cluster.subnet + ".", cluster.subnet + ".1"))
    for command in (["restore", "saved.db", "--yes"], ["host", "enroll", *cluster.remote_shell]):
        assert "delete its metadata.uid" in operator.covey(*command, code=3)
    assert not (cluster.directory / "s1").exists()


@pytest.mark.parametrize("from_kit", [True, False])
def test_a_rehearsal_that_has_kept_one_voters_address_changes_nothing(env, directory, from_kit):
    rehearsal = Rehearsal(env, directory, from_kit)
    machine, before = rehearsal.machine, rehearsal.production_state()
    machine.edit(rehearsal.copy.n3.inventory_entry, rehearsal.production.n3.inventory_entry)
    refusal = machine.run("covey", *rehearsal.command, "--to", "new.yaml", "--yes", *rehearsal.copy.remote_shell, code=3)
    assert "give every host another address" in refusal and "enrolled" not in refusal
    for command in (["restart"], ["host", "evict", "n4", "--yes"]):
        machine.covey(*command, code=3)
    assert rehearsal.production_state() == before


@pytest.mark.parametrize("command", [["apply"], ["restore", "saved.db"]])
def test_a_successor_without_the_record_says_how_to_shut_out_those_who_have_left(env, directory, command):
    rehearsal = Rehearsal(env, directory, voters=1)
    production, machine = rehearsal.production, rehearsal.machine
    eve = production.add_operator("eve", "--full")
    credentials = eve.client_credentials().copy(production.directory / "eve-client")
    production.operator.ctl("snapshot", "save", machine.directory / "saved.db", host=production.n1)
    machine.configure(backup=None)
    machine.covey("host", "enroll", *rehearsal.copy.remote_shell)
    for host in rehearsal.copy.hosts:
        host.start()
    assert "is not dead" in machine.covey(*command, "--successor", "--yes", code=3)
    for host in production.hosts:
        host.kill()

    advice = re.search(r"in this order: (.*)", machine.covey(*command, "--successor", "--yes").output)[1]
    for rotation in advice.split("; "):
        machine.covey(*rotation.split()[1:], "--quiet-period", "0s", "--yes")
    machine.wait_until_healthy(["n1"])
    shutil.copy(machine.file, eve.file)
    eve.covey("inventory", "pull", code=(0, 1, 3))
    assert ca_keys(eve).isdisjoint(ca_keys(machine)) and not rehearsal.copy.n1.accepts("client", credentials)


def test_reading_backups_does_not_replace_the_cas_that_a_restored_cluster_uses(env, directory):
    rehearsal = Rehearsal(env, directory, voters=1)
    production, machine = rehearsal.production, rehearsal.machine
    rotate_all(production.operator)
    production.operator.covey("backup", "now")
    production.operator.ctl("snapshot", "save", machine.directory / "saved.db", host=production.n1)
    until(lambda: is_published(production, rehearsal.target), "the record does not reach the target")
    for host in production.hosts:
        host.kill()
    machine.covey("host", "enroll", *rehearsal.copy.remote_shell)
    for host in rehearsal.copy.hosts:
        host.start()
    machine.covey("restore", "saved.db", "--successor", "--yes")

    before = ca_keys(machine)
    assert "not authenticated" not in machine.covey("backup", "ls")
    assert ca_keys(machine) == before
    machine.expect_keys()

    machine.covey("backup", "now")
    until(lambda: is_published(rehearsal.copy, rehearsal.target), "the record does not reach the target")
    for host in rehearsal.copy.hosts:
        host.kill()
        shutil.rmtree(host.root)
    rehearsal.restore("--successor")
    assert ca_keys(machine) == before


def test_a_rehearsal_on_a_reinstalled_spare_creates_a_clone(env, directory):
    rehearsal = Rehearsal(env, directory)
    rehearsal.production.n4.kill()
    rehearsal.machine.edit(rehearsal.copy.n1.inventory_entry, rehearsal.production.n4.inventory_entry)
    assert "CLONE" in rehearsal.machine.covey(*rehearsal.command, code=3)


@pytest.mark.parametrize("is_enrolled, is_key_retired", [(False, False), (True, False), (True, True)])
def test_a_rehearsal_on_former_hosts_does_not_succeed_the_cluster(env, directory, is_enrolled, is_key_retired):
    cluster = backed_up(env, directory, voters=1)
    operator, former, laptop = cluster.operator, cluster.n1, Machine(env.covey, directory + "/laptop")
    operator.covey("backup", "pin", "latest")
    [pin] = cluster.target.rglob("*.pin")
    operator.covey("member", "replace", "n1", "n2", "--yes")
    operator.covey("inventory", "pull")
    operator.file.write_text(re.sub(r" +n1:.*\n", "", operator.file.read_text()))
    if is_key_retired:
        operator.edit(AGE_RECIPIENT, OTHER_RECIPIENT)
    operator.covey("apply")
    operator.covey("backup", "now")
    until(lambda: is_published(cluster, cluster.target, cluster.n2), "the record is not in the target")
    for host in cluster.hosts:
        host.kill()
    shutil.rmtree(former.root)

    import_kit(cluster, laptop)
    laptop.file.write_text(re.sub(r" +n[234]:.*\n", "", laptop.file.read_text()))
    restore = ["restore", pin.stem.lstrip("0"), "-i", "key.txt", *(["--accept-unverified"] if is_key_retired else [])]
    if is_enrolled:
        laptop.covey("host", "enroll", *cluster.remote_shell)
        former.start()
    assert "--successor" in laptop.covey(*restore, code=3)


def test_a_cluster_that_still_writes_backups_is_not_taken_for_dead(env, directory):
    """Stopped agents stand for a production network that the rehearsal, which has the same addresses, cannot reach."""
    cluster = backed_up(env, directory, voters=1)
    laptop = Machine(env.covey, directory + "/laptop")
    import_kit(cluster, laptop)
    cluster.operator.ctl("put", "key", "value")
    until(lambda: any(cluster.target.glob("main/*/changes/*")), "no change is uploaded")
    cluster.n1.agent.send(signal.SIGSTOP)
    assert "CLONE" in laptop.covey("restore", "-i", "key.txt", code=3)

    # The spare stands for a host of the rehearsal that was enrolled beforehand.
    cluster.n2.kill()
    shutil.rmtree(cluster.n2.root)
    laptop.file.write_text(re.sub(r" +n[134]:.*\n", "", laptop.file.read_text()).replace(", role: spare", ""))
    laptop.covey("host", "enroll", *cluster.remote_shell)
    cluster.n2.start()
    assert "still writing backups" in laptop.covey("restore", "-i", "key.txt", code=3)


def test_hosts_that_were_enrolled_with_a_kit_do_not_take_over_by_mistake(env, directory):
    rehearsal = Rehearsal(env, directory)
    machine = rehearsal.machine
    rehearsal.production.operator.ctl("snapshot", "save", machine.directory / "snapshot.db", host=rehearsal.production.n1)
    rehearsal.copy.enroll()
    assert "full access to it" in machine.covey("certs", "distribute-cas", code=3)
    for command in (rehearsal.command, ["restore", "snapshot.db"]):
        assert "--successor" in machine.covey(*command, "--yes", code=3)
    assert "has the backups of another cluster" in machine.covey("apply", "--yes", code=3)
    machine.configure(backup=None)
    assert "--successor" in machine.covey("apply", "--yes", code=3)

    shutil.copy(rehearsal.production.operator.file, machine.file)
    machine.covey("op", "pause", "--reason", "from the same directory")
    assert not rehearsal.production.n1.record().revoked
    assert rehearsal.production.n1.accepts("agent", rehearsal.production.n2.credentials("agent"))
    assert not rehearsal.production.n1.accepts("agent", rehearsal.copy.n2.credentials("agent"))


def test_a_machine_that_remembers_an_unreachable_cluster_does_not_take_empty_hosts_for_it(env, directory):
    rehearsal = Rehearsal(env, directory, from_kit=False, voters=1)
    for host in rehearsal.production.hosts:
        host.kill()
    rehearsal.copy.enroll()
    for command in (["certs", "distribute-cas"], ["decommission", "--yes"]):
        assert "neither the record nor the data" in rehearsal.machine.covey(*command, code=3)


def test_a_rehearsal_that_still_lists_the_originals_spare_is_refused(env, directory):
    rehearsal = Rehearsal(env, directory)
    production, machine, before = rehearsal.production, rehearsal.machine, rehearsal.production_state()
    production.operator.ctl("snapshot", "save", machine.directory / "snapshot.db", host=production.n1)
    machine.edit(rehearsal.copy.n4.inventory_entry, production.n4.inventory_entry)
    machine.covey("host", "enroll", "n1", "n2", "n3", *rehearsal.copy.remote_shell)
    for host in rehearsal.copy.voters:
        host.start()
    for command in (rehearsal.command, ["restore", "snapshot.db"]):
        assert "has last run on others" in machine.covey(*command, "--yes", code=3)
        assert "is not dead" in machine.covey(*command, "--successor", "--yes", code=3)
    assert rehearsal.production_state() == before


def test_a_restore_does_not_begin_to_use_another_clusters_backup_location(env, directory):
    production = backed_up(env, directory, voters=1)
    staging = Deployment(env, directory + "/staging", voters=1).bootstrap()
    staging.operator.ctl("snapshot", "save", "saved.db", host=staging.n1)
    staging.operator.configure(backup="{targets: {near: %s}}" % production.target)
    assert "has the backups of another cluster" in staging.operator.covey("restore", "saved.db", "--yes", code=3)


def test_cloned_machines_are_not_taken_for_hosts_that_have_moved(env, directory):
    backup = "{targets: {near: %s}}" % directory
    production = Deployment(env, directory + "/production", backup=backup).bootstrap()
    production.operator.covey("backup", "now", "--pin")
    laptop = Machine(env.covey, directory + "/laptop")
    shutil.copytree(production.operator.state, laptop.state)
    clones = Deployment(env, directory + "/clones", laptop, production.n1.record().uid, backup=backup)
    for original, clone in zip(production.hosts, clones.hosts):
        original.kill()
        shutil.copytree(original.root, clone.root, symlinks=True)
        # The clones' servers stay stopped, as they would for lack of their addresses.
        (clone.state.parent / "services.json").unlink(missing_ok=True)
    clones.enroll()
    for host in production.hosts:
        host.start()
    production.operator.wait_until_healthy()

    def unpin_on(host, code):
        return laptop.run("covey", "backup", "unpin", "latest", "-f", host.configuration / "cluster.yaml", "--state-dir", "none", code=code)
    assert "does not answer" in laptop.covey("backup", "unpin", "latest", code=1) and "does not answer" in unpin_on(clones.n1, 1)
    until(lambda: "is not pinned" in unpin_on(production.n1, (0, 1)), "the original's host cannot unpin its backup")

    members = production.operator.ctl("member", "list").stdout
    assert "only has its name" in laptop.covey("apply", "--yes", code=3)
    for host in production.hosts:
        host.agent.send(signal.SIGSTOP)
    assert "only has its name" in laptop.covey("apply", "--yes", code=3)
    assert production.operator.ctl("member", "list").stdout == members


def test_a_successor_cannot_stop_an_original_that_returns(env, directory):
    rehearsal = Rehearsal(env, directory)
    production, machine = rehearsal.production, rehearsal.machine
    for host in production.hosts:
        host.kill()
    rehearsal.restore("--successor")
    assert rehearsal.copy.n1.accepts("client", production.operator.client_credentials())
    for host in production.hosts:
        host.start()
    until(lambda: production.operator.status()["votersHealthy"] == 3, "the members do not serve")

    before = rehearsal.production_state()
    shutil.copy(production.operator.file, machine.file)
    status = machine.covey("status", code=14)
    assert "the original cluster still exists" in status and "covey apply" not in status
    for command in (["apply"], ["decommission"]):
        assert "the original cluster still exists" in machine.covey(*command, "--yes", code=3)
    record = message("SignedRecord").FromString(rehearsal.copy.n1.record_files[0].read_bytes())
    assert not production.n1.agent_accepts(key_of(machine), "Accept", record)
    assert rehearsal.production_state() == before

    assert "delete the file `record`" in status
    (machine.state / "main/record").unlink()
    assert machine.status()["votersHealthy"] == 3


def test_an_original_that_has_outlived_its_successors_rotation_is_not_reclaimed(env, directory):
    rehearsal = Rehearsal(env, directory, voters=1)
    production, machine = rehearsal.production, rehearsal.machine
    for host in production.hosts:
        host.kill()
    rehearsal.restore("--successor")
    machine.covey("certs", "rotate-ca", "agent", "--yes")
    for successor, original in zip(rehearsal.copy.hosts, production.hosts):
        successor.kill()
        original.start()
    shutil.copy(production.operator.file, machine.file)
    assert "Stop one of the two" in machine.covey("status", code=3)
    assert "Stop one of the two" in machine.covey("host", "enroll", "--reclaim", *production.remote_shell, code=3)
    assert production.operator.status()["votersHealthy"] == 1


def test_a_revocation_in_a_copy_does_not_reach_the_original_through_a_state_directory(env, directory):
    production = Deployment(env, directory + "/production", voters=1).bootstrap()
    production.operator.covey("certs", "issue", "shop")
    production.operator.covey("kit", "export", "--to", AGE_RECIPIENT)
    laptop = Machine(env.covey, directory + "/laptop")
    import_kit(production, laptop)
    Deployment(env, directory + "/staging", laptop, production.n1.record().uid, voters=1).enroll()
    production.n1.kill()
    assert "full access to it" in laptop.covey("apply", "--successor", "--yes")
    laptop.covey("certs", "revoke", "shop", "--yes")
    production.n1.start()
    production.operator.wait_until_healthy(["n1"])

    shutil.copy(production.operator.file, laptop.file)
    for command in (["apply", "--yes"], ["op", "pause", "--reason", "test"]):
        laptop.covey(*command)
    assert not production.n1.record().revoked


def backed_up(env, directory, **settings):
    target = pathlib.Path(directory, "target")
    target.mkdir(exist_ok=True)
    cluster = Deployment(env, directory + "/cluster", backup="{targets: {near: %s}, changes: 1s, encryptTo: [%s]}" % (target, AGE_RECIPIENT),
                         **settings)
    cluster.target = target
    cluster.bootstrap().operator.covey("backup", "now")
    return cluster


def write_signed(cluster, agent, path, document):
    """Writes a file of the backup target, as the host with this identity can."""
    key = cluster.directory / "signer.key"
    openssl("ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", key)
    public = openssl("pkey", "-in", key, "-pubout")

    def signature(signer, text):
        signed = subprocess.run(["openssl", "dgst", "-sha256", "-sign", signer], input=text.encode(), capture_output=True, check=True)
        return base64.b64encode(signed.stdout).decode()

    def compact(document):
        return json.dumps(document, separators=(",", ":"))

    document = {name: value for name, value in document.items() if name not in ("signer", "signature")}
    endorsement = signature(agent.key, "covey backup key\0" + public)
    document["signer"] = dict(certificate=agent.certificate.read_text(), key=public, endorsement=endorsement)
    path.write_text(compact({**document, "signature": signature(key, "covey backup\0" + compact(document))}) + "\n")


def publish_record(cluster, agent, record):
    [path] = cluster.target.glob("main/*/record.json")
    content = record.SerializeToString()
    # A zstd frame with one uncompressed block.
    frame = b"\x28\xb5\x2f\xfd\xa0" + len(content).to_bytes(4, "little") + (len(content) << 3 | 1).to_bytes(3, "little") + content
    document = dict(
        name=str(path.relative_to(cluster.target)), sha256=hashlib.sha256(content).hexdigest(), isEncrypted=False,
        content=base64.b64encode(frame).decode())
    write_signed(cluster, agent, path, document)


def test_only_agents_that_were_listed_can_sign_a_backup(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, laptop = cluster.operator, Machine(env.covey, directory + "/laptop")
    import_kit(cluster, laptop)
    restore = ["restore", "-i", laptop.directory / "key.txt", "--dry-run"]
    listed = cluster.n4.credentials("agent")
    unlisted = Credentials.at(shutil.copytree(listed.certificate.parent, cluster.directory / "copy") / "agent")
    unlisted.reissue(Credentials.at(operator.state / "main/pki/agent-ca"))
    until(lambda: is_published(cluster, cluster.target), "the record is not in the target")

    def sign_backups(agent):
        for path in cluster.target.rglob("*Z.json"):
            write_signed(cluster, agent, path, json.loads(path.read_text()))

    sign_backups(listed)
    assert "not authenticated" not in operator.covey(*restore)
    sign_backups(unlisted)
    assert "has never listed" in operator.covey(*restore, code=(1, 3))
    assert "has never listed" in operator.covey("backup", "ls", code=(0, 1))
    for host in cluster.hosts:
        host.kill()
    assert "has never listed" in laptop.covey(*restore, "--successor", code=(1, 3))


def test_backups_outlast_an_agent_certificate_that_a_colleague_has_issued(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, bob = cluster.operator, cluster.add_operator("bob", "--full")
    cluster.n1.kill()
    bob.covey("host", "enroll", "n1", *cluster.remote_shell)
    cluster.n1.start()
    operator.wait_for_status("DEGRADED", ["n1"])
    operator.covey("apply")
    certificate = cluster.n1.credentials("agent").certificate.read_text()
    signer = cluster.n1.configuration / "backup-signer.json"
    until(lambda: json.loads(signer.read_text())["signer"]["certificate"] in certificate, "the worker keeps its earlier certificate")
    operator.covey("backup", "now", "--pin")
    operator.covey("certs", "rotate-ca", "agent", "--yes")
    operator.covey("op", "pause", "--reason", "test")
    assert "authenticated" not in operator.covey("backup", "ls")


def test_a_successor_without_the_record_accepts_the_backups_of_its_predecessor(env, directory):
    rehearsal = Rehearsal(env, directory, voters=1)
    production, machine = rehearsal.production, rehearsal.machine
    production.operator.covey("certs", "rotate-ca", "agent", "--yes")
    production.operator.covey("backup", "now", "--pin")
    until(lambda: is_published(production, rehearsal.target), "the record does not reach the target")
    production.operator.ctl("snapshot", "save", machine.directory / "snapshot.db", host=production.n1)
    for host in production.hosts:
        host.kill()
    machine.covey("backup", "ls")
    rehearsal.copy.enroll()
    machine.covey("restore", "snapshot.db", "--successor", "--yes")
    machine.covey("backup", "now")
    assert "authenticated" not in machine.covey("backup", "ls")
    assert "are not all listed" in machine.covey("operator", "ls")


def test_the_key_on_a_discarded_disk_is_listed_for_as_long_as_it_can_sign_backups(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator = cluster.operator
    assert not any(kind == "former agent key" for kind, _ in access(operator))
    cluster.n4.kill()
    shutil.rmtree(cluster.n4.root)
    operator.covey("host", "enroll", "n4", *cluster.remote_shell)
    cluster.n4.start()
    operator.covey("apply")
    advice = re.search(r"covey certs rotate-ca .*", access(operator)["former agent key", "n4"]["access"])[0]
    assert "even pinned ones" in operator.covey(*advice.split()[1:], code=3)
    operator.follow(advice)
    operator.covey("apply")
    assert not any(kind == "former agent key" for kind, _ in access(operator))


def test_a_restore_from_scratch_says_that_nobody_confirms_a_record_with_an_expired_signature(env, directory):
    cluster = backed_up(env, directory, voters=1)
    key, laptop = expired_key(cluster), Machine(env.covey, directory + "/laptop")
    import_kit(cluster, laptop)
    restore = ["restore", "-i", "key.txt", "--successor", "--dry-run"]
    record = cluster.n1.record()
    for host in cluster.hosts:
        host.kill()
    assert "could have forged it" not in laptop.covey(*restore, code=range(5))
    record.ballot.epoch += 5
    publish_record(cluster, cluster.n4.credentials("agent"), key.sign(record))
    assert "could have forged it" in laptop.covey(*restore, code=range(5))


@pytest.mark.parametrize("former_key", [expired_key, revoked_key])
def test_a_restore_ignores_a_record_that_a_host_has_forged_in_the_target(env, directory, former_key):
    cluster = backed_up(env, directory, voters=1)
    operator, key = cluster.operator, former_key(cluster)
    operator.covey("certs", "issue", "shop")
    until(lambda: is_published(cluster, cluster.target), "the record is not in the target")
    record = cluster.n1.record()
    record.ballot.epoch += 5
    del record.revoked[:]
    record.revoked.extend(certificate for certificate in record.issued if certificate.owner == "client shop")
    publish_record(cluster, cluster.n4.credentials("agent"), key.sign(record))
    (operator.directory / "key.txt").touch(0o600)
    (operator.directory / "key.txt").write_text(AGE_IDENTITY)
    assert "may have forged it" in operator.covey("restore", "-i", "key.txt", "--yes")
    assert cluster.n1.accepts("client", Credentials.at(operator.directory / "shop/client"))


def test_a_machine_that_has_missed_an_eviction_learns_of_it_before_it_reads_backups(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, signer = cluster.operator, cluster.n1
    colleagues = [cluster.add_operator(name) for name in ("bob", "carol")]
    operator.covey("member", "replace", "n1", "n2", "--yes")
    operator.covey("host", "evict", "n1", "--yes")
    signer.kill()
    for machine, command in zip(colleagues, (["backup", "ls"], ["restore", "-i", "key.txt", "--dry-run"])):
        (machine.directory / "key.txt").touch(0o600)
        (machine.directory / "key.txt").write_text(AGE_IDENTITY)
        assert "signed by n1, which is evicted" in machine.covey(*command, code=(0, 1))


def test_a_new_backup_needs_no_retired_key_although_the_last_heartbeat_is_older(env, directory):
    target = pathlib.Path(directory, "target")
    target.mkdir()
    backup = "{targets: {near: %s}, changes: 1s, encryptTo: [%s]}" % (target, OTHER_RECIPIENT)
    operator = Deployment(env, directory + "/cluster", backup=backup, voters=1).bootstrap().operator
    operator.covey("backup", "now")
    operator.ctl("put", "key", "old")
    until(lambda: any(target.rglob("known.json")), "no heartbeat is uploaded")
    [heartbeat] = target.rglob("known.json")
    stale = heartbeat.read_bytes()
    operator.edit(OTHER_RECIPIENT, AGE_RECIPIENT)
    operator.covey("apply", "--yes")
    operator.ctl("put", "key", "new")
    until(lambda: operator.covey("backup", "now") and AGE_RECIPIENT in max(target.rglob("*Z.json")).read_text(), "the key is not used")
    heartbeat.write_bytes(stale)
    (operator.directory / "key.txt").touch(0o600)
    (operator.directory / "key.txt").write_text(AGE_IDENTITY)
    operator.covey("restore", "-i", "key.txt", "--dry-run")


@pytest.mark.parametrize("has_missed_rotation", [False, True])
def test_a_restore_into_another_cluster_learns_of_an_eviction_from_the_target(env, directory, has_missed_rotation):
    cluster = backed_up(env, directory, voters=1)
    bob = cluster.add_operator("bob", *["--full"] * has_missed_rotation)
    if has_missed_rotation:
        cluster.operator.covey("certs", "rotate-ca", "agent", "--yes")
        cluster.operator.covey("backup", "now")
    evicted = cluster.n4.credentials("agent").copy(cluster.directory / "n4-agent")
    (bob.directory / "key.txt").touch(0o600)
    (bob.directory / "key.txt").write_text(AGE_IDENTITY)
    staging = Machine(env.covey, bob.directory, "staging.yaml")
    Deployment(env, directory + "/staging", staging, "5" * 32, voters=1).bootstrap()
    restore = ["restore", "-i", "key.txt", "--target", cluster.target, "--from-cluster", cluster.n1.record().uid, "--dry-run"]
    cluster.operator.covey("host", "evict", "n4", "--yes")
    until(lambda: is_published(cluster, cluster.target), "the record is not in the target")
    assert "authenticated" not in staging.covey(*restore)
    for path in cluster.target.rglob("*Z.json"):
        write_signed(cluster, evicted, path, json.loads(path.read_text()))
    assert "signed by n4, which is evicted" in staging.covey(*restore, code=1)


def test_a_pipeline_notices_a_target_that_hides_the_current_timeline(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, pipeline = cluster.operator, cluster.add_operator("ci")
    earlier = set(cluster.target.glob("main/*"))
    operator.ctl("snapshot", "save", "saved.db", host=cluster.n1)
    operator.covey("restore", "saved.db", "--yes")
    operator.covey("backup", "now")
    for timeline in set(cluster.target.glob("main/*")) - earlier:
        shutil.rmtree(timeline)
    assert not (pipeline.state / "main/record").exists()
    assert "current timeline" in pipeline.covey("backup", "verify", code=1)


def test_a_cluster_that_is_reverted_to_a_snapshot_does_not_continue_its_backups(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, host, bob = cluster.operator, cluster.n1, cluster.add_operator("bob")
    carol = cluster.add_operator("carol")
    for one in cluster.hosts:
        one.kill()
    snapshot = shutil.copytree(host.root, cluster.directory / "snapshot", symlinks=True)
    host.start()
    until(lambda: operator.status()["votersHealthy"] == 1, "the member does not return")
    operator.ctl("put", "key", "lost")
    carol.covey("operator", "revoke", "bob", code=1)
    carol.covey("backup", "now")
    host.kill()
    shutil.rmtree(host.root)
    snapshot.rename(host.root)
    host.start()

    until(lambda: "ROLLED BACK" in json.dumps(operator.status()), "the rollback is not reported")
    for _ in range(3):
        operator.ctl("put", "key", "other history")
    host.kill()
    shutil.rmtree(host.root / "var/lib/covey-backup")
    host.start()
    until(lambda: "ROLLED BACK" in json.dumps(operator.status()), "a new worker does not know of the rollback")
    assert "ROLLED BACK" in operator.covey("backup", "now", code=1)
    (operator.directory / "key.txt").touch(0o600)
    (operator.directory / "key.txt").write_text(AGE_IDENTITY)
    assert "after the cluster was rolled back" in operator.covey("restore", "-i", "key.txt", "--dry-run")
    operator.ctl("snapshot", "save", "present.db", host=host)
    assert host.accepts("agent", key_of(bob))
    operator.covey("restore", "present.db", "--yes")
    assert not host.accepts("agent", key_of(bob))
    operator.covey("backup", "now")


def take_snapshot(cluster):
    """Returns a function that reverts all hosts, after which `start_all` is needed."""
    for host in cluster.hosts:
        host.kill()
        shutil.copytree(host.root, host.root.with_suffix(".snapshot"), symlinks=True)
    start_all(cluster)

    def revert():
        for host in cluster.hosts:
            host.kill()
            shutil.rmtree(host.root)
            host.root.with_suffix(".snapshot").rename(host.root)
    return revert


def start_all(cluster):
    for host in cluster.hosts:
        host.start()
    until(lambda: all(host.server_pid() for host in cluster.voters), "the members do not return")


def test_revocations_that_a_rollback_undoes_are_found_in_the_target_and_repeated(env, directory):
    cluster = backed_up(env, directory)
    operator, bob, pipeline = cluster.operator, cluster.add_operator("bob"), cluster.add_operator("ci")
    revert = take_snapshot(cluster)
    operator.wait_until_healthy()
    for name in ("shop", "bank"):
        operator.covey("certs", "issue", name)
    operator.covey("certs", "revoke", "shop", "--yes")
    operator.covey("operator", "revoke", "bob")
    operator.covey("host", "evict", "n4", "--yes")
    until(lambda: is_published(cluster, cluster.target), "the record does not reach the target")
    [published] = cluster.target.glob("main/*/record.json")
    before = published.read_bytes()
    revert()
    start_all(cluster)

    for _ in range(3):
        pipeline.covey("op", "pause", "--reason", "overtakes the lost ballots")
        pipeline.covey("op", "unpause")
    until(lambda: "client shop, operator bob" in json.dumps(pipeline.status()), "the rollback is not reported")
    assert "REPEATS" in pipeline.covey("apply", code=3) and published.read_bytes() == before
    pipeline.covey("apply", "--yes")
    assert not cluster.n1.accepts("agent", key_of(bob))
    assert not cluster.n1.accepts("client", Credentials.at(operator.directory / "shop/client"))
    assert access(pipeline)["application", "bank"]["state"] == "active"
    pipeline.follow(re.search(r"covey host evict n4", pipeline.covey("status", code=12).output)[0])
    until(lambda: is_published(cluster, cluster.target), "the record is not published again")
    operator.wait_until_healthy()


def test_a_rollback_does_not_forget_the_intermediate_cas_that_a_spare_got_since(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, bob = cluster.operator, cluster.add_operator("bob", "--full")
    revert = take_snapshot(cluster)
    operator.covey("certs", "distribute-cas")
    root = cluster.n4.intermediate("client").issue(cluster.directory / "root", "/CN=root")
    operator.covey("host", "evict", "n4", "--yes")
    until(lambda: is_published(cluster, cluster.target), "the record does not reach the target")
    revert()
    start_all(cluster)

    until(lambda: "the revocation of host n4" in json.dumps(bob.status()), "the rollback is not reported")
    bob.covey("host", "evict", "n4", "--yes")
    assert "the revocation of host n4" in json.dumps(bob.status())
    bob.covey("apply", "--yes")
    assert not cluster.n1.accepts("client", root)


def test_a_restarted_backup_worker_does_not_forget_an_undone_revocation(env, directory):
    cluster = backed_up(env, directory, voters=1)
    bob, pipeline = cluster.add_operator("bob"), cluster.add_operator("ci")
    revert = take_snapshot(cluster)
    cluster.operator.covey("operator", "revoke", "bob")
    until(lambda: is_published(cluster, cluster.target), "the record does not reach the target")
    revert()
    start_all(cluster)
    until(lambda: "operator bob" in json.dumps(pipeline.status()), "the rollback is not reported")

    cluster.n1.kill()
    cluster.target.rename(cluster.target.with_name("away"))
    cluster.target.touch()
    cluster.n1.start()
    report = cluster.n1.root / "var/lib/covey-backup/main/report.json"
    until(lambda: "recordFailure" in json.loads(report.read_text())["targets"][0], "the target does not fail")
    pipeline.covey("apply", "--yes")
    assert not cluster.n1.accepts("agent", key_of(bob))


def test_a_machine_does_not_impose_its_later_record_on_hosts_that_were_rolled_back(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, bob = cluster.operator, cluster.add_operator("bob")
    bob.covey("op", "pause", "--reason", "the hosts return to a record with this signature")
    bob.covey("op", "unpause")
    revert = take_snapshot(cluster)
    operator.wait_until_healthy()
    for name in ("n2", "n3"):
        operator.covey("member", "rebuild", name, "--yes")
    operator.covey("operator", "revoke", "bob")
    revert()
    start_all(cluster)
    until(lambda: operator.status()["votersHealthy"] == 3, "the members do not serve")

    servers = cluster.server_pids()
    assert "undone the revocation of operator bob" in operator.covey("status", code=12)
    operator.covey("apply", "--yes")
    assert cluster.server_pids() == servers and not cluster.n1.accepts("agent", key_of(bob))
    operator.wait_until_healthy()
    operator.expect_keys()


def test_hosts_that_were_rolled_back_to_retired_cas_are_reclaimed_without_new_ones(env, directory):
    cluster = backed_up(env, directory)
    operator, bob = cluster.operator, cluster.add_operator("bob", "--full")
    operator.covey("certs", "issue", "shop")
    revert = take_snapshot(cluster)
    operator.wait_until_healthy()
    assert "nothing to reclaim" in operator.covey("host", "enroll", "--reclaim", *cluster.remote_shell, code=3)
    operator.covey("operator", "revoke", "bob", "--yes", code=4)
    until(lambda: is_published(cluster, cluster.target), "the record does not reach the target")
    keys = ca_keys(operator)
    operator.covey("certs", "issue", "bank")
    revert()
    start_all(cluster)

    assert "ROLLED BACK to before a rotation" in operator.covey("status", code=14)
    operator.covey("host", "enroll", "--reclaim", *cluster.remote_shell)
    until(lambda: operator.status()["votersHealthy"] == 3, "the members do not serve")
    assert "operator bob" in operator.covey("apply", "--yes", "--soak", "0s")
    operator.follow(re.search(r"covey certs rotate-ca peer", operator.covey("status", code=11).output)[0])
    assert not cluster.n1.accepts("agent", key_of(bob)) and ca_keys(operator) == keys
    assert all(cluster.n1.accepts("client", Credentials.at(operator.directory / name / "client")) for name in ("shop", "bank"))
    forged = Credentials.at(bob.state / "main/pki/peer-ca").issue(cluster.directory / "forged", "/CN=n2")
    assert not cluster.n1.accepts("peer", forged, cluster.n2)
    assert "bob has the key of a trusted client CA" in operator.covey("status", code=11)


def test_members_that_were_rolled_back_return_to_the_client_ca_that_applications_have(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator = cluster.operator
    stolen = operator.client_credentials().copy(cluster.directory / "stolen")
    revert = take_snapshot(cluster)
    operator.wait_until_healthy()
    operator.covey("certs", "rotate-ca", "client", "--compromised", "--yes")
    operator.covey("certs", "issue", "shop")
    revert()
    start_all(cluster)
    until(lambda: operator.status()["votersHealthy"] == 3, "the members do not serve")

    operator.covey("apply", "--yes", "--soak", "0s")
    operator.follow(re.search(r"covey certs rotate-ca client", operator.covey("status", code=11).output)[0])
    operator.wait_until_healthy()
    assert cluster.n1.accepts("client", Credentials.at(operator.directory / "shop/client")) and not cluster.n1.accepts("client", stolen)


def test_without_backups_the_machine_that_has_seen_a_revocation_keeps_it(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    bob, carol, dave = (cluster.add_operator(name) for name in ("bob", "carol", "dave"))
    revert = take_snapshot(cluster)
    carol.covey("operator", "revoke", "bob")
    revert()
    start_all(cluster)
    for command in (["pause", "--reason", "overtakes the lost ballot"], ["unpause"]):
        cluster.operator.covey("op", *command)
    for _ in range(2):
        until(lambda: "undone the revocation of operator bob" in json.dumps(carol.status()), "the rollback is not reported")
    until(lambda: carol.status()["votersHealthy"] == 1, "the member does not serve")
    carol.covey("apply", "--yes")
    assert not cluster.n1.accepts("agent", key_of(bob)) and cluster.n1.accepts("agent", key_of(dave))


def test_a_backup_location_has_one_writer(env, directory):
    production = backed_up(env, directory, voters=1)
    production.n1.kill()
    staging = Deployment(env, directory + "/staging", voters=1).bootstrap().operator
    staging.configure(backup="{targets: {near: %s}}" % production.target)
    assert production.n1.record().uid in staging.covey("apply", "--yes", code=3)

    staging.configure(backup="{targets: {near: %s/late}}" % directory)
    staging.before_step("put the inventory into effect on every host", "cp -r %s %s/late" % (production.target, directory))
    staging.covey("apply")
    assert "has the backups of another cluster" in staging.covey("backup", "now", code=1)
    assert len(list(pathlib.Path(directory).glob("late/main/*"))) == 1


# Kits and rotations


def rotate_all(operator, *options):
    for role in ("agent", "peer", "client"):
        until(lambda: operator.covey("certs", "rotate-ca", role, "--quiet-period", "0s", "--yes", *options, code=(0, 4)).code == 0, role)


def ca_keys(machine):
    return {(machine.state / ("main/pki/%s-ca.key" % role)).read_bytes() for role in ("agent", "peer", "client")}


def test_a_colleague_finishes_a_rotation_for_a_compromise_that_only_some_hosts_have_seen(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    carol = cluster.add_operator("carol", "--full")
    cluster.n2.start(crash_at="trust/intent")
    rotation = cluster.operator.start("certs", "rotate-ca", "agent", "--compromised", "--yes")
    cluster.n2.agent.wait(-signal.SIGKILL)
    rotation.kill()
    assert (cluster.n1.identity / "ca.crt").read_text().count("BEGIN CERTIFICATE") == 2
    cluster.n2.start()
    carol.covey("op", "resume", "--yes")
    carol.wait_until_healthy(["n1", "n2", "n3"])


def test_a_rotation_that_a_colleague_has_finished_does_not_begin_again(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, bob = cluster.operator, cluster.add_operator("bob", "--full")
    operator.covey("certs", "rotate-ca", "client", "--yes", code=4)
    bob.covey("certs", "rotate-ca", "client", "--quiet-period", "0s", "--yes")
    assert "is unfinished" not in operator.covey("status")
    assert "has finished this rotation" in operator.covey("certs", "rotate-ca", "client")


def test_a_full_operator_can_finish_a_postponed_rotation_of_the_agent_ca(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    bob = cluster.add_operator("bob", "--full")
    ci = cluster.add_operator("ci")
    ci.covey("apply")
    bob.covey("certs", "issue", "shop")
    cluster.operator.covey("certs", "rotate-ca", "agent", "--yes", code=4)
    status = ci.covey("status", code=(11, 12))
    assert "needs a new grant" in status and "agent.unlisted" not in status

    assert "installed the CAs" in bob.covey("inventory", "pull")
    bob.covey("certs", "rotate-ca", "agent", "--waive", "ci", "--yes")
    cluster.operator.wait_until_healthy(["n1"])


def test_a_rotation_of_the_client_ca_names_idle_holders_and_their_status_says_what_to_do(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    bob = cluster.add_operator("bob", "--full")
    cluster.operator.covey("certs", "issue", "weekly")
    rotate = ["certs", "rotate-ca", "client", "--quiet-period", "0s", "--yes"]
    assert "weekly" in cluster.operator.covey(*rotate, code=4)
    assert "client weekly, operator bob" in cluster.operator.covey(*rotate, "--waive=weekly")
    bob.follow(re.search(r"To get a new one: (.*)", bob.covey("status").output)[1])
    bob.expect_keys()


def test_files_that_are_issued_while_a_rotation_waits_lack_the_old_client_ca(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, bob = cluster.operator, cluster.add_operator("bob", "--full")
    operator.covey("certs", "issue", "shop")
    old = Credentials.at(operator.directory / "shop/client")
    assert cluster.n1.accepts("client", old)
    operator.covey("certs", "issue", "former")
    operator.covey("certs", "revoke", "former", "--yes")
    assert "revocation-check" not in operator.covey("certs", "rotate-ca", "client", "--yes", code=4)
    new = (operator.state / "main/pki/client-ca.crt").read_text()

    bob.covey("certs", "issue", "shop")
    bob.covey("kubeadm", "--output-dir", "kubeadm")
    carol = cluster.add_operator("carol")
    files = [bob.directory / "shop/ca.crt", bob.directory / "kubeadm/ca.crt", *(m.state / "main/client/ca.crt" for m in (operator, carol))]
    assert [file.read_text() for file in files] == [new] * 4
    carol.expect_keys()
    assert cluster.n1.accepts("client", old)
    operator.covey("certs", "rotate-ca", "client", "--quiet-period", "0s", "--waive=shop", "--yes")
    carol.expect_keys()
    assert "--waive=shop" in operator.covey("op", "audit")


def test_a_kit_outlasts_routine_rotations(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, first, second = cluster.operator, Machine(env.covey, directory + "/first"), Machine(env.covey, directory + "/second")
    for _ in range(2):
        rotate_all(operator)
    assert "not authenticated" not in cluster.add_operator("ci").covey("backup", "ls")
    import_kit(cluster, first)
    assert ca_keys(first) == ca_keys(operator)
    first.ctl("put", "late", "change")
    get = ["backup", "get", "--key", "late", "--revision", operator.status()["revision"], "-i", "key.txt"]
    until(lambda: first.covey(*get, code=(0, 1)).code == 0, "the change does not reach the target")
    until(lambda: [path.read_bytes() for path in cluster.target.glob("main/cas-*")] == [cluster.n1.record().shared_cas], "no CAs there")

    for host in cluster.hosts:
        host.kill()
    assert "no agent is reachable" in operator.covey("inventory", "pull", code=3)
    import_kit(cluster, second)
    assert ca_keys(second).isdisjoint(ca_keys(operator))
    assert second.covey(*get).stdout == "late\nchange\n"

    second.file.write_text(operator.file.read_text())
    for host in cluster.hosts:
        shutil.rmtree(host.root)
    restore = second.start("restore", "-i", "key.txt", "--successor", "--yes", *cluster.remote_shell)
    for host in cluster.hosts:
        restore.wait_for(host.name + "  enrolled")
        host.start()
    restore.wait(0)
    assert ca_keys(second) == ca_keys(operator) and cluster.n1.accepts("client", operator.client_credentials())


def test_neither_the_kit_nor_the_backup_key_gets_the_cas_after_a_compromise(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, thief = cluster.operator, Machine(env.covey, directory + "/thief")
    operator.covey("certs", "rotate-ca", "peer", "--yes")
    rotate_all(operator, "--compromised")
    assert "gets no CA keys" in operator.covey("backup", "now")
    until(lambda: "backup.key" in {finding["code"] for finding in operator.status()["findings"]}, "the exposed key is not reported")
    import_kit(cluster, thief)
    assert "use a newer recovery kit" in thief.covey("backup", "ls", code=(0, 1))
    assert ca_keys(thief).isdisjoint(ca_keys(operator))

    shutil.rmtree(thief.state)
    thief.covey("kit", "import", cluster.n1.configuration / "ca-keys.tar.age", "-i", "key.txt")
    assert ca_keys(thief).isdisjoint(ca_keys(operator))
    assert "is exposed" in operator.covey("kit", "export", "--to", AGE_RECIPIENT, code=3)
    [new_key] = json.loads(operator.covey("kit", "export", "-o", "json").stdout)["recipients"]
    assert new_key != AGE_RECIPIENT
    operator.edit(AGE_RECIPIENT, new_key)
    operator.covey("apply")
    operator.covey("backup", "now")
    until(lambda: "; with the CA keys" in operator.covey("status"), "the backups lack the new CAs")


# Operators


def access(machine):
    return {(entry["kind"], entry["name"]): entry for entry in json.loads(machine.covey("operator", "ls", "-o", "json").stdout)["access"]}


def test_a_full_operator_whom_a_rotation_has_shut_out_is_listed_with_the_other_keys(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator = cluster.operator
    bob = cluster.add_operator("bob", "--full")
    operator.covey("certs", "rotate-ca", "agent", "--compromised", "--yes")
    assert "would not work" in bob.covey("kit", "export", "--to", AGE_RECIPIENT, code=3)
    assert "CA keys (client, peer)" in access(operator)["operator", "bob"]["access"]
    assert "ROTATES all CAs" in operator.covey("operator", "revoke", "bob", code=3)
    for role in ("peer", "client"):
        rotation = operator.covey("certs", "rotate-ca", role, "--quiet-period", "0s", "--yes")
    bundle = operator.directory / re.search(r"Give them (\S+),", rotation.output)[1]
    assert bundle.read_text() == (operator.state / "main/pki/client-ca.crt").read_text()
    assert access(operator)["operator", "bob"]["access"] == "none"
    before = ca_keys(operator)
    operator.covey("operator", "revoke", "bob", "--yes")
    assert ca_keys(operator) == before


def test_a_reclaim_ends_the_grants_and_lists_who_keeps_ca_keys(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    cluster.add_operator("bob", "--full")
    cluster.add_operator("carol")
    laptop = cluster.machine("laptop")
    laptop.covey("host", "enroll", "--reclaim", "--yes", *cluster.remote_shell)
    listed = access(laptop)
    assert listed["operator", "bob"]["access"].startswith("CA keys (client, peer)")
    assert listed["operator", "carol"]["access"] == "data; needs a new grant for the hosts"
    assert listed["lost CA key", "client"]["state"] == "active"
    for role in ("peer", "client"):
        assert f"the key of a trusted {role} CA was lost" in laptop.covey("status", code=11)
        laptop.covey("certs", "rotate-ca", role, "--compromised", "--yes")
    laptop.wait_for_status("HEALTHY")
    assert ("lost CA key", "client") not in access(laptop)


def test_backups_lack_the_ca_keys_after_a_reclaim(env, directory):
    cluster = backed_up(env, directory, voters=1)
    cluster.operator.covey("backup", "now")
    until(lambda: "; with the CA keys" in json.dumps(cluster.operator.status()), "the backups do not get the CA keys")
    laptop = cluster.machine("laptop")
    assert "covey backup now" in laptop.covey("host", "enroll", "--reclaim", "--yes", *cluster.remote_shell)
    until(lambda: "WITHOUT the current CA keys" in json.dumps(laptop.status()), "the status does not say that they lack the keys")


def test_an_eviction_does_not_pass_new_cas_to_an_operator_who_is_leaving(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator = cluster.operator
    cluster.add_operator("eve", "--full")
    cluster.n4.kill()
    assert "STILL HAS the agent CA" in operator.covey("operator", "revoke", "eve", "--yes", code=4)
    before = ca_keys(operator)
    refusal = operator.covey("host", "evict", "n4", "--rotate-cas", "--yes", code=(3, 4))
    assert ca_keys(operator) == before and cluster.n1.record().evicted == ["n4"]
    operator.covey(*re.search(r"covey (operator revoke eve --rotate-cas)", refusal.output)[1].split(), "--yes", code=4)
    assert not ca_keys(operator) & before


def test_a_colleagues_first_command_does_not_miss_a_host_that_was_deleted(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, bob = cluster.operator, cluster.add_operator("bob")
    bob.wait_until_healthy(["n1"])
    cluster.n4.kill()
    operator.file.write_text(re.sub(r" +n4:.*\n", "", operator.file.read_text()))
    operator.covey("apply", "--yes")
    shutil.copy(operator.file, bob.file)
    assert "n4" not in bob.covey("status")


def test_the_operator_on_call_can_run_the_replacement_that_status_advises(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    bob = cluster.add_operator("bob")
    cluster.n2.kill()
    bob.wait_for_status("AT-RISK")
    bob.follow(re.search(r"covey member replace \w+ \w+", bob.covey("status", code=12).output)[0])
    bob.wait_until_healthy(["n1", "n3", "n4"])
    cluster.n3.kill()
    assert "this host is unreachable" in cluster.operator.covey("certs", "distribute-cas")


def test_a_full_operator_outlasts_rotations_repairs_a_host_and_removes_the_founder(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    founder, bob, n2 = cluster.operator, cluster.add_operator("bob", "--full"), cluster.n2
    rotate_all(founder)
    assert "covey inventory pull" in bob.covey("status", code=14)
    assert "covey inventory pull" in bob.covey("host", "enroll", "n4", *cluster.remote_shell, code=3)
    bob.covey("inventory", "pull")
    n2.kill()
    shutil.rmtree(n2.root)
    bob.covey("host", "enroll", "n2", *cluster.remote_shell)
    n2.start()
    bob.covey("member", "rebuild", "n2", "--yes")
    assert "operator:bob" in bob.covey("op", "audit")

    bob.covey("certs", "issue", "shop")
    shop = Credentials.at(bob.directory / "shop/client")
    assert cluster.n1.accepts("client", shop) and "ROTATES all CAs" in bob.covey("operator", "revoke", "root", code=3)
    assert "through the old client CA" in bob.covey("operator", "revoke", "root", "--yes", code=4)
    assert cluster.n1.accepts("client", shop) and access(bob)["operator", "root"]["state"] == "leaving"
    assert "root has the key of a trusted client CA" in bob.covey("status", code=11)
    finish = ["certs", "rotate-ca", "client", "--quiet-period", "0s", "--waive=shop"]
    until(lambda: bob.covey(*finish, code=(0, 4)).code == 0, "the old CA stays")

    founder.covey("inventory", "pull", code=(0, 3))
    assert ca_keys(founder).isdisjoint(ca_keys(bob))
    for role, name in (("agent", "operator"), ("peer", "n2"), ("client", "root")):
        forged = Credentials.at(founder.state / ("main/pki/%s-ca" % role)).issue(cluster.directory / role, "/CN=" + name)
        assert not cluster.n1.accepts(role, forged, n2)
    assert access(bob)["operator", "root"]["access"] == "only through a current recovery kit"
    assert access(bob)["application", "shop"]["access"] == "none" and "is root again" in bob.covey("operator", "revoke", "root", "--yes")
    assert "only if a rotation has shut it out" in founder.covey("operator", "request", "alice")
    bob.wait_until_healthy()


def test_an_eviction_keeps_the_other_full_operators_and_a_compromise_does_not_split_the_cas(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, bob = cluster.operator, cluster.add_operator("bob", "--full")
    operator.covey("host", "evict", "n4", "--rotate-cas", "--yes")
    bob.covey("inventory", "pull")
    assert ca_keys(bob) == ca_keys(operator)
    bob.expect_keys()

    assert "new grants with --full" in operator.covey("certs", "rotate-ca", "client", "--compromised", "--yes")
    assert "grant with --full" in bob.covey("status")
    assert "grant with --full" in bob.covey("certs", "rotate-ca", "agent", "--yes", code=3)
    assert "grant with --full" in bob.covey("status")
    cluster.add_operator("bob", "--full").covey("certs", "rotate-ca", "agent", "--yes")
    operator.covey("inventory", "pull")
    assert ca_keys(bob) == ca_keys(operator)


def test_a_routine_rotation_does_not_complete_the_departure_of_somebody_who_has_used_the_kit(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, bob = cluster.operator, cluster.add_operator("bob")
    import_kit(cluster, bob)
    bob.covey("certs", "issue", "shop")
    cluster.n4.kill()
    assert "bob STILL HAS the agent CA" in operator.covey("operator", "revoke", "bob", "--yes", code=4)
    cluster.n4.start()
    for role in ("agent", "peer"):
        assert "covey operator revoke bob" in operator.covey("certs", "rotate-ca", role, "--yes", code=3)


def test_a_colleague_takes_over_a_departure_without_cutting_applications_off(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    lost, bob, carol = cluster.operator, cluster.add_operator("bob", "--full"), cluster.add_operator("carol", "--full")
    lost.covey("certs", "issue", "shop")
    lost.before_step("issue", "kill -KILL $PPID")
    lost.covey("operator", "revoke", "bob", "--yes", code=-signal.SIGKILL)

    aside = (carol.state / "main").rename(carol.directory / "aside")
    assert "first copy it" in carol.covey("host", "enroll", "--reclaim", "--yes", *cluster.remote_shell)
    shutil.copy(aside / "pki/client-ca.key", carol.state / "main/pki")
    assert cluster.n1.accepts("client", Credentials.at(lost.directory / "shop/client"))
    carol.covey("operator", "revoke", "bob", "--rotate-cas", "--yes", code=4)
    assert cluster.n1.accepts("client", Credentials.at(lost.directory / "shop/client"))
    assert not cluster.n1.accepts("agent", key_of(bob))


def test_a_departure_does_not_cut_applications_off_for_lack_of_the_client_ca(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, bob = cluster.operator, cluster.add_operator("bob", "--full")
    bob.covey("certs", "rotate-ca", "client", "--compromised", "--yes")
    assert "this machine does not" in operator.covey("operator", "revoke", "bob", "--yes", code=4)
    assert "CUT OFF" in operator.covey("certs", "rotate-ca", "client", code=3)


def test_a_departure_does_not_shut_out_the_colleague_who_has_the_client_ca(env, directory):
    cluster = backed_up(env, directory, voters=1)
    founder, bob, _ = cluster.operator, cluster.add_operator("bob", "--full"), cluster.add_operator("carol", "--full")
    bob.covey("certs", "rotate-ca", "client", "--compromised", "--keep-backup-keys", "--yes")
    bob.covey("backup", "now")
    archive = (cluster.n1.configuration / "ca-keys.tar.age").read_bytes()
    founder.covey("backup", "now")
    assert (cluster.n1.configuration / "ca-keys.tar.age").read_bytes() == archive
    assert "grant with --full" in founder.covey("operator", "revoke", "carol", "--yes", code=4)
    assert "grant with --full" in founder.covey("kit", "export", code=3)

    request, grant = founder.directory / "request", founder.directory / "grant"
    request.write_text(founder.covey("operator", "request", "alice").stdout)
    grant.write_text(bob.covey("operator", "add", request, "--full").stdout)
    founder.covey("operator", "accept", grant)
    assert "this machine does not" not in founder.covey("operator", "revoke", "carol", "--rotate-cas", "--yes", code=(0, 4))
    founder.expect_keys()


def test_a_restore_from_scratch_does_not_install_a_release_that_was_rolled_back(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, rejected = cluster.operator, cluster.directory / "rejected"
    write_script(rejected, 'case "$*" in --version) echo "covey 9.9.9" ;; *) exec %s "$@" ;; esac' % env.covey)
    operator.configure(server="{artifact: {file: %s, allowUnsigned: true}}" % rejected)
    operator.covey("upgrade", "--canary", "0s", "--yes")
    upgraded = operator.file.read_text()
    operator.configure(server=None)
    assert "the members stay on 9.9.9" in operator.covey("apply", "--dry-run")
    operator.file.write_text(upgraded)
    operator.covey("release", "rollback", "--yes")
    until(lambda: is_published(cluster, cluster.target), "the record is not in the target")
    release = cluster.n1.release()
    for host in cluster.hosts:
        host.kill()
        shutil.rmtree(host.root)

    laptop = cluster.machine("laptop")
    import_kit(cluster, laptop)
    cluster.operator = laptop
    cluster.enroll()
    restore = ["restore", "-i", "key.txt", "--successor", "--yes"]
    assert "may have been rolled back" in laptop.covey(*restore, code=3)
    laptop.configure(server=None)
    laptop.covey(*restore)
    assert cluster.n1.release() == release


def test_only_listed_operators_have_access_and_one_command_lists_all_access(env, directory):
    cluster = backed_up(env, directory, voters=1)
    operator, bob = cluster.operator, cluster.add_operator("bob")
    ca = Credentials.at(operator.state / "main/pki/agent-ca")
    assert cluster.n1.accepts("agent", ca.issue(cluster.directory / "listed", "/CN=operator:bob"))
    assert not cluster.n1.accepts("agent", ca.issue(cluster.directory / "unlisted", "/CN=operator:eve"))

    cluster.add_operator("carol")
    assert AGE_RECIPIENT in bob.covey("operator", "revoke", "carol")
    operator.covey("certs", "issue", "shop")
    operator.edit("    n4: {%s, role: spare}\n" % cluster.n4.inventory_entry, "")
    operator.covey("apply")
    assert {key for key, entry in access(bob).items() if entry["state"] == "active"} == {
        ("operator", "root"), ("operator", "bob"), ("application", "shop"), ("host", "n1"), ("host", "n2"), ("host", "n3"),
        ("former host", "n4"), ("backup key", AGE_RECIPIENT)}


def test_the_api_servers_certificate_is_listed_at_once(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    bob = cluster.add_operator("bob")
    assert cluster.operator.covey("kubeadm").stdout.startswith("# Copy")
    assert access(bob)["application", "kubeadm"]["state"] == "active"


# Checkouts and pipelines


def test_the_api_servers_certificate_comes_from_the_ca_that_a_colleague_has_made(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    bob = cluster.add_operator("bob", "--full")
    cluster.operator.covey("certs", "rotate-ca", "client", "--yes", "--quiet-period", "0s")
    bob.covey("kubeadm")
    assert cluster.n1.accepts("client", Credentials.at(bob.directory / "kubeadm-etcd/apiserver-etcd-client"))


def test_a_pulled_file_neither_makes_the_cluster_forget_nor_undoes_later_commits(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    on_call, pipeline = cluster.operator, cluster.add_operator("ci")

    def commit(old, new):
        pipeline.edit(old, new)
        plan = pipeline.covey("apply", "--save-plan", "plan.json")
        pipeline.covey("apply", "--plan", "plan.json")
        return plan

    on_call.covey("member", "replace", "n2", "n4", "--yes")
    on_call.covey("inventory", "pull")
    assert "Nothing to do" in on_call.covey("apply")
    on_call.covey("member", "rebuild", "n3", "--yes")
    assert "REMOVES" not in commit("quietTime: 1s", "quietTime: 2s")
    assert "OUTDATED" in on_call.covey("apply", "--yes", code=3)

    on_call.covey("inventory", "pull")
    on_call.edit("quietTime: 2s", "quietTime: 3s")
    assert "decides the roles of n2, n4" in on_call.covey("apply", "--dry-run")
    on_call.edit("quietTime: 3s", "quietTime: 2s")
    commit(pipeline.file.read_text(), on_call.file.read_text())
    assert not cluster.n1.record().deviations.roles


def test_an_unedited_file_keeps_the_stand_in_of_an_evicted_host(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator = cluster.operator
    operator.covey("member", "replace", "n2", "n4", "--yes")
    operator.covey("host", "evict", "n2", "--yes")
    assert "Nothing to do" in operator.covey("apply")


def test_an_old_checkout_is_refused_without_any_generation(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, bob = cluster.operator, cluster.add_operator("bob")
    assert "Nothing to do" in bob.covey("apply")
    operator.edit("quietTime: 1s", "quietTime: 2s")
    assert "changes spec.policy.quietTime" in operator.covey("apply")
    assert "would undo recent changes" in bob.covey("status")
    bob.edit("maxFsyncP99: 1s", "maxFsyncP99: 900ms")
    for command in (["apply"], ["member", "replace", "n2", "n4"], ["upgrade"]):
        assert "OUTDATED" in bob.covey(*command, "--yes", code=3)
    assert "UNDOES" in bob.covey("apply", "--save-plan", "plan.json")

    bob.edit("quietTime: 1s", "quietTime: 2s")
    assert "changes spec.storage.maxFsyncP99" in bob.covey("member", "replace", "n2", "n4", code=3)
    for command in (["upgrade"], ["migrate", "--to", "etcd"]):
        assert "changes spec.storage.maxFsyncP99" in bob.covey(*command, "--yes", code=3)
    bob.covey("apply")
    bob.edit("maxFsyncP99: 900ms", "maxFsyncP99: 1s")
    assert "UNDOES" in bob.covey("apply", code=3)
    bob.covey("apply", "--yes")


def test_a_pipeline_applies_the_reviewed_plan_or_nothing(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, pipeline = cluster.operator, cluster.add_operator("ci")
    secret = shutil.copytree(pipeline.state, cluster.directory / "secret")

    def job(*options, code=0):
        shutil.rmtree(pipeline.state)
        shutil.copytree(secret, pipeline.state)
        shutil.copy(operator.file, pipeline.file)
        result = pipeline.covey("apply", *options, code=code)
        assert pipeline.file.read_text() == operator.file.read_text()
        return result

    job("--save-plan", "", code=2)
    job("--save-plan", "cluster.yaml", code=3)
    operator.edit("n3: {", "n3: {role: spare, ")
    operator.edit(cluster.n4.inventory_entry + ", role: spare", cluster.n4.inventory_entry)
    assert "REMOVES member n3" in job("--save-plan", "plan.json")
    operator.edit("quietTime: 1s", "quietTime: 2s")
    assert "the inventory file has changed" in job("--plan", "plan.json", code=3)
    job("--save-plan", "plan.json")
    cluster.n3.kill()
    assert "now: remove n3 (dead)" in job("--plan", "plan.json", code=3)
    cluster.n3.start()
    operator.wait_until_healthy()
    job("--plan", "plan.json")
    assert "Nothing to do" in job("--plan", "plan.json")

    operator.edit("quietTime: 2s", "quietTime: 3s")
    job("--save-plan", "plan.json")
    operator.edit("quietTime: 3s", "quietTime: 2s")
    operator.covey("member", "replace", "n2", "n3", "--yes")
    operator.edit("quietTime: 2s", "quietTime: 3s")
    assert "the inventory in effect has changed" in job("--plan", "plan.json", code=3)
    for old, new in (("3s", "4s"), ("4s", "5s"), ("5s", "4s")):
        operator.edit("quietTime: " + old, "quietTime: " + new)
        assert "policy.quietTime" in job("--save-plan", new + ".json")
        job("--plan", new + ".json")
        assert "quietTime: " + new in cluster.n1.record().inventory
    operator.edit("quietTime: 4s", "quietTime: 5s")
    assert "the inventory in effect has changed" in job("--plan", "5s.json", code=3)
    operator.edit("quietTime: 5s", "quietTime: 4s")
    operator.wait_until_healthy(["n1", "n3", "n4"])


# Releases


def test_a_plan_runs_nothing_from_its_branch_and_covers_the_hooks(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator = cluster.operator
    # Whatever runs it refuses it, with another message than these.
    binary = write_script(cluster.directory / "unreviewed", "exit 1")
    for settings, code, text in (("}", 3, "not signed"), (", allowUnsigned: true}", 3, "a plan does not run it"),
                                 (", allowUnsigned: true}, version: 9.9.9", (0, 3), "IS NOT SIGNED")):
        operator.configure(server="{artifact: {file: %s%s}" % (binary, settings))
        assert text in operator.covey("apply", "--save-plan", "plan.json", code=code)

    operator.configure(server=None, policy="{quietTime: 2s}")
    operator.covey("apply", "--save-plan", "plan.json")
    operator.before_step("any", "true")
    assert "has changed since the plan" in operator.covey("apply", "--plan", "plan.json", code=3)


def test_a_plan_sends_no_credentials_to_an_endpoint_of_its_branch(env, directory):
    operator = Deployment(env, directory, voters=1).bootstrap().operator
    credentials = pathlib.Path(directory, "credentials")
    credentials.touch(0o600)
    credentials.write_text("aws_access_key_id = production\naws_secret_access_key = secret\n")
    with socket.create_server(("127.0.0.1", 0)) as endpoint:
        target = "{url: 's3://bucket', endpoint: 'http://127.0.0.1:%d', credentials: %s}" % (endpoint.getsockname()[1], credentials)
        operator.configure(backup="{targets: {far: %s}}" % target)
        operator.covey("apply", "--save-plan", "plan.json")
        endpoint.setblocking(False)
        with pytest.raises(BlockingIOError):
            endpoint.accept()


def unreliable_release(env, cluster, failure="exit 1"):
    """Returns a binary, and the file whose existence keeps its servers from starting."""
    flag = cluster.directory / "crash"
    script = 'case "$*" in --version) echo "covey 9.9.9"; exit ;; *check-config*) ;; server*) [ -e %s ] && %s ;; esac; exec %s "$@"'
    return write_script(cluster.directory / "unreliable", script % (flag, failure, env.covey)), flag


def upgrade_to_unreliable_release(env, cluster, failure="exit 1"):
    binary, flag = unreliable_release(env, cluster, failure)
    cluster.operator.covey("upgrade", "--binary", binary, "--canary", "0s", "--soak", "0s", "--yes")
    return binary, flag


def wait_for_advice_on_crashes(operator, command):
    def is_advised():
        return re.search("cause of the crashes.*" + command, operator.covey("status", code=range(11, 15)).output)

    until(is_advised, "the status does not suspect the release")


@pytest.mark.parametrize("is_finalized", [False, True])
def test_a_release_that_has_taken_the_cluster_down_is_replaced_as_the_status_advises(env, directory, is_finalized):
    cluster = Deployment(env, directory).bootstrap()
    operator, old = cluster.operator, cluster.n1.release()
    binary, flag = upgrade_to_unreliable_release(env, cluster)
    if is_finalized:
        operator.covey("release", "finalize")
    flag.touch()
    for host in cluster.voters[is_finalized:]:
        os.kill(host.server_pid(), signal.SIGKILL)

    command = ["upgrade", "--binary", "FILE"] if is_finalized else ["release", "rollback"]
    wait_for_advice_on_crashes(operator, " ".join(command))
    command = [env.covey if word == "FILE" else word for word in command]
    assert "STOPS the quorum" in operator.covey(*command, code=3)
    operator.covey(*command, "--yes")
    assert {host.release() for host in cluster.voters} == {old}
    until(lambda: operator.status()["votersHealthy"] == 3, "the members do not serve")
    operator.expect_keys()


def test_a_fix_that_does_not_end_an_outage_keeps_the_rollback_target(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, old = cluster.operator, cluster.n1.release()
    binary, flag = upgrade_to_unreliable_release(env, cluster)
    flag.touch()
    for host in cluster.voters:
        os.kill(host.server_pid(), signal.SIGKILL)
    wait_for_advice_on_crashes(operator, "release rollback")
    binary.write_text(binary.read_text() + "\n")
    operator.covey("upgrade", "--binary", binary, "--yes", code=4)
    operator.covey("op", "abort", "--yes", code=1)
    operator.covey("release", "rollback", "--yes")
    assert {host.release() for host in cluster.voters} == {old}


def test_a_rollback_ends_an_outage_without_a_host_that_is_down(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, old = cluster.operator, cluster.n1.release()
    binary, flag = upgrade_to_unreliable_release(env, cluster)
    flag.touch()
    cluster.n1.kill()
    os.kill(cluster.n2.server_pid(), signal.SIGKILL)
    wait_for_advice_on_crashes(operator, "release rollback")
    operator.covey("release", "rollback", "--yes")
    operator.ctl("put", "served", "again", host=cluster.n2)

    cluster.n1.start()
    until(lambda: "release rollback" in operator.covey("status", code=range(11, 15)), "the status does not name the remaining member")
    operator.covey("release", "rollback", "--soak", "0s")
    assert {host.release() for host in cluster.voters} == {old}


@pytest.mark.parametrize("command", ["rollback", "upgrade"])
def test_a_release_that_hangs_is_replaced_without_a_host_that_is_down(env, directory, command):
    cluster = Deployment(env, directory).bootstrap()
    operator, old = cluster.operator, cluster.n1.release()
    upgrade_to_unreliable_release(env, cluster, "exec sleep 3600")[1].touch()
    cluster.n1.kill()
    for host in (cluster.n2, cluster.n3):
        os.kill(host.server_pid(), signal.SIGKILL)
    until(lambda: "stay unresponsive because of the release" in operator.covey("status", code=range(11, 15)), "the release is not suspected")
    if command == "rollback":
        operator.covey("release", "rollback", "--yes")
    else:
        assert "QUORUM" in operator.covey("upgrade", "--binary", env.covey, "--yes", code=3)
        operator.covey("upgrade", "--binary", env.covey, "--yes", "--override", "QUORUM", "--reason", "it hangs")
    assert cluster.n2.release() == cluster.n3.release() == old
    operator.ctl("put", "served", "again", host=cluster.n2)


@pytest.mark.parametrize("voters, loss", [(3, "one member's data"), (3, "all data"), (3, "damage"), (1, "damage")])
def test_a_rebuild_or_restore_obeys_a_rollback_that_members_cannot_follow(env, directory, voters, loss):
    cluster = Deployment(env, directory, voters=voters).bootstrap()
    operator, old = cluster.operator, cluster.n1.release()
    operator.ctl("snapshot", "save", "saved.db", host=cluster.n1)
    upgrade_to_unreliable_release(env, cluster)[1].touch()
    for host in cluster.voters:
        os.kill(host.server_pid(), signal.SIGKILL)
    wait_for_advice_on_crashes(operator, "release rollback")
    for host in cluster.voters[:1 if loss == "one member's data" else 3]:
        if loss == "damage":
            for path in host.data.rglob("*"):
                if path.is_file() and path.parent.name != "wal":
                    path.write_bytes(b"damaged" * 4096)
        else:
            shutil.rmtree(host.data)

    if loss == "damage":
        operator.covey("release", "rollback", "--yes", code=4)
        operator.covey("op", "abort", "--yes")
    else:
        assert "lacks its data" in operator.covey("release", "rollback", "--yes")
    operator.covey(*(["member", "rebuild", "n1"] if loss == "one member's data" else ["restore", "saved.db"]), "--yes")
    assert {host.release() for host in cluster.voters} == {old}
    operator.expect_keys()


def test_a_change_of_release_that_a_hook_forbids_changes_nothing(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator = cluster.operator
    upgrade_to_unreliable_release(env, cluster)
    new, allowing = cluster.n1.release(), operator.file.read_text()
    operator.file.write_text(allowing + "  hooks: {beforeStep: [/bin/false]}\n")
    assert "Nothing was changed" in operator.covey("release", "rollback", "--soak", "0s", code=1)
    assert "Nothing was changed" in operator.covey("upgrade", "--binary", env.covey, "--yes", code=1)
    operator.file.write_text(allowing)
    operator.covey("restart", "--soak", "0s")
    assert {host.release() for host in cluster.voters} == {new}
    operator.covey("release", "rollback", "--soak", "0s")


@pytest.mark.parametrize("misses_abort", [False, True])
def test_an_aborted_rollback_to_a_release_that_does_not_start_keeps_the_working_one(env, directory, misses_abort):
    cluster = Deployment(env, directory).bootstrap()
    operator, working = cluster.operator, cluster.n1.release()
    flag = upgrade_to_unreliable_release(env, cluster)[1]
    operator.covey("upgrade", "--binary", env.covey, "--canary", "0s", "--soak", "0s", "--yes")
    flag.touch()
    operator.covey("release", "rollback", "--soak", "0s", code=4)
    switched = next(host for host in cluster.voters if host.release() != working)
    if misses_abort:
        switched.kill()
    operator.covey("op", "abort", "--yes", code=int(misses_abort))
    if misses_abort:
        switched.start()
        until(lambda: "covey restart " + switched.name in operator.covey("status", code=range(11, 15)), "the release is not named")
        operator.covey("restart", switched.name, "--soak", "0s", "--yes")
    operator.wait_until_healthy()
    operator.covey("member", "replace", "n1", "n4", "--yes")
    assert {host.release() for host in cluster.hosts} == {working}


def test_a_release_that_fails_its_canary_in_an_apply_reaches_no_new_member(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, old = cluster.operator, cluster.n1.release()
    binary, flag = unreliable_release(env, cluster)
    flag.touch()
    operator.configure(server="{artifact: {file: %s, allowUnsigned: true}, version: 9.9.9}" % binary)
    assert "The cluster stays on" in operator.covey("apply", "--soak", "0s", code=1)
    assert "To install 9.9.9" in operator.covey("apply")
    binary.unlink()
    cluster.n3.kill()
    operator.covey("member", "replace", "n3", "n4", "--yes")
    assert cluster.n4.release() == old


def test_joins_and_restores_obey_the_release_of_the_record(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, old = cluster.operator, cluster.n1.release()
    newer = pathlib.Path(shutil.copy(env.covey, cluster.directory / "newer"))
    with newer.open("ab") as file:
        file.write(b"\n")
    operator.run(newer, "upgrade", "--canary", "0s", "--soak", "0s")
    assert old not in {host.release() for host in cluster.voters}
    operator.covey("release", "rollback", "--soak", "0s")

    # Packages have given every host the rejected binary, and the spare has nothing else.
    shutil.rmtree(cluster.n4.root / "var/lib/covey/versions")
    for host in cluster.hosts:
        host.binary = newer
        host.start()
    operator.wait_until_healthy()
    for host in cluster.hosts:
        (host.root / "usr/lib/covey/bin").mkdir(parents=True)
        (host.root / "usr/lib/covey/bin/etcd").touch()
    assert "a release that was rolled back" in operator.covey("upgrade", "--yes", code=3)
    operator.configure(policy="{quietTime: 1s, autoReplace: on, replaceAfter: 10s}")
    operator.covey("apply")
    cluster.n1.kill()
    # The spare first receives the whole binary.
    operator.wait_for_status("DEGRADED", ["n2", "n3", "n4"], seconds=300)
    until(lambda: cluster.n2.record().operation.state == "done", "the replacement does not end")
    assert cluster.n4.release() == old

    operator.ctl("snapshot", "save", "saved.db", host=cluster.n2)
    operator.covey("restore", "saved.db", "--yes")
    operator.covey("restart", "--soak", "0s")
    assert {host.release() for host in cluster.hosts} == {old}
    assert "nothing to roll back" in operator.covey("release", "rollback", code=3)


def test_a_plain_upgrade_does_not_downgrade_to_the_hosts_packages(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    cluster.operator.covey("upgrade", "--binary", unreliable_release(env, cluster)[0], "--canary", "0s", "--soak", "0s", "--yes")
    (cluster.n1.root / "usr/lib/covey/bin").mkdir(parents=True)
    (cluster.n1.root / "usr/lib/covey/bin/etcd").touch()
    assert "but the cluster runs 9.9.9" in cluster.operator.covey("upgrade", "--yes", code=3)


@pytest.mark.parametrize("way_back", ["abort", "binary", "rollback"])
def test_a_plain_upgrade_does_not_return_to_a_package_that_was_given_up(env, directory, way_back):
    cluster = Deployment(env, directory).bootstrap()
    operator, old = cluster.operator, cluster.n1.release()
    newer = pathlib.Path(shutil.copy(env.covey, cluster.directory / "newer"))
    with newer.open("ab") as file:
        file.write(b"\n")
    for host in cluster.hosts:
        (host.root / "usr/lib/covey/bin").mkdir(parents=True)
        (host.root / "usr/lib/covey/bin/etcd").touch()
        host.binary = newer
        host.start()
    operator.wait_until_healthy()
    if way_back == "abort":
        upgrade = operator.start("upgrade", "--canary", "10m")
        upgrade.wait_for("observing it as a canary")
        upgrade.send(signal.SIGINT)
        upgrade.wait(4)
        operator.covey("op", "abort", "--yes")
    elif way_back == "rollback":
        operator.covey("upgrade", "--canary", "0s", "--soak", "0s")
        operator.covey("member", "replace", "n3", "n4", "--yes")
        operator.covey("release", "rollback", "--soak", "0s")
    else:
        operator.covey("upgrade", "--canary", "0s", "--soak", "0s")
        operator.covey("release", "finalize")
        operator.covey("upgrade", "--binary", env.covey, "--canary", "0s", "--soak", "0s")
    assert "a release that was rolled back or replaced" in operator.covey("upgrade", "--yes", code=3)
    assert cluster.n1.release() == cluster.n2.release() == old


def test_a_full_operator_is_removed_from_etcd_that_is_distributed_as_an_artifact(env, directory):
    env.require("etcd35")
    server = "{engine: etcd, artifact: {file: %s, allowUnsigned: true}}" % env.commands["etcd35"][0]
    cluster = Deployment(env, directory, server=server).bootstrap()
    eve = cluster.add_operator("eve", "--full")
    root = Credentials.at(eve.state / "main/pki/client-ca").issue(cluster.directory / "root", "/CN=root")
    assert cluster.n1.accepts("client", root)
    cluster.operator.covey("operator", "revoke", "eve", "--yes", code=4)
    assert "--waive n1" in cluster.operator.covey("certs", "rotate-ca", "client", code=4)
    cluster.operator.covey("certs", "rotate-ca", "client", "--waive", "n1,n2,n3")
    assert not any(host.accepts("client", root) for host in cluster.voters)


def test_members_on_etcd_34_survive_a_canary_on_35(env, directory):
    env.require("etcd34")
    env.require("etcd35")
    cluster = Deployment(env, directory)
    operator = cluster.operator

    def choose(kind):
        operator.configure(server="{engine: etcd, artifact: {file: %s, allowUnsigned: true}}" % env.commands[kind][0])

    choose("etcd34")
    cluster.bootstrap()
    choose("etcd35")
    operator.covey("upgrade", "--canary", "15s", "--soak", "0s")
    assert not any("panic: not implemented" in (host.state / "server.log").read_text(errors="replace") for host in cluster.voters)
    operator.expect_keys()


def test_an_inventory_that_links_to_a_key_does_not_print_it(env, directory):
    machine = Machine(env.covey, pathlib.Path(directory, "runner"))
    openssl("genpkey", "-algorithm", "ed25519", "-out", machine.directory / "key")
    machine.file.symlink_to("key")
    secret = (machine.directory / "key").read_text().splitlines()[1]
    assert secret not in machine.run("covey", "inventory", "validate", machine.file, code=(1, 2))
