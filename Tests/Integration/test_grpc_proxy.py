"""Compares Covey's `grpc-proxy start` with etcd's, and tests namespaces, TLS and failures of its endpoints."""

import json
import os
import pathlib
import queue
import re
import signal
import socket
import ssl
import subprocess
import threading
import urllib.error
import urllib.request

import grpc
import pytest

from harness.addresses import free_ports
from harness.checks import expect
from harness.http2 import HTTP2
from harness.server import UNLIMITED, Server, becomes_true, launch

pytestmark = [pytest.mark.background, pytest.mark.thorough]

# Arguments of etcdctl commands whose output is compared.
COMMANDS = [
    ["put", "a", "1"], ["put", "b", "2", "--prev-kv"], ["put", "b", "3", "--prev-kv"], ["get", "a"], ["get", "a", "-w", "fields"],
    ["get", "", "--prefix"], ["get", "a", "--from-key"], ["get", "a", "c"], ["get", "none"], ["get", "", "--prefix", "--keys-only"],
    ["get", "", "--prefix", "--count-only", "-w", "fields"], ["get", "a", "--consistency=s"], ["get", "a", "--rev=1000000"],
    ["put", "", "x"], ["get", "a", "--order=DESCEND", "--sort-by=KEY", "--prefix"],
    ["txn", ("mod(\"a\") > \"0\"\n\nput t 1\nget a\n\nput t 2\n\n")], ["txn", ("val(\"a\") = \"x\"\n\nput t 3\n\nget b\ndel t\n\n")],
    ["watch", "", "--prefix", "--rev=2"], ["del", "a", "--prev-kv"], ["del", "", "--prefix"], ["get", "", "--prefix"],
    ["lease", "timetolive", "12345"], ["lease", "revoke", "12345"], ["member", "list"], ["endpoint", "health"],
    ["user", "list"], ["role", "get", "none"], ["auth", "status"], ["alarm", "list"], ["compact", "3"], ["compact", "3"],
    ["get", "a", "--rev=2"], ["lock", "l", "echo", "held"], ["get", "", "--prefix", "--keys-only"],
]
STREAMING = {"watch"}


class Proxy:
    def __init__(self, command, endpoint, directory, *more):
        self.port, self.metrics = free_ports(2)
        self.address = "127.0.0.1:%d" % self.port
        self.log = os.path.join(directory, "proxy-%d.log" % self.port)
        with open(self.log, "wb") as log:
            self.process = launch(
                command + ["grpc-proxy", "start", "--endpoints", endpoint, "--listen-addr", self.address,
                           "--advertise-client-url", self.address, "--data-dir", os.path.join(directory, "proxy")] + list(more),
                log, cwd=directory)
        if not becomes_true(lambda: "started gRPC proxy" in self.text, self.process):
            raise RuntimeError("the proxy did not start:\n" + self.text)

    @property
    def text(self):
        with open(self.log, errors="replace") as file:
            return file.read()

    def get(self, path, port=None, tls=None):
        """Returns status and body. `tls` is the client's SSL context, for a proxy that uses TLS."""
        url = "%s://127.0.0.1:%d%s" % ("https" if tls else "http", port or self.port, path)
        try:
            with urllib.request.urlopen(url, timeout=10, context=tls) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def stop(self):
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
        return self.process.wait(30)


def run_etcdctl(ctl, address, args):
    """Returns etcdctl's exit status and output, with cluster-specific values masked."""
    given = None
    if not isinstance(args[-1], str) or "\n" in args[-1]:
        args, given = args[:-1], args[-1]
    command = [ctl, "--endpoints", address, "--command-timeout=10s"] + args
    environment = dict(os.environ, ETCDCTL_API="3")
    if args[0] in STREAMING:
        # Read the existing events, then kill the watch.
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environment)
        lines = [process.stdout.readline() for _ in range(6)]
        process.kill()
        process.stdout.close()
        process.wait()
        return 0, "".join(lines)
    result = subprocess.run(command, input=given, capture_output=True, text=True, timeout=60, env=environment)
    text = result.stdout + result.stderr
    # etcd's proxy reports every member error as UNKNOWN, and Covey's forwards the code. Only the client's log shows the difference.
    text = "".join(line for line in text.splitlines(True) if not line.startswith('{"level"')).replace(address, "ADDRESS")
    text = re.sub(r'("(ClusterID|MemberID|RaftTerm)" : )[0-9]+', r"\1N", text)
    text = re.sub(r"took = [0-9.]+[mµ]?s", "took = T", text)
    text = re.sub(r"/[0-9a-f]{12,16}\b", "/LEASE", text)
    return result.returncode, text


