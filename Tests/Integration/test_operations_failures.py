"""Lost locks, damaged records, quorum loss and authentication, with real agents as processes and the operator's real commands."""

import os
import re
import shutil
import signal
import socket

import pytest

from harness import cleanup
from harness.agents import AGE_RECIPIENT, Deployment, server_setting, until
from harness.clock import clock_library

pytestmark = pytest.mark.thorough


def recover(operator, report):
    """Follows the advice of a status report, and then that of `covey recover plan`."""
    advice = next(remedy for remedy in report["remedies"] if remedy.startswith("covey recover plan"))
    assert any(advice in reason for reason in report["reasons"])
    operator.follow(re.search(r"covey recover apply .*", operator.follow(advice).output)[0])


# Locks and records


def test_paused_replacement_removes_nothing_after_another_operator_has_aborted_it(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, colleague = cluster.operator, cluster.add_operator("alice")
    operator.before_step("remove n2", "kill -STOP $PPID")
    replacement = operator.start("member", "replace", "n2", "n4", "--yes")
    replacement.wait_until_stopped()
    operation = cluster.n1.record().operation.id
    assert operation in colleague.covey("restart", code=5)
    colleague.covey("op", "abort", operation)
    members, servers, record = colleague.member_ids(), cluster.server_pids(), cluster.n1.record()
    assert sorted(members) == ["n1", "n2", "n3", "n4"]
    refusals = sum(entry["phase"] == "refused" for entry in colleague.audit())

    replacement.send(signal.SIGCONT)
    replacement.wait(5)
    assert "was taken over" in replacement.output
    assert (colleague.member_ids(), cluster.server_pids(), cluster.n1.record()) == (members, servers, record)
    assert cluster.n2.quarantine() == []
    refused = [entry for entry in colleague.audit() if entry["phase"] == "refused"]
    assert len(refused) > refusals and any(operation in str(entry) for entry in refused)

    operator.configure(hooks=None)
    operator.covey("member", "replace", "n2", "n4", "--yes")
    operator.wait_until_healthy(["n1", "n3", "n4"])
    operator.expect_keys()


@pytest.mark.qualify("operations-failures")
def test_damaged_record_does_not_release_the_lock_of_a_stopped_operation(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, n3 = cluster.operator, cluster.n3
    restart = operator.start("restart", "--soak", "10m")
    restart.wait_for("[ok ] 1/3 restart")
    restart.send(signal.SIGINT)
    restart.wait(4)
    assert "STOPPED: interrupted" in restart.output and "next: covey op resume restart-" in restart.output
    operation = n3.record().operation.id
    report = operator.wait_for_status("DEGRADED")
    assert report["votersHealthy"] == 3 and "covey op resume " + operation in report["remedies"]

    for damaged in (n3.record_files[:1], n3.record_files + [n3.state / "promise"]):
        n3.kill()
        for path in damaged:
            path.write_bytes(b"\xff" * 64)
        n3.start()
        assert operation in operator.covey("restart", code=5)
        assert operator.status()["level"] != "HEALTHY"
        if len(damaged) == 1:
            until(lambda: damaged[0].read_bytes() == n3.record_files[1].read_bytes(), "the record was not restored from its copy")
    until(lambda: operator.status()["votersHealthy"] == 3, "n3 has not rejoined")
    assert "[ok ] 2/2 restart" in operator.covey("op", "resume", "--soak", "0s")
    operator.wait_until_healthy()
    assert n3.record() == cluster.n1.record()

    # A directory in a file's place can be neither read nor replaced, not even by root.
    n3.kill()
    for path in n3.record_files:
        path.unlink()
        (path / "obstacle").mkdir(parents=True)
    n3.start()
    until(lambda: operator.status()["votersHealthy"] == 3, "n3 has not rejoined")
    assert any(reason.startswith("n3: ") and "cluster record" in reason for reason in operator.wait_for_status("AT-RISK")["reasons"])
    operator.covey("member", "replace", "n3", "n4", "--yes")
    assert sorted(operator.member_ids()) == ["n1", "n2", "n4"]
    operator.expect_keys()


# Diagnosis and recovery


def test_status_is_true_and_its_advice_recovers_from_quorum_loss(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator = cluster.operator
    leader = cluster.host(operator.status()["leader"])
    leader.agent.send(signal.SIGSTOP)
    leader.agent.wait_until_stopped()
    assert operator.status()["level"] in ("DEGRADED", "AT-RISK")
    operator.ctl("put", "greeting", "hello", host=leader)
    follower = next(host for host in cluster.voters if host is not leader)
    follower.agent.send(signal.SIGSTOP)
    assert "has quorum" in operator.covey("recover", "plan")
    operator.ctl("snapshot", "save", "snapshot.db", host=leader)
    assert "are serving, but cannot be stopped" in operator.covey("restore", "snapshot.db", "--yes", code=3)
    for host in (leader, follower):
        host.agent.send(signal.SIGCONT)
    operator.wait_until_healthy()

    cluster.n2.lose_data()
    cluster.n3.lose_data()
    recover(operator, operator.wait_for_status("NO-QUORUM"))
    operator.wait_until_healthy()
    operator.expect_keys()


@pytest.mark.qualify("operations-failures")
def test_nothing_is_issued_with_a_clock_that_is_ahead(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, ahead = cluster.operator, {"LD_PRELOAD": str(clock_library(cluster.directory, 25 * 86400))}
    for command in ("member replace n3 n4 --yes", "certs rotate-ca peer", "certs rotate-ca agent --compromised"):
        assert "this machine's clock is 2" in operator.run("covey", *command.split(), variables=ahead, code=3)
    cluster.n3.start(variables=ahead)
    until(lambda: "the clock of n3" in (status := operator.covey("status", code=(0, 11, 12))) and "certs renew" not in status, "bad advice")
    assert "n3 cannot issue certificates" in operator.covey("certs", "renew", "n3", code=3)

    # A survivor that has its certificates recovers, whatever this machine's clock says.
    cluster.n2.kill()
    cluster.n3.kill()
    operator.wait_for_status("NO-QUORUM")
    operator.variables["LD_PRELOAD"] = str(clock_library(cluster.directory, 900))
    plan = operator.covey("recover", "plan").output
    assert "DELETED: all leased keys" in plan
    operator.follow(re.search(r"covey recover apply .*", plan)[0])
    operator.expect_keys()


@pytest.mark.qualify("operations-failures")
def test_cas_that_were_created_with_a_wrong_clock_work_once_it_is_corrected(env, directory):
    cluster = Deployment(env, directory)
    cluster.operator.variables["LD_PRELOAD"] = str(clock_library(cluster.directory, 7200))
    cluster.enroll()
    del cluster.operator.variables["LD_PRELOAD"]
    cluster.operator.covey("apply", "--soak", "0s")
    cluster.operator.put_keys()

    # A host whose clock was reset is still reached, so the cause can be named.
    cluster.n3.start(variables={"LD_PRELOAD": str(clock_library(cluster.directory, -4000 * 86400))})
    until(lambda: "the clock of n3" in cluster.operator.covey("status", code=(0, 11, 12)), "the clock is not named")


@pytest.mark.qualify("operations-failures")
def test_clock_that_is_an_hour_behind_is_not_mistaken_for_quorum_loss(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, behind = cluster.operator, {"LD_PRELOAD": str(clock_library(cluster.directory, -3630))}
    assert "main  HEALTHY" in operator.run("covey", "status", variables=behind)

    cluster.n3.start(variables=behind)
    until(lambda: operator.status()["votersHealthy"] >= 2, "n1 and n2 do not serve")
    assert "the clock of n3 is 60 min behind" in operator.covey("status", code=(11, 12))
    operator.expect_keys()


@pytest.mark.qualify("operations-failures")
def test_removed_member_that_still_runs_is_not_healthy_and_is_stopped(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, n2 = cluster.operator, cluster.n2
    # The server misses its removal, and later its peers no longer accept its connections.
    server = n2.server_pid()
    os.kill(server, signal.SIGSTOP)
    n2.agent.send(signal.SIGSTOP)
    until(lambda: operator.status()["votersHealthy"] == 2, "n1 and n3 do not serve")
    operator.covey("member", "replace", "n2", "n4", "--yes")
    os.kill(server, signal.SIGCONT)
    n2.agent.send(signal.SIGCONT)
    report = operator.status()
    assert "n2 is no longer a member, but its server is running" in " ".join(report["reasons"]) or n2.server_pid() is None
    until(lambda: n2.server_pid() is None, "the agent has not stopped the removed member", lambda: n2.agent.output)
    operator.wait_until_healthy(["n1", "n3", "n4"])
    operator.expect_keys()


@pytest.mark.qualify("operations-failures")
def test_record_follows_raft_when_its_own_majority_is_lost(env, directory):
    cluster = Deployment(env, directory, voters=4)
    operator = cluster.operator
    operator.configure(policy="{quietTime: 1s, evenVoters: true}")
    cluster.bootstrap()
    members = operator.member_ids()
    cluster.n4.kill()
    removal = ("member", "remove", "%x" % members["n4"])
    until(lambda: operator.ctl(*removal, host=cluster.n1, code=(0, 1)).code == 0 or "n4" not in operator.member_ids(), "n4 is still a member")
    cluster.n3.kill()
    until(lambda: operator.status()["votersHealthy"] == 2, "n1 and n2 do not serve")
    assert "has quorum" in operator.covey("recover", "plan")
    assert "CONTINUES without n3, n4" in operator.covey("member", "remove", "n3", "n4", code=3)
    operator.covey("member", "remove", "n3", "n4", "--yes")
    operator.wait_until_two_voters_are_healthy()
    assert operator.member_ids() == {name: members[name] for name in ("n1", "n2")}
    operator.expect_keys()


@pytest.mark.qualify("operations-failures")
def test_one_recovered_voter_is_not_healthy_until_the_others_have_rejoined(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, lost = cluster.operator, [cluster.n2, cluster.n3]
    for host in lost:
        host.kill()
    # Their ports refuse connections, which proves that they have no quorum among themselves.
    recover(operator, operator.wait_for_status("NO-QUORUM"))
    report = operator.wait_for_status("AT-RISK", ["n1"])
    assert any("1 of the 3 voters" in reason for reason in report["reasons"])
    operator.ctl("put", "after", "recovery")
    assert "covey member remove n2 n3" in operator.covey("member", "replace", "n2", "n4", code=3)

    for host in lost:
        host.start()
    until(lambda: operator.status()["remedies"][0] == "covey apply", "the remedy is not to add the hosts again")
    operator.follow("covey apply")
    operator.wait_until_healthy()
    for host in lost:
        assert len(host.quarantine()) == 1
        assert operator.ctl("get", "after", host=host).stdout == "after\nrecovery\n"
    operator.expect_keys()


@pytest.mark.qualify("operations-failures")
def test_abandoned_hosts_are_the_last_resort_if_the_survivor_is_lost(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, abandoned = cluster.operator, [cluster.n2, cluster.n3]
    for host in abandoned:
        host.kill()
    recover(operator, operator.wait_for_status("NO-QUORUM"))
    cluster.n1.lose_data()
    for host in abandoned:
        host.start()
        until(lambda: host.record() == cluster.n1.record() and not host.server_pid(), host.name + " has not stopped its old member")
    assert "CERTAIN DATA LOSS" in operator.covey("recover", "plan")
    operator.configure(server="{engine: etcd}")
    assert "set up for engine covey" in operator.covey("recover", "apply", "recovery-main.json", "--yes", code=3)
    operator.configure(server=None)
    recover(operator, operator.wait_for_status("NO-QUORUM"))
    operator.wait_until_healthy()
    operator.expect_keys()


@pytest.mark.qualify("operations-failures")
def test_cluster_is_recovered_after_all_hosts_have_moved(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator = cluster.operator
    left_behind = [host.intermediate("client").issue(cluster.directory / ("root-" + host.name), "/CN=root") for host in cluster.voters]
    for number, host in enumerate(cluster.voters):
        host.kill()
        # A loopback address cannot be removed, but its port can be made unusable.
        blocker = socket.socket()
        cleanup.defer(blocker.close)
        blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        blocker.bind((host.address, host.ports["peer"]))
        blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        old, host.address = host.address, "%s.%d" % (cluster.subnet, 30 + number)
        operator.edit(old + ",", host.address + ",")
    operator.covey("host", "enroll", "n1", "n2", "n3", *cluster.remote_shell)
    for host in cluster.voters:
        host.start()
    advice = re.search(r"covey recover plan", operator.covey("apply", "--yes", code=3).output)[0]
    # The members may still be holding an election, which changes their logs.
    until(lambda: operator.covey(
        *re.search(r"covey (recover apply .*)", operator.follow(advice).output)[1].split(), "--yes", code=(0, 6)).code == 0, "no recovery")
    operator.wait_until_healthy()
    operator.expect_keys()
    until(lambda: not any(host.accepts("client", root) for host in cluster.voters for root in left_behind), "a former machine is accepted")


@pytest.mark.qualify("operations-failures")
def test_full_store_is_recovered_and_gets_a_larger_quota(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator = cluster.operator
    script = "head -c 1000000 /dev/zero | tr '\\0' x > value; while covey ctl --command-timeout=60s put full < value; do :; done"
    operator.run("sh", "-c", script, variables=operator.client_variables())
    until(lambda: "[alarm.nospace]" in operator.covey("status", code=(0, 11, 12)), "the alarm is not reported")
    cluster.n2.lose_data()
    cluster.n3.lose_data()
    recover(operator, operator.wait_for_status("NO-QUORUM"))
    operator.edit("quota: 64MiB", "quota: 256MiB")
    operator.covey("apply", "--soak", "0s")
    operator.ctl("alarm", "disarm")
    operator.run("sh", "-c", "covey ctl put full < value", variables=operator.client_variables())
    operator.wait_until_healthy()


@pytest.mark.qualify("operations-failures")
@pytest.mark.parametrize("is_replaced", [False, True], ids=["deleted", "replaced"])
def test_data_that_only_the_running_servers_still_have_is_rescued(env, directory, is_replaced):
    cluster = Deployment(env, directory).bootstrap()
    operator = cluster.operator
    operator.ctl("snapshot", "save", "old.db", host=cluster.n1)
    for host in cluster.voters:
        shutil.rmtree(host.data / "member")
        if is_replaced:
            operator.run(env.etcd35 + "/etcdutl", "snapshot", "restore", "old.db", "--data-dir", host.name + ".restored")
            shutil.move(operator.directory / (host.name + ".restored/member"), host.data)
    until(lambda: "snapshot save" in str(operator.status()["remedies"][:1]), "no snapshot is advised", lambda: str(operator.status()))
    report = operator.status()
    assert "rebuild" not in str(report["remedies"] + report["reasons"])
    for command in (("member", "rebuild", "n1"), ("restart",)):
        assert "snapshot save" in operator.covey(*command, "--yes", code=3)
    operator.follow(report["remedies"][0])
    operator.follow(re.search(r"`(covey restore .*?)`", str(report))[1])
    operator.wait_until_healthy()
    operator.expect_keys()


@pytest.mark.qualify("operations-failures")
def test_decommissioned_data_comes_back_from_quarantine(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, servers = cluster.operator, cluster.server_pids()
    refused = operator.covey("decommission", code=3)
    assert "STOPS the quorum" in refused and "--yes" in refused
    assert all("QUARANTINES the data on " + host.name in refused for host in cluster.voters)
    operator.covey("member", "rebuild", "n2", code=3)
    operator.covey("member", "remove", "n2", "--accept-even", code=3)
    assert cluster.server_pids() == servers and not any(host.quarantine() for host in cluster.hosts)

    operator.covey("decommission", "--yes")
    assert not any(host.server_pid() for host in cluster.hosts)
    assert "NEW, EMPTY cluster" in operator.covey("apply", code=3)
    entries = {host.name: host.quarantine() for host in cluster.voters}
    listed = operator.covey("quarantine", "ls").stdout
    assert all(re.search(r"^%s .*%s" % (name, re.escape(entry)), listed, re.M) for name, (entry,) in entries.items())

    operator.covey("quarantine", "restore", "n2", entries["n2"][0], "--yes")
    operator.wait_until_healthy()
    operator.expect_keys()
    assert all(entry in cluster.host(name).quarantine() for name, (entry,) in entries.items())

    # No revision is used twice, although the data that had the higher ones is not visible.
    revision = operator.status()["revision"]
    operator.covey("decommission", "--yes")
    operator.covey("quarantine", "restore", "n2", entries["n2"][0], "--yes")
    assert operator.wait_until_healthy()["revision"] > revision + 1000


# Authentication


@pytest.mark.parametrize("kind, enabled_by", [
    ("covey", "client"),
    ("covey", "inventory"),
    ("etcd35", "client"),
    ("etcd35", "inventory")])
@pytest.mark.qualify("operations-failures")
def test_operations_work_with_authentication(env, directory, kind, enabled_by):
    cluster = Deployment(env, directory, server=server_setting(env, kind)).bootstrap()
    operator, backups = cluster.operator, cluster.directory / "backups"
    if enabled_by == "client":
        operator.ctl("user", "add", "root:secret")
        operator.ctl("auth", "enable")
        operator.ctl("snapshot", "save", "snapshot.db", host=cluster.n1)
    else:
        # Restoring this snapshot must not switch authentication off.
        operator.ctl("snapshot", "save", "snapshot.db", host=cluster.n1)
        operator.configure(auth="{enabled: true}")
        assert "enable authentication" in operator.covey("apply", "--soak", "0s", "--yes")
        operator.ctl("auth", "disable")
        operator.follow(operator.wait_for_status("DEGRADED")["remedies"][0])

    def check():
        operator.wait_until_healthy()
        assert "Authentication Status: true" in operator.ctl("auth", "status")
        operator.expect_keys()
    check()
    servers = cluster.server_pids()
    operator.covey("restart", "--soak", "0s")
    assert all(pid != servers[name] for name, pid in cluster.server_pids().items())
    members = operator.member_ids()
    operator.covey("member", "rebuild", "n2", "--yes")
    assert operator.member_ids()["n2"] != members["n2"]
    check()

    operator.ctl("del", "--prefix", "data/")
    operator.covey("restore", "snapshot.db", code=3)
    operator.covey("restore", "snapshot.db", "--yes")
    check()

    cluster.n2.lose_data()
    cluster.n3.lose_data()
    recover(operator, operator.wait_for_status("NO-QUORUM"))
    check()

    backups.mkdir()
    operator.configure(backup="{targets: {near: %s}, encryptTo: [%s]}" % (backups, AGE_RECIPIENT))
    operator.covey("apply", "--soak", "0s")
    # The command refuses until the workers have chosen the host that takes backups.
    until(lambda: "is in near, verified" in operator.covey("backup", "now", "--timeout", "2m", code=(0, 3)), "no backup was taken")
    check()


@pytest.mark.qualify("operations-failures")
@pytest.mark.parametrize("kind", ["covey", "etcd35"])
def test_members_are_replaced_with_a_login_in_place_of_client_certificates(env, directory, kind):
    cluster = Deployment(env, directory, tls="{clientCA: {mode: none}, peerCA: {mode: none}}", server=server_setting(env, kind)).bootstrap()
    operator = cluster.operator
    operator.ctl("user", "add", "root:secret")
    operator.ctl("auth", "enable")
    until(lambda: "/etc/covey/backup/main.login" in " ".join(operator.status()["reasons"]), "the missing login is not reported")
    assert "main.login" in operator.covey("restart", code=3)
    for host in cluster.hosts:
        login = host.root / "etc/covey/backup/main.login"
        login.parent.mkdir(exist_ok=True)
        login.touch(0o600)
        login.write_text("root:secret\n")
    operator.wait_until_healthy()
    # This machine has no login, so it cannot tell whether these members serve.
    cluster.n1.lose_data()
    for host in (cluster.n2, cluster.n3):
        host.agent.send(signal.SIGSTOP)
    assert "may have a quorum" in operator.covey("recover", "plan", code=3)
    for host in (cluster.n2, cluster.n3):
        host.agent.send(signal.SIGCONT)
    operator.wait_for_status("AT-RISK")
    operator.covey("member", "replace", "n1", "n4", "--yes", "--catch-up-timeout", "1m")
    operator.wait_until_healthy(["n2", "n3", "n4"])


# A host is lost during a migration


def half_migrated(env, directory):
    """Returns a cluster whose migration to Covey was killed after the first member, and the hosts that still run etcd."""
    cluster = Deployment(env, directory, server=server_setting(env, "etcd35")).bootstrap()
    migration = cluster.operator.start("migrate", "--to", "covey", "--yes", "--soak", "10m")
    migration.wait_for("[ok ] 1/")
    migration.kill()
    return cluster, [host for host in cluster.voters if not (host.data / "member/covey.json").exists()]


@pytest.mark.qualify("operations-failures")
@pytest.mark.parametrize("removal", ["replace", "evict"])
def test_member_that_is_lost_during_a_migration_is_replaced(env, directory, removal):
    cluster, (lost, _) = half_migrated(env, directory)
    operator = cluster.operator
    lost.kill()
    until(lambda: operator.status()["votersHealthy"] == 2, "the other members do not serve")
    if removal == "evict":
        operator.covey("host", "evict", lost.name, "--yes")
        operator.covey("member", "add", "n4")
    else:
        operator.covey("op", "abort", "--yes", code=1)
        operator.covey("member", "replace", lost.name, "n4", "--yes")
    assert operator.wait_for_status("DEGRADED")["remedies"][0] == "covey migrate --to covey"
    assert "ENGINE" in operator.covey("restart", code=3)
    operator.covey("migrate", "--to", "covey", "--soak", "0s")
    operator.wait_until_healthy([host.name for host in cluster.hosts if host is not lost])
    operator.expect_keys()


@pytest.mark.qualify("operations-failures")
def test_quorum_is_lost_during_a_migration_with_tls_and_the_survivor_is_already_migrated(env, directory):
    cluster, lost = half_migrated(env, directory)
    for host in lost:
        host.kill()
    recover(cluster.operator, cluster.operator.wait_for_status("NO-QUORUM"))
    cluster.operator.expect_keys()


@pytest.mark.qualify("operations-failures")
def test_commands_that_start_together_leave_no_operation_open(env, directory):
    operator = Deployment(env, directory).bootstrap().operator
    for _ in range(30):
        commands = [operator.start("certs", "renew", "n1") for _ in range(2)]
        for command in commands:
            command.popen.wait()
        report = operator.status()
        assert not report["runningOperation"] and "op abort" not in str(report["remedies"]), commands[0].output
