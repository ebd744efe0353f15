"""What teams do over the years, with real agents: kits, departures, discarded hosts and rehearsals (ADR 50)."""

import pathlib
import re
import shutil

import pytest

from harness.agents import AGE_IDENTITY, AGE_RECIPIENT, Credentials, Deployment, Machine, message, until

pytestmark = pytest.mark.qualify("teams")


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
    operator.covey("host", "evict", "n4", "--yes")


# Former operators


def key_of(machine):
    return Credentials.at(machine.state / "main/operator/agent")


def expired_key(cluster):
    return key_of(cluster.add_operator("bob")).reissue(Credentials.at(cluster.operator.state / "main/pki/agent-ca"), days_ago=40)


def revoked_key(cluster):
    key = key_of(cluster.add_operator("bob"))
    cluster.operator.covey("operator", "revoke", "bob", "--yes")
    return key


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

    assert not (pipeline.state / "main/record").exists()
    assert ("record.invalid", "n3") in {(finding["code"], finding["host"]) for finding in pipeline.status()["findings"]}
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

    def __init__(self, env, directory, from_kit=True):
        self.target = pathlib.Path(directory, "target")
        self.target.mkdir()
        backup = "{targets: {near: %s}, encryptTo: [%s]}" % (self.target, AGE_RECIPIENT)
        self.production = Deployment(env, directory + "/production", backup=backup).bootstrap()
        operator = self.production.operator
        until(lambda: operator.covey("backup", "now", "--timeout", "2m", code=(0, 1, 3)).code == 0, "no backup was taken")

        self.machine = Machine(env.covey, directory + "/laptop", "new.yaml")
        import_kit(self.production, self.machine)
        self.command = ["restore", "-i", self.machine.directory / "key.txt"]
        if not from_kit:
            self.machine = Machine(env.covey, operator.directory, "new.yaml")
        self.copy = Deployment(env, directory + "/copy", self.machine, self.production.n1.record().uid, backup=backup)

    def restore(self, *options):
        restore = self.machine.start(*self.command, *options, "--yes", *self.copy.remote_shell)
        for host in self.copy.hosts:
            restore.wait_for(host.name + "  enrolled")
            host.start()
        restore.wait(0)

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

    rehearsal.restore()
    clone.wait_until_healthy()
    clone.expect_keys()
    assert rehearsal.copy.n1.record().uid != production.n1.record().uid and "backup:" not in clone.file.read_text()
    assert not production.n1.accepts("client", clone.client_credentials())
    assert not rehearsal.copy.n1.accepts("client", production.operator.client_credentials())

    clone.ctl("put", "data/staging", "")
    machine.covey(*rehearsal.command, "--yes")
    clone.expect_keys()
    clone.covey(*rehearsal.command, "--target", rehearsal.target, "--from-cluster", production.n1.record().uid, "--dry-run")

    shutil.copy(production.operator.file, machine.file)
    machine.covey("apply", "--yes")
    assert rehearsal.production_state() == before and len(list(rehearsal.target.glob("main/*"))) == 1


def test_a_rehearsal_on_a_reinstalled_spare_creates_a_clone(env, directory):
    rehearsal = Rehearsal(env, directory)
    rehearsal.production.n4.kill()
    rehearsal.machine.edit(rehearsal.copy.n1.inventory_entry, rehearsal.production.n4.inventory_entry)
    assert "CLONE" in rehearsal.machine.covey(*rehearsal.command, code=3)


def test_hosts_that_were_enrolled_with_a_kit_do_not_take_over_by_mistake(env, directory):
    rehearsal = Rehearsal(env, directory)
    machine = rehearsal.machine
    rehearsal.production.operator.ctl("snapshot", "save", machine.directory / "snapshot.db", host=rehearsal.production.n1)
    rehearsal.copy.enroll()
    for command in (rehearsal.command, ["restore", "snapshot.db"]):
        assert "--successor" in machine.covey(*command, "--yes", code=3)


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
