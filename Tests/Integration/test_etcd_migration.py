#!/usr/bin/env python3
"""Converts etcd's data directory to Covey's format in place, and back: in a running cluster, on a single member, and with crashes at
every step."""

import hashlib
import os
import shutil
import subprocess
import time

from cluster import Writer, expect, scenario_main, until

FLAG = "--import-etcd-data"
SOON = {kind: ["--snapshot-count", "100"] for kind in ("covey", "etcd34", "etcd35", "etcd36", "etcd37")}
# EX_CONFIG of sysexits.h, and the exit status of Failpoint.swift.
HOPELESS, AT_FAILPOINT = 78, 86


def util(node, *words):
    done = subprocess.run([node.cluster.programs.covey, "util", *words], capture_output=True, text=True, check=False)
    expect(done.returncode == 0, "util %s: %s%s" % (" ".join(words), done.stdout, done.stderr))
    return done.stderr


def becomes(node, kind, flags=()):
    """Restarts the member as another implementation, converting its data in place."""
    node.stop()
    if kind != "covey":
        util(node, "export", node.data, "--in-place", *([] if not flags else ["--source-wal-dir", flags[1]]))
    node.kind = kind
    node.start("existing", flags=([FLAG] if kind == "covey" else []) + list(flags))
    until("%s is healthy as %s" % (node.name, kind), lambda: node.http("/health")[0] == 200)
    # A channel that a writer used while the member was down is still in its reconnect backoff.
    until("%s takes calls" % node.name, node.takes_calls)


def fingerprint(folder):
    """Returns a hash of the names and contents of all files in the tree."""
    found = hashlib.sha256()
    for root, folders, names in os.walk(folder):
        folders.sort()
        for name in sorted(names):
            path = os.path.join(root, name)
            with open(path, "rb") as file:
                found.update(os.path.relpath(path, folder).encode() + b"\0" + hashlib.sha256(file.read()).digest())
    return found.hexdigest()


def walk(stage, kind, together):
    """Converts `together` members to Covey one by one while a client writes, and then converts them back."""
    c = stage.cluster(kind=[kind] * 3, flags=SOON)
    writer = Writer(lambda: c.running)
    until("writes flow", lambda: len(writer.acknowledged) > 150)
    who = {node: (node.id, node.status().raftTerm) for node in c}
    changing = list(c)[:together]
    for to in ("covey", kind):
        for node in changing:
            becomes(node, to)
            expect(node.id == who[node][0], "%s is another member" % node.name)
            expect(node.status().raftTerm >= who[node][1], "%s forgot its term" % node.name)
            count = len(writer.acknowledged)
            until("writes go on", lambda: len(writer.acknowledged) > count + 50)
        c.same(5)
    writer.stop()
    newest = {}
    for number in writer.acknowledged:
        newest[number % 50] = number
    failed = {number for number, _, _ in writer.failed}
    for place, number in newest.items():
        value = int(c[1].get("w/%d" % place))
        # An unacknowledged write may still have been applied.
        expect(value == number or value in failed, "w/%d is %d, and %d was acknowledged" % (place, value, number))
    kept = sorted(name for name in os.listdir(changing[0].data) if name != "member")
    expect(kept == ["member.covey", "member.etcd"], "what is kept of %s: %s" % (changing[0].name, kept))
    return "%d writes, %d failed, longest silence %.1f s" % (len(writer.acknowledged), len(writer.failed), writer.longest)


def walks_35(stage):
    return walk(stage, "etcd35", 3)


def walks_34(stage):
    """Converts only two members: a cluster of three Covey members would upgrade to 3.5, and etcd 3.4 could not rejoin."""
    return walk(stage, "etcd34", 2)


def walks_36(stage):
    return walk(stage, "etcd36", 3)


def walks_37(stage):
    return walk(stage, "etcd37", 3)


def fill(node, count=300):
    for number in range(count):
        node.put("k/%d" % (number % 100), "%d" % number * 50)
    lease = node.call("Lease/LeaseGrant", TTL=5000).ID
    node.put("leased", "1", lease=lease)
    node.call("KV/Compact", revision=100)


