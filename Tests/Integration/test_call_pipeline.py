"""Cancellation, deadlines, credentials and `hasleader` work alike over gRPC, JSON and WebSockets (docs/adr/0045-one-call-pipeline.md)."""

import base64
import http.client
import json
import queue
import socket
import subprocess
import threading

import grpc
import pytest

from harness import cleanup
from harness.checks import expect
from harness.cluster import CLIENT_PORT, error_text, until
from harness.http2 import HTTP2
from harness.websocket import TEXT, WebSocket

LOCK, CAMPAIGN = "/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"
PATHS = {LOCK: "/v3/lock/lock", CAMPAIGN: "/v3/election/campaign"}
HAS_LEADER = {"Grpc-Metadata-Hasleader": "true"}
NO_LEADER = "etcdserver: no leader"
# Keeps a paused leader in place.
PATIENT = {"all": ["--election-timeout", "10000", "--heartbeat-interval", "100"]}

each_method = pytest.mark.parametrize("method", [LOCK, CAMPAIGN], ids=["lock", "campaign"])


def b64(text):
    return base64.b64encode(text.encode()).decode()


def new_lease(node):
    return node.call("Lease/LeaseGrant", TTL=3600).ID


def start_call(node, method, lease, **options):
    """Returns the future of a Lock or Campaign."""
    request, response = node.cluster.env.methods[method]
    call = node.open().unary_unary(method, request_serializer=request.SerializeToString, response_deserializer=response.FromString)
    return call.future(request(name=b"name", lease=lease), **options)


def queued(node):
    """The leases whose keys wait under the name, oldest first."""
    return [pair.lease for pair in node.call("KV/Range", key=b"name/", range_end=b"name0", sort_target=2, sort_order=1).kvs]


def post(node, path, body, headers=()):
    """Sends a request, and returns its connection."""
    connection = http.client.HTTPConnection(node.host, CLIENT_PORT, timeout=120)
    cleanup.defer(connection.close)
    connection.request("POST", path, json.dumps(body), dict(headers))
    return connection


def expect_failure(future, code):
    expect(future.exception() is not None and future.code() == code, "the call ended with %s" % future.code())


def calls_started(node, method):
    line = 'grpc_server_started_total{grpc_method="%s",' % method.rsplit("/", 1)[1]
    return sum(float(row.split()[-1]) for row in node.http("/metrics")[1].splitlines() if row.startswith(line))


# Locks and elections


@each_method
def test_a_cancelled_call_does_not_release_the_lock_of_its_retry(scenario, method):
    c = scenario.cluster(3, flags=PATIENT)
    leader, (first, second) = c.leader(), c.followers()
    holder, other = new_lease(first), new_lease(first)
    leader.pause()
    cancelled = start_call(first, method, holder)
    until("the call has arrived", lambda: calls_started(first, method) == 1)
    cancelled.cancel()
    retries = [start_call(node, method, holder) for node in (first, second)]
    until("the retries have arrived", lambda: calls_started(first, method) == 2 and calls_started(second, method) == 1)
    leader.resume()
    for retry in retries:
        retry.result()

    contender = start_call(first, method, other)
    until("the other client has queued", lambda: other in queued(first))
    expect(queued(first) == [holder, other] and not contender.done(), "two clients hold the lock")


@each_method
def test_a_waiting_retry_outlives_the_cancellation_of_its_first_call(scenario, method):
    c = scenario.cluster(2)
    holder, waiter = new_lease(c[1]), new_lease(c[1])
    c[1].call(method, name=b"name", lease=holder)
    first = start_call(c[1], method, waiter)
    until("the first call has queued", lambda: queued(c[1]) == [holder, waiter])
    applied = c[2].put("barrier", "") and c[2].status().raftAppliedIndex
    retry = start_call(c[2], method, waiter)
    until("the retry has found the key", lambda: c[2].status().raftAppliedIndex > applied)
    first.cancel()
    c[1].call("Lease/LeaseRevoke", ID=holder)
    retry.result()
    # A withdrawal of the first call would precede this write.
    c[1].put("barrier", "")
    expect(queued(c[1]) == [waiter], "the retry holds the lock")


