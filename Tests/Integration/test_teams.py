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
