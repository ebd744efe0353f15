"""Busy watch streams, read replicas, and compression between members (ADR 40)."""

import http.client
import json

import grpc
import pytest

from harness.cluster import CLIENT_PORT, until

pytestmark = pytest.mark.thorough

REFUSED = "rpc not supported for learner"


def watch(node, metadata=(), **fields):
    """Opens a watch on a connection with a small, fixed window, so that unread events stay in the server."""
    request, response = node.cluster.env.methods["/etcdserverpb.Watch/Watch"]
    channel = grpc.insecure_channel(node.client_url.removeprefix("http://"), [
        ("grpc.http2.bdp_probe", 0), ("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)])
    call = channel.stream_stream("/etcdserverpb.Watch/Watch", request.SerializeToString, response.FromString)
    responses = call(iter([request(create_request=fields)]), metadata=metadata, timeout=120)
    created = next(responses)
    assert created.created and not created.canceled
    return (event for message in responses for event in message.events)


def test_a_short_pause_does_not_make_a_watcher_lag(scenario):
    node = scenario.cluster(1)[1]
    events = watch(node, key=b"k", prev_kv=True)

    def pause_for(writes):
        revisions = [node.call("KV/Put", key=b"k", value=bytes(100_000)).header.revision for _ in range(writes)]
        slow = node.metric("etcd_debugging_mvcc_slow_watcher_total")
        assert [next(events).kv.mod_revision for _ in revisions] == revisions
        return slow

    assert pause_for(100) == 0
    assert pause_for(250) == 1, "the memory for a stream is bounded"
    until("the watcher is synced", lambda: node.metric("etcd_debugging_mvcc_slow_watcher_total") == 0)


def post(node, path, token="", **body):
    """The first line of the JSON gateway's response."""
    connection = http.client.HTTPConnection(node.host, CLIENT_PORT, timeout=30)
    try:
        connection.request("POST", "/v3/" + path, json.dumps(body), {"Authorization": token} if token else {})
        return connection.getresponse().readline().decode()
    finally:
        connection.close()


def voter_and_learner(scenario, *flags):
    c = scenario.cluster(1)
    c[1].put("k", "old")
    c.add(2, learner=True, flags=list(flags))
    until("the learner serves", lambda: c[2].get("k", serializable=True) == b"old")
    return c[1], c[2]


def test_the_gateway_of_a_learner_refuses_what_grpc_refuses(scenario):
    _, learner = voter_and_learner(scenario)
    assert REFUSED in post(learner, "kv/put", key="aw==")
    assert REFUSED in post(learner, "kv/range", key="aw==")
    assert REFUSED in post(learner, "watch", create_request={"key": "aw=="})
    assert "kvs" in post(learner, "kv/range", key="aw==", serializable=True)
    with pytest.raises(grpc.RpcError, match=REFUSED):
        watch(learner, key=b"k")


def test_a_read_replica_serves_reads_and_watches_but_no_writes(scenario):
    voter, replica = voter_and_learner(scenario, "--read-replica", "--io-threads=2")
    voter.call("Auth/UserAdd", name="root", password="secret")
    voter.call("Auth/UserGrantRole", user="root", role="root")
    voter.call("Auth/AuthEnable")
    token = replica.call("Auth/Authenticate", name="root", password="secret").token
    root = [("token", token)]
    with pytest.raises(grpc.RpcError, match="user name is empty"):
        replica.get("k")

    events = watch(replica, root, key=b"k")
    get, put = {"request_range": {"key": b"k"}}, {"request_put": {"key": b"k"}}
    for value in (b"%d" % number for number in range(30)):
        voter.put("k", value, metadata=root)
        assert replica.get("k", metadata=root) == value
        assert replica.call("KV/Txn", metadata=root, success=[get]).responses[0].response_range.kvs[0].value == value
        assert next(events).kv.value == value
    assert "kvs" in post(replica, "kv/range", token, key="aw==")
    assert "created" in post(replica, "watch", token, create_request={"key": "aw=="})

    assert REFUSED in post(replica, "kv/put", token, key="aw==")
    for method, fields in [
            ("KV/Put", {"key": b"k"}), ("Lease/LeaseGrant", {"TTL": 10}), ("KV/Txn", {"success": [get], "failure": [put]}),
            ("KV/Txn", {"success": [{"request_txn": {"success": [put]}}]})]:
        with pytest.raises(grpc.RpcError, match=REFUSED):
            replica.call(method, metadata=root, **fields)

    # Without the leader, the replica cannot know whether its data is current.
    events = watch(replica, root + [("hasleader", "true")], key=b"k")
    voter.pause()
    with pytest.raises(grpc.RpcError, match="no leader"):
        next(events)
    voter.kill()
    with pytest.raises(grpc.RpcError, match="DEADLINE_EXCEEDED|leader changed"):
        replica.get("k", metadata=root, seconds=0.5)
    assert replica.get("k", metadata=root, serializable=True) == b"29"


@pytest.mark.parametrize("kind, flags, is_compressed", [
    ("covey", [], True), ("covey", ["--peer-compression=false"], False), ("etcd35", [], False)])
def test_entries_are_compressed_only_if_both_members_agree(scenario, kind, flags, is_compressed):
    c = scenario.unstarted(2, kind=["covey", kind])
    c[1].start("new", list(c))
    c[2].start("new", list(c), flags=flags)
    c.ready()
    for node in c:
        until("both streams are open", lambda: node.log().count('"stream-reader-type"') >= (2 if node.kind == "covey" else 0))
    # One member sends appends, and the other one proposals.
    for writer, reader in [(c[1], c[2]), (c[2], c[1])]:
        value = writer.name.encode() * 50_000
        writer.put("k", value)
        assert reader.get("k") == value
    for node in c:
        saved = node.metric("covey_peer_compression_saved_bytes_total") or 0
        assert saved > 90_000 if is_compressed else saved == 0
