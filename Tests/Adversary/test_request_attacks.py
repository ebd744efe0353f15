"""Attacks with requests that could crash a member once accepted, or that would act for an unauthenticated client."""

import itertools

import grpc
import pytest

from harness.adversary import attack
from harness.checks import expect
from harness.cluster import error_text, until

pytestmark = [pytest.mark.background, pytest.mark.thorough]


def refused(call, *arguments, **fields):
    """Expects the call to fail, and returns its status code and message."""
    try:
        call(*arguments, **fields)
    except grpc.RpcError as error:
        return error_text(error)
    expect(False, "it is refused")


def raw(victim, method, body, seconds=10, metadata=()):
    """Sends `body` as the request message. Returns the length of the response, or the error."""
    call = victim.node.open().unary_unary(method, request_serializer=bytes, response_deserializer=bytes)
    try:
        return len(call(body, timeout=seconds, metadata=metadata))
    except grpc.RpcError as error:
        return error_text(error)


def authenticated(victim):
    """Enables authentication with the users root and u, who may write below u/. Returns their tokens."""
    for name, role in (("root", "root"), ("u", "r")):
        victim.call("Auth/UserAdd", name=name, password=name)
        victim.call("Auth/RoleAdd", name=role)
        victim.call("Auth/UserGrantRole", user=name, role=role)
    victim.call("Auth/RoleGrantPermission", name="r", perm={"permType": 2, "key": b"u/", "range_end": b"u0"})
    victim.call("Auth/AuthEnable")
    return [(("token", victim.call("Auth/Authenticate", name=name, password=name).token),) for name in ("root", "u")]


@attack(size=3)
def test_malformed_requests(victim):
    """Malformed requests are rejected, or are applied identically by every member."""
    taken = 0
    for service, methods in {
            "Auth": "RoleAdd UserGet RoleGet UserDelete UserGrantRole RoleRevokePermission UserList RoleList",
            "KV": "Put DeleteRange Txn Compact", "Lease": "LeaseGrant LeaseRevoke", "Maintenance": "Alarm"}.items():
        for method in methods.split():
            for body in (b"\xff", b"\x0a\xff", b"\x0a\x02\xc3\x28", b"\x0b\x0c", b"\xa2\x1f\x01a", victim.random.randbytes(9)):
                taken += isinstance(raw(victim, "/etcdserverpb.%s/%s" % (service, method), body), int)
    victim.call("KV/Range", key=b"a")
    return "%d were taken, with all three members alive" % taken


@attack()
def test_nested_transactions(victim):
    """The nesting depth of transactions is bounded, however many operations are allowed."""
    deep = b""
    while len(deep) < 200_000:
        for field in (b"\x22", b"\x12"):
            size, length = b"", len(deep)
            while length > 127:
                size, length = size + bytes([length % 128 + 128]), length // 128
            deep = field + size + bytes([length]) + deep
    response = raw(victim, "/etcdserverpb.KV/Txn", deep)
    expect("too many operations" in str(response), "it is refused: %s" % response)
    return "%d bytes" % len(deep)


NOBODY = ("user name is empty",)


@attack(refusals=NOBODY, flags=["--quota-backend-bytes", "1000000", "--bcrypt-cost", "4"])
def test_unauthenticated_clients(victim):
    """With authentication on, an unauthenticated client cannot renew a lease, raise an alarm or read cluster state."""
    root, user = authenticated(victim)
    lease = victim.call("Lease/LeaseGrant", TTL=2, metadata=root).ID
    victim.call("KV/Put", key=b"leased", value=b"1", lease=lease, metadata=root)
    big = refused(victim.call, "KV/Put", key=b"u/big", value=bytes(1_300_000))
    expect("user name is empty" in big, "a put that does not fit is refused for its sender first: %s" % big)
    big = refused(victim.call, "KV/Put", key=b"big", value=bytes(1_300_000), metadata=user)
    expect("permission denied" in big, "or for what he may write: %s" % big)
    expect(not victim.call("Maintenance/Alarm", metadata=root).alarms, "no alarm comes of it")
    for method in ("Cluster/MemberList", "Maintenance/Status", "Maintenance/Alarm", "Lease/LeaseLeases", "KV/Compact", "Auth/UserList"):
        expect("user name is empty" in refused(victim.call, method), method + " wants to know who asks")

    calls = itertools.cycle([(method, fields, metadata) for metadata in ((), user) for method, fields in (
        ("/v3lockpb.Lock/Lock", {"name": b"l", "lease": lease}),
        ("/v3electionpb.Election/Campaign", {"name": b"e", "lease": lease}),
        ("/v3electionpb.Election/Proclaim", {"leader": {"key": b"leased", "rev": 1, "lease": lease}}),
        ("/v3electionpb.Election/Resign", {"leader": {"key": b"leased", "rev": 1, "lease": lease}}))])

    def over():
        method, fields, metadata = next(calls)
        try:
            victim.call(method, metadata=metadata, **fields)
        except grpc.RpcError:
            pass
        return not victim.call("KV/Range", key=b"leased", metadata=root).count
    until("a lease ends though others name it", over)
    victim.call("Auth/AuthDisable", metadata=root)


