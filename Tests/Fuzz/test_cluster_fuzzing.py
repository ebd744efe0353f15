#!/usr/bin/env python3
"""Sends random requests to all ports of a three-member cluster, with and without authentication. Afterwards all members must be running
and agree on every key, user and role."""

import argparse
import json
import os
import random
import subprocess
import sys
import types

import grpc

HERE = os.path.dirname(os.path.abspath(__file__))
ROOT = os.path.join(HERE, "..", "..")
sys.path.insert(0, os.path.join(HERE, "..", "BlackBox"))
from cluster import CLIENT_PORT, PEER_PORT, Cluster, Failure, Programs, expect, unblocked, until  # noqa: E402


def page(node, path, body=None):
    """Queries an endpoint on the peer port, which needs no authentication."""
    return json.loads(node.http(path, PEER_PORT, json.dumps(body) if body else None)[1])


def alike(cluster):
    """Waits until all members have applied the same entries, and compares their hashes."""
    def look():
        states = [node.call("Auth/AuthStatus", seconds=30) for node in cluster]
        revisions = {(s.header.revision, s.authRevision, s.enabled) for s in states}
        return len(revisions) == 1 and states[0]
    state = until("all members have applied the same", look, seconds=60, every=0.2)
    revision = state.header.revision
    hashes = {node.name: page(node, "/members/hashkv", {"revision": revision}) for node in cluster}
    compared = {(h["hash"], h.get("compact_revision", 0)) for h in hashes.values()}
    expect(len(compared) == 1, "HashKV at revision %d is the same: %s" % (revision, hashes))
    return "revision %d, auth revision %d" % (revision, state.authRevision)


def log_in(cluster):
    """Enables authentication with root and an ordinary user. Returns their tokens."""
    node = cluster[1]
    for name, role in (("root", "root"), ("app", "keys")):
        node.call("Auth/UserAdd", name=name, password=name)
        node.call("Auth/RoleAdd", name=role)
        node.call("Auth/UserGrantRole", user=name, role=role)
    node.call("Auth/RoleGrantPermission", name="keys", perm={"permType": 2, "key": b"k", "range_end": b"l"})
    node.call("Auth/AuthEnable")
    return [node.call("Auth/Authenticate", name=name, password=name).token for name in ("root", "app", "app")]


def calmed(cluster, tokens, generator):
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


def round_of(programs, arguments, seed, with_tokens):
    cluster = Cluster(programs, seed, 3, flags={"all": ["--bcrypt-cost", "4", "--log-level", "error"]})
    try:
        cluster.start()
        tokens = log_in(cluster) if with_tokens else []
        members = page(cluster[1], "/members")
        command = [
            arguments.generator, "--seed", str(seed), "--seconds", str(arguments.seconds),
            "--members", ",".join("%s:%d" % (n.host, CLIENT_PORT) for n in cluster),
            "--peers", ",".join("%s:%d" % (n.host, PEER_PORT) for n in cluster),
            "--cluster", str(cluster[1].call("Maintenance/Status", metadata=[("token", t) for t in tokens[:1]]).header.cluster_id),
            "--ids", ",".join(str(m["id"]) for m in members)]
        if arguments.calls:
            command += ["--calls", str(arguments.calls)]
        for token in tokens:
            command += ["--token", token]
        generator = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        said = calmed(cluster, tokens, generator)
        for node in cluster:
            expect(node.running, "%s still runs; the generator said: %s" % (node.name, said))
        expect(generator.returncode == 0, "every member could be reached: %s" % said)
        print("%s authentication: %s; %s" % ("with" if with_tokens else "without", said.strip().split("\n")[-1], alike(cluster)), flush=True)
        return True
    except Failure as failure:
        print("FAILED, seed %d, %s authentication: %s\n%s" % (seed, "with" if with_tokens else "without", failure, cluster.logs(30)), flush=True)
        return False
    finally:
        cluster.end()


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--covey", default=os.path.join(ROOT, ".build/release/covey") + " server")
    parser.add_argument("--generator", default=os.path.join(ROOT, ".build/release/covey-fuzz"))
    parser.add_argument("--seconds", type=int, default=60, help="of each of the two rounds")
    parser.add_argument("--calls", type=int, default=0, help="at most, in each round")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 31))
    arguments = parser.parse_args()
    unblocked()
    programs = Programs(types.SimpleNamespace(
        covey=arguments.covey, etcd35="", etcd34="", subject="covey", seconds=0, members=None, tls=None, quota=None,
        protos=os.path.join(ROOT, "Sources/Base/Protobuf/Protos")))
    print("seed %d" % arguments.seed, flush=True)
    held = [round_of(programs, arguments, arguments.seed + extra, bool(extra)) for extra in (0, 1)]
    sys.stdout.flush()
    # Threads of abandoned calls must not hold the process.
    os._exit(0 if all(held) else 1)


if __name__ == "__main__":
    main()
