"""The events in a cluster's life, done as the guides say. Each starts and ends with three voters and three spares, so any order works."""

import contextlib
import dataclasses
import json
import re
import time
from collections.abc import Callable

from drills.cluster import CONFIG, UNIT
from drills.fleet import AGENT
from harness.checks import expect
from systemdlab.processes import until

from .deployment import BACKUP_KEYS, CREDENTIALS, KIT
from .hosts import concurrently, script
from .operator import ANY_STATUS, SAFE, guide
from .oracle import retry


@dataclasses.dataclass
class Step:
    run: Callable
    # The applications may lose their locks, and PostgreSQL its primary.
    has_outage: bool = False


STEPS = {}


def step(**properties):
    def register(function):
        STEPS[function.__name__] = Step(function, **properties)
        return function
    return register


@contextlib.contextmanager
def setting(site, usual, temporary):
    site.operator.edit_inventory(usual, temporary)
    site.team.merge()
    yield
    site.wait_until_healthy()
    site.operator.edit_inventory(temporary, usual)
    site.team.merge()


# Membership


@step()
def replace_every_member(site, oracle, random):
    spares = site.spares()
    for old, new in zip(random.sample(site.voters(), 3), spares):
        oracle.expect_working()
        site.team.run_as_colleague(f"covey member replace {old} {new} --yes")
    assert site.voters() == spares
    site.operator.run("covey certs distribute-cas")


@step()
def replace_automatically(site, oracle, random):
    dead = random.choice(site.voters())
    with setting(site, "replaceAfter: 10m", "replaceAfter: 10s"):
        earlier = len(site.webhook_messages())
        site.cut_power([dead])

        def is_reported():
            return any(message.get("state") == "done" and dead in message["text"] for message in site.webhook_messages()[earlier:])

        until(is_reported, 90, f"the webhook reports no replacement of {dead}", pause=1)
        oracle.expect_working()
        site.hosts[dead].boot()
        until(lambda: site.hosts[dead].property(UNIT, "LoadState") == "masked", 30, f"{dead} is not fenced on its return", pause=0.5)
        site.wait_until_healthy()
        site.operator.run("covey apply --yes")
        assert dead not in site.voters()


@step()
def evict_a_host(site, oracle, random):
    evicted, successor = random.choice(site.voters()), random.choice(site.spares())
    site.operator.run(f"covey host evict {evicted} --yes")
    oracle.expect_working()
    site.save_cas()
    site.operator.run(f"covey backup verify {BACKUP_KEYS}")
    site.operator.run(f"covey member add {successor}")

    site.cut_power([evicted])
    name = evicted + "b"
    site.hosts[name] = site.hosts.pop(evicted)
    site.reinstall([name])
    # The new name takes over the address.
    site.operator.run("covey inventory pull")
    site.add_spare(name)
    site.enroll([name])
    site.operator.run("covey apply")
    site.save_cas()
    site.operator.run(f"covey backup verify {BACKUP_KEYS}")


@step()
def reboot_all_hosts(site, oracle, random):
    concurrently(lambda host: host.wait_rebooted(host.reboot()), site.hosts.values())


# Certificates


def certificates(site, voters, path=f"{CONFIG}/tls/server.crt", field="serial"):
    return {site.hosts[name].text("openssl", "x509", "-noout", f"-{field}", "-in", path) for name in voters}


@contextlib.contextmanager
def replacing_certificates(site, **which):
    voters = site.voters()
    before = certificates(site, voters, **which)
    yield
    until(lambda: not before & certificates(site, voters, **which), 30, "a host has kept its certificate", pause=0.5)


@step()
def renew_certificates(site, oracle, random):
    with replacing_certificates(site):
        site.operator.run("covey certs renew")


@step()
def rotate_the_peer_ca(site, oracle, random):
    with replacing_certificates(site, path=f"{CONFIG}/tls/peer.crt", field="issuer"):
        site.operator.run("covey certs rotate-ca peer --yes")
    site.save_cas()


