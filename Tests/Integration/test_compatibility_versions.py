#!/usr/bin/env python3
"""Tests Covey's compatibility versions in clusters with etcd 3.5 to 3.7: joins in both directions, promotion, leadership, snapshots,
and step-by-step upgrades and downgrades while a client writes. At the end all members must hold the same data with every acknowledged
write, and none may have panicked.

Tests that need etcd 3.6 or 3.7 run only with `--etcd36=BINARY` and `--etcd37=BINARY`.
"""

import json
import sys

from cluster import Writer, expect, scenario_main, until
import mixed

RELEASE = {"etcd34": "3.4", "etcd35": "3.5", "etcd36": "3.6", "etcd37": "3.7"}
# From 3.6 on, etcd can also be configured to truncate its log early.
SOON = ["--snapshot-count", "100", "--snapshot-catchup-entries", "10"]
FLAGS = {**mixed.SOON, "etcd36": SOON, "etcd37": SOON}


def level(name):
    return ["--api-level", name]


def versions(node):
    """Returns the server, cluster and storage version. Status and /version must agree on them."""
    told = json.loads(node.http("/version")[1])
    status = node.status()
    expect(status.version == told["etcdserver"], "Status and /version of %s: %s, %s" % (node.name, status, told))
    if "storage" in told:
        expect(status.storageVersion == told["storage"], "storage version of %s: %s, %s" % (node.name, status, told))
    return told["etcdserver"], told["etcdcluster"], told.get("storage", "")


def at(c, release):
    """Waits until all members report this cluster version and storage version."""
    for node in c.running:
        def there():
            _, cluster, storage = versions(node)
            return cluster == release + ".0" and storage in ("", release + ".0")
        until("%s is at %s" % (node.name, release), there, 40, 0.1)


def nobody_panicked(c):
    for node in c:
        expect(node.running, "%s (%s) runs" % (node.name, node.kind))
        log = node.log()
        expect('"level":"panic"' not in log and "\npanic: " not in log, "%s (%s) panicked" % (node.name, node.kind))


class Load:
    """A writer that runs during the whole test. `end` checks that acknowledged writes are in the members' history."""

    def __init__(self, c):
        self.c, self.writer = c, Writer(lambda: c.running, pause=0.01)
        until("writes flow", lambda: len(self.writer.acknowledged) > 10)

    def end(self, revisions=5):
        count = len(self.writer.acknowledged)
        until("writes go on", lambda: len(self.writer.acknowledged) > count + 10)
        self.writer.stop()
        compared = self.c.same(revisions)
        for number, revision in list(self.writer.acknowledged.items())[-50:]:
            node = self.c.random.choice(self.c.running)
            answer = node.call("KV/Range", key=b"w/%d" % (number % 50), revision=revision)
            expect([kv.value for kv in answer.kvs] == [b"%d" % number], "write %d of revision %d at %s" % (number, revision, node.name))
        nobody_panicked(self.c)
        return "%d writes, %d refused, alike at %d revisions" % (len(self.writer.acknowledged), len(self.writer.failed), compared)


def ours_among(kind):
    """A Covey member joins three etcd members and leads them. Snapshots are sent in both directions."""
    def scenario(stage):
        c = stage.cluster(kind=[kind] * 3, flags=FLAGS)
        release = RELEASE[kind]
        at(c, release)
        load = Load(c)
        mixed.bulk(c.leader(), 300)
        ours = c.add(4, kind="covey", learner=True)
        c.promote(ours)
        at(c, release)
        expect(mixed.snapshots_received(ours) == 1, "it was sent a store by a real member")
        c.lead(ours)
        away = c[2]
        before = mixed.snapshots_received(away)
        away.stop()
        mixed.bulk(ours, 2500)
        away.start()
        until("the real member is back", lambda: away.http("/health")[0] == 200)
        expect(mixed.snapshots_received(away) > before, "it was sent a store by Covey")
        c.lead(c[1])
        ours.kill()
        mixed.bulk(c[1], 500)
        ours.start()
        until("ours is back", lambda: ours.http("/health")[0] == 200)
        said = load.end()
        expect(versions(c[1])[1] == release + ".0", "the cluster stays at %s" % release)
        return said
    scenario.__name__ = "ours_among_" + kind
    return scenario


