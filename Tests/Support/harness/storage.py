"""Helpers for tests of a single member and its store."""

import subprocess

from harness.checks import expect
from harness.cluster import until

FLAGS = ["--max-txn-ops", "5000", "--heartbeat-interval", "20", "--election-timeout", "200"]


def single(scenario, kind="covey", flags=(), start=True):
    compatibility = ["--compatibility-version", "3.5"] if kind == "covey" else []
    cluster = scenario.unstarted(1, kind=kind, flags={"all": FLAGS + compatibility + list(flags)})
    return run(cluster[1]) if start else cluster[1]


def run(node, failpoints=None):
    """Starts a single member and waits until it serves."""
    node.close()
    node.start("new", [node], failpoints=failpoints)

    def serves():
        expect(node.running, "%s did not start: %s" % (node.kind, node.log()[-600:]))
        return revision(node)
    until("%s serves" % node.kind, serves)
    return node


def util(scenario, *arguments, status=0):
    done = subprocess.run([scenario.env.covey, "util", *arguments], capture_output=True, text=True)
    expect(done.returncode == status, "util %s: exit %d: %s" % (" ".join(arguments), done.returncode, done.stderr[-600:]))
    return done.stdout + done.stderr


def revision(node):
    return node.call("KV/Range", key=b"none").header.revision


def puts(node, pairs, lease=0):
    txn = node.type("KV/Txn")()
    for key, value in pairs:
        put = txn.success.add().request_put
        put.key, put.value, put.lease = key, value, lease
    return txn
