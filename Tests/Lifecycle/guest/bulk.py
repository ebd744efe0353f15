"""Writes Kubernetes' recorded objects in bulk.

    bulk.py fill MEGABYTES      stores that many megabytes of pods
    bulk.py verify MEGABYTES    fails unless they are all there, unchanged, and the load has written meanwhile
    bulk.py load NODES          updates objects at the rates of that many nodes, forever
    bulk.py overflow            overwrites one key until the quota is exceeded
"""

import itertools
import random
import sys
import time
from pathlib import Path

import grpc

from connection import Connection
from drills.client import encode

CORPUS = Path(__file__).parents[2] / "Kubernetes/Data/corpus"
# Writes per node and second, as in `covey-bench kubernetes`.
RATES = {"leases": 1 / 10, "nodes": 1 / 250, "pods": 5 / 200, "events": 4 / 200}
OBJECTS = {kind: [path.read_bytes() for path in sorted(CORPUS.glob(kind + "-*.pb"))] for kind in RATES}
connection = Connection()


def batches(megabytes):
    """Yields the prefix and the pairs of each megabyte."""
    for batch in range(megabytes):
        prefix = b"/app/fill/%05d/" % batch
        yield prefix, {prefix + b"%02d" % number: prefix + pod for number, pod in zip(range(100), itertools.cycle(OBJECTS["pods"]))}


def fill(megabytes):
    for _, pairs in batches(megabytes):
        puts = [(2, encode((2, encode((1, key), (2, value))))) for key, value in pairs.items()]
        connection.call("/etcdserverpb.KV/Txn", *puts, timeout=60)


def verify(megabytes):
    start = connection.range(b"/app/load/leases/").header["revision"]
    for prefix, pairs in batches(megabytes):
        if {pair.get(1): pair.get(5) for pair in connection.range(prefix).messages(2)} != pairs:
            sys.exit(f"the keys under {prefix} have changed")
    if all(pair.get(3) <= start for pair in connection.range(b"/app/load/leases/").messages(2)):
        sys.exit("the load has stopped")


def load(nodes):
    while True:
        due = time.monotonic() + 1 / (nodes * sum(RATES.values()))
        [kind] = random.choices(list(RATES), RATES.values())
        key = f"/app/load/{kind}/{random.randrange(nodes)}".encode()
        try:
            connection.call("/etcdserverpb.KV/Put", (1, key), (2, random.choice(OBJECTS[kind])))
        except grpc.RpcError as error:
            print(error.code(), flush=True)
        time.sleep(max(0, due - time.monotonic()))


def overflow():
    for _ in range(2000):
        try:
            connection.call("/etcdserverpb.KV/Put", (1, b"/app/overflow"), (2, random.randbytes(1_000_000)), timeout=60)
        except grpc.RpcError as error:
            if "space exceeded" in error.details():
                return
            print(error.details(), file=sys.stderr)
    sys.exit("the quota was not exceeded")


{"fill": fill, "verify": verify, "load": load, "overflow": overflow}[sys.argv[1]](*map(int, sys.argv[2:]))
