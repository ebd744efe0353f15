"""Who may change a cluster: a second cluster, a hostile host, other operators, and a machine that has lost its state. Also the life cycle
of certificates. The agents are real processes, and the commands are the operator's."""

import json
import pathlib
import re
import shlex
import shutil
import tempfile

import grpc
import pytest

from harness.addresses import free_ports, free_subnet
from harness.agents import (
    AGE_IDENTITY, AGE_RECIPIENT, Credentials, Deployment, Machine, Process, message, openssl, server_setting, until, write_script)
from harness.clock import clock_library

pytestmark = pytest.mark.thorough

UINT64_MAX = 2**64 - 1
# Every exit code of an operation that has not crashed.
ANY_OUTCOME = range(6)


def root_ca(operator, role):
    return Credentials.at(operator.state / "main/pki" / (role + "-ca"))


# Two clusters with the same name


def test_staging_cannot_touch_production(env, directory):
    deployments = []
    for name in ("production", "staging"):
        machine = Machine(env.covey, directory + "/operator", name + ".yaml")
        uid = json.loads(machine.run("covey", "init", "10.0.0.1", "10.0.0.2", "10.0.0.3", "-o", "json").stdout)["metadata"]["uid"]
        cluster = Deployment(env, "%s/%s" % (directory, name), operator=machine, uid=uid).bootstrap()
        assert cluster.n1.record().uid == uid
        deployments.append(cluster)
    production, staging = deployments
    uid, target = production.n1.record().uid, production.n2
    assert uid != staging.n1.record().uid
    states = [machine.state / "main", machine.state / ("main-" + staging.n1.record().uid[:8])]
    for role in ("agent", "client", "peer"):
        assert len({(state / "pki" / (role + "-ca.key")).read_bytes() for state in states}) == 2

    for cluster in deployments:
        assert target.accepts("client", cluster.operator.client_credentials()) == (cluster is production)
        for port in ("peer", "agent"):
            assert target.accepts(port, cluster.n1.credentials(port), cluster.n1) == (cluster is production)

    def production_state():
        files = target.record_files + [target.state / "promise"] + [target.identity / name for name in ("host.json", "ca.crt", "agent.key")]
        return production.server_pids(), [path.read_bytes() for path in files], target.quarantine()
    before = production_state()
    staging.operator.edit(staging.n2.inventory_entry, target.inventory_entry)
    for command in (["host", "enroll", "n2", *production.remote_shell], ["apply", "--yes"]):
        assert "decommission" not in staging.operator.covey(*command, code=3)
    staging.operator.covey("decommission", "--yes")
    assert all(host.quarantine() for host in staging.voters)

    staging.operator.file.write_text(production.operator.file.read_text().replace(', uid: "%s"' % uid, ""))
    for command in (["host", "enroll", *production.remote_shell], ["apply", "--yes"], ["decommission", "--yes"]):
        assert "uid: " + uid in staging.operator.covey(*command, code=3)
    assert production_state() == before
    production.operator.wait_until_healthy()
    production.operator.expect_keys()


