"""Agents replace members, reclaim space and move the leadership without an operator. Reboots need systemd: see Tests/Lab."""

import itertools
import json
import socket

import pytest

from harness.agents import Deployment, server_setting, until

ENGINES = ["covey", pytest.param("etcd35", marks=pytest.mark.qualify("operations"))]


def deploy(env, directory, engine="covey", **settings):
    cluster = Deployment(env, directory, auth="{enabled: true}", server=server_setting(env, engine))
    cluster.operator.configure(**settings)
    return cluster


def wait_for_text(operator, text):
    until(lambda: text in json.dumps(operator.status()), "the status lacks %r" % text, lambda: json.dumps(operator.status(), indent=1))


def wait_for_replacements(witness, count):
    """Returns the members."""
    def is_done():
        record = witness.record()
        return len(record.removed_members) == count and not record.joining and record.operation.state != "open"
    until(is_done, "replacement %d has not happened" % count, lambda: witness.agent.output)
    return [member["name"] for member in json.loads(witness.record().membership)["members"]]


@pytest.mark.qualify("applications")
def test_a_member_is_replaced_although_the_record_is_large(env, directory):
    cluster = deploy(env, directory, "covey", policy="{quietTime: 1s, autoReplace: on, replaceAfter: 8s}").bootstrap()
    operator, name = cluster.operator, "a" * 30
    # Comments are part of the record, too.
    operator.file.write_text(operator.file.read_text() + ("#" * 99 + "\n") * 600)
    operator.configure(applications=json.dumps({name: {"write": ["/app/"]}}))
    operator.covey("apply", "--yes")
    while cluster.n1.record().ByteSize() < 100_000:
        operator.covey("certs", "issue", name, "--overwrite")
    assert "healing.blocked" not in json.dumps(operator.status())
    cluster.n3.kill()
    assert wait_for_replacements(cluster.n1, 1) == ["n1", "n2", "n4"]


@pytest.mark.thorough
def test_a_command_that_is_killed_while_it_takes_the_lock_does_not_stop_self_healing(env, directory):
    cluster = deploy(env, directory, "covey", policy="{quietTime: 1s, autoReplace: on, replaceAfter: 8s}").bootstrap()
    for host in (cluster.n1, cluster.n2):
        host.start(crash_at="lock/intent")
    cluster.operator.wait_until_healthy()
    promise = cluster.n3.state / "promise"
    before = promise.read_bytes()
    command = cluster.operator.start("certs", "renew")
    until(lambda: promise.read_bytes() != before and cluster.n1.agent.popen.poll() and cluster.n2.agent.popen.poll(), "no lock is taken")
    command.kill()
    cluster.n1.kill()
    cluster.n2.start()
    assert wait_for_replacements(cluster.n3, 1) == ["n2", "n3", "n4"]


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.qualify("operations")
def test_dead_members_are_replaced_until_most_of_the_first_hosts_are_gone(env, directory, engine):
    cluster = deploy(env, directory, engine, policy="{quietTime: 1s, autoReplace: on, replaceAfter: 8s, replaceInterval: 0s}").bootstrap()
    operator = cluster.operator
    with socket.create_server((cluster.n4.address, cluster.n4.ports["client"])):
        cluster.n1.kill()
        cluster.n2.agent.wait_for("replacing n1 with n4 failed")
        assert not cluster.n2.record().removed_members
    assert wait_for_replacements(cluster.n3, 1) == ["n2", "n3", "n4"]
    wait_for_text(operator, "no spare is ready")

    # Only one of the hosts that the operator has signed for is left to vote.
    cluster.n2.kill()
    for segment in cluster.n2.data.glob("member/wal/*.wal"):
        with segment.open("r+b") as file:
            file.write(b"damage" * 1000)
    cluster.n2.start()
    assert wait_for_replacements(cluster.n3, 2) == ["n2", "n3", "n4"]

    cluster.n1.start()
    cluster.n1.agent.wait_for("is no longer a member")
    cluster.n2.kill()
    assert wait_for_replacements(cluster.n3, 3) == ["n1", "n3", "n4"]
    assert cluster.n1.quarantine()

    assert "REMOVES" not in operator.covey("apply", "--dry-run")
    cluster.n2.start()
    operator.wait_until_healthy(["n1", "n3", "n4"])
    operator.expect_keys()
    assert any("replace n1 n4" in json.dumps(entry) for entry in operator.audit())


@pytest.mark.qualify("operations")
def test_the_etcd_member_that_led_while_the_others_joined_is_replaced(env, directory):
    """They go on counting it among their active peers."""
    policy = "{quietTime: 1s, autoReplace: on, replaceAfter: 8s, replaceInterval: 0s}"
    cluster = deploy(env, directory, "etcd35", policy=policy).bootstrap()
    leader = cluster.host(cluster.operator.status()["leader"])
    others = [host for host in cluster.voters if host is not leader]
    for host in others:
        cluster.operator.covey("member", "rebuild", host.name, "--yes")
    leader.kill()
    assert wait_for_replacements(others[0], 3) == sorted([host.name for host in others] + ["n4"])


def fill(operator, key):
    """Writes to the keys that `key` names until the quota is reached."""
    (operator.directory / "value").write_bytes(b"x" * 1_000_000)
    variables = operator.client_variables()
    for number in range(100):
        if "space exceeded" in operator.run("sh", "-c", "covey ctl put %s < value" % key(number), code=(0, 1), variables=variables):
            return
    pytest.fail("the quota is never reached")


@pytest.mark.thorough
@pytest.mark.parametrize("engine", ENGINES)
def test_nospace_is_cleared_once_the_live_data_fits(env, directory, engine):
    operator = deploy(env, directory, engine, storage="{maxFsyncP99: 1s, quota: 16MiB}").bootstrap().operator
    numbers = itertools.count()

    # etcd may reach the quota with a fragmented file, and the agents then make room.
    def is_full():
        fill(operator, lambda _: "live/%d" % next(numbers))
        return "over 90 % of the quota" in json.dumps(operator.status())
    until(is_full, "the status does not say that the live data is too large", seconds=180)
    assert int(operator.ctl("del", "--prefix", "live/").stdout) > 10
    until(lambda: operator.ctl("put", "after", "", code=(0, 1)).code == 0, "the alarm is not cleared", seconds=180)
    operator.expect_keys()


@pytest.mark.qualify("operations")
def test_leadership_returns_to_its_zone_after_a_drain(env, directory):
    cluster = deploy(env, directory)
    operator = cluster.operator
    for host in cluster.hosts:
        operator.edit("%s: {" % host.name, "%s: {zone: z%s, " % (host.name, host.name))
    cluster.bootstrap()
    wait_for_text(operator, "survives the loss of any one zone")

    operator.covey("host", "drain", "n2")
    assert not cluster.n2.server_pid() and cluster.n1.record().drained == ["n2"]
    assert "is drained" in operator.covey("restart", "n2", code=3)
    wait_for_text(operator, "losing zone zn1 or zn3 would cost the quorum")

    operator.configure(policy="{quietTime: 1s, leaderZone: zn2}")
    operator.covey("apply")
    assert not cluster.n1.record().drained
    until(lambda: operator.status()["leader"] == "n2", "the leadership does not move")