@step()
def rotate_the_agent_ca(site, oracle, random):
    with replacing_certificates(site, path="/etc/covey/agent/agent.crt", field="issuer"):
        site.operator.run("covey certs rotate-ca agent --yes", status=[4])
    site.team.admit_pipeline()
    site.operator.run("covey certs rotate-ca agent --yes")
    site.team.run_as_colleague("covey inventory pull; git checkout .")
    site.save_cas()


@step()
def rotate_the_client_ca(site, oracle, random):
    with replacing_certificates(site, field="issuer"):
        output = site.operator.run("covey certs rotate-ca client --yes", status=[4])
    finish_rotating_the_client_ca(site, oracle, output)
    site.save_cas()


def finish_rotating_the_client_ca(site, oracle, output):
    """Only grpcio does not read its files again."""
    assert re.search(r"(?m)^ *app ", output.partition("STILL NEEDS")[2])
    site.recorder.restart()
    oracle.expect_working()
    # Members notice a closed connection with a short delay.
    finish = "covey certs rotate-ca client --quiet-period 0s --yes"
    until(lambda: "has replaced" in site.operator.run(finish, status=[0, 4]), 15, "the old CA is not removed", pause=1)
    oracle.expect_working()


@step()
def let_an_operator_leave(site, oracle, random):
    operator, team = site.operator, site.team
    team.run_as_colleague("covey apply --dry-run; covey ctl endpoint health")
    with replacing_certificates(site, field="issuer"):
        checklist = operator.run("covey operator revoke bob --yes", status=[4])
    finish_rotating_the_client_ca(site, oracle, checklist)
    team.run_as_colleague("covey inventory pull || true; git checkout .; covey op pause --reason revenge", status=[3])
    team.run_as_colleague("covey ctl get none --command-timeout 2s", status=range(1, 256))

    team.admit_pipeline()
    for old in re.findall(r"age1\w+", checklist):
        # The file keeps the old keys for the earlier backups.
        operator.edit_inventory(old, re.search(r"age1\w+", operator.run(f"age-keygen >> {SAFE}/key.txt"))[0])
    team.merge()
    site.save_cas()
    team.admit_colleague()


@step()
def let_two_years_pass(site, oracle, random):
    for _ in range(2):
        for _ in range(14):
            # Members' certificates are valid for 30 days, and due after 20.
            with replacing_certificates(site):
                site.clock.advance(days=27)
        oracle.expect_working_after_restart()
        site.team.admit_pipeline()


# Releases


def own_digest(site):
    return site.operator.run('sha256sum < "$(command -v covey)"')


def expect_release(site, digest):
    for name, unit in [(name, UNIT) for name in site.voters()] + [(name, AGENT) for name in site.hosts]:
        host = site.hosts[name]
        expect(script(host, f"sha256sum < /proc/{host.property(unit, 'MainPID')}/exe") == digest, f"{unit} on {name} runs another release")


@step()
def upgrade(site, oracle, random):
    """The new release differs by one appended byte."""
    site.operator.run('echo >> "$(command -v covey)"; covey upgrade --canary 2s --soak 1s')
    expect_release(site, own_digest(site))


@step()
def roll_back_and_replace(site, oracle, random):
    original = own_digest(site)
    upgrade(site, oracle, random)
    oracle.expect_working()
    site.operator.run("covey release rollback --soak 0s")
    expect_release(site, original)

    # The operator still has the rejected binary, and installs the new member's host with it.
    old, new = random.choice(site.voters()), random.choice(site.spares())
    site.cut_power([new])
    site.reinstall([new])
    site.enroll([new])
    site.team.run_as_colleague(f"covey member replace {old} {new} --yes; covey certs distribute-cas")
    expect_release(site, original)
    site.operator.run('truncate --size -1 "$(command -v covey)"')


# Data


@step(has_outage=True)
def exceed_the_quota(site, oracle, random):
    with setting(site, "quota: 8GiB", f"quota: {64 + 2 * site.megabytes}MiB"):
        # The pause keeps the alarm up until it has been observed.
        site.operator.run("covey op pause --reason drill")
        site.recorder.bulk("overflow")
        until(lambda: "NOSPACE" in site.operator.run("covey status", ANY_STATUS), 10, "the status does not name the alarm", pause=1)
        oracle.expect_outage_reported()
        site.operator.run("covey op unpause")
        oracle.expect_working()