@pytest.mark.qualify("operations-trust")
def test_copy_of_an_inventory_does_not_stand_for_its_cluster(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    copy, record, servers = Machine(env.covey, cluster.operator.directory, "staging.yaml"), cluster.n1.record(), cluster.server_pids()
    copy.file.write_text(cluster.operator.file.read_text().replace(cluster.subnet + ".", free_subnet() + ".", 3))
    cluster.operator.ctl("snapshot", "save", "snapshot.db", host=cluster.n1)
    assert "metadata.uid" in copy.covey("host", "enroll", "--remote-shell", "env COVEY_AGENT_ROOT=%s/staging/HOST" % directory, code=3)
    for command in (["apply"], ["decommission"], ["restore", "snapshot.db"]):
        copy.covey(*command, "--yes", code=3)
    assert (cluster.n1.record(), cluster.server_pids()) == (record, servers)


# A hostile host


def write_garbage(host, hook):
    for path in host.record_files + [host.state / "promise", host.configuration / "ledger.json"]:
        path.write_bytes(b"\xff" * 64)


def change_record(host, change):
    """Changes both copies of the record, and keeps the signature of the original."""
    signed, record = message("SignedRecord").FromString(host.record_files[0].read_bytes()), host.record()
    change(record)
    signed.payload = record.SerializeToString()
    for path in host.record_files:
        path.write_bytes(signed.SerializeToString())


def claim_another_cluster(host, hook):
    change_record(host, lambda record: setattr(record, "uid", record.uid[::-1]))


def flip_signature(host, hook):
    signed = message("SignedRecord").FromString(host.record_files[0].read_bytes())
    signed.signatures[0].value = bytes(byte ^ 1 for byte in signed.signatures[0].value)
    for path in host.record_files:
        path.write_bytes(signed.SerializeToString())


def claim_everything(host, hook):
    """Claims the highest ballot, and an open operation that runs hooks, removes the other members and revokes their certificates."""
    inventory = host.configuration / "cluster.yaml"
    inventory.write_text(inventory.read_text() + "  hooks: {beforeStep: [%s], afterStep: [%s], onFailure: [%s]}\n" % (hook, hook, hook))
    ballot = message("Ballot")(epoch=UINT64_MAX, round=UINT64_MAX, nonce=UINT64_MAX, coordinator="operator")

    def change(record):
        membership = json.loads(record.membership)
        others = [member for member in membership["members"] if member["name"] != host.name]
        membership["members"] = [member for member in membership["members"] if member not in others]
        record.membership, record.inventory, record.sequence = json.dumps(membership), inventory.read_text(), UINT64_MAX
        record.ballot.CopyFrom(ballot)
        record.removed_members.extend(int(member["id"], 16) for member in others)
        record.revoked.extend(certificate for certificate in record.issued if certificate.owner != host.name)
        losses = [loss for member in others for loss in ("remove " + member["id"], "quarantine " + member["name"])]
        record.operation.CopyFrom(message("Operation")(id="apply-ffffff", kind="apply", state="open", epoch=UINT64_MAX, losses=losses))
        (host.configuration / "ledger.json").write_text(record.membership)
    change_record(host, change)
    promise = message("SignedBallot").FromString((host.state / "promise").read_bytes())
    promise.ballot.CopyFrom(ballot)
    (host.state / "promise").write_bytes(promise.SerializeToString())


def test_host_that_forges_its_files_runs_no_code_and_loses_no_data(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, n3, honest = cluster.operator, cluster.n3, [cluster.n1, cluster.n2]
    ran = cluster.directory / "ran"
    hook = write_script(cluster.directory / "hook", "touch %s" % ran)
    # A hostile leader can refuse to hand over, and then only `covey host evict` removes it.
    operator.covey("member", "move-leader", "--to", "n1")
    members, servers = operator.member_ids(), [host.server_pid() for host in honest]
    originals = {path: path.read_bytes() for path in n3.record_files + [n3.state / "promise"]}

    def expect_no_harm():
        assert not ran.exists()
        assert [host.server_pid() for host in honest] == servers and not any(host.quarantine() for host in honest)
        assert not any(certificate.owner in ("n1", "n2") for certificate in cluster.n1.record().revoked)
        operator.expect_keys()

    for forge in (write_garbage, claim_another_cluster, flip_signature, claim_everything):
        print("forgery:", forge.__name__)
        n3.kill()
        for path, content in originals.items():
            path.write_bytes(content)
        forge(n3, hook)
        n3.start()
        report = operator.status()
        assert report["voters"] == 3 and report["votersHealthy"] >= 2
        assert "apply-ffffff" not in operator.covey("op", "resume", "--yes", code=3)
        operator.covey("apply", "--soak", "0s", "--yes", code=ANY_OUTCOME)
        # The host may refuse its own steps, which stops the operation.
        if cluster.n1.record().operation.state == "open":
            operator.covey("op", "resume", "--soak", "0s", "--yes", code=ANY_OUTCOME)
            operator.covey("op", "abort", "--yes", code=(0, 3))
        assert operator.member_ids() == members
        expect_no_harm()

    assert operator.status()["level"] != "HEALTHY"
    operator.covey("member", "replace", "n3", "n4", "--yes")
    assert sorted(operator.member_ids()) == ["n1", "n2", "n4"]
    assert cluster.n1.record().ballot.epoch < 100
    expect_no_harm()


@pytest.mark.parametrize("kind", ["covey", pytest.param("etcd35", marks=pytest.mark.qualify("operations-trust"))])
def test_intermediate_cas_certify_only_their_own_host_and_only_while_it_is_a_member(env, directory, kind):
    cluster = Deployment(env, directory, server=server_setting(env, kind)).bootstrap()
    operator, n1, n2, n3 = cluster.operator, *cluster.voters
    issuers = {role: n3.intermediate(role).copy(cluster.directory / (role + "-ca")) for role in ("client", "peer")}
    leaf, own = cluster.directory / "leaf", ["DNS:n3", "IP:" + n3.address]
    for role, issuer in issuers.items():
        assert n1.accepts(role, issuer.issue(leaf, "/CN=n3", own), n3)
        # Only the peer CA's intermediates are constrained to addresses: see SECURITY.md.
        for foreign in ["DNS:n2"] + (["IP:" + n2.address] if role == "peer" else []):
            assert not n1.accepts(role, issuer.issue(leaf, "/CN=n3", own + [foreign]), n3), foreign
        assert not n1.accepts(role, issuer.issue(leaf, "/CN=n2", ["DNS:n2", "IP:" + n2.address]), n2)

    # No key on a host makes an operator or another agent, neither for a connection nor for the signature of a record.
    genuine, agent = Credentials.at(operator.state / "main/operator/agent"), n3.credentials("agent")
    before, paused = n1.record(), n1.record()
    paused.pause_reason, paused.ballot.epoch = "forged", before.ballot.epoch + 1
    for issuer in (*issuers.values(), agent):
        for original in (n2.credentials("agent"), genuine):
            assert n1.accepts("agent", original)
            forged = issuer.issue(leaf, "/" + original.field("subject").replace(" = ", "=").replace(", ", "/"))
            assert forged.field("subject") == original.field("subject") and not n1.accepts("agent", forged)
        assert not n1.agent_accepts(agent, "Accept", forged.sign(paused))
    assert not n1.agent_accepts(agent, "Accept", agent.sign(paused))
    assert n1.record() == before
    paused.pause_reason = ""
    assert n1.agent_accepts(agent, "Accept", genuine.sign(paused)) and n1.record() == paused

    operator.covey("member", "remove", "n3", "--accept-even", "--yes")
    for role, issuer in issuers.items():
        assert not any(host.accepts(role, issuer.issue(leaf, "/CN=n3", own), n3) for host in (n1, n2)), role
    operator.expect_keys()


@pytest.mark.parametrize("kind", ["covey", "etcd35"])
@pytest.mark.qualify("operations-trust")
def test_evicted_host_is_refused_even_with_newly_minted_certificates(env, directory, kind):
    cluster = Deployment(env, directory, server=server_setting(env, kind)).bootstrap()
    operator, n3, honest, loot = cluster.operator, cluster.n3, [cluster.n1, cluster.n2], cluster.directory / "loot"
    loot.mkdir()
    stolen = [(port, n3.credentials(port).copy(loot / port)) for port in ("client", "peer", "agent")]
    issuers = {role: n3.intermediate(role).copy(loot / (role + "-ca")) for role in ("client", "peer")}

    def mint(name):
        return [(role, Credentials.at(loot / role).copy(loot / (name + role)).reissue(issuers[role], days_ago=0)) for role in issuers]
    stolen += mint("before-")
    for port, credentials in stolen:
        assert all(host.accepts(port, credentials, n3) for host in honest), credentials

    ran = cluster.directory / "ran"
    n3.kill()
    claim_everything(n3, write_script(cluster.directory / "hook", "touch %s" % ran))
    n3.start()
    until(lambda: operator.status()["votersHealthy"] >= 2, "the other members do not serve")
    assert "REMOVES member n3" in operator.covey("host", "evict", "n3", code=3)
    if kind == "covey":
        operator.before_step("configuration", "exit 1")
        operator.covey("host", "evict", "n3", "--rotate-cas", "--yes", code=4)
        operator.configure(hooks=None)
        eviction = operator.covey("op", "resume")
        assert "No CA was rotated" in eviction
    else:
        eviction = operator.covey("host", "evict", "n3", "--yes")
    assert "rejects the agent, client, peer certificates of n3" in eviction and "What Covey cannot do for you" in eviction

    for port, credentials in stolen + mint("after-"):
        assert not any(host.accepts(port, credentials, n3) for host in honest), credentials
    for port in ("client", "peer", "agent"):
        assert cluster.n1.accepts(port, cluster.n2.credentials(port), cluster.n2)
    assert sorted(operator.member_ids()) == ["n1", "n2"] and not ran.exists()
    operator.covey("member", "add", "n4")
    operator.wait_until_healthy(["n1", "n2", "n4"])
    operator.expect_keys()


@pytest.mark.parametrize("kind, attack", [
    ("covey", "add"), ("covey", "remove"),
    ("etcd35", "update")])
@pytest.mark.qualify("operations-trust")
def test_host_that_has_changed_the_member_list_can_be_evicted(env, directory, kind, attack):
    cluster = Deployment(env, directory, server=server_setting(env, kind)).bootstrap()
    operator, n3, ids = cluster.add_operator("alice"), cluster.n3, cluster.operator.member_ids()
    calls = {
        "add": [["add", "phantom", "--peer-urls", "https://%s:9" % n3.address]],
        "remove": [["remove", "%x" % ids["n1"]]],
        "update": [["update", "%x" % ids["n%d" % number], "--peer-urls", "https://%s:%d" % (n3.address, number)] for number in (1, 2)]}
    for call in calls[attack]:
        # The members refuse changes for some seconds after they have connected.
        until(lambda: operator.ctl("member", *call, host=n3, code=(0, 1)).code == 0, "the change was refused")
    # Parsing this once took minutes, during which the agent responded to nobody.
    with pytest.raises(grpc.RpcError, match="nested too deeply"):
        cluster.n2.agent_accepts(n3.credentials("agent"), "Observe", message("ObserveRequest")(inventory="[" * 60000))

    if attack != "update":
        operator.wait_for_status("AT-RISK")
        # The host withholds its vote.
        n3.kill()
        assert "STOPS the quorum" in operator.covey("host", "evict", "n3", code=3)
        advice = re.search(r"covey recover plan.*", operator.covey("host", "evict", "n3", "--yes", code=4).output)[0]
        assert not cluster.n2.accepts("client", n3.credentials("client"), n3)
        operator.follow(re.search(r"covey recover apply .*", operator.follow(advice).output)[0])
    else:
        operator.covey("host", "evict", "n3", "--yes")
    operator.wait_until_two_voters_are_healthy()
    assert not cluster.n1.agent_accepts(n3.credentials("agent"), "GetRecord", message("Empty")())
    operator.expect_keys()


def test_adoption_takes_no_ssh_options_and_no_yaml_from_a_member(env, directory):
    operator, address = Machine(env.covey, directory), free_subnet() + ".1"
    calls, report = operator.directory / "calls", operator.directory / "report"
    write_script(operator.directory / "bin/ssh", 'cat > /dev/null; echo "$*" >> %s; cat %s' % (calls, report))

    def adopt(name, data, code):
        """Starts a member with this name, whose host reports this data directory."""
        process = {
            "binary": "/usr/bin/etcd", "arguments": ["--name=" + name, "--data-dir=" + data], "environment": [],
            "controlGroups": ["0::/system.slice/etcd.service"], "isMain": True}
        report.write_text(json.dumps({"processes": [process]}))
        client, peer = ("http://%s:%d" % (address, port) for port in free_ports(2))
        member = Process(
            [env.covey, "server", "--name=" + name, "--data-dir=" + tempfile.mkdtemp(), "--initial-cluster=%s=%s" % (name, peer),
             "--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer,
             "--initial-advertise-peer-urls", peer], operator.directory / "member.log")
        until(lambda: operator.run("covey", "ctl", "--endpoints", client, "get", "a", code=(0, 1)).code == 0, "the member does not serve")
        result = operator.covey("adopt", client, "--remote-shell", "ssh HOST", code=code)
        member.kill()
        return result

    assert "a member's name is" in adopt("-Fconfig", "/var/lib/etcd", code=3)
    assert not calls.exists() and not operator.file.exists()
    injection = "/var/lib/etcd}\n  hooks: {beforeStep: [/bin/true]}\n  network: {listen: 0.0.0.0"
    assert "--data-dir is" in adopt("m1", injection, code=3)
    assert calls.read_text() == "m1 covey agent adopt inspect\n" and not operator.file.exists()
    adopt("m1", "/var/lib/etcd", code=0)
    assert "/var/lib/etcd" in operator.file.read_text()
    operator.file.unlink()
    write_script(operator.directory / "bin/ssh", "exec yes")
    assert "signal: 9" in adopt("m1", "/var/lib/etcd", code=3) and not operator.file.exists()


@pytest.mark.parametrize("entries", [2, 10_000], ids=["in a snapshot", "in the log"])
def test_keys_of_the_v2_api_stop_an_import_but_no_recovery(env, directory, entries):
    env.require("etcd35")
    machine, address = Machine(env.covey, directory), free_subnet() + ".1"
    client, peer = ("http://%s:%d" % (address, port) for port in free_ports(2))
    member = Process(
        [*env.commands["etcd35"], "--enable-v2", f"--snapshot-count={entries}", f"--data-dir={directory}/data",
         "--initial-cluster=default=" + peer, "--listen-client-urls", client, "--advertise-client-urls", client,
         "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer], machine.directory / "log")
    put = ("covey", "ctl", "--endpoints", client, "put", "kept", "1")
    until(lambda: machine.run(*put, code=(0, 1)).code == 0, "the member does not serve")
    machine.run("curl", "--noproxy", "*", "--fail", "--request", "PUT", "--data", "value=1", client + "/v2/keys/old")
    for _ in range(10):
        machine.run(*put)
    member.kill()

    assert "v2" in machine.run("covey", "util", "import", "data", "--data-dir", "imported", code=1)
    machine.run("covey", "util", "inspect", "data")
    machine.run("covey", "util", "snapshot", "restore", "data", "--data-dir", "recovered")


def test_adoption_logs_in_if_no_certificate_names_a_user(env, directory):
    env.require("etcd35")
    operator, address = Machine(env.covey, directory), free_subnet() + ".1"
    client, peer = ("http://%s:%d" % (address, port) for port in free_ports(2))
    Process(
        [*env.commands["etcd35"], "--name=m1", f"--data-dir={directory}/data", "--initial-cluster=m1=" + peer,
         "--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer,
         "--initial-advertise-peer-urls", peer], operator.directory / "log")
    ctl = ("covey", "ctl", "--endpoints", client)
    until(lambda: operator.run(*ctl, "user", "add", "root:secret", code=(0, 1)).code == 0, "the member does not serve")
    operator.run(*ctl, "auth", "enable")
    adopt = ("covey", "adopt", client, "--remote-shell", "false HOST")
    assert "ETCDCTL_USER" in operator.run(*adopt, code=3)
    assert "the settings of m1 cannot be discovered" in operator.run(*adopt, code=3, variables={"ETCDCTL_USER": "root:secret"})


# Operators


@pytest.mark.qualify("operations-trust")
def test_checkout_cannot_take_over_and_revoked_operators_and_removed_members_are_refused(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, n1, checkout = cluster.operator, cluster.n1, cluster.machine("checkout")
    anchor = (n1.identity / "ca.crt").read_bytes()
    checkout.covey("host", "enroll", *cluster.remote_shell, code=3)
    assert (n1.identity / "ca.crt").read_bytes() == anchor and not (checkout.state / "main/pki").exists()
    for command in (["certs", "renew", "n1"], ["env"]):
        assert "covey operator request" in checkout.covey(*command, code=3)

    operator.edit("    n2:", "    m2:")
    operator.covey("apply", "--yes", code=3)
    operator.edit("    m2:", "    n2:")
    assert json.loads(operator.covey("apply", "-o", "json").stdout)["kind"] == "nothing"

    # Enrollment creates a CA that is missing from a copy of the state directory, but no member would accept its certificates.
    incomplete, serial = cluster.machine("incomplete"), n1.credentials("peer").field("serial")
    shutil.copytree(operator.state, incomplete.state, ignore=shutil.ignore_patterns("peer-ca.*"))
    incomplete.covey("host", "enroll", "n4", *cluster.remote_shell)
    assert "do not trust the peer CA" in incomplete.covey("certs", "renew", "n1", code=3)
    assert n1.credentials("peer").field("serial") == serial

    alice = cluster.add_operator("alice")
    alice.covey("certs", "renew", "n2")
    assert "operator:alice" in operator.covey("op", "audit")
    alice.wait_until_healthy()
    alice.covey("certs", "rotate-ca", "peer", code=3)
    credentials = alice.client_credentials()
    assert n1.accepts("client", credentials)
    operator.covey("operator", "revoke", "alice")
    assert not n1.accepts("client", credentials)
    alice.covey("certs", "renew", "n2", code=3)
    assert "revoked" in operator.covey("operator", "ls")

    kept = cluster.n2.credentials("peer").copy(cluster.directory / "kept")
    assert n1.accepts("peer", kept, cluster.n2)
    operator.covey("member", "remove", "n2", "--accept-even", "--yes")
    assert not n1.accepts("peer", kept, cluster.n2)
    listed = operator.covey("certs", "ls")
    assert "REVOKED CERTIFICATE OF" in listed and "\nn2 " in listed


@pytest.mark.qualify("operations-trust")
def test_hosts_join_only_with_the_printed_commands(env, directory):
    cluster = Deployment(env, directory)
    operator = cluster.operator
    server = operator.start("host", "enroll", "--token", "n1", "n2", "--listen", "127.0.0.1:0")
    server.wait_for("--host n2 ")
    first, second = map(shlex.split, re.findall(r"^covey agent join .*", server.output, re.M))

    def join(words, host, code, option=None, value=None):
        words = [value if index and words[index - 1] == option else word for index, word in enumerate(words)]
        return operator.run(*words, "--root", host.root, code=code)
    assert "the token was not sent" in join(first, cluster.n1, 3, "--ca-pin", "sha256:" + "0" * 64)
    assert "the token is not valid" in join(first, cluster.n1, 3, "--token", "00000000." + "0" * 32)
    assert "the token is for n1, not for n2" in join(first, cluster.n2, 3, "--host", "n2")
    assert not cluster.n1.credentials("agent").certificate.exists()

    join(first, cluster.n1, 0)
    assert "has been used" in join(first, cluster.n1, 3)
    join(second, cluster.n2, 0)
    server.wait(0)
    assert "agent:n1" in cluster.n1.credentials("agent").field("subject")
    cluster.n1.start()
    cluster.n2.start()
    assert "no operation was recorded" in operator.covey("op", "ls")


# A lost laptop


@pytest.mark.qualify("operations-trust")
def test_recovery_kit_replaces_a_lost_laptop(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, laptop = cluster.operator, Machine(env.covey, directory + "/laptop")
    kit = shutil.copy(operator.directory / "main-recovery-kit.age", laptop.directory)
    identity = re.search(r"AGE-SECRET-KEY-1\w+", cluster.first_apply.output)[0]
    assert not any(identity.encode() in path.read_bytes() for path in operator.state.rglob("*") if path.is_file())
    assert "covey kit export" in operator.covey("status")
    operator.covey("kit", "export", "--stored")
    assert "recovery kit" not in operator.covey("status")
    alice = cluster.add_operator("alice")
    shutil.rmtree(operator.directory)

    for name, key in (("wrong.key", AGE_IDENTITY), ("kit.key", identity + "\n")):
        (laptop.directory / name).touch(0o600)
        (laptop.directory / name).write_text(key)
    laptop.covey("kit", "import", kit, "-i", "wrong.key", code=3)
    assert not laptop.file.exists()
    laptop.covey("kit", "import", kit, "-i", "kit.key")
    laptop.wait_until_healthy()
    laptop.covey("member", "replace", "n2", "n4", "--yes")
    laptop.wait_until_healthy(["n1", "n3", "n4"])
    laptop.expect_keys()

    # The kit is older than this operator.
    assert "alice" in laptop.covey("operator", "ls")
    credentials = alice.client_credentials()
    laptop.covey("operator", "revoke", "alice")
    alice.covey("op", "pause", "--reason", "revoked", code=3)
    assert not cluster.n1.accepts("client", credentials)


@pytest.mark.qualify("operations-trust")
def test_cluster_is_reclaimed_without_a_kit_and_without_an_outage(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    lost, laptop, servers = cluster.operator, cluster.machine("laptop"), cluster.server_pids()
    lost.ctl("snapshot", "save", laptop.directory / "snapshot.db", host=cluster.n1)
    refused = laptop.covey("restore", "snapshot.db", "--yes", code=3)
    assert "kit import" in refused and "enroll --reclaim" in refused

    assert "--accept-unsigned" in laptop.covey("host", "enroll", "--reclaim", *cluster.remote_shell, code=3)
    lost.wait_until_healthy()
    assert "certs rotate-ca peer" in laptop.covey("host", "enroll", "--reclaim", "--yes", *cluster.remote_shell)
    assert "the key of a trusted peer CA was lost" in laptop.covey("status", code=11)
    lost.covey("op", "pause", "--reason", "the laptop was stolen", code=3)
    lost.expect_keys()
    laptop.covey("certs", "rotate-ca", "peer", "--yes")
    lost.expect_keys()
    credentials = lost.client_credentials()
    laptop.covey("certs", "rotate-ca", "client", "--compromised", "--yes")
    assert not any(host.accepts("client", credentials) for host in cluster.voters)
    laptop.wait_until_healthy()
    assert cluster.server_pids() == servers and not any(host.quarantine() for host in cluster.hosts)
    laptop.expect_keys()

    laptop.covey("member", "replace", "n2", "n4", "--yes")
    laptop.wait_until_healthy(["n1", "n3", "n4"])
    laptop.expect_keys()


@pytest.mark.qualify("operations-trust")
@pytest.mark.parametrize("expired", [["client"], ["peer"], ["agent", "peer", "client"]], ids="-".join)
def test_cas_that_have_expired_are_replaced(env, directory, expired):
    lifetimes = "".join(f"{role}CA: {{lifetime: 100d}}, " for role in expired if "agent" not in expired)
    cluster = Deployment(env, directory, auth="{enabled: true}", tls=f"{{{lifetimes}leaf: {{lifetime: 30d}}}}").bootstrap()
    operator = cluster.operator
    later = {"LD_PRELOAD": str(clock_library(cluster.directory, (3660 if "agent" in expired else 101) * 86400))}
    operator.variables.update(later)
    for host in cluster.hosts:
        host.kill()
    if "agent" in expired:
        assert "enroll --reclaim" in operator.covey("certs", "repair", "--yes", code=3)
        for path in operator.directory.glob(".covey/main/pki/agent-ca.*"):
            path.unlink()
        assert "Start them" in operator.covey("host", "enroll", "--reclaim", "--yes", *cluster.remote_shell, code=4)
    for host in cluster.hosts:
        host.start(variables=later)
    if "agent" in expired:
        operator.covey("host", "enroll", "--reclaim", "--yes", *cluster.remote_shell)

    roles = [role for role in expired if role != "agent"]
    assert re.search("has expired.* covey certs rotate-ca (client|peer)", operator.covey("certs", "repair", "--yes", code=1).output)
    for role in roles:
        operator.covey("certs", "rotate-ca", role, "--yes", "--quiet-period=0s")
    operator.wait_until_healthy()
    operator.expect_keys()
    operator.covey("member", "replace", "n2", "n4", "--yes")


@pytest.mark.qualify("operations-trust")
@pytest.mark.parametrize("role", ["client", "peer"])
def test_a_ca_that_has_expired_is_replaced_under_etcd(env, directory, role):
    """The clock of etcd cannot be set, so the CA is created in the past."""
    cluster = Deployment(env, directory, server=server_setting(env, "etcd35"), tls="{%sCA: {lifetime: 1d}, leaf: {lifetime: 12h}}" % role)
    operator = cluster.operator
    operator.variables["LD_PRELOAD"] = str(clock_library(cluster.directory, 60 - 86400))
    cluster.enroll()
    del operator.variables["LD_PRELOAD"]
    operator.covey("apply", "--soak", "0s")
    operator.put_keys()
    until(lambda: "expired" in json.dumps(operator.status()), "the CA does not expire", seconds=180)
    operator.covey("certs", "rotate-ca", role, "--yes", "--quiet-period=0s", *(f"--waive={host.name}" for host in cluster.voters))
    operator.wait_until_healthy()
    operator.expect_keys()


@pytest.mark.qualify("operations-trust")
def test_reclaim_takes_no_hooks_and_works_with_a_dead_host(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    laptop = cluster.machine("laptop")
    cluster.n3.kill()
    shutil.rmtree(cluster.n3.root)
    cluster.n3.root.touch()
    laptop.before_step("any", "true")
    assert "has hooks" in laptop.covey("host", "enroll", "--reclaim", *cluster.remote_shell, code=3)
    laptop.configure(hooks=None)
    original = laptop.file.read_text()
    for host in (cluster.n2, cluster.n3):
        laptop.edit(host.inventory_entry, host.inventory_entry + ", role: spare")
    assert "but the hosts report" in laptop.covey("host", "enroll", "--reclaim", *cluster.remote_shell, code=3)
    laptop.file.write_text(original)
    laptop.configure(tuning="{snapshotEntries: 77777}")
    laptop.covey("host", "enroll", "--reclaim", "--yes", *cluster.remote_shell)
    assert "77777" not in laptop.file.read_text()
    laptop.wait_for_status("AT-RISK")
    assert "covey member remove n3" in laptop.covey("certs", "rotate-ca", "peer", "--yes", code=3)
    assert "NOT VERIFIED for client, peer" in laptop.covey("host", "evict", "n3", "--yes")
    laptop.covey("certs", "rotate-ca", "peer", "--yes")
    laptop.covey("certs", "rotate-ca", "client", "--compromised", "--yes")
    laptop.wait_until_two_voters_are_healthy()
    laptop.expect_keys()


@pytest.mark.qualify("operations-trust")
@pytest.mark.parametrize("kind", ["covey", "etcd35"])
def test_data_comes_back_although_the_ca_keys_and_the_certificates_are_lost(env, directory, kind):
    cluster = Deployment(env, directory, server=server_setting(env, kind), tls="{renewal: operator}").bootstrap()
    laptop = cluster.machine("laptop")
    cluster.operator.ctl("snapshot", "save", laptop.directory / "snapshot.db", host=cluster.n1)
    laptop.covey("host", "enroll", "--reclaim", "--yes", *cluster.remote_shell)
    for host in cluster.voters:
        host.lose_data()
    assert "creates a NEW client CA" in laptop.covey("restore", "snapshot.db", "--yes")
    laptop.expect_keys()
    assert "the rotation of the peer CA is unfinished" in laptop.covey("status", code=11)
    laptop.covey("certs", "rotate-ca", "peer", "--yes")
    assert "the rotation of the peer CA" not in laptop.covey("status", code=(0, 11))


def laptop_with_the_first_kit(cluster):
    laptop = Machine(cluster.binary, cluster.directory / "laptop")
    (laptop.directory / "kit.key").touch(0o600)
    (laptop.directory / "kit.key").write_text(re.search(r"AGE-SECRET-KEY-1\w+", cluster.first_apply.output)[0] + "\n")
    laptop.covey("kit", "import", cluster.operator.directory / "main-recovery-kit.age", "-i", "kit.key")
    return laptop


@pytest.mark.qualify("operations-trust")
def test_stolen_ca_stays_out_of_use_although_a_rotation_was_under_way_and_an_old_kit_resumes_a_recovery(env, directory):
    cluster = Deployment(env, directory, auth="{enabled: true}", tls="{renewal: operator}").bootstrap()
    operator, laptop = cluster.operator, laptop_with_the_first_kit(cluster)
    stolen = [operator.client_credentials().copy(cluster.directory / "first")]
    operator.before_step("distrust", "exit 1")
    operator.covey("certs", "rotate-ca", "client", "--yes", code=4)
    operator.configure(hooks=None)
    operator.covey("op", "abort", "--yes")
    stolen.append(operator.client_credentials().copy(cluster.directory / "second"))
    assert all(cluster.n1.accepts("client", credentials) for credentials in stolen)
    assert "G3 has replaced" in operator.covey("certs", "rotate-ca", "client", "--compromised", "--yes")
    assert not any(cluster.n1.accepts("client", credentials) for credentials in stolen)
    current = operator.client_credentials().copy(cluster.directory / "current")

    cluster.n2.lose_data()
    cluster.n3.lose_data()
    operator.wait_for_status("NO-QUORUM")
    operator.covey("recover", "plan")
    operator.before_step("start", "exit 1")
    operator.covey("recover", "apply", "recovery-main.json", "--yes", code=4)
    assert "creates a NEW client CA" in laptop.covey("op", "resume", code=3)
    laptop.covey("op", "resume", "--yes")
    laptop.wait_until_healthy()
    laptop.expect_keys()
    for host in cluster.voters:
        assert host.accepts("client", current) and not any(host.accepts("client", credentials) for credentials in stolen)


@pytest.mark.qualify("operations-trust")
def test_neither_a_spare_that_missed_a_rotation_nor_a_kit_from_its_middle_brings_the_old_ca_back(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, laptop, alice = cluster.operator, Machine(env.covey, directory + "/laptop"), cluster.add_operator("alice")
    old = operator.client_credentials().copy(cluster.directory / "old")
    operator.covey("certs", "distribute-cas")
    cluster.n4.kill()
    alice.ctl("get", "key")
    assert "POSTPONED" in operator.covey("certs", "rotate-ca", "client", "--yes", code=4)
    operator.covey("kit", "export", "--to", AGE_RECIPIENT, "--output-file", laptop.directory / "kit.age")
    operator.covey("certs", "rotate-ca", "client", "--quiet-period", "0s", "--yes")
    cluster.n4.start()
    assert "whose keys are not on this machine" in alice.covey("member", "replace", "n3", "n4", "--yes", code=3)

    (laptop.directory / "kit.key").touch(0o600)
    (laptop.directory / "kit.key").write_text(AGE_IDENTITY)
    laptop.covey("kit", "import", "kit.age", "-i", "kit.key")
    laptop.covey("member", "replace", "n3", "n4", "--yes")
    laptop.wait_until_healthy(["n1", "n2", "n4"])
    assert cluster.n4.accepts("client", operator.client_credentials()) and not cluster.n4.accepts("client", old)


@pytest.mark.qualify("operations-trust")
def test_kit_from_the_middle_of_a_rotation_does_not_enroll_hosts_with_the_old_agent_ca(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, laptop, spare = cluster.operator, Machine(env.covey, directory + "/laptop"), cluster.hosts[-1]
    old = Credentials.at(operator.state / "main/operator/agent").copy(cluster.directory / "old")
    cluster.add_operator("alice")
    assert "POSTPONED" in operator.covey("certs", "rotate-ca", "agent", "--yes", code=4)
    operator.covey("kit", "export", "--to", AGE_RECIPIENT, "--output-file", laptop.directory / "kit.age")
    operator.covey("certs", "rotate-ca", "agent", "--waive", "alice", "--yes")

    (laptop.directory / "kit.key").touch(0o600)
    (laptop.directory / "kit.key").write_text(AGE_IDENTITY)
    laptop.covey("kit", "import", "kit.age", "-i", "kit.key")
    spare.kill()
    shutil.rmtree(spare.root)
    laptop.covey("host", "enroll", spare.name, *cluster.remote_shell)
    spare.start()
    laptop.covey("certs", "distribute-cas")
    assert spare.accepts("agent", Credentials.at(laptop.state / "main/operator/agent")) and not spare.accepts("agent", old)


@pytest.mark.qualify("operations-trust")
@pytest.mark.parametrize("role", ["peer", "client"])
@pytest.mark.parametrize("has_new_key", [True, False])
def test_kit_completes_a_rotation_whose_machine_is_lost_before_any_host_has_used_the_new_ca(env, directory, role, has_new_key):
    cluster = Deployment(env, directory).bootstrap()
    laptop, old = laptop_with_the_first_kit(cluster), cluster.n2.credentials(role).copy(cluster.directory / "old")
    cluster.operator.before_step("issue", "exit 1")
    cluster.operator.covey("certs", "rotate-ca", role, "--yes", *([] if has_new_key else ["--compromised"]), code=4)
    if "POSTPONED" in laptop.covey("op", "resume", "--yes"):
        laptop.covey("certs", "rotate-ca", role, "--quiet-period", "0s", "--yes")
    laptop.wait_until_healthy()
    laptop.expect_keys()
    assert not cluster.n1.accepts(role, old, cluster.n2)


@pytest.mark.qualify("operations-trust")
def test_old_kit_recovers_a_cluster_whose_peer_ca_it_lacks(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    laptop = laptop_with_the_first_kit(cluster)
    cluster.operator.covey("certs", "rotate-ca", "peer", "--compromised", "--yes")
    cluster.n2.kill()
    cluster.n3.lose_data()
    laptop.wait_for_status("NO-QUORUM")
    laptop.covey("recover", "plan")
    laptop.covey("recover", "apply", "recovery-main.json", "--yes")
    laptop.expect_keys()
    laptop.covey("member", "remove", "n2", "--accept-even", "--yes")
    laptop.covey("certs", "rotate-ca", "peer", "--compromised", "--yes")
    laptop.covey("member", "add", "n4")
    laptop.wait_until_healthy(["n1", "n3", "n4"])


@pytest.mark.qualify("operations-trust")
def test_host_that_a_recovery_excluded_is_not_added_again_unnoticed(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator = cluster.operator
    cluster.n2.lose_data()
    operator.covey("recover", "plan", "--exclude", "n3")
    operator.covey("recover", "apply", "recovery-main.json", "--yes")
    operator.expect_keys()
    assert any("excluded n3" in reason and "covey host evict n3" in reason for reason in operator.status()["reasons"])
    operator.follow("covey host evict n3")
    operator.covey("member", "add", "n4")
    operator.wait_until_healthy(["n1", "n2", "n4"])


@pytest.mark.qualify("operations-trust")
def test_former_member_loses_its_open_connections_to_etcd_when_it_is_evicted(env, directory):
    cluster = Deployment(env, directory, server=server_setting(env, "etcd35")).bootstrap()
    cluster.operator.covey("member", "replace", "n3", "n4", "--yes")
    members = [cluster.n1, cluster.n2, cluster.n4]
    before = {host.server_pid() for host in members}
    cluster.operator.covey("host", "evict", "n3", "--yes")
    assert before.isdisjoint(host.server_pid() for host in members)
    cluster.operator.wait_until_healthy(["n1", "n2", "n4"])


@pytest.mark.qualify("operations-trust")
def test_restore_from_scratch_trusts_no_former_host_and_no_agent_ca_from_the_backup(env, directory):
    target = pathlib.Path(directory, "backups")
    target.mkdir()
    cluster = Deployment(env, directory, backup="{targets: {near: %s}, encryptTo: [%s]}" % (target, AGE_RECIPIENT)).bootstrap()
    lost, laptop, hosts = cluster.operator, Machine(env.covey, directory + "/laptop"), [cluster.n1, cluster.n2, cluster.n4]
    stolen = [host.credentials("client").copy(cluster.directory / ("stolen-" + host.name)) for host in (cluster.n1, cluster.n3)]
    lost.covey("host", "evict", "n3", "--yes")
    lost.covey("member", "add", "n4")
    until(lambda: lost.covey("backup", "now", "--timeout", "2m", code=(0, 1, 3)).code == 0, "no backup was taken")
    for host in cluster.hosts:
        host.kill()
        shutil.rmtree(host.root)

    (laptop.directory / "key").touch(0o600)
    (laptop.directory / "key").write_text(AGE_IDENTITY)
    source = ["--target", str(target), "-i", "key"]
    assert "is not authenticated" in laptop.run("covey", "backup", "get", "--inventory", *source, code=1)
    source.append("--accept-unsigned")
    laptop.file.write_text(laptop.run("covey", "backup", "get", "--inventory", *source).stdout)
    restore = laptop.start("restore", *source, "--to", "cluster.yaml", "--yes", *cluster.remote_shell)
    for host in hosts:
        restore.wait_for(host.name + "  enrolled")
        host.start()
    restore.wait(0)
    laptop.wait_until_healthy([host.name for host in hosts])
    laptop.expect_keys()
    assert cluster.n2.accepts("client", lost.client_credentials())
    assert not any(cluster.n2.accepts("client", credentials) for credentials in stolen)
    assert root_ca(laptop, "agent").key.read_bytes() != root_ca(lost, "agent").key.read_bytes()


# Certificates


def test_certificates_renew_on_the_hosts_by_default(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, n3, servers = cluster.operator, cluster.n3, cluster.server_pids()
    # The shortest lifetime is an hour, so a certificate is backdated instead. The renewal must not need the operator's machine.
    away = operator.state.rename(operator.directory / "away")
    old = n3.credentials("server").field("serial")
    aged = n3.credentials("server").copy(cluster.directory / "aged").reissue(n3.intermediate("client"), days_ago=25)
    serial = aged.field("serial")
    aged.certificate.replace(n3.credentials("server").certificate)
    n3.agent.wait_for("certificates renewed: now serving serial")
    assert n3.credentials("server").field("serial") not in (old, serial)
    assert n3.credentials("server").field("issuer") == n3.intermediate("client").field("subject")
    away.rename(operator.state)
    assert "21 of 21 handshakes succeed" in operator.covey("certs", "verify")
    assert "automatically in " in operator.covey("certs", "ls")

    # The operator's own certificate expires after a month in which only read-only commands were used.
    expired = operator.client_credentials().reissue(root_ca(operator, "client"), days_ago=40).field("serial")
    operator.wait_until_healthy()
    assert operator.client_credentials().field("serial") != expired
    assert cluster.server_pids() == servers
    operator.expect_keys()


@pytest.mark.qualify("operations-trust")
def test_expired_certificates_are_repaired_if_the_operator_renews_them(env, directory):
    cluster = Deployment(env, directory, tls="{renewal: operator}").bootstrap()
    operator = cluster.operator
    assert "do not renew automatically" in operator.covey("status")
    assert not any(host.intermediate(role).key.exists() for host in cluster.hosts for role in ("client", "peer"))
    assert "Nothing to repair" in operator.covey("certs", "repair")
    for host in cluster.voters:
        for name in ("server", "peer", "client"):
            host.credentials(name).reissue(root_ca(operator, "peer" if name == "peer" else "client"), days_ago=31)
    until(lambda: "certificate has expired" in operator.covey("certs", "verify", code=(0, 1)), "the handshakes still succeed")
    assert "EXPIRED" in operator.covey("certs", "ls", code=(0, 1))
    assert operator.status()["level"] != "HEALTHY"
    operator.covey("certs", "repair")
    operator.covey("certs", "verify")
    operator.wait_until_healthy()
    operator.expect_keys()


@pytest.mark.qualify("operations-trust")
def test_cluster_runs_on_external_certificates_and_picks_up_new_ones(env, directory):
    pki = directory + "/pki"
    mode = "{mode: external, directory: %s}" % pki
    cluster = Deployment(env, directory, tls="{clientCA: %s, peerCA: %s}" % (mode, mode))
    operator, ca = cluster.operator, Credentials.at(cluster.directory / "corp")
    new_key = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "30"]
    openssl(*new_key, "-subj", "/CN=Corp CA", "-keyout", ca.key, "-out", ca.certificate, "-addext", "keyUsage=keyCertSign,cRLSign")

    def deliver(host, names, root=None):
        """Each agent reads the directory below its own root, and the operator's commands read the directory itself."""
        target = (root or host.root) / pki.lstrip("/")
        target.mkdir(parents=True, exist_ok=True)
        for role in ("client", "peer"):
            shutil.copy(ca.certificate, target / (role + "-ca.crt"))
        for name in names:
            leaf = Credentials.at(target / name)
            openssl(
                *new_key, "-subj", "/CN=" + ("root" if name == "client" else host.name), "-CA", ca.certificate, "-CAkey", ca.key,
                "-keyout", leaf.key, "-out", leaf.certificate, "-addext", "basicConstraints=CA:FALSE",
                "-addext", "extendedKeyUsage=serverAuth,clientAuth",
                "-addext", "subjectAltName=DNS:%s,DNS:localhost,IP:%s,IP:127.0.0.1,IP:::1" % (host.name, host.address))
    deliver(cluster.n1, ["client"], root=pathlib.Path("/"))
    for host in (cluster.n1, cluster.n2):
        deliver(host, ["server", "peer", "client"])
    cluster.enroll()
    assert "n3%s/client-ca.crt" % pki in operator.covey("apply", code=4)
    deliver(cluster.n3, ["server", "peer", "client"])
    operator.covey("op", "resume")
    operator.put_keys()

    serial = cluster.n2.credentials("peer").field("serial")
    deliver(cluster.n2, ["peer", "server"])
    cluster.n2.agent.wait_for("certificates renewed: now serving serial")
    assert cluster.n2.credentials("peer").field("serial") != serial
    assert "21 of 21 handshakes succeed" in operator.covey("certs", "verify")
    listed = operator.covey("certs", "ls")
    assert "external, in " + pki in listed and "Corp CA" in listed
    operator.wait_until_healthy()
    assert "mode external" in operator.covey("kubeadm", "--output-dir", "kubernetes", code=range(1, 4))
