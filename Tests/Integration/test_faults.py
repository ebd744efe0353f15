"""Kills and pauses members and injects disk faults under load, and checks that every history is linearizable.

Clusters have three or five members, with or without mutual TLS, and with or without a quota that is exceeded while faults continue.
Whatever `--members`, `--tls` and `--quota` leave open varies during the run. The seed determines the first configuration and the
sequence of faults; the timing of threads and the network is not reproducible.
"""

import itertools
import subprocess
import time

import grpc
import pytest

from harness.checks import Failure, Violation, expect
from harness.cluster import Node, error_text, until
from harness.load import FLAGS, Load

pytestmark = pytest.mark.serial


def write_gap(c, break_leader):
    """Measures the time from the leader's failure to the next successful write. The time is reported, not asserted."""
    leader = c.leader()
    broken = time.monotonic()
    break_leader(leader)
    others = [n for n in c if n is not leader and n.running and not n.paused]
    # A proposal forwarded to a dead leader is lost and its client waits until the timeout, so keep sending new puts.
    method = "/etcdserverpb.KV/Put"
    request, response = c.env.methods[method]
    calls = [n.open().unary_unary(method, request_serializer=request.SerializeToString, response_deserializer=response.FromString)
             for n in others]
    in_flight = []
    while time.monotonic() - broken < 30:
        in_flight += [call.future(request(key=b"gap", value=b"1"), timeout=5) for call in calls]
        time.sleep(0.02)
        for put in [p for p in in_flight if p.done()]:
            in_flight.remove(put)
            if put.code() == grpc.StatusCode.OK:
                for other in in_flight:
                    other.cancel()
                return time.monotonic() - broken
    raise Failure("no leader 30 s after %s, the leader, was gone" % leader.name)


def recover(c, load):
    """Brings all members back after a fault and waits until clients are served. Under the NOSPACE alarm, reads are enough."""
    for node in c:
        if node.paused:
            node.resume()
        elif not node.running:
            node.start()
    c.ready(health="/health?exclude=NOSPACE")
    count = load.operations()
    until("clients are served again", lambda: load.operations() > count + 20, 30)


KINDS = ("kill leader", "kill leader", "kill follower", "pause leader", "pause follower", "kill all", "pause then kill",
         "stop leader", "kill two", "full disk", "full disk", "slow disk")
# Faults that do not measure the write gap, because the alarm blocks all writes.
UNDER_ALARM = ("kill follower", "pause follower", "kill all", "pause then kill", "kill two", "full disk", "slow disk")


def fault(c, load, rng, gaps, kinds=KINDS):
    kind = rng.choice(kinds)
    if kind == "kill leader":
        gaps.append(write_gap(c, Node.kill))
    elif kind == "pause leader":
        gaps.append(write_gap(c, Node.pause))
        time.sleep(rng.uniform(0, 2))
    elif kind == "stop leader":
        write_gap(c, Node.stop)
    elif kind == "kill follower":
        rng.choice(c.followers()).kill()
        time.sleep(rng.uniform(0, 1.5))
    elif kind == "pause follower":
        rng.choice(c.followers()).pause()
        time.sleep(rng.uniform(0, 3))
    elif kind == "pause then kill":
        one, other = rng.sample(list(c), 2)
        one.pause()
        time.sleep(rng.uniform(0, 1))
        other.kill()
        time.sleep(rng.uniform(0, 1))
        one.resume()
        other.start()
    elif kind == "full disk":
        # A member that hits the disk error exits, and has acknowledged nothing that it did not write.
        node = rng.choice(list(c))
        node.kill()
        node.start(failpoints=rng.choice((
            "log.write=error:ENOSPC@%d+", "log.write=short:100@%d", "log.sync=error:EIO@%d", "store.commit=error:ENOSPC@%d+",
            "log.write=exit@%d", "log.synced=exit@%d", "store.committed=exit@%d")) % rng.randrange(1, 60))
        try:
            node.process.wait(4)
        except subprocess.TimeoutExpired:
            node.kill()
    elif kind == "slow disk":
        node = rng.choice(list(c))
        node.kill()
        node.start(failpoints="log.sync=delay:%d@5+" % rng.choice((20, 100, 400)))
        if rng.random() < 0.5:
            try:
                c.lead(node, 1)
            except Failure:
                pass
        time.sleep(rng.uniform(0.5, 2))
        node.kill()
    elif kind == "kill two":
        for node in rng.sample(list(c), 2):
            node.kill()
        time.sleep(rng.uniform(0, 1))
    else:
        for node in c:
            node.kill()
    return kind