def leave_by_grpc_cancellation(node, method, lease):
    return start_call(node, method, lease).cancel


def leave_by_grpc_deadline(node, method, lease):
    future = start_call(node, method, lease, timeout=2)
    return lambda: expect_failure(future, grpc.StatusCode.DEADLINE_EXCEEDED)


def leave_by_json_disconnect(node, method, lease):
    return post(node, PATHS[method], {"name": b64("name"), "lease": lease}).close


def leave_by_json_deadline(node, method, lease):
    connection = post(node, PATHS[method], {"name": b64("name"), "lease": lease}, {"Grpc-Timeout": "2S"})
    return lambda: expect(connection.getresponse().status == 504, "the call has timed out")


def leave_by_websocket_close(node, method, lease):
    socket = WebSocket(CLIENT_PORT, PATHS[method], host=node.host)
    socket.send(TEXT, json.dumps({"name": b64("name"), "lease": lease}))
    return socket.close


@each_method
@pytest.mark.parametrize("begin", [
    leave_by_grpc_cancellation, leave_by_grpc_deadline, leave_by_json_disconnect, leave_by_json_deadline, leave_by_websocket_close])
def test_a_waiter_that_gives_up_leaves_the_queue(scenario, method, begin):
    node = scenario.cluster(1)[1]
    holder, waiter = new_lease(node), new_lease(node)
    revision = node.call(method, name=b"name", lease=holder).header.revision
    leave = begin(node, method, waiter)
    until("the waiter has queued", lambda: node.status().header.revision > revision)
    leave()
    until("the waiter has left", lambda: queued(node) == [holder])


def test_a_contended_lock_has_the_revision_of_the_last_holders_writes(scenario):
    node = scenario.cluster(1)[1]
    held = node.call(LOCK, name=b"name", lease=new_lease(node))
    waiter = start_call(node, LOCK, new_lease(node))
    until("the waiter has queued", lambda: len(queued(node)) == 2)
    node.put("guarded", "1")
    released = node.call("/v3lockpb.Lock/Unlock", key=held.key).header.revision
    expect(waiter.result().header.revision == released, "the lock has revision %d" % waiter.result().header.revision)


@each_method
def test_a_waiter_whose_lease_ends_gets_an_error(scenario, method):
    node = scenario.cluster(1)[1]
    holder, lease = new_lease(node), new_lease(node)
    node.call(method, name=b"name", lease=holder)
    waiter = start_call(node, method, lease)
    until("the waiter has queued", lambda: queued(node) == [holder, lease])
    node.call("Lease/LeaseRevoke", ID=lease)
    expect(waiter.exception() and error_text(waiter) == "UNKNOWN mutex: session is expired", "the waiter did not fail")


# hasleader


def test_calls_that_require_a_leader_end_without_one(scenario):
    c = scenario.cluster(2)
    node, watch = c[1], {"create_request": {"key": b64("key")}}
    holder, lease = new_lease(node), new_lease(node)
    node.call(LOCK, name=b"name", lease=holder)
    waiter = start_call(node, LOCK, lease, metadata=[("hasleader", "true")])
    until("the waiter has queued", lambda: queued(node) == [holder, lease])
    over_json = post(node, "/v3/watch", watch, HAS_LEADER).getresponse()
    expect(json.loads(over_json.readline())["result"]["created"], "the watch over JSON exists")
    socket = WebSocket(CLIENT_PORT, "/v3/watch", "Grpc-Metadata-Hasleader: true", host=node.host)
    socket.send(TEXT, json.dumps(watch))
    expect(socket.expect_json()["result"]["created"], "the watch over a WebSocket exists")

    c[2].pause()
    expect(NO_LEADER in over_json.read().decode(), "the watch over JSON has ended")
    expect(NO_LEADER in json.dumps(socket.expect_json()), "the watch over a WebSocket has ended")
    expect(waiter.exception() and waiter.details() == NO_LEADER, "the lock has ended")

    for path, body in (("/v3/watch", watch), ("/v3/kv/range", {"key": b64("key"), "serializable": True})):
        response = post(node, path, body, HAS_LEADER).getresponse()
        expect(response.status == 503 and NO_LEADER in response.read().decode(), "%s is not refused" % path)
    never = threading.Event()
    cleanup.defer(never.set)
    silent = node.stream("Watch/Watch", iter(never.wait, True), metadata=[("hasleader", "true")], seconds=60)
    expect(silent.details() == NO_LEADER, "a stream without a message got %s" % silent.details())

    c[2].resume()
    until("the waiter has left", lambda: queued(node) == [holder])


