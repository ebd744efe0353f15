"""Tests the server with third-party clients: aetcd (gRPC) and etcd3gw (the JSON gateway)."""

import asyncio
import threading

import aetcd
import etcd3gw
import pytest

from harness.checks import expect
from harness.server import Server

pytestmark = pytest.mark.background

async def aetcd_client(port):
    async with aetcd.Client(host="127.0.0.1", port=port) as c:
        await c.put(b"a", b"1")
        expect((await c.get(b"a")).value == b"1", "get")
        expect(await c.get(b"none") is None, "get of nothing")
        expect(await c.replace(b"a", b"1", b"2"), "replace")
        expect(not await c.replace(b"a", b"1", b"3"), "replace of another value")
        watch = await c.watch_prefix(b"w/")
        for i in range(5):
            await c.put(b"w/%d" % i, b"v%d" % i)
        await c.delete(b"w/0")
        seen = []
        async for event in watch:
            seen.append((str(event.kind), event.kv.key, event.kv.value))
            if len(seen) == 6:
                break
        expect(seen == [("PUT", b"w/%d" % i, b"v%d" % i) for i in range(5)] + [("DELETE", b"w/0", b"")], seen)
        lease = await c.lease(30)
        await c.put(b"l", b"1", lease=lease)
        await lease.refresh()
        expect(20 < await lease.remaining_ttl() <= 30, "remaining time")
        await lease.revoke()
        expect(await c.get(b"l") is None, "a key outlives its lease")
        async with c.lock(b"lock", ttl=10) as lock:
            expect(await lock.is_acquired(), "lock")
        done, _ = await c.transaction(
            compare=[c.transactions.value(b"a") == b"2", c.transactions.version(b"a") > 0],
            success=[c.transactions.put(b"t", b"1"), c.transactions.get(b"a")], failure=[])
        expect(done, "transaction")
        expect([kv.key async for kv in aiter_of(await c.get_prefix(b"w/"))] == [b"w/%d" % i for i in range(1, 5)], "prefix")
        status = await c.status()
        expect(status.version.startswith("3."), status.version)

async def aiter_of(result):
    for item in result:
        yield item


def gateway_client(port):
    c = etcd3gw.client(host="127.0.0.1", port=port)
    expect(c.status()["version"].startswith("3."), "status")
    expect(len(c.members()) == 1, "members")
    c.put("g1", "v")
    expect(c.get("g1") == [b"v"], "get")
    expect(c.create("g2", "x") and not c.create("g2", "y"), "create")
    expect(c.replace("g1", "v", "v2") and not c.replace("g1", "v", "v3"), "replace")
    lease = c.lease(ttl=30)
    c.put("g3", "v", lease=lease)
    expect(lease.keys() == [b"g3"] and 20 < lease.ttl() <= 30 and lease.refresh() == 30, "lease")
    expect(lease.revoke() and c.get("g3") == [], "a key outlives its lease")
    events, cancel = c.watch_prefix("gw/")
    # The watch is established once its first response has arrived, so it sees these writes.
    threading.Thread(target=lambda: [c.put("gw/%d" % i, "z") for i in range(3)]).start()
    expect([next(events)["kv"]["key"] for _ in range(3)] == [b"gw/%d" % i for i in range(3)], "watch")
    cancel()
    with c.lock("lock", ttl=10) as lock:
        expect(lock.is_acquired(), "lock")
    expect([meta["key"] for _, meta in c.get_prefix("g", sort_order="ascend")][:2] == [b"g1", b"g2"], "prefix")
    expect(c.delete_prefix("g") and c.get_prefix("g") == [], "delete")


@pytest.fixture
def port(env):
    """The server has an I/O thread for these connections."""
    return Server(env.server + " --io-threads 2", []).client


def test_aetcd(port):
    asyncio.run(aetcd_client(port))


def test_etcd3gw(port):
    gateway_client(port)
