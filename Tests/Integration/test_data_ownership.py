"""Checks that a data directory belongs to one member, and that a member detects when its data was rolled back to an old copy."""

import os
import re
import shutil
import subprocess

import pytest

from harness.checks import expect
from harness.cluster import until

pytestmark = pytest.mark.thorough

# EX_CONFIG of sysexits.h. systemd does not restart a member that exits with it.
EX_CONFIG = 78
FENCED = "member is fenced because it lost acknowledged data"
UNFENCED = "member has caught up and is no longer fenced"
DIVERGED = "the leader lacks entries that this member has committed"


def exchange(one, other):
    aside = one.data + ".aside"
    os.rename(one.data, aside)
    os.rename(other.data, one.data)
    os.rename(aside, other.data)


def test_swapped_directories(scenario):
    c = scenario.cluster(3)
    c[1].put("a", "1")
    ids = {n: n.id for n in c}
    for node in (c[1], c[2]):
        node.stop()
    exchange(c[1], c[2])
    for node, owner in ((c[1], c[2]), (c[2], c[1])):
        node.start()
        expect(node.ended() == EX_CONFIG, "%s exited with %s" % (node.name, node.process.returncode))
        output = node.log().rsplit("----", 1)[1]
        for word in (owner.name, "%x" % ids[owner], owner.peer_url, node.peer_url):
            expect(word in output, "%s does not name %s: %s" % (node.name, word, output[-1500:]))
    exchange(c[1], c[2])
    for node in (c[1], c[2]):
        node.start()
    c.ready()
    expect({n: n.id for n in c} == ids and c[2].get("a") == b"1", "each member has its own data again")


@pytest.mark.requires("root")
def test_offline_tools_follow_no_links_as_root(scenario, env, directory):
    node, victim = scenario.cluster(1)[1], directory + "/victim"
    node.put("a", "1")
    node.stop()
    with open(os.open(victim, os.O_WRONLY | os.O_CREAT, 0o600), "w") as file:
        file.write("secret")
    for name in ("lock", "store/lock.mdb"):
        os.remove(node.data + "/member/" + name)
        os.symlink(victim, node.data + "/member/" + name)
    subprocess.run(["chown", "-hR", "65534:65534", node.data], check=True)
    for command in ("inspect", "accept-damage"):
        subprocess.run([env.covey, "util", command, node.data])
    with open(victim, "rb") as file:
        assert file.read() == b"secret"


def test_renamed_members(scenario):
    """As in etcd, a member may change its name, or move to an address that no other member uses."""
    c = scenario.cluster(3)
    node, id = c[1], c[1].id
    node.stop()
    node.name = "other"
    node.start()
    c.ready()
    expect(node.id == id, "the member keeps its ID")
    until("the others know the new name",
          lambda: "other" in [m.name for m in c[2].call("Cluster/MemberList").members])


def read(path):
    with open(path, "rb") as file:
        return file.read()


def roll_back(node, copy):
    """Rolls the data directory back, like a file-level restore or a VM snapshot."""
    shutil.rmtree(node.data)
    shutil.copytree(copy, node.data)


def copy_data(node):
    copy = node.data + ".copy"
    node.stop()
    shutil.copytree(node.data, copy)
    node.start()
    return copy


def test_rolled_back_member_does_not_vote(scenario):
    """Two of three members have acknowledged writes. One of them is rolled back and the other is down. The rolled-back member must not
    help to elect the third, which lacks the writes."""
    c = scenario.cluster(3, flags={"covey": ["--ack-watermark-file", "promises"]})
    leader = c.leader()
    old, behind = [n for n in c if n is not leader]
    copy = copy_data(old)
    c.ready()
    c.lead(leader)
    behind.stop()
    # Few enough writes to fit between two heartbeats.
    count = 20
    for number in range(count):
        leader.put("k%d" % number, number)
    old.kill()
    leader.kill()
    roll_back(old, copy)
    old.start()
    behind.start()
    until("the member logs that it is fenced, or there is a leader", lambda: FENCED in old.log() or old.status().leader)
    leader.start()
    c.ready()
    for number in range(count):
        expect(old.get("k%d" % number) == b"%d" % number, "k%d was acknowledged and is gone" % number)
    until("the member participates again", lambda: UNFENCED in old.log())
    # Its vote counts again: the two other members continue without the leader.
    leader.kill()
    until("the other members continue", lambda: behind.put("after", "1"))
    leader.start()
    c.ready()
    c.same(3)