def test_a_watch_that_requires_a_leader_is_accepted_during_a_fast_failover(scenario):
    c = scenario.cluster(2, flags=PATIENT)
    follower = c.followers()[0]
    c.leader().kill()
    until("the follower has noticed", lambda: not follower.status().leader)
    response = post(follower, "/v3/watch", {"create_request": {"key": b64("key")}}, HAS_LEADER).getresponse()
    expect(response.status == 200, "the watch was refused: %s" % response.readline())


# Credentials


def change_password(node, root):
    node.call("Auth/UserChangePassword", name="user", password="another", metadata=root)


def reuse_name(node, root):
    node.call("Auth/UserDelete", name="user", metadata=root)
    node.call("Auth/UserAdd", name="user", password="secret", metadata=root)
    node.call("Auth/UserGrantRole", user="user", role="root", metadata=root)


@pytest.mark.parametrize("change", [change_password, reuse_name])
def test_an_open_stream_loses_access_with_its_password(scenario, change):
    node = scenario.cluster(1, flags={"all": ["--bcrypt-cost=4"]})[1]
    for name in ("root", "user"):
        node.call("Auth/UserAdd", name=name, password="secret")
        node.call("Auth/UserGrantRole", user=name, role="root")
    node.call("Auth/AuthEnable")
    root, user = ([("token", node.call("Auth/Authenticate", name=name, password="secret").token)] for name in ("root", "user"))
    requests, create = queue.Queue(), node.type("Watch/Watch")(create_request=dict(key=b"key", start_revision=1))
    cleanup.defer(requests.put, None)
    responses = node.stream("Watch/Watch", iter(requests.get, None), metadata=user, seconds=60)
    requests.put(create)
    expect(not next(responses).canceled, "the first watch is accepted")

    change(node, root)
    node.put("key", "secret", metadata=root)
    expect(next(responses).canceled, "the first watch has ended")
    requests.put(create)
    expect(next(responses).canceled, "a new watch is refused")


def start_behind_a_login(c):
    """Returns a follower that has missed a password change and a login, and the new token. The other members are paused."""
    leader, follower = c.leader(), c.followers()[0]
    leader.call("Auth/UserAdd", name="root", password="first")
    leader.call("Auth/UserGrantRole", user="root", role="root")
    follower.call("Auth/AuthEnable")
    follower.stop()
    token = leader.call("Auth/Authenticate", name="root", password="first").token
    leader.call("Auth/UserChangePassword", name="root", password="second", metadata=[("token", token)])
    token = leader.call("Auth/Authenticate", name="root", password="second").token
    for node in c.running:
        node.pause()
    follower.start("existing")
    follower.refused("INVALID_ARGUMENT etcdserver: user name is empty", "KV/Range", key=b"key", serializable=True)
    return follower, token


def test_a_long_json_request_waits_for_its_token(scenario):
    c = scenario.cluster(3, flags={"all": PATIENT["all"] + ["--bcrypt-cost=4"]})
    follower, token = start_behind_a_login(c)
    connection = post(follower, "/v3/kv/put", {"key": b64("key"), "value": b64("x" * 100_000)}, {"Authorization": token})
    for node in c:
        node.resume()
    expect(connection.getresponse().status == 200, "the token was refused")


def test_a_stream_waits_for_the_password_of_its_jwt(scenario, tmp_path):
    (tmp_path / "key").write_text("the signing key")
    jwt = "--auth-token=jwt,sign-method=HS256,priv-key=%s/key" % tmp_path
    c = scenario.cluster(3, flags={"all": PATIENT["all"] + ["--bcrypt-cost=4", jwt]})
    follower, token = start_behind_a_login(c)
    requests, metadata = queue.Queue(), [("token", token)]
    cleanup.defer(requests.put, None)
    requests.put(follower.type("Watch/Watch")(create_request=dict(key=b"key", start_revision=1)))
    responses = follower.stream("Watch/Watch", iter(requests.get, None), metadata=metadata, seconds=120)
    until("the stream has arrived", lambda: calls_started(follower, "/Watch") == 1)
    for node in c:
        node.resume()
    until("the key is written", lambda: follower.put("key", "1", metadata=metadata))
    for response in (next(responses), next(responses)):
        expect(not response.canceled, "the watch was cancelled: " + response.cancel_reason)