def last_revision(site):
    return max(site.recorder.acknowledged().values())


def wait_for_backup(site):
    """Returns a current revision once the target has it."""
    revision = last_revision(site)

    def is_restorable():
        return any(int(end) >= revision for end in re.findall(r" \d+-(\d+) ", site.operator.run(f"covey backup ls {CREDENTIALS}")))

    until(is_restorable, 60, f"revision {revision} does not reach the backup target", pause=1)
    return revision


def restore(site, oracle, options, at_least):
    plan = site.operator.run(f"covey restore {options} {BACKUP_KEYS} --yes")
    revision = int(re.search(r"holds revision (\d+)", plan)[1])
    assert revision >= at_least
    if "LOST: everything" in plan:
        oracle.accept_loss_after(revision)
    return plan


@contextlib.contextmanager
def following_the_patroni_guide(site):
    """Encloses a restore. The replica lags, and the primary must keep its role."""
    patroni = site.patroni
    primary, replica = retry(patroni.roles)
    replica.run(["systemctl", "stop", patroni.unit])
    patroni.commit(primary)
    primary.run(["systemctl", "stop", patroni.unit])
    yield
    site.operator.run(*guide("patroni", "Restore the cluster under Patroni"))
    primary.run(["systemctl", "start", patroni.unit])
    retry(lambda: patroni.api(primary, "GET", "/primary"))
    replica.run(["systemctl", "start", patroni.unit])
    assert retry(patroni.roles) == (primary, replica)


@step(has_outage=True)
def restore_to_a_point_in_time(site, oracle, random):
    revision = wait_for_backup(site)
    moment = int(site.clock.now()) + 1
    until(lambda: site.clock.now() > moment + 1, 5, "the clock has stopped")
    # The mistake to undo. Unless the restore brings this key back, the oracle reports it.
    site.operator.run(f"covey ctl del {next(iter(site.recorder.acknowledged()))}")
    oracle.expect_working()
    wait_for_backup(site)
    with following_the_patroni_guide(site):
        plan = restore(site, oracle, time.strftime("--at %Y-%m-%dT%H:%M:%SZ", time.gmtime(moment)), revision)
    assert "FIRST stop Patroni on the replicas" in plan


@step(has_outage=True)
def restore_to_before_a_switchover(site, oracle, random):
    # With the default of 30 seconds, a slow restore would outlast a lock that has returned.
    retry(lambda: site.patroni.set_lock_ttl(600))
    revision = wait_for_backup(site)
    former, successor = retry(site.patroni.roles)
    site.patroni.api(former, "POST", "/switchover", {"leader": former.name, "candidate": successor.name})
    oracle.expect_working()
    plan = restore(site, oracle, f"--revision {revision}", revision)
    assert "/service/" in plan.partition("DELETED: all leased keys")[2] and "PATRONI HAS NOT BEEN STOPPED" in plan

    locks = site.operator.json(f"covey ctl get {site.patroni.LEADER_KEY} -w json").get("kvs", [])
    expect(all(lock["create_revision"] > revision for lock in locks), f"{former.name} has the lock again")
    retry(lambda: site.patroni.set_lock_ttl(30))


@step(has_outage=True)
def restore_to_before_the_primary_joined(site, oracle, random):
    """In `failsafe_mode`, only the members that the restored data lists may lead. Its configuration also lacks a slot."""
    patroni = site.patroni
    wait_for_backup(site)
    former, successor = retry(patroni.roles)
    patroni.api(former, "PATCH", "/config", {"failsafe_mode": True})
    successor.run(["systemctl", "stop", patroni.unit])

    def candidates():
        return list(json.loads(site.operator.run("covey ctl get /service/shop/failsafe --print-value-only").strip() or "{}"))

    until(lambda: candidates() == [former.name], 90, "Patroni still lists the replica", pause=1)
    stale = site.operator.json("covey ctl get /service/shop/failsafe -w json")["header"]["revision"]
    successor.run(["systemctl", "start", patroni.unit])
    oracle.expect_working()
    patroni.api(former, "POST", "/switchover", {"leader": former.name, "candidate": successor.name})
    oracle.expect_working()
    patroni.api(successor, "PATCH", "/config", {"slots": {"cdc": {"type": "physical"}}})
    slot = "select restart_lsn from pg_replication_slots where slot_name = 'cdc'"
    position = until(lambda: patroni.sql(successor, slot), 30, "Patroni has not created the slot", pause=1)
    wait_for_backup(site)
    with following_the_patroni_guide(site):
        assert "HAS NOT BEEN STOPPED" not in restore(site, oracle, f"--revision {stale}", stale)
        assert candidates() == [former.name]
    assert "cdc" in retry(lambda: patroni.api(successor, "GET", "/config")) and patroni.sql(successor, slot) == position
    patroni.api(successor, "PATCH", "/config", {"failsafe_mode": None, "slots": None})


