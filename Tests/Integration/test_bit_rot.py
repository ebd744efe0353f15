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
import pytest

from harness.checks import expect
from harness.cluster import CLIENT_PORT, PEER_PORT, until
from harness.storage import puts, run, single, util

pytestmark = pytest.mark.thorough

REPAIRED = "the store was repaired"
WAITING = "waiting for a member that can repair it"


def store(node):
    return os.path.join(node.data, "member", "store", "data.mdb")


def flip(node, offsets_of, bit):
    with open(store(node), "r+b") as file:
        for at in offsets_of:
            byte = os.pread(file.fileno(), 1, at)[0]
            os.pwrite(file.fileno(), bytes([byte ^ 1 << bit]), at)


def fill(c):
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


def expect_intact(c, node, values):
    for key, value in values.items():
        expect(node.get(key) == value, "%s has the right %s" % (node.name, key))
    until("all stores are equal", lambda: len({n.hash()[0] for n in c}) == 1)


def offsets_of(node, value):
    """Returns the file offsets of all copies of a value, including stale copies in free pages."""
    with open(store(node), "rb") as file:
        content, part, found = file.read(), value[:40], []
    while True:
        at = content.find(part, found[-1] + 1 if found else 0)
        if at < 0:
            break
        found.append(at)
    expect(found, "the bytes to damage are found")
    return [at + len(part) // 2 for at in found]


def test_flipped_at_rest(scenario):
    """Flips bits anywhere in the file: in values, keys and the B-tree. Damage that cannot be repaired revision by revision is repaired
    with another member's whole store."""
    c = scenario.cluster(3)
    values = fill(c)
    node, methods = c[2], []
    for count in (1, 1, 40, 0):
        node.kill()
        size = os.path.getsize(store(node))
        # The last round damages all page headers, which destroys the B-tree.
        flip(node, [c.random.randrange(size) for _ in range(count)] or range(2 * 4096 + 10, size, 4096), c.random.randrange(8))
        before = len(node.log())
        node.start()
        c.ready()
        expect_intact(c, node, values)
        methods += [line.split('"by":"')[1].split('"')[0] for line in node.log()[before:].split("\n") if REPAIRED in line]
    expect("the store of" in methods[-1], "another member has sent its store")
    # Finally damage a value that is certainly live, after a clean shutdown that gives the member no reason to suspect its store.
    expect(node.stop() in (0, -15), "the member exits")
    flip(node, offsets_of(node, values["key 150"]), 3)
    node.start()
    until("the member has detected the damage", lambda: REPAIRED in node.log().rsplit("----", 1)[1])
    c.ready()
    expect_intact(c, node, values)
    print("; ".join(methods))


def test_flipped_while_serving(scenario):
    """A client that reads the damaged key gets the correct value or an error, and the member repairs itself without exiting."""
    c = scenario.cluster(3)
    values = fill(c)
    node = c.leader()
    pid = node.process.pid
    key = "key 160"
    flip(node, offsets_of(node, values[key]), 5)

    def probe():
        try:
            value = node.get(key)
        except grpc.RpcError:
            return False
        expect(value == values[key], "no wrong byte")
        return REPAIRED in node.log()
    until("the member has repaired itself", probe)
    expect(node.process.pid == pid and node.running, "the repair needs no restart")
    c.ready()
    expect_intact(c, node, values)


def test_found_by_the_scrub(scenario):
    """The background scrub finds damage in an old revision that no client reads."""
    c = scenario.cluster(3, flags={"covey": ["--scrub-interval", "500ms"]})
    values = fill(c)
    c[1].put("key 170", b"newer")
    old, values["key 170"] = values["key 170"], b"newer"
    node = c.followers()[0]
    until("the member reads its store", lambda: "verified the checksums of the whole store" in node.log())
    flip(node, offsets_of(node, old), 1)
    until("the member has repaired itself", lambda: REPAIRED in node.log())
    c.ready()
    expect_intact(c, node, values)


def test_different_damage_on_every_member(scenario):
    """Every member has a flipped bit in a different record."""
    c = scenario.cluster(3)
    values = fill(c)
    keys = ["key 155", "key 165", "key 175"]
    for node, key in zip(c, keys):
        flip(node, offsets_of(node, values[key]), 4)

    def probe():
        for node, key in zip(c, keys):
            expect(node.get(key) == values[key], "no wrong byte")
        return all(REPAIRED in node.log() for node in c)
    until("all have repaired themselves", probe)
    c.ready()
    for node in c:
        expect_intact(c, node, values)


def test_unneeded_store_transfers_are_ignored(scenario):
    """Stores that are sent to healthy members, including the leader, have no effect."""
    c = scenario.cluster(3)
    values = fill(c)
    leader, term = c.leader(), c.leader().status().raftTerm
    cluster = "%x" % leader.call("Cluster/MemberList").header.cluster_id
    for node in c:
        for other in c:
            probe = urllib.request.Request(
                node.peer_url + "/covey/store", b"%x 1" % other.id, {"X-Etcd-Cluster-ID": cluster})

            def sent():
                try:
                    return urllib.request.urlopen(probe, timeout=5).status == 202
                except urllib.error.HTTPError as error:
                    # A member sends only one store at a time.
                    return error.code == 404 if other is node else False
            until("%s sends its store to %s" % (node.name, other.name), sent)
    until("all have arrived", lambda: all("sent database snapshot" in node.log() for node in c))
    for node in c:
        expect_intact(c, node, values)
    expect(c.leader() is leader and leader.status().raftTerm == term, "the leader leads on")


def test_crash_between_store_renames(scenario):
    """Simulates a power failure between the two renames that replace a store."""
    c = scenario.cluster(3, flags={"covey": ["--snapshot-count", "50"]})
    values, node = fill(c), c[2]
    until("its log begins behind a snapshot", lambda: "saved snapshot" in node.log())
    node.kill()
    directory = os.path.dirname(store(node))
    os.rename(directory, directory + ".old")
    node.start()
    c.ready()
    expect_intact(c, node, values)


def test_checksums_are_added_after_a_format_upgrade(scenario):
    """A store in the older format gets checksums at the first start after the format upgrade."""
    c = scenario.unstarted(3)
    for node in c:
        os.makedirs(os.path.join(node.data, "member"), mode=0o700)
        set_format(node, 1)
    c.start()
    values = fill(c)
    node = c[2]
    expect(node.stop() in (0, -15), "the member exits")
    set_format(node, 2)
    node.start()
    c.ready()
    expect("added checksums to the store's records" in node.log(), "the member logs the reason")
    flip(node, offsets_of(node, values["key 190"]), 6)

    def probe():
        expect(node.get("key 190") == values["key 190"], "no wrong byte")
        return REPAIRED in node.log()
    until("the member has repaired itself", probe)
    c.ready()
    expect_intact(c, node, values)


def set_format(node, number):
    with open(os.path.join(node.data, "member", "covey.json"), "w") as file:
        file.write('{"format":%d}\n' % number)


def stop_and_damage(c, values, keys):
    """Stops all members, and flips a bit in the value of each one's key."""
    for node in c:
        expect(node.stop() in (0, -15), "%s stops" % node.name)
    for node, key in keys.items():
        flip(node, offsets_of(node, values[key]), 2)


def wait_until_blocked(node):
    until("%s waits for a repair" % node.name, lambda: WAITING in node.log().rsplit("----", 1)[1])


def accept_damage(node, *flags):
    return subprocess.run([node.cluster.env.covey, "util", "accept-damage", node.data, *flags], capture_output=True, text=True)


def test_damaged_member_starts_first(scenario):
    """The damaged member must not use its record while no peer is reachable, and the peers must not exit because of it."""
    c = scenario.cluster(3, flags={"covey": ["--feature-gates", "InitialCorruptCheck=true"]})
    values, node = fill(c), c[1]
    stop_and_damage(c, values, {node: "key 180"})
    node.start()
    wait_until_blocked(node)
    expect(node.http("/members/hashkv", port=PEER_PORT, body="{}")[0] != 200, "the member reports no hash")
    with socket.socket() as client:
        expect(client.connect_ex((node.host, CLIENT_PORT)) != 0, "the member refuses clients instead of letting them hang")
    c[2].start()
    c[3].start()
    c.ready()
    expect(all(n.running for n in c) and REPAIRED in node.log(), "all members run, and the store is repaired")
    c.lead(node)
    expect_intact(c, node, values)


def test_all_damaged_at_rest(scenario):
    """No member can open its store, but each record is intact somewhere."""
    c = scenario.cluster(3)
    values = fill(c)
    stop_and_damage(c, values, {c[1]: "key 150", c[2]: "key 151", c[3]: "key 152"})
    c.start()
    for node in c:
        expect_intact(c, node, values)


def test_same_record_damaged_everywhere(scenario):
    """All members wait. Once an operator accepts the damage on one, the others take that member's record."""
    c = scenario.cluster(3)
    values = fill(c)
    stop_and_damage(c, values, {node: "key 180" for node in c})
    for node in c:
        node.start()
    for node in c:
        wait_until_blocked(node)
    expect(accept_damage(c[1], "--confirm").returncode != 0, "damage cannot be accepted while the member runs")
    c[1].stop()
    expect(accept_damage(c[1], "--confirm").returncode == 0, "accepted")
    c[1].start()
    c.ready()
    values["key 180"] = c[1].get("key 180")
    for node in c:
        expect_intact(c, node, values)


def test_damage_on_a_single_member(scenario):
    """No other member has the correct bytes: the member exits, and serves the damaged value only after an operator has accepted it."""
    c = scenario.cluster(1)
    values, node = fill(c), c[1]
    flip(node, offsets_of(node, values["key 180"]), 2)
    try:
        value = node.get("key 180")
    except grpc.RpcError:
        value = None
    expect(value is None, "the damaged value is not served")
    expect(node.ended() == 78 and "covey util accept-damage" in node.log(), "the member exits and names the command")
    with open(os.path.join(node.data, "member", "damaged")) as file:
        expect("revision" in file.read(), "the agent can see why")
    listed = accept_damage(node)
    expect(listed.returncode == 1 and "key 180" in listed.stdout, "without --confirm the keys are listed: %s" % (listed,))
    expect(node.start().ended() == 78, "the member still refuses to start")
    expect(accept_damage(node, "--confirm").returncode == 0, "accepted")
    c.start()
    expect(node.get("key 180") not in (None, values["key 180"]), "the accepted value is served")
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


def wait_for_repair(c, node, count):
    until("%s is repaired for the %d. time" % (node.name, count), lambda: node.log().count(REPAIRED) >= count or not node.running)
    expect(node.running, "%s repairs itself without exiting" % node.name)
    c.ready()
    until("%s responds" % node.name, node.responds)


def test_hidden_at_rest(scenario):
    """No checksum is wrong when a page hides records. Each start follows a clean stop, so nothing else suggests damage."""
    c = scenario.cluster(3)
    node = c[2]
    c[1].call("Lease/LeaseGrant", ID=0x6c656173652d6964, TTL=9000)
    write_small_keys(c[1])
    for count, (kind, containing) in enumerate([(LEAF, b"value-100-"), (BRANCH, b"_"), (LEAF, b"lease-id")], 1):
        c.same()
        expect(node.stop() in (0, -15), "the member exits")
        hide_records(node, kind, containing)
        expect("is damaged" in util(scenario, "verify", node.data, status=1), "verify finds the damage")
        node.start()
        wait_for_repair(c, node, count)
        expect(len(all_keys(node)) == 200 and len(node.call("Lease/LeaseLeases").leases) == 1, "nothing is missing")


def test_hidden_while_serving(scenario):
    """Whichever reader reaches the page first starts the repair, and returns no incomplete result."""
    c = scenario.cluster(3)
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
        until("the member serves", lambda: all_keys(node))
        hide_records(node, LEAF, b"value-100-")
        try:
            read()
        except grpc.RpcError:
            pass
        else:
            expect(False, "%s succeeds without the hidden records" % name)
        wait_for_repair(c, node, count)
        expect(len(all_keys(node)) == 200, "nothing is missing after %s" % name)


def test_hidden_behind_a_saved_index(scenario):
    """A start with a saved index does not read the records, so the first read must detect the damage."""
    node = single(scenario)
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
    expect(node.ended() == 78 and "that the store lacks" in node.log(), "the read starts a repair, but no other member can provide a store")


def test_hidden_from_the_scrub(scenario):
    node = single(scenario, flags=["--scrub-interval", "200ms"])
    write_small_keys(node)
    node.stop()
    run(node)
    hide_records(node, LEAF, b"value-100-")
    expect(node.ended() == 78, "the scrub finds the damage, and no other member can repair it")


def test_damaged_meta_pages(scenario):
    """Damages the magic number, the version, the flags of the free list and the last page number. The next start repairs each."""
    c = scenario.cluster(3)
    node = c[2]
    write_small_keys(c[1])
    for count, (offsets, bit) in enumerate([([17], 3), ([PAGE + 20], 2), ([44, PAGE + 44], 2), ([140, PAGE + 140], 6)], 1):
        c.same()
        expect(node.stop() in (0, -15), "the member exits")
        flip(node, offsets, bit)
        node.start()
        wait_for_repair(c, node, count)
        expect(len(all_keys(node)) == 200, "nothing is missing")


def test_damaged_free_list(scenario):
    """No read touches the free list, but LMDB would abort in the first commit."""
    node = single(scenario)
    write_small_keys(node)
    node.stop()
    with open(store(node), "rb") as file:
        metas = file.read(2 * PAGE)
    roots = {struct.unpack_from("<Q", metas, start + 80)[0] for start in (0, PAGE)} - {2**64 - 1}
    flip(node, [root * PAGE + 12 for root in roots], 2)
    expect(node.start().ended() == 78 and "has a corrupt record list" in node.log(), "the first start finds the damage")


def test_offline_commands_refuse_damage(scenario):
    """Offline commands refuse a damaged store, because they would give the damaged bytes valid checksums."""
    node = single(scenario)
    write_small_keys(node)
    node.stop()
    flip(node, offsets_of(node, b"value-100-" + b"x" * 30), 2)
    target = os.path.join(node.directory, "target")
    for command in (
            ["export", node.data, "--snapshot", target], ["export", node.data, "--data-dir", target], ["export", node.data, "--in-place"],
            ["snapshot", "restore", node.data, "--data-dir", target], ["hashkv", node.data], ["defrag", "--data-dir", node.data],
            ["migrate", "--data-dir", node.data, "--target-version", "3.5"], ["verify", node.data]):
        expect("covey util accept-damage" in util(scenario, *command, status=1), "%s names the way out" % command)
        expect(not os.path.exists(target), "%s writes nothing" % command)

    def is_damaged():
        return json.loads(util(scenario, "inspect", node.data, "-w", "json")).get("isDamaged", False)
    expect(node.start().ended() == 78 and is_damaged(), "inspect reports the noted damage")
    expect("key's name" in util(scenario, "accept-damage", node.data, "--confirm"), "accept-damage warns about names")
    expect(not is_damaged(), "accepted damage is no longer reported")
    util(scenario, "export", node.data, "--snapshot", target)


def test_undecodable_record(scenario):
    """No message recommends accept-damage for a record that the command would refuse."""
    node = single(scenario)
    node.put("the-key", "value")
    node.stop()
    # The length of the key, which then exceeds the record.
    record = b"\x0a\x07the-key"
    flip(node, [at - len(record) // 2 + 1 for at in offsets_of(node, record)], 6)
    expect(node.start().ended() == 78, "the member exits")
    refusal = util(scenario, "accept-damage", node.data, "--confirm", status=1)
    expect("cannot be accepted" in refusal, "the damage cannot be accepted")
    for advice in (node.log(), util(scenario, "verify", node.data, status=1), refusal):
        expect("covey restore" in advice and "util accept-damage" not in advice, "the advice is a backup: %s" % advice[-400:])