def log_elsewhere(stage):
    """A separate --wal-dir stays in place and is converted too."""
    c = stage.unstarted(1, kind="etcd35", flags=SOON)
    node = c[1]
    wal = ["--wal-dir", os.path.join(node.directory, "log-disk")]
    node.start("new", [node], flags=wal)
    c.ready()
    fill(node)
    held, id = node.hash(), node.id
    becomes(node, "covey", wal)
    expect((node.hash(), node.id) == (held, id), "the same data of the same member")
    node.put("ours", "1")
    held = node.hash()
    expect(os.listdir(os.path.join(node.data, "member.etcd", "wal")), "its log is kept with the rest")
    becomes(node, "etcd35", wal)
    expect((node.hash(), node.id) == (held, id) and node.get("ours") == b"1", "and with what was written since")


def never_unasked(stage):
    c = stage.cluster(1, kind="etcd35")
    node = c[1]
    fill(node)

    def refused(flags, status, *said):
        node.kind = "covey"
        node.start(flags=flags)
        expect(node.ended() == status, "%s ended with %s, not %s" % (node.name, node.process.returncode, status))
        for text in said:
            expect(text in node.log().rsplit("----", 1)[1], "it does not say %r: %s" % (text, node.log()[-1500:]))
    running, node.process = node.process, None
    refused([FLAG], 1, "a running etcd is using")
    running.terminate()
    running.wait()
    before = fingerprint(node.data)
    refused([], HOPELESS, FLAG, "covey util import")
    refused([FLAG, "--expected-member-id", "1"], HOPELESS, "holds the data of member", "Nothing was changed")
    expect(fingerprint(node.data) == before, "who is refused changes nothing")


def killed(stage):
    """The conversion crashes at each step and at random times. The data stays usable: by etcd before the commit point, by Covey after
    it."""
    c = stage.cluster(1, kind="etcd35", flags=SOON)
    node = c[1]
    fill(node)
    held, id = node.hash(), node.id
    node.stop()
    copy = node.data + ".copy"
    os.rename(node.data, copy)

    def again():
        shutil.rmtree(node.data, ignore_errors=True)
        shutil.copytree(copy, node.data)
        node.kind = "covey"

    def serves(what, kind="covey", flags=()):
        node.kind = kind
        node.start(flags=flags)
        until("it serves " + what, lambda: node.http("/health")[0] == 200)
        expect((node.hash(), node.id) == (held, id), "other data " + what)
        node.stop()
    for place, has_changed in (("snapshot.kept", False), ("snapshot.marked", True), ("snapshot.swap", True)):
        again()
        node.start(flags=[FLAG], failpoints=place + "=exit")
        expect(node.ended() == AT_FAILPOINT, "it ends at " + place)
        # The implementation that now owns the data starts without a flag.
        serves("after " + place, "covey" if has_changed else "etcd35")
        serves("taken over after " + place, flags=[FLAG])
        expect(sorted(os.listdir(node.data)) == ["member", "member.etcd"], "left after %s: %s" % (place, os.listdir(node.data)))
    again()
    began = time.monotonic()
    serves("untroubled", flags=[FLAG])
    took, changed = time.monotonic() - began, 0
    for _ in range(3):
        again()
        node.start(flags=[FLAG])
        time.sleep(stage.random.uniform(0, took * 0.7))
        node.kill()
        changed += os.path.exists(os.path.join(node.data, "member", "covey.json"))
        serves("after a kill", flags=[FLAG])
    # Crash the conversion back to etcd at the same steps.
    for place in ("snapshot.kept", "snapshot.marked", "snapshot.swap"):
        words = [node.cluster.programs.covey, "util", "export", node.data, "--in-place"]
        again()
        serves("before the way back", flags=[FLAG])
        ended = subprocess.run(words, env={**os.environ, "COVEY_FAILPOINTS": place + "=exit"}, capture_output=True, check=False)
        expect(ended.returncode == AT_FAILPOINT, "export ends at %s: %s" % (place, ended))
        util(node, "export", node.data, "--in-place")
        serves("as etcd after " + place, "etcd35")
        names = sorted(os.listdir(node.data)) + sorted(os.listdir(os.path.join(node.data, "member")))
        expect(names == ["member", "member.covey", "member.etcd", "snap", "wal"], "left after %s: %s" % (place, names))
    return "%d of 3 kills came after it had changed hands" % changed


def all_scenarios():
    import sys
    chosen = [never_unasked, log_elsewhere, killed, walks_35, walks_34]
    for kind, scenario in (("etcd36", walks_36), ("etcd37", walks_37)):
        if any(word.startswith("--" + kind) for word in sys.argv):
            chosen.append(scenario)
    return chosen


if __name__ == "__main__":
    scenario_main(all_scenarios(), jobs=2)