def test_a_name_that_would_crash_etcd_3_7_does_not_reach_the_log(scenario):
    node = scenario.cluster(1)[1]
    for method in ("RoleGet", "UserGet", "UserDelete", "UserAdd"):
        expect_failure(node.open().unary_unary("/etcdserverpb.Auth/" + method).future(b"\x0a\x04caf\xe9"), grpc.StatusCode.INTERNAL)


# covey ctl


def start_ctl(c, *arguments):
    command = [c.env.covey, "ctl", "--endpoints", ",".join("%s:%d" % (node.host, CLIENT_PORT) for node in c), *arguments]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
    cleanup.defer(lambda: (process.kill(), process.communicate()))
    return process


@pytest.mark.parametrize("command", [["lock", "name"], ["elect", "name", "value"]], ids=["lock", "elect"])
def test_ctl_keeps_its_place_when_a_restart_voids_its_token(scenario, command):
    c = scenario.cluster(1, flags={"all": ["--bcrypt-cost=4"]})
    node = c[1]
    node.call("Auth/UserAdd", name="root", password="secret")
    node.call("Auth/UserGrantRole", user="root", role="root")
    node.call("Auth/AuthEnable")
    holder = start_ctl(c, "--user=root:secret", *command)
    holder.stdout.readline()
    waiter = start_ctl(c, "--user=root:secret", *command)
    until("the waiter watches the holder", lambda: node.metric("etcd_debugging_mvcc_watcher_total") == 1)
    node.stop()
    node.start("existing")
    until("the waiter watches again", lambda: node.metric("etcd_debugging_mvcc_watcher_total") == 1)
    until("both leases were renewed", lambda: node.metric("etcd_debugging_lease_renewed_total") >= 2)
    expect(holder.poll() is None and waiter.poll() is None, "a command has ended")
    holder.terminate()
    expect(waiter.stdout.readline().startswith("name/"), "the waiter did not take over")


@pytest.mark.serial
def test_ctl_renews_and_logs_in_past_members_that_hang(scenario, tmp_path):
    """Waiting for each hung member in turn would take longer than the lease lives."""
    (tmp_path / "key").write_text("the signing key")
    jwt = "--auth-token=jwt,sign-method=HS256,ttl=2s,priv-key=%s/key" % tmp_path
    c = scenario.cluster(5, flags={"all": ["--bcrypt-cost=4", "--election-timeout=3000", jwt]})
    leader, followers = c.leader(), c.followers()
    leader.call("Auth/UserAdd", name="root", password="secret")
    leader.call("Auth/UserGrantRole", user="root", role="root")
    leader.call("Auth/AuthEnable")
    holder = start_ctl(c, "--user=root:secret", "lock", "name")
    holder.stdout.readline()
    until("the holder has used several members", lambda: leader.metric("etcd_debugging_lease_renewed_total") >= 2)
    for node in followers[:2]:
        node.pause()
    until("the lease was renewed often", lambda: holder.poll() or leader.metric("etcd_debugging_lease_renewed_total") >= 7, 60)
    expect(holder.poll() is None and not leader.metric("etcd_debugging_server_lease_expired_total"), "the lock was lost")


