"""Compression in the store (ADR 38), and overload by large values (ADR 39)."""

import concurrent.futures
import json
import os
import pathlib
import urllib.request

import grpc
import pytest

from harness.cluster import CLIENT_PORT, error_text, until
from harness.storage import puts, revision, run, single, util

pytestmark = [pytest.mark.background, pytest.mark.thorough]

EVERYTHING = {"key": b"\0", "range_end": b"\0"}


def text(random, size):
    """Compresses to about a quarter."""
    return b"".join(b'{"name":"container","image":"%08x"},' % random.getrandbits(32) for _ in range(size // 40 + 1))[:size]


def fill(node, random, prefix):
    node.call("KV/Txn", message=puts(node, [(b"%s/%d" % (prefix, i), text(random, 50_000)) for i in range(25)]))
    # A physical compaction waits for the store.
    node.call("KV/Compact", revision=revision(node), physical=True)


def file_share(node):
    return os.path.getsize(node.data + "/member/store/data.mdb") / node.status().dbSizeInUse


def test_clients_see_the_original_bytes(scenario):
    covey, etcd = single(scenario), single(scenario, "etcd35")
    sizes = [0, 500, 990, 1010, 2000, 4050, 10_000, 55_000, 70_000, 400_000]
    values = [text(scenario.random, size) for size in sizes] + [scenario.random.randbytes(9000), b"\x07" * 5000]
    for node in (covey, etcd):
        node.call("Lease/LeaseGrant", ID=7, TTL=3600)
        for lease, ordered in ((0, values), (7, values[::-1])):
            node.call("KV/Txn", message=puts(node, [(b"k/%d" % i, value) for i, value in enumerate(ordered)], lease))
    size = until("the store has the values", lambda: covey.status().dbSizeInUse > 2 * sum(sizes) and covey.status().dbSizeInUse)
    covey.kill()
    assert run(covey).status().dbSizeInUse == size and file_share(covey) < 0.5

    def observe(node):
        by_value = {"sort_target": "VALUE", "sort_order": "DESCEND"}
        found = [list(node.call("KV/Range", **EVERYTHING, **options).kvs)
                 for options in ({}, {"revision": 2}, {"keys_only": True}, by_value, {"keys_only": True, **by_value})]
        request = node.type("Watch/Watch")(create_request={"start_revision": 3, "prev_kv": True, **EVERYTHING})
        found.append(next(list(response.events) for response in node.stream("Watch/Watch", iter([request]), seconds=30) if response.events))
        found.append(node.call("KV/Put", key=b"k/3", ignore_value=True, prev_kv=True).prev_kv)
        return found + [list(node.call("KV/DeleteRange", prev_kv=True, **EVERYTHING).prev_kvs), node.hash()]
    assert observe(covey) == observe(etcd)


def test_nothing_is_compressed_until_the_upgrade_is_finalized(scenario):
    cluster = scenario.unstarted(1, flags={"all": ["--snapshot-count", "1", "--snapshot-catchup-entries", "1"]})
    first = cluster[1]
    os.makedirs(first.data + "/member", mode=0o700)
    pathlib.Path(first.data, "member/covey.json").write_text('{"format":2}')
    fill(run(first), scenario.random, b"old")
    second = cluster.add(2)
    cluster.ready()
    for node in cluster:
        node.call("Maintenance/Defragment")
        assert json.loads(node.http("/covey/storage-format")[1]) == {"format": 2, "newest": 3} and file_share(node) >= 1

    urllib.request.urlopen("http://%s:%d/covey/storage-format" % (first.host, CLIENT_PORT), b'{"format":3}').close()
    fill(first, scenario.random, b"new")
    assert 0.5 < file_share(first) < 0.8, "new values are compressed without a restart"
    for node in cluster:
        node.call("Maintenance/Defragment")
    assert file_share(first) < 0.4 and file_share(second) >= 1
    first.put("after", "compaction")
    cluster.same()
    first.stop()
    util(scenario, "verify", first.data)


def test_tools_write_the_format_that_the_agent_asks_for(scenario):
    node = single(scenario)
    fill(node, scenario.random, b"key")
    node.stop()
    copied, restored, snapshot = (node.data + suffix for suffix in (".copied", ".restored", ".db"))
    util(scenario, "snapshot", "restore", node.data, "--data-dir", copied, "--data-format=2")
    util(scenario, "export", node.data, "--snapshot", snapshot)
    util(scenario, "snapshot", "restore", snapshot, "--data-dir", restored, "--data-format=2")
    util(scenario, "export", node.data, "--in-place")
    util(scenario, "import", node.data, "--in-place", "--data-format=2")
    for data in (copied, restored, node.data):
        assert json.loads(pathlib.Path(data, "member/covey.json").read_text()) == {"format": 2}
        assert os.path.getsize(data + "/member/store/data.mdb") > 25 * 50_000
        util(scenario, "verify", data)
    util(scenario, "import", "--data-format=3", "--help")
    util(scenario, "import", "--data-format=99", "--help", status=1)


@pytest.mark.parametrize("offset", [0, 12])
def test_damage_to_a_compressed_value_can_be_accepted(scenario, offset):
    node = single(scenario)
    node.put("damaged", text(scenario.random, 50_000))
    node.put("intact", "value")
    node.stop()
    file = pathlib.Path(node.data, "member/store/data.mdb")
    content = bytearray(file.read_bytes())
    content[content.index(b"\x28\xb5\x2f\xfd") + offset] ^= 1
    file.write_bytes(content)
    assert "key damaged" in util(scenario, "accept-damage", node.data, "--confirm")
    assert len(run(node).get("damaged")) == 50_000 and node.get("intact") == b"value"


def test_reported_size_is_that_of_etcd(scenario):
    """Values of this size leave a third of each uncompressed page empty."""
    nodes = single(scenario), single(scenario, "etcd35")
    for node in nodes:
        node.call("KV/Txn", message=puts(node, [(b"%03d" % i, text(scenario.random, 1400)) for i in range(1000)]))
        node.call("KV/Compact", revision=revision(node), physical=True)
        node.call("Maintenance/Defragment")
    assert nodes[0].status().dbSizeInUse == pytest.approx(nodes[1].status().dbSizeInUse, rel=0.1)


def try_put(node, key):
    try:
        node.call("KV/Put", key=key, value=bytes(1 << 20), seconds=60)
        return "ok"
    except grpc.RpcError as error:
        return error_text(error)


def test_slow_store_slows_writers_without_errors(scenario):
    node = run(single(scenario, start=False), failpoints="store.commit=delay:200@1+")
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        assert set(pool.map(lambda i: try_put(node, b"pod/%d" % i), range(120))) == {"ok"}


def test_small_writes_overtake_bulk_writes_that_wait_for_the_store(scenario):
    node = single(scenario)
    node.call("Lease/LeaseGrant", ID=7, TTL=3600)
    node.stop()
    run(node, failpoints="store.commit=delay:600000@1+")
    keys = [b"pod/%03d" % i for i in range(80)]
    with concurrent.futures.ThreadPoolExecutor(len(keys)) as pool:
        results = pool.map(lambda key: try_put(node, key), keys)
        until("the store has a backlog", lambda: node.metric("covey_store_waiting_bytes") >= 32 << 20)
        node.put("lease", "renewed")
        assert node.get("lease") == b"renewed"
        assert next(node.stream("Lease/LeaseKeepAlive", iter([node.type("Lease/LeaseKeepAlive")(ID=7)]), seconds=30)).TTL == 3600
        results = dict(zip(keys, results))
    assert set(results.values()) == {"ok", "UNKNOWN etcdserver: too many requests"}
    node.put("lease", "renewed again")
    written = [pair.key for pair in node.call("KV/Range", key=b"pod/", range_end=b"pod0", keys_only=True).kvs]
    assert written == [key for key in keys if results[key] == "ok"], "a refused write has no effect"
    node.kill()