def among_ours(kind):
    """An etcd member joins three Covey members with the default compatibility version and leads them. Snapshots are sent in both
    directions."""
    def scenario(stage):
        release = "3.5"
        c = stage.cluster(flags={**FLAGS, "covey": SOON})
        at(c, release)
        load = Load(c)
        # The first new member receives the whole log, and the second a snapshot.
        for number in (4, 5):
            real = c.add(number, kind=kind, learner=True)
            c.promote(real)
            at(c, release)
            mixed.bulk(c[1], 2500)
        c.lead(real)
        ours = c[3]
        before = mixed.snapshots_received(ours)
        ours.kill()
        mixed.bulk(real, 2500 if kind in ("etcd36", "etcd37") else 6000)
        ours.start()
        until("ours is back", lambda: ours.http("/health")[0] == 200)
        if kind in ("etcd36", "etcd37"):
            expect(mixed.snapshots_received(ours) > before, "it was sent a store by a real member")
        real.call("Cluster/MemberUpdate", ID=real.id, peerURLs=[real.peer_url])
        return load.end()
    scenario.__name__ = kind + "_among_ours"
    return scenario


def lower(c, release, replace):
    """Downgrades as an operator would: validate, enable, wait, and replace each member. The downgrade then ends automatically."""
    node = c.running[0]
    node.refused("INVALID_ARGUMENT etcdserver: invalid downgrade target version", "Maintenance/Downgrade", action=1, version="3.1")
    expect(node.call("Maintenance/Downgrade", action=0, version=release).version in (
        versions(node)[1], versions(node)[1][:-2]), "it may be lowered")
    node.call("Maintenance/Downgrade", action=1, version=release)
    at(c, release)
    for node in c.running:
        until("%s says that it is ready" % node.name, lambda: "The server is ready to downgrade" in node.log() or node.kind == "etcd35")
        expect(node.kind == "etcd35" or node.status().downgradeInfo.enabled, "%s tells of it" % node.name)
    for node in list(c):
        node.stop()
        replace(node)
        node.start("existing")
        until("%s is healthy as %s" % (node.name, node.kind), lambda: node.http("/health")[0] == 200, 40)
        until("%s is of %s" % (node.name, release), lambda: versions(node)[0].startswith(release + "."))
    until("the downgrade is over", lambda: all(n.http("/downgrade/enabled", 34380)[1] == "false" for n in c), 30, 0.2)
    at(c, release)


def down_and_up(stage):
    """Downgrades a Covey cluster from 3.7 to 3.5, lets an etcd 3.5 member join and lead, and upgrades again."""
    flags = SOON + ["--downgrade-check-time", "500ms"]
    c = stage.cluster(flags={**FLAGS, "covey": flags + level("3.7")})
    at(c, "3.7")
    load = Load(c)
    for release in ("3.6", "3.5"):
        def replace(_):
            c.extra["covey"] = flags + level(release)
        lower(c, release, replace)
    real = c.add(4, kind="etcd35", learner=True)
    c.promote(real)
    c.lead(real)
    at(c, "3.5")
    c.extra["covey"] = flags + level("3.7")
    for node in (c[1], c[2], c[3]):
        node.stop()
        node.start("existing")
        until("%s is healthy" % node.name, lambda: node.http("/health")[0] == 200)
    expect(versions(c[1])[1] == "3.5.0", "the real member holds the cluster at 3.5")
    c.lead(c[1])
    until("it can be removed", lambda: mixed.removed(c[1], real.member))
    real.ended(30)
    del c.nodes[4]
    at(c, "3.7")
    return load.end()


def real_ones_down(stage):
    """Downgrades two Covey members and one etcd member from 3.7 to 3.5, on the same data directories."""
    c = stage.cluster(kind=["covey", "etcd37", "covey"], flags={**FLAGS, "covey": SOON + level("3.7")})
    at(c, "3.7")
    load = Load(c)
    for release, kind in (("3.6", "etcd36"), ("3.5", "etcd35")):
        def replace(node):
            c.extra["covey"] = SOON + level(release)
            if node.kind != "covey":
                node.kind = kind
        lower(c, release, replace)
    return load.end()


def through_the_releases(stage):
    """etcd 3.5 writes log entries that crash etcd 3.7. After Covey members have replaced the 3.5 members, 3.7 can join."""
    # The Covey members keep as much of the log as they can.
    c = stage.cluster(kind=["etcd35"] * 3, flags={"covey": level("3.7")})
    load = Load(c)
    number = 3
    for kind in ("covey", "etcd37", "covey"):
        for old in list(c):
            number, member = number + 1, old.id
            new = c.add(number, kind=kind, learner=True, via=c.leader())
            c.promote(new)
            via = next(n for n in c.running if n is not old)
            if c.leader() is old:
                c.lead(new)
            until("%s may be removed" % old.name, lambda: mixed.removed(via, member), 30, 0.2)
            old.ended(30)
            del c.nodes[old.number]
    at(c, "3.7")
    return load.end()


if __name__ == "__main__":
    given = {kind for kind in ("etcd36", "etcd37") if "--" + kind in sys.argv}
    scenarios = [down_and_up]
    for each in sorted(given):
        scenarios += [ours_among(each), among_ours(each)]
    if len(given) == 2:
        scenarios += [real_ones_down, through_the_releases]
    scenario_main(scenarios)
