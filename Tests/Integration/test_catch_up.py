"""Members of a cluster with a large store catch up from the leader's WAL (docs/adr/0041-catch-up-from-the-wal.md)."""

import glob

import pytest

from harness.checks import expect
from harness.cluster import Writer, until

pytestmark = pytest.mark.thorough

FROM_WAL = "sending entries from the WAL"
SNAPSHOT = "sending database snapshot"


def test_catch_up_from_the_wal(scenario):
    # The long election timeout keeps the leader in place on a busy machine.
    flags = ["--snapshot-count", "10", "--snapshot-catchup-entries", "5", "--election-timeout", "3000"]
    c = scenario.cluster(3, flags={"covey": flags})
    leader, follower = c.leader(), c.followers()[0]

    def write(count, size):
        for number in range(count):
            leader.put("k%d" % number, scenario.random.randbytes(size))

    def segments():
        return sorted(glob.glob(leader.data + "/member/wal/*.wal"))

    def leader_log():
        return leader.log()[earlier:]

    # While the store is small, a follower that lags on a busy machine gets a snapshot. Those are not counted.
    write(80, 1 << 20)
    c.same()
    earlier = len(leader.log())

    # A restarted follower needs no snapshot, although it has missed more than a segment.
    follower.stop()
    write(70, 1 << 20)
    writer = Writer(lambda: [leader])
    until("the log is shortened", lambda: len(writer.acknowledged) >= 100)
    expect(len(segments()) > 1, "the leader keeps the segment that the follower needs")
    follower.start("existing")
    until("the segment is released", lambda: len(segments()) == 1, 60)
    expect(FROM_WAL in leader.log() and SNAPSHOT not in leader_log(), "the follower is served from the WAL", leader.log())

    # A new member needs one snapshot, although the log in memory moves on during the transfer.
    learner = c.add(4, learner=True, via=leader)
    until("the transfer begins", lambda: "receiving database snapshot" in learner.log(), 60)
    learner.pause()
    write(100, 100)
    learner.resume()
    until("the snapshot is installed", lambda: "applied snapshot" in learner.log(), 60)
    c.promote(learner)
    writer.stop()
    c.same()
    expect(leader_log().count(SNAPSHOT) == 1, "one snapshot is enough", leader_log())
    expect("cannot read entries" not in leader.log(), "the WAL is readable while it is written")
    expect(learner.metric("covey_snapshot_receive_expected_bytes") == 0, "no snapshot is under way")
