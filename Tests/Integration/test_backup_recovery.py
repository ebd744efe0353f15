"""Backups with real agents: restores against a reference history, a hostile target, recovery from a backup, and the guides' commands."""

import base64
import contextlib
import ctypes
import dataclasses
import datetime
import fcntl
import json
import os
import pathlib
import random
import re
import shlex
import shutil
import signal
import socket
import subprocess

import pytest

from harness import ROOT, cleanup
from harness.addresses import free_ports
from harness.agents import (
    AGE_IDENTITY, AGE_RECIPIENT, OTHER_RECIPIENT, Deployment, Machine, Process, is_published, server_setting, until)
from harness.clock import clock_library

LOGIN = "--user=admin:secret"
KEEP_ONLY_THE_NEWEST = "{hourly: 0, daily: 0, monthly: 0, pointInTime: 1s}"


def now():
    return datetime.datetime.now(datetime.timezone.utc)


def text(moment):
    return moment.strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def add_key(machine):
    (machine.directory / "key.txt").touch(0o600)
    (machine.directory / "key.txt").write_text(AGE_IDENTITY)


class BackedUpCluster(Deployment):
    """A cluster with authentication, which uploads its changes every second."""

    def __init__(self, env, directory, target=None, retention="{}", schedule="hourly", **options):
        self.target = target or pathlib.Path(directory, "target")
        self.target.mkdir(parents=True, exist_ok=True)
        backup = "{targets: {near: %s}, encryptTo: [%s], changes: 1s, retention: %s, schedule: '%s'}" % (
            self.target, AGE_RECIPIENT, retention, schedule)
        super().__init__(env, directory, backup=backup, auth="{enabled: true}", **options)
        add_key(self.operator)
        self.bootstrap()
        self.back_up()

    def back_up(self):
        # The command refuses until the workers have chosen the host that takes backups.
        until(lambda: self.operator.covey("backup", "now", "--timeout", "2m", code=(0, 1, 3)).code == 0, "no backup was taken")

    def backup_hosts(self):
        def takes_backups(host):
            report = host.root / "var/lib/covey-backup/main/report.json"
            return host.server_pid() and report.exists() and json.loads(report.read_text())["taking"]
        return list(filter(takes_backups, self.hosts))

    def backup_host(self):
        return until(self.backup_hosts, "no host takes the backups")[0]

    def wait_until_uploaded(self):
        """Waits until the target has everything that has happened so far. An idle cluster would say so only after a while."""
        since = now()

        def is_uploaded():
            timeline = "%016x" % json.loads(self.operator.ctl("put", "tick", "", "-w", "json").stdout)["header"]["cluster_id"]
            return self.has_uploaded(since, timeline)
        until(is_uploaded, "the changes do not reach the target")

    def has_uploaded(self, moment, timeline=""):
        periods = json.loads(self.operator.covey("backup", "ls", "-o", "json").stdout)["timelines"]
        return any(period["id"].startswith(timeline) and datetime.datetime.fromisoformat(period["to"]) > moment for period in periods)

    def change_files(self):
        return sorted(self.target.glob("main/*/changes/*.changes"))

    def lose_all_hosts(self):
        for host in self.hosts:
            host.kill()
            shutil.rmtree(host.root, ignore_errors=True)

    def restore_from_scratch(self, machine, command):
        """Starts each agent once the command has enrolled its host."""
        restore = Process(
            [*command, "--yes", *self.remote_shell], machine.directory / "restore.log", cwd=machine.directory, env=machine.variables)
        for host in self.hosts:
            restore.wait_for(host.name + "  enrolled")
            host.start()
        restore.wait(0)


def contents(ctl):
    """Everything that a restore must bring back."""
    pairs = json.loads(ctl("get", "--prefix", "data/", "-w", "json").stdout).get("kvs", [])
    leases = ctl("lease", "list").stdout.splitlines()[1:]
    return {
        "keys": pairs,
        "leases": sorted(ctl("lease", "timetolive", lease).stdout.partition(", remaining")[0] for lease in leases),
        "users": [ctl("user", "get", user).stdout for user in ctl("user", "list").stdout.split()],
        "roles": [ctl("role", "get", role).stdout for role in ctl("role", "list").stdout.split()],
        "authentication": ctl("auth", "status").stdout.splitlines()[0]}


def restored_contents(cluster, *point):
    """Starts a member from the backups, and reads it."""
    operator, (client, peer) = cluster.operator, free_ports(2)
    operator.covey("backup", "get", *point, "--to", "restored.db", "-i", "key.txt")
    operator.run("covey", "util", "snapshot", "restore", "restored.db", "--data-dir", "restored")
    url = "http://127.0.0.1:%d" % client
    server = Process(
        [cluster.binary, "server", "--data-dir", operator.directory / "restored", "--listen-client-urls", url,
         "--advertise-client-urls", url, "--listen-peer-urls", "http://127.0.0.1:%d" % peer], cluster.directory / "restored.log")
    try:
        ctl = ["covey", "ctl", "--endpoints", url, "--dial-timeout=60s", "--command-timeout=60s", LOGIN]
        return contents(lambda *words: operator.run(*ctl, *words))
    finally:
        server.kill()
        shutil.rmtree(operator.directory / "restored")
        (operator.directory / "restored.db").unlink()


@dataclasses.dataclass
class Reference:
    moment: str
    contents: dict


def change_randomly(operator, generator):
    number = generator.randrange(10**9)
    leases = operator.ctl("lease", "list").stdout.splitlines()[1:]
    users = [user for user in operator.ctl("user", "list").stdout.split() if user.startswith("user")]
    key = "data/%02d" % generator.randrange(8)
    operator.ctl("put", key, number, *(["--lease", generator.choice(leases)] if leases and number % 2 else []))
    operator.ctl("del", "data/%02d" % generator.randrange(16))
    if leases and generator.random() < 0.4:
        operator.ctl("lease", "revoke", generator.choice(leases))
    else:
        operator.ctl("lease", "grant", 10_000 + number % 1000)
    if users and generator.random() < 0.4:
        operator.ctl("user", "delete", generator.choice(users))
    else:
        operator.ctl("role", "add", "role%d" % number)
        operator.ctl("role", "grant-permission", "role%d" % number, "read", key)
        operator.ctl("user", "add", "user%d" % number, "--no-password")
        operator.ctl("user", "grant-role", "user%d" % number, "role%d" % number)


@pytest.mark.qualify("backups")
def test_every_moment_on_every_timeline_is_restored_exactly(env, directory):
    seed = int(os.environ.get("SEED") or random.randrange(10**9))
    print("SEED=%d" % seed)
    generator, history = random.Random(seed), []
    # Only the point-in-time window keeps anything.
    cluster = BackedUpCluster(env, directory, retention="{hourly: 0, daily: 0, monthly: 0}")
    operator, voters = cluster.operator, ["n1", "n2", "n3"]
    operator.ctl("user", "add", "admin:secret")
    operator.ctl("user", "grant-role", "admin", "root")

    def compact():
        operator.ctl("compact", operator.status()["revision"])

    def fail_over():
        cluster.backup_host().start()

    def replace():
        operator.covey("member", "replace", "n1", "n4", "--yes")
        voters[0] = "n4"

    def restore():
        earlier = generator.choice(history)
        operator.covey("restore", "--at", earlier.moment, "-i", "key.txt", "--keep-leases", "--yes")
        assert contents(operator.ctl) == earlier.contents

    events = [compact, fail_over, replace, restore, restore, cluster.back_up, cluster.back_up]
    for event in generator.sample(events, len(events)):
        change_randomly(operator, generator)
        cluster.wait_until_uploaded()
        history.append(Reference(text(now()), contents(operator.ctl)))
        cluster.wait_until_uploaded()
        event()
        until(lambda: operator.status()["votersHealthy"] == 3, "the members do not serve")

    cluster.back_up()
    operator.covey("backup", "prune")
    for reference in history:
        assert restored_contents(cluster, "--at", reference.moment) == reference.contents, reference.moment
    assert operator.covey("backup", "ls").stdout.count("`- ") == 2
    operator.covey("backup", "verify", "-i", "key.txt")

    # An earlier timeline must not pass for the current one.
    cluster.wait_until_uploaded()
    current = cluster.target / "main" / ("%016x" % json.loads(operator.ctl("get", "tick", "-w", "json").stdout)["header"]["cluster_id"])
    for host in cluster.hosts:
        host.kill()
    for bundle in current.glob("full/*.operator.*"):
        bundle.unlink()
    assert "The data may be intact" in operator.covey("backup", "rehearse", "-i", "key.txt", code=1)
    for manifest in current.glob("full/*.json"):
        manifest.unlink()
    for command in ("verify", "rehearse"):
        assert "has no authenticated full backup" in operator.covey("backup", command, "-i", "key.txt", code=1)
    shutil.rmtree(current)
    assert "has no verified backup" in operator.covey("backup", "verify", code=1)


