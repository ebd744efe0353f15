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