@step()
def rehearse_a_recovery(site, oracle, random):
    """The lab has no other hosts, so the spares leave the cluster meanwhile."""
    operator, spares = site.operator, site.spares()
    operator.run("covey inventory pull")
    for name in spares:
        operator.edit_inventory(re.search(rf"(?m)^    {name}: .*\n", operator.read("cluster.yaml"))[0], "")
    operator.run("covey apply --yes; covey backup now")
    site.cut_power(spares)
    site.reinstall(spares)

    key, timelines = next(iter(site.recorder.acknowledged())), script(operator.host, "ls /srv/backup/main")
    addresses = "; ".join(rf"s/\b{site.hosts[old].name}\b/{site.hosts[new].name}/" for old, new in zip(site.voters(), spares))
    output = operator.run(f"""
        mkdir rehearsal; cd rehearsal
        sed '{addresses}' ../cluster.yaml > cluster.yaml
        covey kit import {KIT} -i {SAFE}/key.txt
        covey restore --target {site.target} {BACKUP_KEYS} --to cluster.yaml --yes
        (eval "$(covey env cluster-clone.yaml)"; covey ctl get {key} --keys-only)
        cp ../cluster.yaml .; covey apply
        cd; rm -r rehearsal""")
    assert key in output.splitlines()
    assert script(operator.host, "ls /srv/backup/main") == timelines
    oracle.expect_working()

    site.cut_power(spares)
    site.reinstall(spares)
    for name in spares:
        site.add_spare(name)
    site.enroll(spares)
    operator.run("covey apply --yes; covey certs distribute-cas")


@step(has_outage=True)
def lose_the_quorum(site, oracle, random):
    survivor, *lost = random.sample(site.voters(), 3)
    read = f"ETCDCTL_ENDPOINTS=https://{site.hosts[survivor].name}:2379 covey ctl get none -w json"
    revision = site.operator.json(f'eval "$(covey env)"; {read}')["header"]["revision"]
    site.cut_power(lost)
    oracle.expect_outage_reported()

    plan = site.operator.run(f"covey recover plan {CREDENTIALS}")
    # Such a plan names no revision, but it cannot excuse what the survivor had already applied.
    if "unknown since" in plan:
        oracle.accept_loss_after(revision)
    site.operator.run(re.search(r"To execute the plan: (.*)", plan)[1].replace("KEY-FILE", f"{SAFE}/key.txt") + " --yes")
    oracle.expect_working()

    site.reinstall(lost)
    site.enroll(lost)
    site.operator.run("covey apply --yes")


@step(has_outage=True)
def lose_everything(site, oracle, random):
    voters, revision = site.voters(), wait_for_backup(site)
    site.cut_power(site.hosts)
    oracle.expect_outage_reported()
    site.reinstall(site.hosts)
    site.operator.replace_machine()

    site.operator.run(f"covey kit import {KIT} -i {SAFE}/key.txt; cat cluster.yaml")
    # The new voters take the addresses that the applications know.
    for line, name in re.findall(r"(?m)^(    (kv\w+): .*)", site.operator.read("cluster.yaml")):
        role = "" if name in voters else ", role: spare"
        site.operator.edit_inventory(line, f"    {name}: {{address: {site.hosts[name].name}{role}}}")

    restore(site, oracle, f"--target {site.target} --successor --to cluster.yaml", revision)
    site.install_secrets(site.hosts)
    site.operator.run("covey certs distribute-cas")
    site.save_cas()