@pytest.mark.qualify("backups")
def test_damage_in_a_target_is_noticed(env, directory):
    cluster = BackedUpCluster(env, directory)
    operator = cluster.operator

    # A file is read back one interval after it was written, so it is truncated as soon as it appears.
    def truncate_and_check():
        earlier = set(cluster.change_files())
        put = operator.start("ctl", "put", "tick", "")
        until(lambda: set(cluster.change_files()) - earlier, "the change is not uploaded")
        for file in set(cluster.change_files()) - earlier:
            os.truncate(file, 100)
        put.wait(0)
        return "is damaged" in " ".join(operator.status()["reasons"])
    until(truncate_and_check, "the damage does not show in the status")
    cluster.back_up()

    snapshot = max(cluster.target.glob("main/*/full/*.snapshot.*"))
    with snapshot.open("r+b") as file:
        file.write(bytes(100))
    until(lambda: "differs from its manifest" in " ".join(operator.status()["reasons"]), "the damage does not show in the status")
    cluster.back_up()


@pytest.mark.qualify("backups")
def test_a_backup_whose_changes_cannot_be_replayed_is_pinned(env, directory):
    cluster = BackedUpCluster(env, directory, voters=1)
    cluster.wait_until_uploaded()
    cluster.back_up()
    log = next(cluster.n1.root.rglob("backup.log"))
    until(lambda: "give the cluster's hash" in log.read_text(), "the changes are not checked")
    assert not list(cluster.target.rglob("*.pin*"))
    cluster.wait_until_uploaded()
    earlier = set(cluster.change_files())
    cluster.wait_until_uploaded()
    damaged = set(cluster.change_files()) - earlier
    # The worker would write the newest file again.
    cluster.wait_until_uploaded()
    for file in damaged:
        os.truncate(file, 100)
    cluster.back_up()
    until(lambda: list(cluster.target.rglob("*.pin*")), "the backup is not pinned", log.read_text)


@pytest.mark.qualify("backups")
def test_changes_that_another_host_has_recorded_are_not_taken_for_damage(env, directory):
    cluster = BackedUpCluster(env, directory)
    first = cluster.backup_host()
    earlier = set(until(cluster.change_files, "nothing is uploaded"))
    # Without writes, the first host's next run continues from its own backup.
    os.kill(first.server_pid(), signal.SIGSTOP)
    until(lambda: cluster.backup_hosts() not in ([], [first]) and set(cluster.change_files()) - earlier, "no other host takes over")
    earlier = set(cluster.change_files())
    os.kill(first.server_pid(), signal.SIGCONT)
    until(lambda: cluster.backup_hosts() == [first] and set(cluster.change_files()) - earlier, "the first host does not continue")
    cluster.wait_until_uploaded()
    cluster.back_up()
    log = next(first.root.rglob("backup.log"))
    until(lambda: "replayed" in log.read_text(), "the changes are not checked")
    assert "cannot be replayed" not in log.read_text()
    cluster.operator.wait_until_healthy()


@pytest.mark.qualify("backups")
@pytest.mark.parametrize("engine", ["covey", "etcd35"])
def test_an_idle_cluster_that_is_compacted_to_its_last_revision_is_compared_correctly(env, directory, engine):
    cluster = BackedUpCluster(env, directory, server=server_setting(env, engine))
    operator = cluster.operator
    operator.ctl("put", "twice", "1")
    revision = json.loads(operator.ctl("put", "twice", "2", "-w", "json").stdout)["header"]["revision"]
    operator.ctl("compaction", "--physical", str(revision))
    operator.covey("backup", "now", "--timeout", "2m")
    cluster.n1.start()
    operator.wait_until_healthy()
    assert f"equal at revision {revision}" in operator.covey("member", "replace", "n2", "n4", "--yes").output


@pytest.mark.qualify("backups")
@pytest.mark.parametrize("engine", ["covey", "etcd35"])
def test_a_long_history_is_compacted_while_it_is_replayed(env, directory, monkeypatch, engine):
    monkeypatch.setitem(Deployment.SETTINGS, "storage", "{maxFsyncP99: 1s, quota: 256MiB}")
    seed = int(os.environ.get("SEED") or random.randrange(10**9))
    print("SEED=%d" % seed)
    generator, cluster = random.Random(seed), BackedUpCluster(env, directory, voters=1, server=server_setting(env, engine))
    operator = cluster.operator
    variables = {**operator.variables, **operator.client_variables()}
    operator.ctl("user", "add", "admin:secret")
    operator.ctl("user", "grant-role", "admin", "root")

    def churn(count, size):
        for _ in range(count):
            key, words = "data/%02d" % generator.randrange(16), generator.choice([["put"], ["put"], ["del"]])
            subprocess.run(["covey", "ctl", *words, key], input=generator.randbytes(50).hex(), text=True, env=variables, check=True)
            subprocess.run(["covey", "ctl", "put", "large"], input="x" * size, text=True, env=variables, check=True)
    churn(20, 1)
    cluster.back_up()
    churn(60, 1_000_000)
    operator.ctl("compact", operator.status()["revision"])
    churn(2, 1)
    revision, expected = operator.status()["revision"], contents(operator.ctl)
    cluster.wait_until_uploaded()

    operator.covey("backup", "get", "--revision", revision, "--to", "long.db", "-i", "key.txt")
    assert (operator.directory / "long.db").stat().st_size < 4 << 20
    assert restored_contents(cluster, "--revision", revision)["keys"] == expected["keys"]
    log = next(cluster.n1.root.rglob("backup.log"))
    replays = log.read_text().count("give the cluster's hash")
    cluster.back_up()
    until(lambda: log.read_text().count("give the cluster's hash") > replays, "the changes are not checked", log.read_text)
    assert "plus its changes: a member has the cluster's" in operator.covey("backup", "verify", "-i", "key.txt")

    # The next version of each key shows whether the server has built the right index from the records.
    operator.covey("restore", "--revision", revision, "-i", "key.txt", "--yes")
    for pair in expected["keys"]:
        operator.ctl("put", base64.b64decode(pair["key"]).decode(), "next")
    found = [(pair["create_revision"], pair["version"] - 1) for pair in contents(operator.ctl)["keys"]]
    assert found == [(pair["create_revision"], pair["version"]) for pair in expected["keys"]]


