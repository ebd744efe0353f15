#!/usr/bin/env python3
"""Flips bits in the stores of stopped and running members. No corrupt byte may reach a client, and a member must repair its store from
its peers."""

import json
import os
import socket
import struct
import subprocess
import urllib.error
import urllib.request

import grpc

from cluster import CLIENT_PORT, PEER_PORT, expect, scenario_main, until
from storage import puts, run, single, util

WHOLE = "the store was repaired"
WAITING = "waiting for a member that can repair it"


def store(node):
    return os.path.join(node.data, "member", "store", "data.mdb")


def flip(node, places, bit):
    with open(store(node), "r+b") as file:
        for at in places:
            byte = os.pread(file.fileno(), 1, at)[0]
            os.pwrite(file.fileno(), bytes([byte ^ 1 << bit]), at)


def filled(c):
    """Writes and overwrites keys with values of many sizes. Returns the expected value of each key."""
    values = {}
    for number in range(300):
        key = "key %03d" % (number % 200)
        values[key] = b"<%s %d>" % (key.encode(), number) + c.random.randbytes(c.random.choice([5, 200, 3000, 20000]))
        c[1 + number % len(c.nodes)].put(key, values[key])
    # Recent writes are still in memory. A snapshot makes each member flush them to its store.
    for node in c:
        for _ in node.stream("Maintenance/Snapshot", iter([node.type("Maintenance/Snapshot")()])):
            pass
    return values


def right(c, node, values):
    for key, value in values.items():
        expect(node.get(key) == value, "%s has the right %s" % (node.name, key))
    until("all stores are equal", lambda: len({n.hash()[0] for n in c}) == 1)


