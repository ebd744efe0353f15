"""Third-party clients use a managed cluster with its default certificates: aetcd (gRPC) and etcd3gw (the JSON gateway)."""

import asyncio
import queue
import threading

import aetcd
import etcd3gw
import grpc
import pytest

from harness.agents import Deployment
from harness.checks import expect


async def aetcd_client(host):
    async with aetcd.Client(host=host.address, port=host.ports["client"]) as c:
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


def gateway_client(host, files):
    c = etcd3gw.client(
        host=host.address, port=host.ports["client"], protocol="https", ca_cert=str(files / "ca.crt"), cert_cert=str(files / "client.crt"),
        cert_key=str(files / "client.key"))
    # Otherwise the environment's proxy and CA bundle take precedence.
    c.session.trust_env = False
    expect(c.status()["version"].startswith("3."), "status")
    expect(len(c.members()) == 3, "members")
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
    # The client parses each HTTP chunk by itself. If that fails, no event ever follows.
    large = queue.Queue()
    threading.Thread(target=lambda: large.put(next(events)), daemon=True).start()
    c.put("gw/large", "x" * 1_000_000)
    expect(len(large.get(timeout=120)["kv"]["value"]) == 1_000_000, "watch of a large value")
    cancel()
    with c.lock("lock", ttl=10) as lock:
        expect(lock.is_acquired(), "lock")
    expect([meta["key"] for _, meta in c.get_prefix("g", sort_order="ascend")][:2] == [b"g1", b"g2"], "prefix")
    expect(c.delete_prefix("g") and c.get_prefix("g") == [], "delete")


@pytest.fixture
def access(env, directory):
    """A member's host, and the directory that `covey certs issue` has written."""
    cluster = Deployment(env, directory).bootstrap()
    cluster.operator.covey("certs", "issue", "app")
    return cluster.n2, cluster.operator.directory / "app"


def test_aetcd(access, monkeypatch):
    host, files = access
    tls = grpc.ssl_channel_credentials(*((files / name).read_bytes() for name in ("ca.crt", "client.key", "client.crt")))
    # aetcd has no TLS settings.
    monkeypatch.setattr(
        aetcd.rpc, "insecure_channel", lambda target, options: grpc.aio.secure_channel(target, tls, [("grpc.enable_http_proxy", 0)]))
    asyncio.run(aetcd_client(host))


def test_etcd3gw(access):
    gateway_client(*access)