@pytest.mark.qualify("backups")
def test_another_host_takes_over_from_a_worker_that_hangs(env, directory):
    cluster = BackedUpCluster(env, directory)
    first = cluster.backup_host()
    worker = first.worker_pid()
    cluster.wait_until_uploaded()
    os.kill(worker, signal.SIGSTOP)
    until(lambda: set(cluster.backup_hosts()) - {first}, "no other host takes over", seconds=150)
    cluster.operator.ctl("put", "data/meanwhile", "written")
    cluster.wait_until_uploaded()
    moment = now().strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    cluster.wait_until_uploaded()
    assert re.search(r"(\S+) +taking a backup", cluster.operator.covey("backup", "now", "--timeout", "2m").output)[1] != first.name
    assert any(first.name + ": its backup worker has not reported" in reason for reason in cluster.operator.status()["reasons"])
    os.kill(worker, signal.SIGCONT)
    until(lambda: cluster.backup_hosts() == [first], "the first host does not continue")
    cluster.wait_until_uploaded()
    assert "written" in cluster.operator.covey("backup", "get", "--at", moment, "--key", "data/meanwhile", "-i", "key.txt").stdout
    cluster.back_up()
    cluster.operator.wait_until_healthy()
    cluster.operator.covey("backup", "verify")


@pytest.mark.qualify("backups")
def test_a_host_with_a_wrong_clock_leaves_the_backups_to_another(env, directory):
    cluster = BackedUpCluster(env, directory)
    first = cluster.backup_host()
    first.kill()
    first.start(variables={"LD_PRELOAD": str(clock_library(cluster.directory, 10 * 86400))})
    report = first.root / "var/lib/covey-backup/main/report.json"
    until(lambda: "clock differs" in report.read_text(), "the worker uses its clock")
    until(lambda: any("ahead" in reason for reason in cluster.operator.status()["reasons"]), "the clock is not reported")
    cluster.operator.ctl("put", "data/meanwhile", "written")
    cluster.back_up()
    cluster.wait_until_uploaded()
    days = {day for path in cluster.target.glob("main/*/*/*") for day in re.findall(r"(\d{8})T\d{6}", path.name)}
    assert days and max(days) <= now().strftime("%Y%m%d")


@pytest.mark.qualify("backups")
def test_a_restore_to_a_time_warns_of_a_clock_that_nobody_confirmed(env, directory):
    cluster = BackedUpCluster(env, directory)
    operator = cluster.operator
    operator.ctl("put", "data/key", "value")

    def read_now():
        cluster.wait_until_uploaded()
        moment = text(now())
        cluster.wait_until_uploaded()
        return operator.covey("backup", "get", "--at", moment, "--key", "data/key", "-i", "key.txt").output
    # The later changes have no influence on that time.
    assert "could not confirm" not in read_now()

    # Of two clocks that differ, neither is outvoted. Each host that may take the backups has a clock that is not behind.
    cluster.n3.kill()
    cluster.n2.start(variables={"LD_PRELOAD": str(clock_library(cluster.directory, 6))})
    until(lambda: any("do not confirm" in log.read_text() for log in cluster.directory.rglob("backup.log")), "no worker reports that")
    until(lambda: operator.ctl("put", "data/key", "later", code=(0, 1)).code == 0, "the members do not serve")
    cluster.back_up()
    until(lambda: "could not confirm" in operator.covey(
        "backup", "get", "--at", text(now() - datetime.timedelta(seconds=3)), "--key", "data/key", "-i", "key.txt", code=(0, 1)).output,
        "the restore does not warn")


@pytest.mark.qualify("backups")
@pytest.mark.parametrize("is_idle", [False, True])
def test_users_from_before_the_clock_was_corrected_are_not_restored(env, directory, is_idle):
    cluster = BackedUpCluster(env, directory, voters=1)
    operator = cluster.operator
    operator.ctl("user", "add", "former", "--no-password")
    cluster.n1.start(variables={"LD_PRELOAD": str(clock_library(cluster.directory, 7200))})

    def has_later_heartbeat():
        times = re.findall(r'"(20[^"]+Z)"', "".join(path.read_text() for path in cluster.target.glob("main/*/changes/known.json")))
        return max(times, default="") > (now() + datetime.timedelta(hours=1)).strftime("%Y-%m-%dT%H:%M:%SZ")
    until(has_later_heartbeat, "no heartbeat has the wrong time")
    cluster.n1.start()
    until(lambda: operator.ctl("user", "delete", "former", code=(0, 1)).code == 0, "the member does not serve")
    # A restore considers the last two full backups.
    for _ in range(2):
        if not is_idle:
            operator.ctl("put", "later", "")
        cluster.back_up()
    operator.covey("restore", "-i", "key.txt", "--yes")
    assert "former" not in operator.ctl("user", "list").stdout


@pytest.mark.qualify("backups")
@pytest.mark.parametrize("machine", ["operator", "host"])
def test_a_wrong_clock_during_a_restore_does_not_reorder_the_timelines(env, directory, machine):
    cluster = BackedUpCluster(env, directory, voters=1)
    operator, ahead = cluster.operator, {"LD_PRELOAD": str(clock_library(cluster.directory, 240))}
    first = json.loads(operator.covey("backup", "ls", "-o", "json").stdout)["timelines"][0]["id"]

    def restore_and_write(value):
        operator.covey("restore", "--timeline", first, "-i", "key.txt", "--yes")
        operator.ctl("put", "data/guess", value)
        cluster.back_up()

    if machine == "operator":
        operator.variables.update(ahead)
    else:
        cluster.n1.start(variables=ahead)
    restore_and_write("abandoned")
    operator.variables.pop("LD_PRELOAD", None)
    cluster.n1.start()
    restore_and_write("current")
    timeline = "%016x" % json.loads(operator.ctl("get", "data/guess", "-w", "json").stdout)["header"]["cluster_id"]
    assert json.loads(operator.covey("backup", "ls", "-o", "json").stdout)["timelines"][-1]["id"] == timeline

    cluster.wait_until_uploaded()
    moment = text(now())
    cluster.wait_until_uploaded()
    # Files with future times look like those of a running copy, so the command may ask. It must not choose the wrong timeline.
    result = operator.covey("backup", "get", "--at", moment, "--key", "data/guess", "-i", "key.txt", code=0 if machine == "operator" else (0, 1))
    assert "current" in result.stdout if result.code == 0 else "--timeline" in result.output


@pytest.mark.qualify("backups")
def test_a_wrong_clock_during_a_bootstrap_does_not_reorder_the_timelines(env, directory):
    operator = Machine(env.covey, pathlib.Path(directory, "operator"))
    operator.variables["LD_PRELOAD"] = str(clock_library(pathlib.Path(directory), 180))
    cluster = BackedUpCluster(env, directory, voters=1, operator=operator)
    del operator.variables["LD_PRELOAD"]
    operator.covey("decommission", "--yes")
    operator.covey("apply", "--yes")
    operator.ctl("put", "data/cluster", "second")
    cluster.back_up()
    assert "second" in operator.covey("backup", "get", "latest", "--key", "data/cluster", "-i", "key.txt").stdout


