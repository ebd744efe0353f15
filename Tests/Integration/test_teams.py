"""What teams do over the years, with real agents: kits, departures, discarded hosts and rehearsals (ADR 50)."""

import re
import shutil

import pytest

from harness.agents import AGE_IDENTITY, AGE_RECIPIENT, Credentials, Deployment, Machine, until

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