@attack(refusals=NOBODY, flags=["--bcrypt-cost", "12"])
def test_password_guessing(victim):
    """Password guessing does not delay valid logins, and uses no CPU time after the attacker has disconnected."""
    root, _ = authenticated(victim)
    guess = victim.node.type("Auth/Authenticate")(name="root", password="wrong").SerializeToString()
    with victim.http2() as attacker:
        for _ in range(500):
            stream = attacker.open("/etcdserverpb.Auth/Authenticate")
            attacker.send(attacker.DATA, attacker.END_STREAM, stream, attacker.message(guess))
        token = victim.call("Auth/Authenticate", name="u", password="u", seconds=60).token
        attacker.socket.setblocking(False)
        responded = 0
        try:
            while True:
                responded += attacker.read()[0] == attacker.HEADERS
        except BlockingIOError:
            pass
    expect(token and responded < 100, "a valid login is served long before the last of 500 guesses: after %d" % responded)
    before = victim.cpu_time()
    victim.call("Auth/Authenticate", name="u", password="u", seconds=60)
    victim.call("Auth/AuthDisable", metadata=root)
    return "served after %d of 500 guesses, the next one for %.1f s of CPU time" % (responded, victim.cpu_time() - before)


@attack(refusals=NOBODY, flags=["--bcrypt-cost", "4"])
def test_watches_end_with_their_permission(victim):
    """A watch is canceled when its permission is revoked, when its user is deleted, and when authentication is enabled."""
    def watch(key, metadata=()):
        create = victim.node.type("Watch/Watch")(create_request={"key": key})
        stream = victim.stream("Watch/Watch", iter([create]), metadata=metadata, seconds=30)
        expect(next(stream).created, "it begins")
        return stream

    def end(stream, text):
        response = next(stream)
        expect(response.canceled and text in response.cancel_reason, "it is cancelled for %s: %s" % (text, response))
    everybody = watch(b"u/1")
    root, user = authenticated(victim)
    end(everybody, "user name is empty")
    his, others = watch(b"u/1", user), watch(b"u/1", root)
    # A lock still passes to the next waiter, although watches now need a permission.
    first = victim.call("/v3lockpb.Lock/Lock", name=b"u/l", metadata=user)
    waiting = victim.node.open().unary_unary(
        "/v3lockpb.Lock/Lock", request_serializer=bytes, response_deserializer=bytes).future(
            b"\x0a\x03u/l", timeout=30, metadata=user)
    until("two stand in the queue", lambda: victim.call("KV/Range", key=b"u/l/", range_end=b"u/l0", metadata=user).count == 2)
    victim.call("/v3lockpb.Lock/Unlock", key=first.key, metadata=user)
    expect(waiting.result(), "the second has it")
    victim.call("Auth/RoleRevokePermission", role="r", key=b"u/", range_end=b"u0", metadata=root)
    end(his, "permission denied")
    victim.call("KV/Put", key=b"u/1", value=b"1", metadata=root)
    expect(next(others).events[0].kv.value == b"1", "who may, goes on")
    victim.call("Auth/RoleGrantPermission", name="r", perm={"permType": 2, "key": b"u/", "range_end": b"u0"}, metadata=root)
    his = watch(b"u/1", user)
    victim.call("Auth/UserDelete", name="u", metadata=root)
    end(his, "permission denied")
    victim.call("Auth/AuthDisable", metadata=root)