@pytest.mark.qualify("backups")
def test_the_lost_voters_can_be_removed_after_a_recovery_from_a_replaced_member(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator = cluster.operator
    cluster.n1.kill()
    operator.covey("member", "replace", "n1", "n4", "--yes")
    for host in (cluster.n2, cluster.n3, cluster.n4):
        host.kill()
    cluster.n1.start()
    operator.covey("recover", "plan")
    operator.covey("recover", "apply", "recovery-main.json", "--yes", code=(0, 4))
    operator.covey("member", "remove", "n2", "n3", "n4", "--accept-even", "--yes")
    operator.ctl("put", "served", "again", host=cluster.n1)


@pytest.mark.qualify("backups")
def test_a_backup_that_was_due_during_an_outage_follows_it(env, directory):
    cluster = BackedUpCluster(env, directory, schedule=(now() + datetime.timedelta(seconds=90)).strftime("%H:%M:%S"))
    report = cluster.backup_host().root / "var/lib/covey-backup/main/report.json"
    servers, earlier = cluster.server_pids().values(), set(cluster.target.glob("main/*/full/*.json"))
    for pid in servers:
        os.kill(pid, signal.SIGSTOP)
    until(lambda: "is unreachable" in report.read_text(), "the backup has not failed", seconds=200)
    for pid in servers:
        os.kill(pid, signal.SIGCONT)
    until(lambda: set(cluster.target.glob("main/*/full/*.json")) - earlier, "the backup is not repeated")
    cluster.operator.wait_until_healthy()


@pytest.mark.thorough
def test_hostile_target_is_noticed_and_forges_nothing(env, directory):
    # A scheduled backup would prove that the other timeline below is not this cluster's successor.
    cluster = BackedUpCluster(env, directory + "/own", schedule="%02d:00" % ((now().hour + 12) % 24))
    operator = cluster.operator

    # A file in the middle disappears.
    files = []
    for value in ("first", "second", "third"):
        revision = json.loads(operator.ctl("put", "data/00", value, "-w", "json").stdout)["header"]["revision"]
        cluster.wait_until_uploaded()
        files += [file for file in cluster.change_files() if int(file.name[:19]) <= revision <= int(file.name[20:39])]
    files[1].unlink()
    assert "a file is missing" in operator.covey("backup", "verify", code=1)
    refused = operator.covey("restore", "-i", "key.txt", "--yes", code=(1, 3))
    reach = re.search(r"--timeline \w+ --revision (\d+)", refused.output)
    assert int(reach[1]) == int(files[1].name[:19]) - 1
    assert operator.covey("backup", "get", *reach[0].split(), "--key", "data/00", "-i", "key.txt").stdout == "data/00\nfirst\n"
    cluster.back_up()

    # Another cluster of the same name has newer backups, and then claims to be this one.
    other = BackedUpCluster(env, directory + "/other")
    for host in other.hosts:
        host.kill()
    shutil.copytree(other.target, cluster.target, dirs_exist_ok=True)
    assert "another cluster with this name" in operator.covey("backup", "ls")
    assert operator.covey("backup", "get", "--key", "data/00", "-i", "key.txt").stdout == "data/00\nthird\n"
    for manifest in cluster.target.glob("main/*/full/*.json"):
        manifest.write_text(manifest.read_text().replace(other.n1.record().uid, cluster.n1.record().uid))
    refused = operator.covey("restore", "-i", "key.txt", "--yes", code=(1, 3))
    assert "is not authenticated" in refused
    advice = re.search(r"add: (--timeline) (\w+)", refused.output).groups()
    assert operator.covey("backup", "get", *advice, "--key", "data/00", "-i", "key.txt").stdout == "data/00\nthird\n"
    assert operator.ctl("get", "data/00").stdout == "data/00\nthird\n"


@pytest.mark.qualify("backups")
def test_status_and_listing_claim_only_what_the_backups_have(env, directory):
    cluster = BackedUpCluster(env, directory)
    operator = cluster.operator
    assert "with the CA keys" in operator.covey("status")
    operator.covey("certs", "rotate-ca", "peer", "--yes")
    until(lambda: "WITHOUT" in operator.covey("status", code=(0, 11, 12)), "the outdated CA keys are not reported")
    cluster.back_up()
    cluster.wait_until_uploaded()

    victim = cluster.directory / "victim/download.part"
    victim.parent.mkdir()
    victim.touch()
    os.utime(victim, (0, 0))
    (next(cluster.target.glob("main/*/full")).parent / "link").symlink_to(victim.parent)
    operator.covey("backup", "prune")
    assert victim.exists()

    away = cluster.target.rename(cluster.target.with_name("away"))
    assert "no host has the directory" in operator.covey("backup", "pin", "latest", code=1)
    for host in cluster.hosts:
        host.kill()
    away.rename(cluster.target)

    newest = cluster.change_files()[-1]
    newest.rename(newest.with_name("%s%019d%s" % (newest.name[:20], 999_999, newest.name[39:])))
    listing = operator.covey("backup", "ls")
    assert "newest data: revision 999999" not in listing and "claim newer data" in listing


@pytest.mark.parametrize("change", [
    "put data/late acknowledged", pytest.param("user add late --no-password", marks=pytest.mark.qualify("backups"))])
def test_recovery_uses_a_backup_that_has_more_than_the_survivor(env, directory, change):
    cluster = BackedUpCluster(env, directory)
    operator, uploader = cluster.operator, cluster.backup_host()
    survivor = next(host for host in cluster.voters if host is not uploader)
    survivor.kill()
    operator.ctl(*change.split(), host=uploader)
    expected, since = contents(lambda *words: operator.ctl(*words, host=uploader)), now()
    until(lambda: cluster.has_uploaded(since), "the change does not reach the target")
    for host in cluster.voters:
        host.kill()
    survivor.start()
    operator.wait_for_status("NO-QUORUM")

    assert "CERTAIN DATA LOSS" in operator.covey("recover", "plan", "--ignore-backups")
    plan = operator.covey("recover", "plan")
    assert re.search(r"(?m)^backup near .* chosen", plan.stdout) and "unknown since" in plan
    assert "--ignore-backups" in operator.covey("recover", "apply", "recovery-main.json", "--yes", code=3)
    operator.follow(re.search(r"covey recover apply .*", plan.output)[0].replace("KEY-FILE", "key.txt"))
    assert contents(lambda *words: operator.ctl(*words, host=survivor)) == expected


@pytest.mark.qualify("backups")
def test_survivor_that_missed_a_restore_is_not_recovered(env, directory):
    cluster = BackedUpCluster(env, directory)
    operator = cluster.operator
    colleague = cluster.add_operator("alice")
    add_key(colleague)
    cluster.n3.kill()
    operator.covey("restore", "-i", "key.txt", "--yes")
    operator.ctl("put", "after", "the restore", host=cluster.n1)
    cluster.back_up()
    cluster.n1.kill()
    cluster.n2.kill()
    cluster.n4.kill()
    cluster.n3.start()
    advice = re.search(r"covey restore latest .*", colleague.covey("recover", "plan", code=3).output)[0]
    colleague.follow(advice.replace("KEY-FILE", "key.txt --dry-run"))

    # The spare knows of the restore.
    cluster.n4.start()
    operator.follow(re.search(r"covey recover apply .*", operator.covey("recover", "plan").output)[0].replace("KEY-FILE", "key.txt"))
    assert operator.ctl("get", "after", host=cluster.n3).stdout == "after\nthe restore\n"


class Guides:
    """Runs the commands of the guides, with this test's values in place of the examples."""

    def __init__(self, *names):
        pages = "".join(pathlib.Path(ROOT, "docs/how-to", name).read_text() for name in names)
        lines = re.findall(r"(?m)^ *(?:runuser -u covey -- )?(covey .*)", re.sub(r"\\\n *", "", pages))
        self.untested = {line.partition("  #")[0].strip() for line in lines}
        self.commands, self.values = set(self.untested), {}

    def find(self, pattern):
        """Returns the words of each command that matches."""
        found = sorted(command for command in self.commands if re.fullmatch(pattern, command))
        assert found, "the guides have no command like " + pattern
        self.untested -= set(found)
        for old, new in self.values.items():
            found = [command.replace(old, str(new)) for command in found]
        return [shlex.split(command) for command in found]

    def run(self, machine, pattern, *more):
        return [machine.follow(shlex.join([*words, *more])) for words in self.find(pattern)][-1]


@pytest.mark.qualify("backups")
def test_every_command_of_the_guides_works(env, directory):
    guides = Guides("backup-and-point-in-time-recovery.md", "disaster-recovery.md")
    cluster = BackedUpCluster(env, directory)
    operator = cluster.operator
    operator.ctl("put", "/registry/secrets/a", "kept")
    operator.ctl("snapshot", "save", "monday.db", host=cluster.n1)
    cluster.wait_until_uploaded()
    guides.values = {
        "2026-12-18T14:03:20Z": text(now()), "4f1c9a0b": next(cluster.target.glob("main/*")).name[:8], "/app/config": "data/00",
        "s3://covey-backups/prod --credentials offsite.key": cluster.target, " > new.yaml": "", "kv2 kv3": "n2 n3", "kv4 kv5": "n2 n4",
        "kv2": "n1"}
    operator.ctl("del", "/registry/secrets/a")
    cluster.wait_until_uploaded()
    guides.run(operator, "covey (apply|backup now.*|recover plan.*)")
    guides.run(operator, "covey backup (ls|verify|pin|unpin|prune).*")
    assert "PASS" in guides.run(operator, "covey backup rehearse.*")
    guides.run(operator, "covey backup get (?!.*unsigned).*")
    guides.run(operator, "covey restore .*--(prefix|dry-run).*")
    assert operator.ctl("get", "/registry/secrets/a").stdout.endswith("kept\n")
    for pattern in ("-i key.txt", "monday.db", "--timeline .*", "--at .*txt"):
        guides.run(operator, "covey restore " + pattern)
        operator.expect_keys()
    guides.values["ENTRY"] = cluster.n1.quarantine()[0]
    guides.run(operator, "covey quarantine .*")

    cluster.n2.lose_data()
    cluster.n3.kill()
    operator.wait_for_status("NO-QUORUM")
    operator.covey("recover", "plan", "--ignore-backups", "--exclude", "n3")
    guides.run(operator, "covey recover apply .*")
    cluster.back_up()
    guides.run(operator, "covey member remove .*", "--accept-even")
    guides.run(operator, "covey member add .*")
    operator.expect_keys()
    cluster.wait_until_uploaded()

    cluster.n1.kill()
    guides.values["/var/lib/covey/main"] = cluster.n1.data
    guides.run(operator, "covey util .*")

    highest = max(int(file.name[:19]) for file in cluster.target.glob("main/*/full/*.json"))

    # Everything is lost: first with the recovery kit, and then without.
    operator.covey("kit", "export", "--to", AGE_RECIPIENT, "--output-file", "kit.age")
    for name, pattern in (("kit", "cluster.yaml"), ("bare", "new.yaml")):
        cluster.lose_all_hosts()
        laptop = Machine(env.covey, cluster.directory / name, pattern)
        add_key(laptop)
        if name == "kit":
            shutil.copy(operator.directory / "kit.age", laptop.directory / "main-recovery-kit.age")
            guides.run(laptop, "covey kit import .*")
        else:
            laptop.file.write_text(guides.run(laptop, "covey backup get .*unsigned.*").stdout)
        (words,) = guides.find("covey restore .* --to " + pattern)
        words += ["--timeline", guides.values["4f1c9a0b"]] if name == "bare" else []
        cluster.restore_from_scratch(laptop, words)
        laptop.expect_keys()
        assert laptop.status()["revision"] > highest
        highest = laptop.status()["revision"]
        until(lambda: laptop.covey("backup", "now", "--timeout", "2m", code=(0, 1, 3)).code == 0, "no backup was taken")
    assert not guides.untested


@pytest.mark.qualify("backups")
def test_a_backup_succeeds_although_compactions_overtake_its_copy(env, directory):
    """A large store under Kubernetes in miniature: each copy's revision is compacted before the copy ends."""
    target = pathlib.Path(directory, "target")
    target.mkdir()
    cluster = Deployment(env, directory, voters=1, backup="{targets: {near: %s}, changes: 0s, rate: 1MiB}" % target).bootstrap()
    operator, staging = cluster.operator, cluster.n1.root / "var/lib/covey-backup/main"
    fill = "for key in a b c d; do yes | head -c 1000000 | covey ctl put $key; done"
    operator.run("sh", "-ec", fill, variables=operator.client_variables())
    until(lambda: list(target.glob("**/*.json")), "the first backup is not taken")
    backup = operator.start("backup", "now")

    def compact_during_copies():
        with contextlib.suppress(FileNotFoundError):
            if any(part.stat().st_size > 2 << 20 for part in staging.glob("*.db.part")):
                operator.ctl("compact", json.loads(operator.ctl("put", "tick", "", "-w", "json").stdout)["header"]["revision"])
                operator.ctl("put", "tick", "")
        return backup.popen.poll() is not None
    until(compact_during_copies, "the backup does not end")
    backup.wait(0)


@pytest.mark.qualify("backups")
def test_a_rollback_under_a_running_worker_is_noticed(env, directory):
    """As after a restore with etcd's tools that keeps the cluster's ID. Covey's server would not start with the older data."""
    cluster = BackedUpCluster(env, directory, voters=1, server=server_setting(env, "etcd35"))
    operator, host, earlier = cluster.operator, cluster.n1, cluster.directory / "earlier"
    server, worker = host.server_pid(), host.worker_pid()
    os.kill(server, signal.SIGSTOP)
    shutil.copytree(host.data / "member", earlier)
    os.kill(server, signal.SIGCONT)
    cluster.wait_until_uploaded()
    os.kill(server, signal.SIGSTOP)
    shutil.rmtree(host.data / "member")
    earlier.rename(host.data / "member")
    os.kill(server, signal.SIGKILL)
    until(lambda: "ROLLED BACK" in " ".join(operator.status()["reasons"]), "the rollback is not reported", operator.status)
    assert host.worker_pid() == worker


@pytest.mark.qualify("backups")
def test_a_deletion_that_an_old_etcd_has_compacted_is_restored(env, directory):
    """A watch of etcd 3.4.23 that starts at the revision of a compaction omits its deletions."""
    cluster = BackedUpCluster(env, directory, voters=1, server=server_setting(env, "etcd34"))
    operator, host = cluster.operator, cluster.n1
    operator.ctl("put", "deleted", "1")
    cluster.wait_until_uploaded()
    host.agent.send(signal.SIGSTOP)
    os.kill(host.worker_pid(), signal.SIGKILL)
    operator.ctl("compact", "--physical", json.loads(operator.ctl("del", "deleted", "-w", "json").stdout)["header"]["revision"])
    taken = len(list(cluster.target.glob("**/full/*.json")))
    host.agent.send(signal.SIGCONT)
    until(lambda: len(list(cluster.target.glob("**/full/*.json"))) > taken, "no full backup closes the gap")
    cluster.wait_until_uploaded()
    operator.covey("restore", "-i", "key.txt", "--yes")
    assert operator.ctl("get", "deleted").stdout == ""


@pytest.mark.qualify("backups")
def test_a_write_during_the_backup_of_an_idle_etcd_does_not_make_it_suspect(env, directory):
    target = pathlib.Path(directory, "target")
    target.mkdir()
    settings = "{targets: {near: %s}, changes: 0s, rate: 1MiB}" % target
    cluster = Deployment(env, directory, voters=1, backup=settings, server=server_setting(env, "etcd35")).bootstrap()
    operator, staging = cluster.operator, cluster.n1.root / "var/lib/covey-backup/main"
    until(lambda: list(target.glob("**/full/*.json")), "the first backup is not taken")
    fill = "for key in a b c d e f; do yes | head -c 1000000 | covey ctl put $key; done"
    operator.run("sh", "-ec", fill, variables=operator.client_variables())
    operator.ctl("compact", "--physical", json.loads(operator.ctl("put", "a", "", "-w", "json").stdout)["header"]["revision"])
    backup = operator.start("backup", "now")

    def is_copying():
        with contextlib.suppress(FileNotFoundError):
            return any(part.stat().st_size > 0 for part in staging.glob("*.db.part"))
    until(lambda: is_copying() or backup.popen.poll() is not None, "the backup does not begin")
    operator.ctl("put", "late", "")
    backup.wait(0)


@pytest.mark.qualify("backups")
def test_a_restore_without_a_quorum_does_not_promise_that_no_key_is_lost(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator = cluster.operator
    operator.ctl("snapshot", "save", "snapshot.db", host=cluster.n1)
    assert "LOST: any later changes of leases" in operator.covey("restore", "snapshot.db", "--dry-run").output
    cluster.n1.kill()
    until(lambda: operator.ctl("put", "later", "", code=(0, 1), host=cluster.n2).code == 0, "the others do not serve")
    cluster.n2.kill()
    cluster.n3.kill()
    cluster.n1.start()
    assert "LOST: everything written after the backup" in operator.covey("restore", "snapshot.db", "--dry-run").output


@pytest.mark.qualify("backups")
def test_a_restore_stops_at_an_inherited_corrupt_alarm_and_says_how_to_go_on(env, directory):
    cluster = Deployment(env, directory, voters=1, tls="{clientCA: {mode: none}, peerCA: {mode: none}}").bootstrap()
    operator = cluster.operator
    member = json.loads(operator.ctl("put", "kept", "yes", "-w", "json").stdout)["header"]["member_id"]
    alarm = json.dumps({"action": "ACTIVATE", "memberID": str(member), "alarm": "CORRUPT"})
    operator.run("curl", "-fsS", "http://%s:%d/v3/maintenance/alarm" % (cluster.n1.address, cluster.n1.ports["client"]), "-d", alarm)
    operator.ctl("snapshot", "save", "snapshot.db")
    output = operator.covey("restore", "snapshot.db", "--yes", code=4).output
    operator.follow(re.search(r"resume the operation: (.*)", output)[1])
    operator.covey("op", "resume")
    assert "yes" in operator.ctl("get", "kept").stdout


@pytest.mark.qualify("backups")
@pytest.mark.parametrize("engine", ["covey", "etcd35"])
def test_the_advice_for_a_corrupt_alarm_leads_to_a_healthy_cluster(env, directory, engine):
    cluster = Deployment(env, directory, server=server_setting(env, engine), tls="{clientCA: {mode: none}, peerCA: {mode: none}}")
    operator, host = cluster.bootstrap().operator, cluster.n2
    member = json.loads(operator.ctl("put", "kept", "yes", "-w", "json", host=host).stdout)["header"]["member_id"]
    alarm = json.dumps({"action": "ACTIVATE", "memberID": str(member), "alarm": "CORRUPT"})
    operator.run("curl", "-fsS", "http://%s:%d/v3/maintenance/alarm" % (host.address, host.ports["client"]), "-d", alarm)
    assert "Clear the alarm" in " ".join(operator.status()["reasons"])
    refusal = operator.covey("member", "rebuild", "n2", "--yes", code=3).output
    operator.follow(re.search(r"try again: (.*)", refusal)[1])
    operator.covey("member", "rebuild", "n2", "--yes")
    operator.wait_until_healthy()
    operator.expect_keys()


@pytest.mark.qualify("backups")
def test_data_of_a_later_version_is_restored_to_a_pinned_server(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    overrides = cluster.n1.configuration / "server.d/own.yaml"
    overrides.parent.mkdir(exist_ok=True)
    overrides.write_text('compatibility-version: "3.5"\n')
    cluster.operator.covey("apply", "--yes", "--soak", "0s")

    client, peer = ("http://127.0.0.1:%d" % port for port in free_ports(2))
    source = Process(
        [cluster.binary, "server", "--data-dir", cluster.directory / "source", "--compatibility-version=3.6",
         "--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer], cluster.directory / "source.log")
    cleanup.defer(source.kill)
    until(lambda: '"etcdcluster":"3.6' in cluster.operator.run("curl", "-s", client + "/version", code=range(99)).stdout, "no version")
    for words in (["put", "kept", "yes"], ["snapshot", "save", "snapshot.db"]):
        cluster.operator.run("covey", "ctl", "--endpoints", client, *words)
    cluster.operator.covey("restore", "snapshot.db", "--yes")
    assert "yes" in cluster.operator.ctl("get", "kept").stdout


@pytest.mark.qualify("backups")
def test_a_key_that_cannot_be_written_does_not_stop_the_restore_of_the_others(env, directory):
    cluster = Deployment(env, directory, voters=1, tuning="{requestMax: 1MiB}").bootstrap()
    operator = cluster.operator
    operator.run("sh", "-ec", "yes | head -c 1000000 | covey ctl put -- -a", variables=operator.client_variables())
    operator.ctl("put", "--", "-b", "small")
    operator.ctl("snapshot", "save", "snapshot.db")
    operator.ctl("del", "--prefix", "--", "-")
    operator.configure(tuning="{requestMax: 768KiB}")
    operator.covey("apply", "--yes", "--soak", "0s")
    operator.covey("restart", "--yes", "--soak", "0s")
    assert "not restored: -a" in operator.covey("restore", "snapshot.db", "--prefix=-", code=1).output
    assert "small" in operator.ctl("get", "--", "-b").stdout


def test_a_restore_checks_the_first_members_ports_beforehand(env, directory):
    source = Deployment(env, f"{directory}/source", voters=1).bootstrap()
    source.operator.ctl("snapshot", "save", f"{directory}/snapshot.db")
    cluster = Deployment(env, f"{directory}/new", voters=1).enroll()
    restore = ("restore", f"{directory}/snapshot.db", "--yes")
    with socket.create_server((cluster.n1.address, cluster.n1.ports["client"])):
        assert "n1 cannot listen on port" in cluster.operator.covey(*restore, code=3)
    cluster.operator.covey(*restore)
    cluster.operator.expect_keys()


def test_a_restarted_worker_remembers_the_last_backup(env, directory):
    cluster = BackedUpCluster(env, directory, voters=1)
    cluster.n1.kill()
    cluster.target.rename(cluster.target.with_name("away"))
    cluster.target.touch()
    cluster.n1.start()

    def target():
        return json.loads((cluster.n1.root / "var/lib/covey-backup/main/report.json").read_text())["targets"][0]
    until(lambda: "failure" in target(), "the target does not fail")
    assert "verified" in target()


def test_the_copies_of_a_killed_worker_are_deleted(env, directory):
    host = BackedUpCluster(env, directory).backup_host()
    host.kill()
    leftovers = [host.root / "var/lib/covey-backup/main" / name for name in ("snapshot-0badcafe.db", "snapshot-replay.db.base")]
    for path in leftovers:
        path.write_text("a copy of the store")
    host.start()
    until(lambda: not any(path.exists() for path in leftovers), "the copies still take the next backup's space")


@pytest.mark.qualify("backups")
def test_a_running_worker_uses_a_new_login(env, directory):
    target = pathlib.Path(directory, "target")
    target.mkdir()
    backup = "{targets: {near: %s}, encryptTo: [%s]}" % (target, AGE_RECIPIENT)
    cluster = Deployment(env, directory, voters=1, backup=backup, tls="{clientCA: {mode: none}}").bootstrap()
    BackedUpCluster.back_up(cluster)
    cluster.operator.ctl("user", "add", "root:secret")
    cluster.operator.ctl("auth", "enable")
    login = cluster.n1.root / "etc/covey/backup/main.login"
    login.parent.mkdir(exist_ok=True)
    login.touch(0o600)
    login.write_text("root:secret\n")
    BackedUpCluster.back_up(cluster)


def back_up_until_pruned(cluster, files):
    def is_pruned():
        cluster.operator.ctl("put", "tick", "")
        cluster.back_up()
        return not any(file.exists() for file in files)
    assert files
    until(is_pruned, "the hosts do not prune their own backups")


@pytest.mark.qualify("backups")
def test_a_share_that_hangs_does_not_hide_the_other_target(env, directory):
    cluster = BackedUpCluster(env, directory, voters=1)
    share = cluster.target.with_name("share")
    share.mkdir()
    cluster.operator.edit("targets: {", "targets: {dead: %s, " % share)
    cluster.operator.covey("apply")
    cluster.back_up()

    # Like a hard NFS mount without its server, FUSE without a daemon never responds.
    libc, fuse = ctypes.CDLL(None), os.open("/dev/fuse", os.O_RDWR)
    assert libc.mount(b"dead", bytes(share), b"fuse", 0, b"fd=%d,rootmode=40000,user_id=0,group_id=0,allow_other" % fuse) == 0
    try:
        earlier = set(cluster.target.glob("main/*/full/*.json"))
        output = cluster.operator.covey("restore", "-i", "key.txt", "--yes").output
        assert re.search(r"may have newer data: target dead .*does not respond", output)
        until(lambda: set(cluster.target.glob("main/*/full/*.json")) - earlier, "the new timeline gets no backup")
    finally:
        os.close(fuse)
        libc.umount2(bytes(share), 2)  # MNT_DETACH


@pytest.mark.qualify("backups")
def test_a_target_that_cannot_be_pruned_does_not_stop_the_others(env, directory):
    cluster = BackedUpCluster(env, directory, voters=1)
    copy = shutil.copytree(cluster.target, cluster.target.with_name("copy"))
    cluster.operator.edit("targets: {", "targets: {copy: %s, " % copy)
    # This restarts the worker, which prunes only after a backup.
    cluster.operator.covey("apply")
    leftover = next(cluster.target.glob("main/*/full")) / "upload.part"
    protected = copy / leftover.parent.relative_to(cluster.target)
    for path in (leftover, protected / leftover.name):
        path.touch()
        os.utime(path, (0, 0))
    protected.chmod(0o500)
    cleanup.defer(lambda: protected.chmod(0o700))

    obeying_permissions = ["setpriv", "--bounding-set=-dac_override"] if os.geteuid() == 0 else []
    assert "Permission denied" in cluster.operator.run(*obeying_permissions, "covey", "backup", "prune", code=1)
    assert not leftover.exists()


def copy_in_the_same_target(env, directory, production, *retention):
    """`covey apply` would refuse the location, so the original's backups are away meanwhile."""
    [timeline] = production.target.glob("main/*")
    away = timeline.rename(pathlib.Path(directory, "away"))
    copy = BackedUpCluster(env, directory + "/staging", production.target, *retention, voters=1, uid=production.n1.record().uid)
    away.rename(timeline)
    return copy


def test_a_copy_of_the_inventory_does_not_prune_the_original(env, directory):
    production = BackedUpCluster(env, directory + "/production", voters=1)
    production.operator.covey("backup", "pin", "latest")
    production.wait_until_uploaded()
    production.n1.kill()
    files = set(production.target.glob("main/*/*/*"))

    staging = copy_in_the_same_target(env, directory, production, KEEP_ONLY_THE_NEWEST)
    back_up_until_pruned(staging, set(staging.target.glob("main/*/full/*.json")) - files)
    pruned = staging.operator.covey("backup", "prune")
    (pin,) = (file for file in files if file.suffix == ".pin")
    unpinned = staging.operator.covey("backup", "unpin", pin.stem.lstrip("0"), code=(0, 1))

    assert [file for file in files if not file.exists()] == []
    assert "unauthenticated files" in pruned and "is not authenticated" in unpinned
    until(lambda: "unauthenticated files" in staging.operator.covey("status", code=(0, 11, 12)), "the kept files are not reported")


@pytest.mark.thorough
def test_the_backups_of_a_copy_do_not_pass_for_the_original(env, directory):
    production = BackedUpCluster(env, directory + "/production", voters=1)
    operator, get = production.operator, ["backup", "get", "--key", "owner", "-i", "key.txt"]
    operator.ctl("put", "owner", "production")
    production.n1.kill()
    copy_in_the_same_target(env, directory, production).n1.kill()
    production.n1.start()
    operator.wait_until_healthy(["n1"])
    production.wait_until_uploaded()
    production.back_up()

    assert operator.covey(*get).stdout == "owner\nproduction\n"
    operator.covey("backup", "verify", "-i", "key.txt")
    operator.covey("restore", "--dry-run", "-i", "key.txt")
    assert "Choose one with --timeline" in operator.covey(*get, "--accept-unsigned", code=1)


@pytest.mark.qualify("backups")
def test_backups_from_before_a_rotation_are_pruned_unless_the_ca_was_compromised(env, directory):
    cluster = BackedUpCluster(env, directory, retention=KEEP_ONLY_THE_NEWEST, voters=1)
    operator = cluster.operator

    def rotate(*options):
        """Returns the manifests of the old CA, once the worker's credentials follow the rotation."""
        manifests = set(cluster.target.glob("main/*/full/*.json"))
        operator.covey("certs", "rotate-ca", "agent", "--yes", *options)
        earlier = operator.state / "main/pki/agent-ca.backups.crt"
        expected = (cluster.n1.identity / "ca.crt").read_text() + ("" if options else earlier.read_text())
        signer = cluster.n1.configuration / "backup-signer.json"
        until(lambda: json.loads(signer.read_text())["cas"] == expected, "the worker trusts other CAs")
        until(lambda: is_signed_by(json.loads(signer.read_text())["signer"]["endorsement"]), "the worker does not restart")
        return manifests

    def is_signed_by(endorsement):
        operator.ctl("put", "tick", "")
        with contextlib.suppress(FileNotFoundError):
            return any(endorsement.encode() in file.read_bytes() for file in cluster.change_files())

    back_up_until_pruned(cluster, rotate())
    newest = max(rotate("--compromised"))
    # The status first asks for a new backup key.
    operator.edit(AGE_RECIPIENT, OTHER_RECIPIENT)
    operator.covey("apply", "--yes")
    operator.covey("backup", "now")
    until(lambda: "unauthenticated files" in operator.covey("status", code=(0, 11, 12)), "the kept files are not reported")
    assert newest.exists()


@pytest.mark.qualify("backups")
def test_hosts_that_are_restored_from_scratch_verify_the_backups_of_earlier_cas(env, directory):
    cluster = BackedUpCluster(env, directory, retention=KEEP_ONLY_THE_NEWEST, voters=1)
    operator, laptop = cluster.operator, Machine(env.covey, cluster.directory / "laptop", "cluster.yaml")
    manifest = max(cluster.target.glob("main/*/full/*.json"))
    pinned = manifest.stem.lstrip("0")
    operator.covey("backup", "pin", pinned)
    operator.covey("certs", "rotate-ca", "agent", "--yes")
    cluster.back_up()
    operator.covey("kit", "export", "--to", AGE_RECIPIENT, "--output-file", laptop.directory / "kit.age")

    cluster.lose_all_hosts()
    add_key(laptop)
    laptop.covey("kit", "import", "kit.age", "-i", "key.txt")
    cluster.restore_from_scratch(laptop, ["covey", "restore", "--target", cluster.target, "-i", "key.txt", "--to", "cluster.yaml"])
    laptop.covey("backup", "unpin", pinned)
    cluster.operator = laptop
    back_up_until_pruned(cluster, [manifest])


@pytest.mark.qualify("backups")
def test_new_hosts_of_an_imported_kit_are_not_bootstrapped_by_mistake(env, directory):
    cluster = BackedUpCluster(env, directory, voters=1)
    laptop = Machine(env.covey, cluster.directory / "laptop", "cluster.yaml")
    cluster.operator.covey("kit", "export", "--to", AGE_RECIPIENT, "--output-file", laptop.directory / "kit.age")
    cluster.lose_all_hosts()
    add_key(laptop)
    laptop.covey("kit", "import", "kit.age", "-i", "key.txt")
    laptop.covey("host", "enroll", *cluster.remote_shell)
    for host in cluster.hosts:
        host.start()

    until(lambda: "restore it: covey restore latest" in laptop.covey("status", code=(3, 14)), "status does not advise a restore")
    assert "covey restore latest" in laptop.covey("apply", "--yes", code=3)
    laptop.covey("restore", "latest", "--identity", "key.txt", "--yes")
    assert cluster.hosts[0].server_pid()


@pytest.mark.qualify("backups")
def test_the_cluster_serves_until_the_restored_data_is_ready(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, servers = cluster.operator, cluster.server_pids()
    operator.ctl("snapshot", "save", "snapshot.db", host=cluster.n1)
    operator.before_step("fence", "exit 1")
    operator.covey("restore", "snapshot.db", "--yes", code=4)
    assert any((host.data / ".founded/member").exists() for host in cluster.voters)
    operator.ctl("put", "data/later", "")
    assert cluster.server_pids() == servers

    (operator.directory / "snapshot.db").unlink()
    operator.configure(hooks=None)
    operator.covey("op", "resume")
    operator.expect_keys()


@pytest.mark.qualify("backups")
def test_a_plain_restore_needs_no_key_without_encryption(env, directory):
    target = pathlib.Path(directory, "target")
    target.mkdir()
    operator = Deployment(env, directory, voters=1, backup="{targets: {near: %s}}" % target).bootstrap().operator
    until(lambda: operator.covey("backup", "now", "--timeout", "2m", code=(0, 1, 3)).code == 0, "no backup was taken")
    before = operator.member_ids()
    operator.follow("covey restore")
    assert operator.member_ids() != before
    operator.expect_keys()


@pytest.mark.qualify("backups")
def test_a_killed_restore_leaves_no_decrypted_file_and_can_be_repeated(env, directory):
    cluster = BackedUpCluster(env, directory, voters=1)
    operator = cluster.operator
    operator.ctl("put", "secret", "confidential")
    cluster.wait_until_uploaded()
    operator.before_step("data", "kill -KILL $PPID")
    operator.covey("restore", "latest", "-i", "key.txt", "--yes", code=-signal.SIGKILL)
    assert [file for file in operator.state.rglob("*") if file.is_file() and b"confidential" in file.read_bytes()] == []

    operator.configure(hooks=None)
    operator.ctl("put", "data/later", "")
    cluster.wait_until_uploaded()
    operator.follow(re.search(r"covey restore .*", operator.covey("op", "resume", code=4).output)[0])
    operator.expect_keys()
    assert "confidential" in operator.ctl("get", "secret")


@pytest.mark.qualify("backups")
def test_a_killed_rehearsal_leaves_no_decrypted_file(env, directory):
    cluster = BackedUpCluster(env, directory, voters=1)
    scratch = cluster.directory / "scratch"
    scratch.mkdir()

    def kill_while_its_member_has_data():
        rehearsal = cluster.operator.start("backup", "rehearse", "-i", "key.txt", "--scratch", scratch)
        while rehearsal.popen.poll() is None and not any(os.path.exists(path / "data") for path in scratch.iterdir()):
            pass
        rehearsal.kill()
        return any(scratch.iterdir())
    until(kill_while_its_member_has_data, "the rehearsal always ends before it is killed")
    until(lambda: not any(scratch.iterdir()), "the member's data stays")


@pytest.mark.qualify("backups")
@pytest.mark.parametrize("kit", ["new", "old"])
def test_an_eviction_outlasts_the_loss_of_all_hosts(env, directory, kit):
    cluster = BackedUpCluster(env, directory)
    owner, laptop = cluster.operator, Machine(env.covey, cluster.directory / "laptop", "cluster.yaml")
    owner.covey("kit", "export", "--to", AGE_RECIPIENT, "--output-file", laptop.directory / "old")
    evicted, cluster.operator = cluster.backup_host(), cluster.add_operator("alice")
    assert "DISTRUSTS any backups" in cluster.operator.covey("host", "evict", evicted.name, "--yes")
    evicted.kill()
    cluster.back_up()
    owner.covey("kit", "export", "--to", AGE_RECIPIENT, "--output-file", laptop.directory / "new")
    others = [host for host in cluster.hosts if host is not evicted]
    until(lambda: is_published(cluster, cluster.target, others[0]), "the target has the evicted host's record")

    cluster.lose_all_hosts()
    cluster.hosts = others
    add_key(laptop)
    laptop.covey("kit", "import", kit, "-i", "key.txt")
    if kit == "new":
        laptop.file.write_text(owner.file.read_text())
        assert evicted.name + " was evicted" in laptop.covey("restore", "snapshot.db", "--yes", code=3)
    laptop.edit("    %s: {%s}\n" % (evicted.name, evicted.inventory_entry), "")
    assert ("signed by %s, which is evicted" % evicted.name in laptop.covey("backup", "ls")) == (kit == "new")

    restore = ["covey", "restore", "--target", cluster.target, "-i", "key.txt", "--to", "cluster.yaml"]
    cluster.restore_from_scratch(laptop, restore + (["--exclude", evicted.name] if kit == "old" else []))
    cluster.operator = laptop
    cluster.back_up()
    assert cluster.hosts[0].record().evicted == [evicted.name]
    laptop.covey("backup", "verify", "-i", "key.txt")


@pytest.mark.qualify("backups")
def test_a_backup_right_after_a_rotation_is_signed_under_the_new_ca(env, directory):
    operator = BackedUpCluster(env, directory, voters=1).operator
    for _ in range(4):
        operator.covey("certs", "rotate-ca", "agent", "--compromised", "--yes")
        name = re.search(r"(\S+) is in near, verified", operator.covey("backup", "now").output)[1]
        operator.covey("backup", "get", name, "--key", "data/00", "-i", "key.txt")


@pytest.mark.parametrize("retention", ["{}", KEEP_ONLY_THE_NEWEST], ids=["merged", "pruned"])
def test_readers_outlast_the_files_that_they_listed(env, directory, retention):
    cluster = BackedUpCluster(env, directory, retention=retention, voters=1)
    operator = cluster.operator
    for _ in range(3):
        cluster.wait_until_uploaded()
    listed = cluster.change_files()[-1]

    # A command warns about an unauthenticated backup right after its listing, and a full pipe holds it there.
    manifest = max(cluster.target.glob("main/*/full/*.json"))
    fields = json.loads(manifest.read_text())
    foreign = cluster.target / "main" / ("1" * 16) / "full" / manifest.name
    foreign.parent.mkdir(parents=True)
    foreign.write_text(json.dumps({**fields, "clusterID": "1" * 16, "timelineStartedAt": "2001-01-01T00:00:00Z"}))

    def start_held(*words):
        reader, writer = os.pipe()
        os.write(writer, b" " * fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ))
        process = subprocess.Popen(
            ["covey", *words], cwd=operator.directory, env=operator.variables, stdin=subprocess.DEVNULL, stdout=writer, stderr=writer)
        cleanup.defer(process.kill)
        os.close(writer)
        until(lambda: "pipe_write" in pathlib.Path("/proc/%d/wchan" % process.pid).read_text(), "the command does not print")
        return process, reader

    commands = ["restore --dry-run -i key.txt", "restore --key data/00 -i key.txt", "backup verify -i key.txt", "backup ls"]
    held = [start_held(*command.split()) for command in commands]
    back_up_until_pruned(cluster, [listed])

    for process, reader in held:
        with open(reader) as pipe:
            output = pipe.read().strip()
        warnings = [line for line in output.splitlines() if line.startswith("! near") and "not authenticated" not in line]
        assert process.wait() == 0 and not warnings, output