ALARM, NOSPACE, FILL = "Maintenance/Alarm", 1, b"fill/"


def alarm_under_faults(c, load, rng, config):
    """Fills the store until NOSPACE is raised, then injects faults. Writes must stay blocked, and recovery from the alarm must work."""
    chunk = bytes(config.quota << 14)  # A sixty-fourth of the quota.

    def full():
        for number in range(128):
            try:
                c.leader().put(FILL + b"%d" % number, chunk, seconds=5)
            except grpc.RpcError as error:
                if "database space exceeded" in error_text(error):
                    return True
        return False
    until("the quota is exceeded", full, 40)
    until("the alarm is raised", lambda: len(c.leader().call(ALARM).alarms) > 0)
    done = []

    def refused(node):
        try:
            node.put("no", "space", seconds=5)
        except grpc.RpcError as error:
            return "database space exceeded" in error_text(error)
        raise Violation("%s took a put under the alarm" % node.name)
    for _ in range(rng.randrange(1, 3)):
        done.append("alarm, " + fault(c, load, rng, [], UNDER_ALARM))
        recover(c, load)
        until("the alarm is known after: " + done[-1], lambda: len(c.leader().call(ALARM).alarms) > 0)
        for node in c:
            until("%s refuses to write" % node.name, lambda: refused(node))
    until("what filled it is deleted", lambda: c.leader().call("KV/DeleteRange", key=FILL, range_end=FILL[:-1] + b"0", seconds=5))
    compact_store(c)

    def writable():
        leader = c.leader()
        for alarm in leader.call(ALARM).alarms:
            leader.call(ALARM, action=2, memberID=alarm.memberID, alarm=alarm.alarm)
        return all(n.put("space", "1", seconds=3) for n in c) and not leader.call(ALARM).alarms
    until("writes succeed again", writable, 60, 0.2)
    return done


def compact_store(c):
    """Compacts physically up to the current revision."""
    def compact():
        leader = c.leader()
        revision = leader.call("KV/Range", key=b"none").header.revision
        try:
            leader.call("KV/Compact", revision=revision, physical=True)
        except grpc.RpcError as error:
            # The response to an earlier attempt may have been lost.
            return "has been compacted" in error_text(error)
        return True
    until("the store is compacted", compact, 30, 0.1)


class ClusterConfig:
    """The size, TLS setting and quota of the cluster in one part of a run."""

    def __init__(self, members, tls, quota):
        self.members, self.tls, self.quota = members, tls, quota

    def __str__(self):
        return "%d members%s%s" % (self.members, ", TLS" if self.tls else "", ", quota" if self.quota else "")

    def cluster(self, scenario):
        flags = FLAGS["covey"] + (["--quota-backend-bytes", str(self.quota << 20)] if self.quota else [])
        return scenario.cluster(self.members, flags={**FLAGS, "covey": flags}, tls=self.tls)