def places(node, value):
    """Returns the file offsets of all copies of a value, including stale copies in free pages."""
    with open(store(node), "rb") as file:
        content, part, found = file.read(), value[:40], []
    while True:
        at = content.find(part, found[-1] + 1 if found else 0)
        if at < 0:
            break
        found.append(at)
    expect(found, "it is there")
    return [at + len(part) // 2 for at in found]


def flipped_at_rest(stage):
    """Flips bits anywhere in the file: in values, keys and the B-tree. Damage that cannot be repaired revision by revision is repaired
    with another member's whole store."""
    c = stage.cluster(3)
    values = filled(c)
    node, ways = c[2], []
    for count in (1, 1, 40, 0):
        node.kill()
        size = os.path.getsize(store(node))
        # The last round damages all page headers, which destroys the B-tree.
        flip(node, [c.random.randrange(size) for _ in range(count)] or range(2 * 4096 + 10, size, 4096), c.random.randrange(8))
        before = len(node.log())
        node.start()
        c.ready()
        right(c, node, values)
        ways += [line.split('"by":"')[1].split('"')[0] for line in node.log()[before:].split("\n") if WHOLE in line]
    expect("the store of" in ways[-1], "another member has sent its store")
    # Finally damage a value that is certainly live, after a clean shutdown that gives the member no reason to suspect its store.
    expect(node.stop() in (0, -15), "it stops")
    flip(node, places(node, values["key 150"]), 3)
    node.start()
    until("it has noticed", lambda: WHOLE in node.log().rsplit("----", 1)[1])
    c.ready()
    right(c, node, values)
    return "; ".join(ways)


def flipped_while_it_serves(stage):
    """A client that reads the damaged key gets the correct value or an error, and the member repairs itself without exiting."""
    c = stage.cluster(3)
    values = filled(c)
    node = c.leader()
    pid = node.process.pid
    key = "key 160"
    flip(node, places(node, values[key]), 5)

    def ask():
        try:
            value = node.get(key)
        except grpc.RpcError:
            return False
        expect(value == values[key], "no wrong byte")
        return WHOLE in node.log()
    until("it has mended itself", ask)
    expect(node.process.pid == pid and node.running, "in the same process")
    c.ready()
    right(c, node, values)


def found_by_the_scrub(stage):
    """The background scrub finds damage in an old revision that no client reads."""
    c = stage.cluster(3, flags={"covey": ["--scrub-interval", "500ms"]})
    values = filled(c)
    c[1].put("key 170", b"newer")
    old, values["key 170"] = values["key 170"], b"newer"
    node = c.followers()[0]
    until("it reads its store", lambda: "verified the checksums of the whole store" in node.log())
    flip(node, places(node, old), 1)
    until("it has mended itself", lambda: WHOLE in node.log())
    c.ready()
    right(c, node, values)


def each_its_own(stage):
    """Every member has a flipped bit in a different record."""
    c = stage.cluster(3)
    values = filled(c)
    keys = ["key 155", "key 165", "key 175"]
    for node, key in zip(c, keys):
        flip(node, places(node, values[key]), 4)

    def ask():
        for node, key in zip(c, keys):
            expect(node.get(key) == values[key], "no wrong byte")
        return all(WHOLE in node.log() for node in c)
    until("all have mended themselves", ask)
    c.ready()
    for node in c:
        right(c, node, values)


def asked_by_a_stranger(stage):
    """Stores that are sent to healthy members, including the leader, have no effect."""
    c = stage.cluster(3)
    values = filled(c)
    leader, term = c.leader(), c.leader().status().raftTerm
    cluster = "%x" % leader.call("Cluster/MemberList").header.cluster_id
    for node in c:
        for other in c:
            ask = urllib.request.Request(
                node.peer_url + "/covey/store", b"%x 1" % other.id, {"X-Etcd-Cluster-ID": cluster})

            def sent():
                try:
                    return urllib.request.urlopen(ask, timeout=5).status == 202
                except urllib.error.HTTPError as error:
                    # A member sends only one store at a time.
                    return error.code == 404 if other is node else False
            until("%s sends its store to %s" % (node.name, other.name), sent)
    until("all have arrived", lambda: all("sent database snapshot" in node.log() for node in c))
    for node in c:
        right(c, node, values)
    expect(c.leader() is leader and leader.status().raftTerm == term, "the leader leads on")


def between_two_names(stage):
    """Simulates a power failure between the two renames that replace a store."""
    c = stage.cluster(3, flags={"covey": ["--snapshot-count", "50"]})
    values, node = filled(c), c[2]
    until("its log begins behind a snapshot", lambda: "saved snapshot" in node.log())
    node.kill()
    folder = os.path.dirname(store(node))
    os.rename(folder, folder + ".old")
    node.start()
    c.ready()
    right(c, node, values)


def older_data(stage):
    """A store in the older format gets checksums at the first start after the format upgrade."""
    c = stage.unstarted(3)
    for node in c:
        os.makedirs(os.path.join(node.data, "member"), mode=0o700)
        form(node, 1)
    c.start()
    values = filled(c)
    node = c[2]
    expect(node.stop() in (0, -15), "it stops")
    form(node, 2)
    node.start()
    c.ready()
    expect("added checksums to the store's records" in node.log(), "it says so")
    flip(node, places(node, values["key 190"]), 6)

    def ask():
        expect(node.get("key 190") == values["key 190"], "no wrong byte")
        return WHOLE in node.log()
    until("it has mended itself", ask)
    c.ready()
    right(c, node, values)


def form(node, number):
    with open(os.path.join(node.data, "member", "covey.json"), "w") as file:
        file.write('{"format":%d}\n' % number)


def stopped_and_damaged(c, values, keys):
    """Stops all members, and flips a bit in the value of each one's key."""
    for node in c:
        expect(node.stop() in (0, -15), "%s stops" % node.name)
    for node, key in keys.items():
        flip(node, places(node, values[key]), 2)


def waits(node):
    until("%s waits for a repair" % node.name, lambda: WAITING in node.log().rsplit("----", 1)[1])


def accept_damage(node, *flags):
    return subprocess.run([node.cluster.programs.covey, "util", "accept-damage", node.data, *flags], capture_output=True, text=True)


def started_before_the_others(stage):
    """The damaged member must not use its record while no peer is reachable, and the peers must not exit because of it."""
    c = stage.cluster(3, flags={"covey": ["--feature-gates", "InitialCorruptCheck=true"]})
    values, node = filled(c), c[1]
    stopped_and_damaged(c, values, {node: "key 180"})
    node.start()
    waits(node)
    expect(node.http("/members/hashkv", port=PEER_PORT, body="{}")[0] != 200, "it reports no hash")
    with socket.socket() as client:
        expect(client.connect_ex((node.host, CLIENT_PORT)) != 0, "it refuses clients instead of letting them hang")
    c[2].start()
    c[3].start()
    c.ready()
    expect(all(n.running for n in c) and WHOLE in node.log(), "all run, and it is repaired")
    c.lead(node)
    right(c, node, values)


def all_damaged_at_rest(stage):
    """No member can open its store, but each record is intact somewhere."""
    c = stage.cluster(3)
    values = filled(c)
    stopped_and_damaged(c, values, {c[1]: "key 150", c[2]: "key 151", c[3]: "key 152"})
    c.start()
    for node in c:
        right(c, node, values)


def same_record_everywhere(stage):
    """All members wait. Once an operator accepts the damage on one, the others take that member's record."""
    c = stage.cluster(3)
    values = filled(c)
    stopped_and_damaged(c, values, {node: "key 180" for node in c})
    for node in c:
        node.start()
    for node in c:
        waits(node)
    expect(accept_damage(c[1], "--confirm").returncode != 0, "not while the member runs")
    c[1].stop()
    expect(accept_damage(c[1], "--confirm").returncode == 0, "accepted")
    c[1].start()
    c.ready()
    values["key 180"] = c[1].get("key 180")
    for node in c:
        right(c, node, values)


def alone(stage):
    """No other member has the correct bytes: the member exits, and serves the damaged value only after an operator has accepted it."""
    c = stage.cluster(1)
    values, node = filled(c), c[1]
    flip(node, places(node, values["key 180"]), 2)
    try:
        value = node.get("key 180")
    except grpc.RpcError:
        value = None
    expect(value is None, "the damaged value is not served")
    expect(node.ended() == 78 and "covey util accept-damage" in node.log(), "it exits and names the command")
    with open(os.path.join(node.data, "member", "damaged")) as file:
        expect("revision" in file.read(), "the agent can see why")
    listed = accept_damage(node)
    expect(listed.returncode == 1 and "key 180" in listed.stdout, "without --confirm the keys are listed: %s" % (listed,))
    expect(node.start().ended() == 78, "and nothing is changed")
    expect(accept_damage(node, "--confirm").returncode == 0, "accepted")
    c.start()
    expect(node.get("key 180") not in (None, values["key 180"]), "now it is served")
    expect(node.get("key 179") == values["key 179"], "the rest is right")
    expect(not os.path.exists(os.path.join(node.data, "member", "damaged")), "the agent no longer sees damage")


PAGE = 4096
BRANCH, LEAF = 1, 2


def hide_records(node, kind, containing):
    """Clears one bit in the `lower` field of matching pages, which hides their last records or children."""
    with open(store(node), "rb") as file:
        content = file.read()
    hidden = 0
    for start in range(2 * PAGE, len(content), PAGE):
        page = content[start:start + PAGE]
        number, _, flags, lower, upper = struct.unpack_from("<QHHHH", page)
        if number == start // PAGE and flags == kind and containing in page[upper:]:
            bit = (lower & -lower).bit_length() - 1
            flip(node, [start + 12 + bit // 8], bit % 8)
            hidden += 1
    expect(hidden, "a page matches")


def write_small_keys(node, count=200):
    for first in range(0, count, 100):
        node.call("KV/Txn", message=puts(node, [(b"k%06d" % i, b"value-%d-" % i + b"x" * 90) for i in range(first, first + 100)]))


def snapshot(node):
    for _ in node.stream("Maintenance/Snapshot", iter([node.type("Maintenance/Snapshot")()])):
        pass


def all_keys(node):
    return node.call("KV/Range", key=b"\0", range_end=b"\0").kvs


def repairs(c, node, count):
    until("%s is repaired for the %d. time" % (node.name, count), lambda: node.log().count(WHOLE) >= count or not node.running)
    expect(node.running, "%s repairs itself without exiting" % node.name)
    c.ready()
    until("%s responds" % node.name, node.takes_calls)


def hidden_at_rest(stage):
    """No checksum is wrong when a page hides records. Each start follows a clean stop, so nothing else suggests damage."""
    c = stage.cluster(3)
    node = c[2]
    c[1].call("Lease/LeaseGrant", ID=0x6c656173652d6964, TTL=9000)
    write_small_keys(c[1])
    for count, (kind, containing) in enumerate([(LEAF, b"value-100-"), (BRANCH, b"_"), (LEAF, b"lease-id")], 1):
        c.same()
        expect(node.stop() in (0, -15), "it stops")
        hide_records(node, kind, containing)
        expect("is damaged" in util(stage, "verify", node.data, status=1), "verify finds it")
        node.start()
        repairs(c, node, count)
        expect(len(all_keys(node)) == 200 and len(node.call("Lease/LeaseLeases").leases) == 1, "nothing is missing")


def hidden_while_serving(stage):
    """Whichever reader reaches the page first starts the repair, and returns no incomplete result."""
    c = stage.cluster(3)
    node = c[2]
    write_small_keys(c[1])
    readers = {
        "a range": lambda: all_keys(node), "a snapshot": lambda: snapshot(node), "a hash": node.hash,
        "a defragmentation": lambda: node.call("Maintenance/Defragment")}
    for count, (name, read) in enumerate(readers.items(), 1):
        c.same()
        # The restart leaves all records in the file and none in memory.
        node.stop()
        node.start()
        c.ready()
        until("it serves", lambda: all_keys(node))
        hide_records(node, LEAF, b"value-100-")
        try:
            read()
        except grpc.RpcError:
            pass
        else:
            expect(False, "%s succeeds without the hidden records" % name)
        repairs(c, node, count)
        expect(len(all_keys(node)) == 200, "nothing is missing after %s" % name)


def hidden_behind_a_saved_index(stage):
    """A start with a saved index does not read the records, so the first read must detect the damage."""
    node = single(stage)
    write_small_keys(node)
    # Long keys make the index large enough to be saved.
    for number in range(12):
        node.put(b"long%02d" % number + b"-" * 1_000_000, "")
    node.stop()
    expect(os.path.exists(os.path.join(os.path.dirname(store(node)), "index")), "the index is saved")
    hide_records(node, LEAF, b"value-100-")
    run(node)
    try:
        node.call("KV/Range", key=b"k", range_end=b"l")
    except grpc.RpcError:
        pass
    expect(node.ended() == 78 and "that the store lacks" in node.log(), "the read starts a repair, for which there is nobody")


def hidden_from_the_scrub(stage):
    node = single(stage, flags=["--scrub-interval", "200ms"])
    write_small_keys(node)
    node.stop()
    run(node)
    hide_records(node, LEAF, b"value-100-")
    expect(node.ended() == 78, "the scrub finds it, and nobody can repair it")


def damaged_meta_pages(stage):
    """Damages the magic number, the version, the flags of the free list and the last page number. The next start repairs each."""
    c = stage.cluster(3)
    node = c[2]
    write_small_keys(c[1])
    for count, (offsets, bit) in enumerate([([17], 3), ([PAGE + 20], 2), ([44, PAGE + 44], 2), ([140, PAGE + 140], 6)], 1):
        c.same()
        expect(node.stop() in (0, -15), "it stops")
        flip(node, offsets, bit)
        node.start()
        repairs(c, node, count)
        expect(len(all_keys(node)) == 200, "nothing is missing")


def damaged_free_list(stage):
    """No read touches the free list, but LMDB would abort in the first commit."""
    node = single(stage)
    write_small_keys(node)
    node.stop()
    with open(store(node), "rb") as file:
        metas = file.read(2 * PAGE)
    roots = {struct.unpack_from("<Q", metas, start + 80)[0] for start in (0, PAGE)} - {2**64 - 1}
    flip(node, [root * PAGE + 12 for root in roots], 2)
    expect(node.start().ended() == 78 and "does not list the records" in node.log(), "the first start finds it")


def offline_commands_refuse_damage(stage):
    """Offline commands refuse a damaged store, because they would give the damaged bytes valid checksums."""
    node = single(stage)
    write_small_keys(node)
    node.stop()
    flip(node, places(node, b"value-100-" + b"x" * 30), 2)
    target = os.path.join(node.directory, "target")
    for command in (
            ["export", node.data, "--snapshot", target], ["export", node.data, "--data-dir", target], ["export", node.data, "--in-place"],
            ["snapshot", "restore", node.data, "--data-dir", target], ["hashkv", node.data], ["defrag", "--data-dir", node.data],
            ["migrate", "--data-dir", node.data, "--target-version", "3.5"], ["verify", node.data]):
        expect("covey util accept-damage" in util(stage, *command, status=1), "%s names the way out" % command)
        expect(not os.path.exists(target), "%s writes nothing" % command)

    def is_damaged():
        return json.loads(util(stage, "inspect", node.data, "-w", "json")).get("isDamaged", False)
    expect(node.start().ended() == 78 and is_damaged(), "inspect reports the noted damage")
    expect("key's name" in util(stage, "accept-damage", node.data, "--confirm"), "accept-damage warns about names")
    expect(not is_damaged(), "accepted damage is no longer reported")
    util(stage, "export", node.data, "--snapshot", target)


def undecodable_record(stage):
    """No message recommends accept-damage for a record that the command would refuse."""
    node = single(stage)
    node.put("the-key", "value")
    node.stop()
    # The length of the key, which then exceeds the record.
    record = b"\x0a\x07the-key"
    flip(node, [at - len(record) // 2 + 1 for at in places(node, record)], 6)
    expect(node.start().ended() == 78, "it exits")
    refusal = util(stage, "accept-damage", node.data, "--confirm", status=1)
    expect("cannot be accepted" in refusal, "it cannot be accepted")
    for advice in (node.log(), util(stage, "verify", node.data, status=1), refusal):
        expect("covey restore" in advice and "util accept-damage" not in advice, "the advice is a backup: %s" % advice[-400:])


if __name__ == "__main__":
    scenario_main([
        flipped_at_rest, flipped_while_it_serves, found_by_the_scrub, each_its_own, asked_by_a_stranger, between_two_names, older_data,
        started_before_the_others, all_damaged_at_rest, same_record_everywhere, alone, hidden_at_rest, hidden_while_serving,
        hidden_behind_a_saved_index, hidden_from_the_scrub, damaged_meta_pages, damaged_free_list, offline_commands_refuse_damage,
        undecodable_record])