@pytest.fixture
def covey(env):
    return env.commands["covey"]


@pytest.fixture
def methods(env):
    return env.methods


@pytest.fixture
def member(env):
    return Server(env.server, [])


@pytest.fixture
def etcd_member(etcd35):
    return Server(etcd35 + "/etcd", [])


def test_commands_match_etcds_proxy(covey, etcd35, member, etcd_member, directory):
    ctl = etcd35 + "/etcdctl"
    proxies = [Proxy(covey, member.url, directory), Proxy([etcd35 + "/etcd"], etcd_member.url, directory)]
    for args in COMMANDS:
        responses = [run_etcdctl(ctl, proxy.address, args) for proxy in proxies]
        expect(responses[0] == responses[1], "%s through both proxies" % " ".join(args[:3]), "%s\n%s" % tuple(responses))
    for path in ("/health", "/proxy/health"):
        responses = [proxy.get(path) for proxy in proxies]
        expect([code for code, _ in responses] == [200, 200], path, responses)
        expect(json.loads(responses[0][1]) == json.loads(responses[1][1]), path, responses)
    expect("etcd_server_has_leader 1" in proxies[0].get("/metrics")[1], "/metrics are a member's")
    expect("grpc_server_started_total" in proxies[0].get("/proxy/metrics")[1], "/proxy/metrics are the proxy's")
    expect(proxies[0].get("/nothing")[0] == 404, "an unknown page")
    for proxy in proxies:
        proxy.stop()
    expect("started gRPC proxy" in proxies[0].text and proxies[0].process.returncode == -signal.SIGTERM, "exits on its signal")


def test_proxies_work_across_implementations(covey, etcd35, member, etcd_member, directory):
    """Covey's proxy works in front of an etcd member, and etcd's proxy in front of a Covey member."""
    for command, target in ((covey, etcd_member), ([etcd35 + "/etcd"], member)):
        proxy = Proxy(command, target.url, directory)
        for args in (["put", "crossed", "1"], ["get", "crossed"], ["del", "crossed"]):
            code, text = run_etcdctl(etcd35 + "/etcdctl", proxy.address, args)
            expect(code == 0, "%s across" % args[0], text)
        proxy.stop()


def test_namespace(covey, etcd35, member, directory, methods):
    proxy = Proxy(covey, member.url, directory, "--namespace", "/ns/")
    inside, outside = (grpc.insecure_channel(address, UNLIMITED) for address in (proxy.address, member.url.split("//")[1]))

    def call(channel, method, **fields):
        request, response = methods[method]
        return channel.unary_unary(method, request.SerializeToString, response.FromString)(request(**fields), timeout=20)

    def keys(channel, key, end):
        return [pair.key for pair in call(channel, "/etcdserverpb.KV/Range", key=key, range_end=end).kvs]

    begin = call(outside, "/etcdserverpb.KV/Put", key=b"/ns", value=b"before").header.revision
    call(outside, "/etcdserverpb.KV/Put", key=b"/ns0", value=b"behind")
    for name in (b"k1", b"k2", b"\xff"):
        call(inside, "/etcdserverpb.KV/Put", key=name, value=name)
    expect(keys(outside, b"/ns/", b"/ns0") == [b"/ns/k1", b"/ns/k2", b"/ns/\xff"], "keys lie behind the prefix")
    expect(keys(inside, b"\0", b"\0") == [b"k1", b"k2", b"\xff"], "everything is what is behind the prefix")
    expect(keys(inside, b"k1", b"k2") == [b"k1"], "a range")
    expect(keys(inside, b"k2", b"\0") == [b"k2", b"\xff"], "from a key on")
    done = call(inside, "/etcdserverpb.KV/DeleteRange", key=b"k2", range_end=b"\0", prev_kv=True)
    expect([pair.key for pair in done.prev_kvs] == [b"k2", b"\xff"], "deleted pairs have their own names")
    expect(keys(outside, b"/ns", b"/nt") == [b"/ns", b"/ns/k1", b"/ns0"], "others are left alone")
    watch_request, watch_response = methods["/etcdserverpb.Watch/Watch"]
    ended = threading.Event()

    def requests():
        create = watch_request()
        create.create_request.key, create.create_request.range_end = b"\0", b"\0"
        create.create_request.start_revision = begin
        yield create
        ended.wait(60)

    stream = inside.stream_stream("/etcdserverpb.Watch/Watch", watch_request.SerializeToString, watch_response.FromString)(
        requests(), timeout=30)
    seen = []
    for response in stream:
        seen += [event.kv.key for event in response.events]
        if len(seen) >= 5:
            break
    ended.set()
    stream.cancel()
    expect(seen == [b"k1", b"k2", b"\xff", b"k2", b"\xff"], "a watch sees its own keys only", seen)
    for method, fields in (("Put", dict(value=b"x")), ("Range", dict(range_end=b"\0")), ("DeleteRange", dict(range_end=b"\0"))):
        with pytest.raises(grpc.RpcError, match="etcdserver: key is not provided"):
            call(inside, "/etcdserverpb.KV/" + method, key=b"", **fields)
    inside.close()
    outside.close()
    proxy.stop()