def configs(scenario, first=0):
    """Yields configurations endlessly. Every second one has TLS; any eight in a row cover all combinations."""
    given = scenario.options
    for index in itertools.count(scenario.seed + first):
        members = given.members or (5 if index // 2 % 2 else 3)
        tls = given.tls == "yes" if given.tls is not None else index % 2 == 1
        quota = given.quota if given.quota is not None else (QUOTA if (index + index // 2 + index // 4) % 2 else 0)
        yield ClusterConfig(members, tls, quota)


# In megabytes: just enough for the history that the clients write.
QUOTA = 16
# The number of rounds per configuration in a long run. A short run changes the configuration after each round.
ROUNDS = 4


def test_faults_under_load(scenario):
    """Runs rounds of at most 30 s, each with its own history, because the cost of the check grows with the history's length."""
    seconds = scenario.seconds or 40
    deadline = time.monotonic() + seconds
    # A short run has at least two rounds, so that it covers two configurations.
    length = min(30, seconds / 2)
    rounds_per_config = ROUNDS if seconds >= 300 else 1
    rounds, unknown, seen, c = 0, 0, [], None
    tally, upcoming = scenario.tally, configs(scenario)
    while len(seen) < 2 or time.monotonic() < deadline - 1:
        if rounds % rounds_per_config == 0:
            if c is not None:
                c.destroy()
            config = next(upcoming)
            seen.append(str(config))
            c = config.cluster(scenario)
        rounds += 1
        load = Load(c, scenario.seed + rounds)
        end = time.monotonic() + max(5, min(length, deadline - time.monotonic()))
        alarmed = not config.quota
        while time.monotonic() < end:
            time.sleep(scenario.random.uniform(0.1, 0.8))
            if not alarmed:
                alarmed = True
                tally.faults.update(alarm_under_faults(c, load, scenario.random, config))
                continue
            tally.faults[fault(c, load, scenario.random, tally.gaps)] += 1
            recover(c, load)
        load.stop()
        tally.operations += load.check_history()
        unknown += load.unknown()
        expect(c.same(5), "compared")
        print("round %d, %s: %d operations so far, %d unknown, faults %s, errors %s" % (
            rounds, config, tally.operations, unknown, dict(tally.faults), load.errors()), flush=True)
    print("%d operations (%d unknown) linearizable under %s; %s; shapes: %s" % (
        tally.operations, unknown, dict(tally.faults), tally.gap_line(), "; ".join(dict.fromkeys(seen))))


@pytest.mark.qualify("server-load")
def test_replacements_under_load(scenario):
    """Replaces members one by one, adding each as a learner first, while leaders are killed."""
    config = next(configs(scenario, first=1))
    config.quota = 0
    c = config.cluster(scenario)
    load = Load(c, scenario.seed)
    end, replaced, killed, number = time.monotonic() + (scenario.seconds or 40), 0, 0, config.members
    checked = 0
    # A member's number is the last byte of its address.
    while (time.monotonic() < end or not replaced) and number < 250:
        old = scenario.random.choice(list(c))
        dead = scenario.random.random() < 0.4
        member = until("the leaving member reports its ID", lambda: old.id)
        if dead:
            old.kill()
            via = c.leader()
            until("the dead member is removed", lambda: try_change(via, "Cluster/MemberRemove", ID=member), 30, 0.2)
            c.forget(old)
        number += 1
        new = c.add(number, learner=True, via=c.leader())
        if scenario.random.random() < 0.5:
            # Kill the leader while the learner catches up.
            leader = c.leader()
            if leader is not new:
                leader.kill()
                killed += 1
                # With only two voters, the remaining one cannot become leader.
                if not dead or config.members > 3:
                    until("another member is the leader", lambda: c.leader() is not leader)
                leader.start()
                until("the member is back", lambda: leader.http("/health")[0] == 200)
        c.promote(new)
        if not dead:
            via = next(n for n in c.running if n is not old)
            until("%s is removed" % old.name, lambda: try_change(via, "Cluster/MemberRemove", ID=member), 30, 0.2)
            expect(old.ended(30) == 0, "%s exited with %s" % (old.name, old.process.returncode))
            c.forget(old)
        replaced += 1
        count = load.operations()
        until("clients are served", lambda: load.operations() > count + 20, 30)
        # Keep the history short enough to check.
        if load.operations() > 20_000:
            load.stop()
            checked += load.check_history()
            load = Load(c, scenario.seed + replaced)
    load.stop()
    checked += load.check_history()
    c.same(10)
    scenario.tally.operations += checked
    scenario.tally.faults.update({"replace": replaced, "kill leader": killed})
    print("%d operations linearizable while in a cluster of %s %d were replaced and %d leaders killed" % (
        checked, config, replaced, killed))


def try_change(via, method, **fields):
    """Returns whether a membership change has succeeded, possibly in an earlier attempt whose response was lost."""
    try:
        via.call(method, **fields)
        return True
    except grpc.RpcError as error:
        if "member not found" in error_text(error):
            return True
        if error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED):
            return False
        raise Failure("%s: %s" % (method, error_text(error))) from None


def test_write_gap_after_leader_failure(scenario):
    """Measures how long writes are unavailable after the leader is killed or paused."""
    c = scenario.cluster(3)
    lines = []
    for how, action in (("killed", Node.kill), ("paused", Node.pause)):
        gaps = []
        for _ in range(4):
            gaps.append(write_gap(c, action))
            scenario.tally.faults["replace leader"] += 1
            for node in c:
                if node.paused:
                    node.resume()
                elif not node.running:
                    node.start()
            c.ready()
            c.leader()
        scenario.tally.gaps += gaps
        lines.append("leader %s: writes again after %s ms" % (how, ", ".join("%.0f" % (g * 1000) for g in gaps)))
    print("; ".join(lines))
