"""Busy watch streams, read replicas, and compression between members (ADR 40)."""

import grpc

from harness.cluster import until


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