@pytest.mark.qualify("server-load")
def test_heavy_load(covey, member, directory, methods):
    """Many concurrent calls, large values, a snapshot, and a call that reaches its deadline."""
    proxy = Proxy(covey, member.url, directory)
    channel = grpc.insecure_channel(proxy.address, UNLIMITED)
    request, response = methods["/etcdserverpb.KV/Put"]
    put = channel.unary_unary("/etcdserverpb.KV/Put", request.SerializeToString, response.FromString)
    futures = [put.future(request(key=b"many/%d" % i, value=bytes(500)), timeout=30) for i in range(2000)]
    expect(len({future.result().header.revision for future in futures}) == 2000, "two thousand calls at once")
    put(request(key=b"large", value=bytes(1_400_000)), timeout=30)
    request, response = methods["/etcdserverpb.KV/Range"]
    get = channel.unary_unary("/etcdserverpb.KV/Range", request.SerializeToString, response.FromString)
    expect(len(get(request(key=b"large"), timeout=30).kvs[0].value) == 1_400_000, "a large value")
    request, response = methods["/etcdserverpb.Maintenance/Snapshot"]
    snapshot = channel.unary_stream("/etcdserverpb.Maintenance/Snapshot", request.SerializeToString, response.FromString)
    expect(sum(len(chunk.blob) for chunk in snapshot(request(), timeout=60)) % 512 == 32, "a snapshot")
    try:
        request, response = methods["/v3lockpb.Lock/Lock"]
        lock = channel.unary_unary("/v3lockpb.Lock/Lock", request.SerializeToString, response.FromString)
        lock(request(name=b"once"), timeout=20)
        lock(request(name=b"once"), timeout=1)
        expect(False, "a second lock waits")
    except grpc.RpcError as error:
        expect(error.code() == grpc.StatusCode.DEADLINE_EXCEEDED, "a call ends at its deadline", error)
    channel.close()
    proxy.stop()


def test_unreachable_members(env, covey, directory, methods):
    """Reads succeed while one of two endpoints is down, and fail when both are."""
    member = Server(env.server, [])
    other = free_ports(1)[0]
    proxy = Proxy(covey, "127.0.0.1:%d,%s" % (other, member.url), directory)
    channel = grpc.insecure_channel(proxy.address, UNLIMITED)
    request, response = methods["/etcdserverpb.KV/Range"]
    get = channel.unary_unary("/etcdserverpb.KV/Range", request.SerializeToString, response.FromString)
    for _ in range(20):
        get(request(key=b"a"), timeout=20)
    member.stop()
    try:
        get(request(key=b"a"), timeout=2)
        expect(False, "a read fails without a member")
    except grpc.RpcError as error:
        expect(error.code() in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE), "a read fails without a member", error)
    code, text = proxy.get("/health")
    expect(code == 503 and json.loads(text)["health"] == "false", "/health without a member", text)
    channel.close()
    proxy.stop()


