#!/usr/bin/env python3
"""Mixes releases in one cluster. Covey runs at every level beside real members of 3.4 to 3.7: joining both ways, promoted,
leading, receiving stores, upgraded and downgraded step by step while a client writes. At the end all members must hold the same
data with every acknowledged write, and no member may have panicked.

    levels.py [--etcd36 PROGRAM] [--etcd37 PROGRAM] [--seed S] [NAME...]

Scenarios whose programs are not given are skipped.
"""

import json
import sys

from cluster import Writer, expect, scenario_main, until
import mixed

RELEASE = {"etcd34": "3.4", "etcd35": "3.5", "etcd36": "3.6", "etcd37": "3.7"}
# From 3.6 on a real member can be told to let entries go soon, too.
SOON = ["--snapshot-count", "100", "--snapshot-catchup-entries", "10"]
FLAGS = {**mixed.SOON, "etcd36": SOON, "etcd37": SOON}


def level(name):
    return ["--api-level", name]


def versions(node):
    """(server, cluster, storage) as Status and /version tell them, which must agree."""
    told = json.loads(node.http("/version")[1])
    status = node.status()
    expect(status.version == told["etcdserver"], "Status and /version of %s: %s, %s" % (node.name, status, told))
    if "storage" in told:
        expect(status.storageVersion == told["storage"], "storage version of %s: %s, %s" % (node.name, status, told))
    return told["etcdserver"], told["etcdcluster"], told.get("storage", "")


def at(c, release):
    """All members have come to this cluster version, and their stores with it."""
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
    """A writer during the whole scenario; every acknowledged write is there at the end, in each member's history."""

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
    """A Covey member joins three real ones, leads them, and stores go both ways."""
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
    """A real member joins three of ours, which nobody told a level, leads them, and stores go both ways."""
    def scenario(stage):
        release = "3.5"
        c = stage.cluster(flags={**FLAGS, "covey": SOON})
        at(c, release)
        load = Load(c)
        # The first gets the log from its beginning, the second a store.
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
    """A downgrade as an operator does it: asked for, waited for, each member replaced; it ends by itself."""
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
    """Covey alone, from the newest level to 3.5 and back up; below, a real 3.5 member joins and leads."""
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
    """One of ours, one of 3.7 and one of 3.6 that came last: down to 3.5 with the real programs, on the same directories."""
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
    """Members of 3.5 write what ends a member of 3.7 that finds it in the log; they are replaced by ours, and 3.7 can join."""
    # Ours keep all of the log that they may keep.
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