def test_rolled_back_follower_among_etcd_members(scenario):
    """etcd leaders do not support Covey's rollback query, and their heartbeats refer to entries that the member has lost."""
    roll_back_a_follower(scenario, kind=["covey", "etcd35", "etcd35"])


def test_rolled_back_follower_catches_up(scenario):
    """The leader assumes that the member has entries that it has lost. The member reports that, and the leader resends them."""
    roll_back_a_follower(scenario)


def roll_back_a_follower(scenario, kind=None):
    c = scenario.cluster(3, kind=kind)
    if kind:
        c.lead(c[2])
    old = next(n for n in c.followers() if n.kind == "covey")
    copy = copy_data(old)
    c.ready()
    leader = c.leader()
    expect(leader is not old, "the member follows the leader")
    for number in range(50):
        leader.put("k%d" % number, number)
    until("the member has all keys", lambda: old.get("k49", serializable=True) == b"49")
    old.kill()
    roll_back(old, copy)
    old.start()
    c.ready()
    until("the member has all keys again", lambda: old.get("k49", serializable=True) == b"49")
    expect(old.running, "the member runs")
    c.same(3)


def test_rolled_back_single_voter(scenario):
    """No other member has the lost entries. The member exits and logs the command that accepts the loss."""
    c = scenario.cluster(1, flags={"covey": ["--ack-watermark-file", "promises"]})
    node = c[1]
    copy = copy_data(node)
    c.ready()
    node.put("a", "1")
    # The ack watermark is saved at each heartbeat.
    watermark_file = os.path.join(node.directory, "promises")
    until("the ack watermark is stored", lambda before=read(watermark_file): read(watermark_file) != before or node.put("a", "2") and False)
    node.kill()
    roll_back(node, copy)
    node.start()
    expect(node.ended() == EX_CONFIG and FENCED in node.log(), "the member exited with %s" % node.process.returncode)
    remedy = re.search(r"rm -f ([^\"]+)", node.log())
    expect(remedy, "the error does not explain how to continue")
    for path in remedy[1].split():
        path = os.path.join(node.directory, path)
        if os.path.exists(path):
            os.unlink(path)
    node.start()
    c.ready()
    expect(node.get("a") is None, "what the copy has")


def roll_back_a_majority(scenario, flags=(), padding=b""):
    """Two members are rolled back together with their ack watermarks, reuse the third one's term and change leader. The third must not
    append their history to its own, even after a restart."""
    c = scenario.cluster(3, flags={"all": list(flags)})
    c.lead(c[1])
    c[1].put("k", "old")
    c.same()
    for node in (c[1], c[2]):
        node.pause()
        shutil.copytree(node.data, node.data + ".old")
        node.resume()
    c.lead(c[3])
    for number in range(50):
        c[3].put("a%d" % number, b"acknowledged" + padding)
    if flags:
        until("a snapshot", lambda: any(name.endswith(".snap") for name in os.listdir(c[3].data + "/member/snap")))
    for node in (c[1], c[2]):
        node.kill()
    c[3].stop()  # A clean stop records the commit index.
    for node in (c[1], c[2]):
        node.wipe()
        os.rename(node.data + ".old", node.data)
        node.start()
    c.ready()
    for number in range(70):
        c[1].put("b%d" % number, b"new" + padding)
    if not flags:
        c.lead(c[2] if c.leader() is c[1] else c[1])
    for _ in range(2):
        before = c[3].log().count(DIVERGED)
        c[3].start()
        until("the third member notices", lambda: c[3].log().count(DIVERGED) > before)
        expect(c[3].get("a10", True) == b"acknowledged" + padding and c[3].get("b49", True) is None, "the member keeps its own history")
        c[3].stop()


def test_rolled_back_majority(scenario):
    roll_back_a_majority(scenario)


def test_rolled_back_majority_behind_a_snapshot(scenario):
    """The leader's first append ends before the third member's log begins, so nothing in it can be compared."""
    roll_back_a_majority(scenario, ["--snapshot-count", "40"], b"v" * 100000)


def test_unreadable_fencing_file_stops_the_start(scenario):
    node = scenario.cluster(1)[1]
    node.stop()
    # Reading a directory fails even for root.
    os.mkdir(node.data + "/member/fenced")
    node.start()
    expect(node.ended() != 0 and "member/fenced" in node.log(), "the member refuses to start and names the file")
