"""Sends random requests to all ports of a three-member cluster, with and without authentication. Afterwards all members must be running
and agree on every key, user and role."""

import json
import subprocess

import grpc
import pytest

from harness.checks import expect
from harness.cluster import CLIENT_PORT, PEER_PORT, Cluster, until

pytestmark = [pytest.mark.serial, pytest.mark.thorough]


def peer_endpoint(node, path, body=None):
    """Queries an endpoint on the peer port, which needs no authentication."""
    return json.loads(node.http(path, PEER_PORT, json.dumps(body) if body else None)[1])


def expect_same_state(cluster):
    """Waits until all members have applied the same entries, and compares their hashes."""
    def common_state():
        states = [node.call("Auth/AuthStatus", seconds=30) for node in cluster]
        revisions = {(s.header.revision, s.authRevision, s.enabled) for s in states}
        return len(revisions) == 1 and states[0]
    state = until("all members have applied the same entries", common_state, seconds=60, every=0.2)
    revision = state.header.revision
    hashes = {node.name: peer_endpoint(node, "/members/hashkv", {"revision": revision}) for node in cluster}
    compared = {(h["hash"], h.get("compact_revision", 0)) for h in hashes.values()}
    expect(len(compared) == 1, "HashKV at revision %d is the same: %s" % (revision, hashes))
    return "revision %d, auth revision %d" % (revision, state.authRevision)


def enable_auth(cluster):
    """Enables authentication with root and an ordinary user. Returns their tokens."""
    node = cluster[1]
    for name, role in (("root", "root"), ("app", "keys")):
        node.call("Auth/UserAdd", name=name, password=name)
        node.call("Auth/RoleAdd", name=role)
        node.call("Auth/UserGrantRole", user=name, role=role)
    node.call("Auth/RoleGrantPermission", name="keys", perm={"permType": 2, "key": b"k", "range_end": b"l"})
    node.call("Auth/AuthEnable")
    return [node.call("Auth/Authenticate", name=name, password=name).token for name in ("root", "app", "app")]


def wait_for_generator(cluster, tokens, generator):
    """Returns the generator's output once it exits. Until then, disarms the alarms that it raises, which would block most writes."""
    metadata = [("token", token) for token in tokens[:1]]
    while True:
        try:
            return generator.communicate(timeout=0.2)[0]
        except subprocess.TimeoutExpired:
            pass
        try:
            for alarm in cluster[1].call("Maintenance/Alarm", metadata=metadata).alarms:
                cluster[1].call("Maintenance/Alarm", action=2, memberID=alarm.memberID, alarm=alarm.alarm, metadata=metadata)
        except grpc.RpcError:
            continue  # The member is busy, or root was deleted.


@pytest.mark.parametrize("with_tokens", [False, True], ids=["without_authentication", "with_authentication"])
def test_random_requests(env, options, with_tokens):
    seed = options.seed + with_tokens
    cluster = Cluster(env, seed, 3, flags={"all": ["--bcrypt-cost", "4", "--log-level", "error"]})
    cluster.start()
    tokens = enable_auth(cluster) if with_tokens else []
    members = peer_endpoint(cluster[1], "/members")
    command = [
        env.fuzzer, "--seed", str(seed), "--seconds", str(options.seconds or 2),
        "--members", ",".join("%s:%d" % (n.host, CLIENT_PORT) for n in cluster),
        "--peers", ",".join("%s:%d" % (n.host, PEER_PORT) for n in cluster),
        "--cluster", str(cluster[1].call("Maintenance/Status", metadata=[("token", t) for t in tokens[:1]]).header.cluster_id),
        "--ids", ",".join(str(m["id"]) for m in members)]
    if options.calls:
        command += ["--calls", str(options.calls)]
    for token in tokens:
        command += ["--token", token]
    generator = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    output = wait_for_generator(cluster, tokens, generator)
    for node in cluster:
        expect(node.running, "%s still runs; generator output: %s" % (node.name, output))
    expect(generator.returncode == 0, "every member could be reached: %s" % output)
    summary = expect_same_state(cluster)
    print("%s; %s" % (output.strip().split("\n")[-1], summary))
