"""Helpers for clusters that have both Covey and etcd members."""

import collections

import grpc

from harness.cluster import error_text

# Makes Covey truncate its log early, so that a member that was down needs a snapshot. etcd 3.4 and 3.5 always keep 5000 entries after a
# snapshot.
SHORT_LOG = {"covey": ["--snapshot-count", "100", "--snapshot-catchup-entries", "10"], "etcd35": ["--snapshot-count", "100"],
        "etcd34": ["--snapshot-count", "100"]}
ETCD_RETAINED_ENTRIES = 5000


def put_many(node, count, prefix="bulk", keys=200, size=20):
    """Sends `count` puts on one connection, with up to 50 in flight."""
    method = "/etcdserverpb.KV/Put"
    request, response = node.cluster.env.methods[method]
    call = node.open().unary_unary(method, request_serializer=request.SerializeToString, response_deserializer=response.FromString)
    in_flight = collections.deque()
    for number in range(count):
        in_flight.append(call.future(request(key=b"%s/%d" % (prefix.encode(), number % keys), value=b"%0*d" % (size, number)), timeout=30))
        if len(in_flight) >= 50:
            in_flight.popleft().result()
    for future in in_flight:
        future.result()


def snapshots_received(node):
    """Counts the snapshots that the node has applied, from a log message that Covey and etcd share."""
    return node.log().count('"msg":"applied snapshot"')


def try_remove(via, member):
    try:
        via.call("Cluster/MemberRemove", ID=member)
        return True
    except grpc.RpcError as error:
        if "member not found" in error_text(error):
            return True
        return False
