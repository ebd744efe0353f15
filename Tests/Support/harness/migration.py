"""Converts a member between etcd's data format and Covey's."""

import subprocess

from harness.checks import expect
from harness.cluster import until

IMPORT_FLAG = "--import-etcd-data"


def util(node, *args):
    done = subprocess.run([node.cluster.env.covey, "util", *args], capture_output=True, text=True, check=False)
    expect(done.returncode == 0, "util %s: %s%s" % (" ".join(args), done.stdout, done.stderr))
    return done.stderr


def convert_to(node, kind, flags=()):
    """Restarts the member as another implementation, converting its data in place."""
    node.stop()
    if kind != "covey":
        util(node, "export", node.data, "--in-place", *([] if not flags else ["--source-wal-dir", flags[1]]))
    node.kind = kind
    node.start("existing", flags=([IMPORT_FLAG] if kind == "covey" else []) + list(flags))
    until("%s is healthy as %s" % (node.name, kind), lambda: node.http("/health")[0] == 200)
    # A channel that a writer used while the member was down is still in its reconnect backoff.
    until("%s accepts calls" % node.name, node.responds)