def test_cancelled_watches_end_and_an_idle_proxy_sleeps(covey, member, directory, methods):
    """etcd 12030 (a cancellation hung) and 19562 (a busy loop after the member had gone)."""
    proxy = Proxy(covey, member.url, directory)
    channel = grpc.insecure_channel(proxy.address, UNLIMITED)
    request, response = methods["/etcdserverpb.Watch/Watch"]
    requests = queue.Queue()
    responses = channel.stream_stream("/etcdserverpb.Watch/Watch", request.SerializeToString, response.FromString)(
        iter(requests.get, None), timeout=120)
    requests.put(request(create_request=dict(key=b"a")))
    requests.put(request(cancel_request=dict(watch_id=next(responses).watch_id)))
    expect(next(responses).canceled, "the cancellation is confirmed")
    member.stop()
    requests.put(None)

    def is_asleep():
        return all(") S " in (task / "stat").read_text() for task in pathlib.Path("/proc/%d/task" % proxy.process.pid).iterdir())
    expect(becomes_true(lambda: all(is_asleep() for _ in range(200)), proxy.process), "the proxy sleeps without a member")
    channel.close()
    proxy.stop()


def unary(channel, methods, method):
    """Returns a function that makes a unary call."""
    request, response = methods["/etcdserverpb." + method]
    call = channel.unary_unary("/etcdserverpb." + method, request.SerializeToString, response.FromString)
    return lambda metadata=(), **fields: call(request(**fields), timeout=60, metadata=metadata)


def test_a_client_learns_that_its_token_is_outdated(env, covey, directory, methods):
    key = pathlib.Path(directory, "key")
    key.write_text("a secret of thirty-two characters")
    member = Server(env.server, ["--bcrypt-cost=4", "--auth-token=jwt,sign-method=HS256,priv-key=%s" % key])
    with grpc.insecure_channel(Proxy(covey, member.url, directory).address) as channel:
        unary(channel, methods, "Auth/UserAdd")(name="root", password="secret")
        unary(channel, methods, "Auth/UserGrantRole")(user="root", role="root")
        unary(channel, methods, "Auth/AuthEnable")()
        token = [("token", unary(channel, methods, "Auth/Authenticate")(name="root", password="secret").token)]
        unary(channel, methods, "Auth/RoleAdd")(token, name="unrelated")
        with pytest.raises(grpc.RpcError, match="revision of auth store is old"):
            unary(channel, methods, "KV/Put")(token, key=b"key")


def test_a_frozen_client_does_not_lock_out_the_others(covey, member, directory, methods):
    proxy = Proxy(covey, member.url, directory)
    create = methods["/etcdserverpb.Watch/Watch"][0](create_request=dict(key=b"watched")).SerializeToString()
    with HTTP2(socket.create_connection(("127.0.0.1", proxy.port), timeout=60)) as frozen, grpc.insecure_channel(proxy.address) as channel:
        for _ in range(20):
            stream = frozen.open("/etcdserverpb.Watch/Watch")
            frozen.send(HTTP2.DATA, 0, stream, HTTP2.message(create))
            assert any(frame[0] == HTTP2.DATA and frame[2] == stream for frame in iter(frozen.read, None))
        for _ in range(400):
            unary(channel, methods, "KV/Put")(key=b"watched", value=bytes(50_000))
        assert unary(channel, methods, "KV/Range")(key=b"watched").count == 1