def give_up_json_put(node, key):
    """Returns once the client has stopped sending, and has waited in vain for longer than a member would honor."""
    body = json.dumps({"key": b64(key), "value": b64("abandoned")}).encode()
    with socket.create_connection((node.host, CLIENT_PORT), timeout=1.5) as connection:
        connection.sendall(b"POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        with pytest.raises(TimeoutError):
            connection.recv(1)


def test_a_write_that_its_client_gave_up_is_not_proposed_later(scenario):
    """It could undo a write that the client has made since, through another member."""
    c = scenario.cluster(2)
    node, lease = c[1], new_lease(c[1])
    held = node.call(LOCK, name=b"held", lease=lease).key
    revision = node.put("kept", "1").header.revision
    c[2].pause()
    until("the member has no leader", lambda: node.status().leader == 0)
    for method, fields in (
        ("KV/Put", dict(key=b"grpc")), ("KV/DeleteRange", dict(key=b"kept")), ("/v3lockpb.Lock/Unlock", dict(key=held)),
        (LOCK, dict(name=b"other", lease=lease)), ("Auth/RoleAdd", dict(name="role")),
        ("KV/Compact", dict(revision=revision, physical=True)),
    ):
        with pytest.raises(grpc.RpcError):
            node.call(method, seconds=0.2, **fields)
    give_up_json_put(node, "json")
    # The member has now seen all cancellations.
    node.status()
    c[2].resume()
    c.ready()
    assert node.put("later", "1").header.revision == revision + 1 and not node.call("Auth/RoleList").roles
    node.call("KV/Range", key=b"kept", revision=1)


def test_a_write_that_was_given_up_at_a_member_that_started_without_a_quorum_is_dropped(scenario):
    c = scenario.cluster(2)
    node, revision = c[1], c[1].put("earlier", "1").header.revision
    node.kill()
    c[2].pause()
    node.start()
    until("the member accepts clients", node.status)
    give_up_json_put(node, "json")
    node.status()
    c[2].resume()
    c.ready()
    assert node.put("later", "1").header.revision == revision + 1


def test_a_change_of_membership_that_its_client_gave_up_is_not_proposed_later(scenario):
    c = scenario.cluster(2)
    node, member = c[1], c[2].status().header.member_id
    c[2].pause()
    until("the member has no leader", lambda: node.status().leader == 0)
    with pytest.raises(grpc.RpcError):
        node.call("Cluster/MemberUpdate", seconds=0.2, ID=member, peerURLs=[c[2].peer_url, "http://127.0.0.1:1"])
    # The member has now seen the cancellation.
    node.status()
    c[2].resume()
    c.ready()
    node.put("later", "1")
    assert all(len(member.peerURLs) == 1 for member in node.call("Cluster/MemberList").members)


def test_a_request_that_was_given_up_before_its_connection_was_accepted_is_dropped(scenario):
    node = scenario.cluster(1)[1]
    node.pause()
    give_up_json_put(node, "json")
    node.resume()
    assert node.http("/health")[0] == 200
    assert node.put("later", "1").header.revision == 2


@pytest.mark.parametrize("size", [1, 3])
@each_method
def test_a_member_that_stops_takes_its_waiting_calls_out_of_the_queue(scenario, method, size):
    c = scenario.cluster(size)
    node = c[1]
    holder, waiter = new_lease(node), new_lease(node)
    start_call(node, method, holder).result()
    waiting = start_call(node, method, waiter)
    until("the call waits", lambda: node.metric("etcd_debugging_mvcc_watcher_total") == 2)
    node.stop()
    assert waiting.exception() is not None
    node.start()
    c.ready()
    assert queued(node) == [holder]


def test_cancelling_a_large_json_response_spares_the_other_calls_on_its_connection(scenario):
    node = scenario.cluster(1)[1]
    for number in range(8):
        node.put("large/%d" % number, "x" * 1_000_000)

    def request(connection, stream, **fields):
        head = [(":method", "POST"), (":scheme", "http"), (":path", "/v3/kv/range"), (":authority", "covey")]
        connection.send(HTTP2.HEADERS, HTTP2.END_HEADERS, stream, b"".join(HTTP2.field(*pair) for pair in head))
        connection.send(HTTP2.DATA, HTTP2.END_STREAM, stream, json.dumps(fields).encode())
        assert any(frame[0] == HTTP2.HEADERS and frame[2] == stream for frame in iter(connection.read, None)), "the connection was closed"

    with HTTP2(socket.create_connection((node.host, CLIENT_PORT), timeout=60)) as connection:
        request(connection, 1, key=b64("large/"), range_end=b64("large0"))
        connection.send(HTTP2.RESET, 0, 1, bytes([0, 0, 0, 8]))
        request(connection, 3, key=b64("absent"))


def test_unread_responses_make_a_member_refuse_only_ranges(scenario):
    node = scenario.cluster(1)[1]
    node.put("large", "x" * 1_000_000)

    def is_refused(method, **fields):
        stream = connection.open("/etcdserverpb." + method)
        connection.send(HTTP2.DATA, HTTP2.END_STREAM, stream, HTTP2.message(node.type(method)(**fields).SerializeToString()))
        return next(frame for frame in iter(connection.read, None) if frame[2] == stream)[0] == HTTP2.RESET

    with HTTP2(socket.create_connection((node.host, CLIENT_PORT), timeout=60), settings={4: 10}) as connection:
        assert any(is_refused("KV/Range", key=b"large") for _ in range(100))
        assert not is_refused("KV/Put", key=b"written")
        until("the write is applied", lambda: node.get("written") is not None)


def test_ctl_waits_for_a_lock_through_an_election(scenario):
    c = scenario.cluster(2)
    lease = new_lease(c[1])
    start_call(c[1], LOCK, lease).result()
    waiter = start_ctl(c, "lock", "--ttl=600", "name")
    until("the waiter watches the holder", lambda: sum(node.metric("etcd_debugging_mvcc_watcher_total") for node in c) == 1)
    watched = max(c, key=lambda node: node.metric("etcd_debugging_mvcc_watcher_total"))
    other = next(node for node in c if node is not watched)
    other.pause()
    until("the member has ended the watch", lambda: watched.metric("etcd_debugging_mvcc_watcher_total") == 0)
    other.resume()
    until("the holder has left", lambda: watched.call("Lease/LeaseRevoke", ID=lease))
    expect(waiter.stdout.readline().startswith("name/"), "the waiter did not take over")


def test_ctl_fails_if_it_cannot_keep_a_lease_alive(scenario):
    node = scenario.cluster(1, flags={"all": ["--bcrypt-cost=4"]})[1]
    lease = new_lease(node)
    node.call("Auth/UserAdd", name="root", password="secret")
    node.call("Auth/UserGrantRole", user="root", role="root")
    node.call("Auth/AuthEnable")
    expect(start_ctl(node.cluster, "lease", "keep-alive", "%x" % lease).wait(120) != 0, "the command has succeeded")


def test_ctl_starts_to_lock_during_an_election(scenario):
    c = scenario.cluster(2)
    c[2].stop()
    until("there is no leader", lambda: not c[1].status().leader)
    job = start_ctl(c, "lock", "name", "echo", "done")
    until("a grant was refused", lambda: calls_started(c[1], "/LeaseGrant"))
    c[2].start("existing")
    expect(job.stdout.readline() == "done\n", "the command has not run")


@pytest.mark.qualify("clients")
def test_ctl_mirrors_after_an_outage_of_the_destination(scenario):
    source, destination = scenario.cluster(1), scenario.cluster(1)[1]
    mirror = start_ctl(source, "make-mirror", "%s:%d" % (destination.host, CLIENT_PORT))
    source[1].put("before", "1")
    until("the first key has arrived", lambda: destination.get("before"))
    destination.stop()
    source[1].put("during", "1")
    # Other calls wait ten seconds for a connection.
    with pytest.raises(subprocess.TimeoutExpired):
        mirror.wait(15)
    destination.start("existing")
    until("the second key has arrived", lambda: destination.get("during"))


# Compression


@pytest.mark.parametrize("kind", ["covey", "etcd35"])
def test_gzip_requests_are_served_up_to_the_size_limit(scenario, kind):
    node = scenario.cluster(1, kind=kind)[1]
    request = node.type("KV/Put")
    put = node.open().unary_unary("/etcdserverpb.KV/Put", request_serializer=request.SerializeToString)
    for value in (b"x" * 100, scenario.random.randbytes(300_000) + bytes(700_000)):
        put(request(key=b"key", value=value), compression=grpc.Compression.Gzip, timeout=60)
        expect(node.get("key") == value, "the value was stored")
    too_large = put.future(request(key=b"key", value=bytes(50 << 20)), compression=grpc.Compression.Gzip)
    expect_failure(too_large, grpc.StatusCode.RESOURCE_EXHAUSTED)