def test_tls(covey, etcd35, directory):
    def openssl(*args):
        subprocess.run(["openssl"] + list(args), check=True, capture_output=True, cwd=directory)

    openssl("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "ca.key", "-out", "ca.pem",
            "-subj", "/CN=ca", "-days", "2")
    for name, subject in (("member", "/CN=member"), ("nameless", "/O=proxy")):
        openssl("req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", name + ".key", "-out", name + ".csr",
                "-subj", subject, "-addext", "subjectAltName=IP:127.0.0.1")
        openssl("x509", "-req", "-in", name + ".csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial", "-out", name + ".pem",
                "-days", "2", "-copy_extensions", "copy")
    client, peer = free_ports(2)
    url, peer_url = "https://127.0.0.1:%d" % client, "http://127.0.0.1:%d" % peer
    with open(os.path.join(directory, "secure.log"), "wb") as log:
        member = launch(
            covey + ["--name", "n1", "--data-dir", os.path.join(directory, "secure"), "--listen-client-urls", url,
                       "--advertise-client-urls", url, "--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url,
                       "--initial-cluster", "n1=" + peer_url, "--cert-file", directory + "/member.pem", "--key-file",
                       directory + "/member.key", "--trusted-ca-file", directory + "/ca.pem", "--client-cert-auth"], log)
    proxy = Proxy(covey, url, directory, "--cacert", directory + "/ca.pem", "--cert", directory + "/nameless.pem", "--key",
                  directory + "/nameless.key", "--cert-file", directory + "/member.pem", "--key-file", directory + "/member.key",
                  "--trusted-ca-file", directory + "/ca.pem")
    result = subprocess.run(
        [etcd35 + "/etcdctl", "--endpoints", "https://" + proxy.address, "--cacert", directory + "/ca.pem", "--cert",
         directory + "/member.pem", "--key", directory + "/member.key", "--command-timeout=20s", "put", "secret", "1"],
        capture_output=True, text=True, env=dict(os.environ, ETCDCTL_API="3"))
    expect(result.stdout == "OK\n", "TLS on both sides", result.stderr + proxy.text)
    tls = ssl.create_default_context(cafile=directory + "/ca.pem")
    tls.load_cert_chain(directory + "/member.pem", directory + "/member.key")
    code, text = proxy.get("/proxy/health", tls=tls)
    expect(code == 200, "a proxy that asks for certificates reaches itself", text)
    proxy.stop()
    member.terminate()
    member.wait()
    named = subprocess.run(
        covey + ["grpc-proxy", "start", "--endpoints", url, "--cert", directory + "/member.pem", "--key", directory + "/member.key"],
        capture_output=True, text=True)
    expect(named.returncode == 1 and "cert has non empty Common Name" in named.stderr, "a certificate with a name", named.stderr)


def test_invalid_flags(covey):
    for args, text in (
            (["--resolver-prefix", "x"], "invalid resolver-ttl 0"), (["--resolver-ttl", "5"], 'invalid resolver-prefix ""'),
            (["--resolver-ttl", "5", "--resolver-prefix", "x", "--advertise-client-url", ""], 'invalid advertise-client-url ""'),
            (["--listen-addr", "nothing"], "failed to validate listen address"), (["--metrics-addr", "x:1"], "is not a URL"),
            (["--trusted-ca-file", "x"], "--trusted-ca-file needs --cert-file"),
            (["--cert-file", "x"], "--cert-file and --key-file"), (["--nonsense"], "unknown flag: --nonsense")):
        result = subprocess.run(covey + ["grpc-proxy", "start"] + args, capture_output=True, text=True, timeout=60)
        expect(result.returncode == 1 and text in result.stderr, " ".join(args), result.stderr)


def test_endpoint_auto_sync(covey, member, directory):
    """The proxy starts with a dead endpoint and an alias of the member, and switches to the member's advertised URL."""
    known = "127.0.0.1:%d,localhost:%d" % (free_ports(1)[0], member.client)
    proxy = Proxy(covey, known, directory, "--endpoints-auto-sync-interval", "50ms")
    line = '"endpoints":"%s"' % member.url
    expect(becomes_true(lambda: line in proxy.text, proxy.process), "a proxy follows the cluster's members", proxy.text)
    code, text = proxy.get("/health")
    expect(code == 200, "and serves through them", text)
    code, text = proxy.get("/metrics")
    expect(code == 200 and "etcd_server_has_leader 1" in text, "and shows their metrics", text[:200])
    proxy.stop()


@pytest.mark.parametrize("namespace", ["", "tenant/"])
def test_proxies_discover_each_other(covey, etcd35, member, directory, namespace):
    more = ("--resolver-prefix", "proxies", "--resolver-ttl", "5", "--namespace", namespace)
    proxies = [Proxy(covey, member.url, directory, *more), Proxy([etcd35 + "/etcd"], member.url, directory, *more),
               Proxy(covey, member.url, directory, *more)]
    addresses = {proxy.address for proxy in proxies}

    def listed():
        result = subprocess.run([etcd35 + "/etcdctl", "--endpoints", proxies[0].address, "member", "list", "-w", "json"],
                                capture_output=True, text=True, env=dict(os.environ, ETCDCTL_API="3"))
        return {url for one in json.loads(result.stdout)["members"] for url in one["clientURLs"]} if result.returncode == 0 else set()

    expect(becomes_true(lambda: listed() == addresses, proxies[0].process), "proxies of both kinds find each other", listed())
    proxies[2].process.kill()
    proxies[2].process.wait()
    expect(
        becomes_true(lambda: listed() == addresses - {proxies[2].address}, proxies[0].process), "a proxy that exited is deregistered",
        listed())
    for proxy in proxies[:2]:
        proxy.stop()
