"""Applications with connectors, and those that are configured by hand (ADR 55). Tests/Lifecycle has Kubernetes and Patroni themselves."""

import base64
import contextlib
import dataclasses
import json
import os
import pathlib
import re
import shutil
import signal
import ssl
import statistics
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from harness import cleanup
from harness.addresses import free_port
from harness.agents import AGENT_METRICS_PORT, Credentials, Deployment, Machine, Process, message, openssl, server_setting, until
from harness.clock import clock_library

pytestmark = pytest.mark.thorough

AUTHENTICATION = "{enabled: true}"
ENGINES = ["covey", pytest.param("etcd35", marks=pytest.mark.qualify("applications"))]
long = pytest.mark.qualify("applications")


class Client(Machine):
    """An application's host, with the variables of etcdctl."""

    def client_variables(self):
        return self.settings

    def works(self, key):
        return self.run("covey", "ctl", "--command-timeout=3s", "put", key, "1", code=range(256), variables=self.settings).code == 0

    def files(self):
        return [pathlib.Path(self.settings["ETCDCTL_" + name]) for name in ("CACERT", "KEY", "CERT")]

    def channel(self, endpoint=None, options=()):
        """It never reads the files again."""
        tls = grpc.ssl_channel_credentials(*(path.read_bytes() for path in self.files()))
        options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1), *options]
        return grpc.secure_channel(endpoint or self.settings["ETCDCTL_ENDPOINTS"].split(",")[0].removeprefix("https://"), tls, options)

    def post(self, path, body, **headers):
        ca, key, certificate = self.files()
        context = ssl.create_default_context(cafile=ca)
        context.load_cert_chain(certificate, key)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
        url = self.settings["ETCDCTL_ENDPOINTS"].split(",")[0] + path
        with opener.open(urllib.request.Request(url, json.dumps(body).encode(), headers), timeout=20) as response:
            return json.load(response)

    def put_through_gateway(self, key):
        name, password = self.settings["ETCDCTL_USER"].split(":")
        token = self.post("/v3/auth/authenticate", {"name": name, "password": password})["token"]
        self.post("/v3/kv/put", {"key": base64.b64encode(key.encode()).decode()}, Authorization=token)


class Connected(Client):
    def __init__(self, cluster, name, kind="generic", host="web1"):
        super().__init__(cluster.binary, cluster.directory / f"{name}-{host}")
        self.name, self.kind, self.host, self.process = name, kind, host, None
        self.connect(cluster.n1, f"--kind={kind}", f"--port={free_port()}")
        self.serve()

    def connect(self, member, *options):
        printed = json.loads(self.run("covey", "connect", self.name, member.address, "--directory=own", *options, "-o", "json").stdout)
        self.entry, self.settings = printed["entry"], printed["variables"]

    def serve(self):
        if self.process:
            self.process.kill()
        self.process = Process(["covey", "connect", "--serve", "--directory=own"], self.directory / "log", cwd=self.directory, env=self.variables)

    def wait_for_members(self, *hosts):
        def known():
            return message("ConnectorState").FromString((self.directory / "own/state").read_bytes()).members
        until(lambda: known() == [f"{host.address}:{host.ports['client']}" for host in hosts], "the connector has other members", known)


class Copied(Client):
    def __init__(self, cluster, name, *options):
        super().__init__(cluster.binary, cluster.directory / name)
        self.cluster, self.name = cluster, name
        self.renew(*options)

    def renew(self, *options):
        issue = ["certs", "issue", self.name, "--overwrite", f"--output-dir={self.directory}/own", *options, "-o", "json"]
        self.settings = json.loads(self.cluster.operator.covey(*issue).stdout)["variables"]


class SelfMade(Client):
    """Covey has no record of its certificate."""

    def __init__(self, cluster, name):
        super().__init__(cluster.binary, cluster.directory / name)
        own, variables = cluster.n1.intermediate("client").issue(self.directory / "own", "/CN=" + name), cluster.operator.client_variables()
        self.settings = {
            "ETCDCTL_ENDPOINTS": variables["ETCDCTL_ENDPOINTS"], "ETCDCTL_CACERT": cluster.operator.directory / variables["ETCDCTL_CACERT"],
            "ETCDCTL_CERT": own.certificate, "ETCDCTL_KEY": own.key}


def declare(cluster, *connectors, **more):
    """Lists these applications, with the prefixes /NAME/."""
    applications = {}
    for one in connectors:
        entry = applications.setdefault(one.name, {"kind": one.kind, "write": [f"/{one.name}/"], "connectors": {}, **more})
        entry["connectors"][one.host] = one.entry
    cluster.operator.configure(applications=json.dumps(applications) if applications else None)


def admit(cluster, *connectors, **more):
    declare(cluster, *connectors, **more)
    cluster.operator.covey("apply", "--soak=0s", "--yes")
    for one in connectors:
        one.process.wait_for("leads to")


def create_ca(path, *extensions, subject=None, parent=None):
    ca = Credentials.at(path)
    options = [word for one in ("keyUsage=keyCertSign,cRLSign", *extensions) for word in ("-addext", one)]
    options += ["-CA", parent.certificate, "-CAkey", parent.key] if parent else []
    openssl("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "3000",
            "-subj", subject or "/CN=" + os.path.basename(path), "-keyout", ca.key, "-out", ca.certificate, *options)
    return ca


def findings(cluster, code):
    return [finding for finding in cluster.operator.status()["findings"] if finding["code"] == code]


def call(env, channel, method, **fields):
    request, response = env.methods[method]
    return response.FromString(channel.unary_unary(method)(request(**fields).SerializeToString(), timeout=20))


def duration(env, channel, method, **fields):
    start = time.perf_counter()
    call(env, channel, method, **fields)
    return time.perf_counter() - start


@contextlib.contextmanager
def writing(env, client, key):
    """Writes on several connections, which go to different members. No write may fail, and none is retried. Yields their durations."""
    is_over, durations = threading.Event(), []

    def write(channel):
        with channel:
            while not is_over.is_set():
                durations.append(duration(env, channel, "/etcdserverpb.KV/Put", key=key))

    with ThreadPoolExecutor(3) as pool:
        writers = [pool.submit(write, client.channel()) for _ in range(3)]
        try:
            yield durations
        finally:
            is_over.set()
    for writer in writers:
        writer.result()


def watch(env, channel, key):
    request, _ = env.methods["/etcdserverpb.Watch/Watch"]
    responses = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([request(create_request={"key": key}).SerializeToString()]), timeout=120)
    next(responses)
    return responses


# With connectors


def test_no_write_fails_while_members_are_replaced_and_restarted(env, directory):
    cluster = Deployment(env, directory, auth=AUTHENTICATION).bootstrap()
    app = Connected(cluster, "app")
    assert not app.works("/app/a")
    admit(cluster, app)
    app.process.wait_for("3 of 3")
    with writing(env, app, b"/app/a"):
        assert "CUTS OFF" not in cluster.operator.covey("member", "replace", "n1", "n4", "--yes")
        cluster.operator.covey("restart", "--soak=0s")
    app.wait_for_members(cluster.n2, cluster.n3, cluster.n4)

    # A hung member accepts connections, and the agents are down.
    for host in cluster.hosts:
        host.agent.send(signal.SIGSTOP)
    app.serve()
    app.process.wait_for("3 of 3")
    app.run("kill", "-STOP", cluster.n2.server_pid())
    until(lambda: "2 of 3" in app.process.output.partition("3 of 3")[2], "the connector still uses the member", lambda: app.process.output)
    assert all(app.works("/app/a") for _ in range(4))


@long
def test_a_large_store_is_served_through_a_replacement_and_a_restart(env, directory):
    """With -s, it prints the connector's cost and the longest write."""
    cluster = Deployment(env, directory, auth=AUTHENTICATION)
    cluster.operator.configure(storage="{maxFsyncP99: 1s, quota: 1GiB}")
    cluster.bootstrap()
    app = Connected(cluster, "app")
    admit(cluster, app)
    app.process.wait_for("3 of 3")
    with app.channel() as proxied, app.channel(f"{cluster.n1.address}:{cluster.n1.ports['client']}") as direct:
        read = dict(method="/etcdserverpb.KV/Range", key=b"/app/a", serializable=True)
        reads = [(duration(env, direct, **read), duration(env, proxied, **read)) for _ in range(5000)]
        medians = tuple(statistics.median(one) * 1000 for one in zip(*reads))
        print("\nmedian read: %.3f ms directly, %.3f ms through the connector" % medians)
        for index in range(10_000):
            call(env, proxied, "/etcdserverpb.KV/Put", key=b"/app/%d" % index, value=os.urandom(50_000))
    for operation in (["member", "replace", "n1", "n4", "--yes"], ["restart", "--soak=0s"]):
        with writing(env, app, b"/app/a") as durations:
            cluster.operator.covey(*operation)
        print("%s: the longest of %d writes took %.3f s" % (operation[0], len(durations), max(durations)))
    print("the connector's memory:", *re.findall(r"(?:VmHWM|RssAnon).*", pathlib.Path(f"/proc/{app.process.popen.pid}/status").read_text()))


@pytest.mark.parametrize("kind", ENGINES)
def test_a_connector_follows_the_whole_cluster_to_other_addresses(env, directory, kind):
    cluster = Deployment(env, directory, voters=1, server=server_setting(env, kind)).bootstrap()
    app, away = Connected(cluster, "app"), Connected(cluster, "app", host="web2")
    admit(cluster, app, away)
    away.process.kill()
    if kind == "covey":
        until(lambda: ["web2" in one["cause"] for one in findings(cluster, "application.connector")] == [True], "web2 is not missed")
    plan = cluster.operator.covey("member", "replace", "n1", "n2", "--yes")
    assert "CUTS OFF app on web2" in plan and ("CUTS OFF app on web1" in plan) == (kind != "covey")
    cluster.n1.kill()
    away.serve()
    for one in (app, away):
        one.wait_for_members(cluster.n2)
        assert one.works("/app/a")


@pytest.mark.parametrize("kind", ENGINES)
def test_each_application_has_only_its_own_access_until_it_is_removed(env, directory, kind):
    cluster = Deployment(env, directory, auth=AUTHENTICATION, server=server_setting(env, kind)).bootstrap()
    app, kubernetes = Connected(cluster, "app"), Connected(cluster, "k8s", "kubernetes")
    first, second = (Connected(cluster, "shop", "patroni", host) for host in ("db1", "db2"))
    admit(cluster, app, kubernetes, first, second)
    assert "Nothing to do" in cluster.operator.covey("apply")
    for one in (first, second):
        one.put_through_gateway("/shop/leader")
    assert app.works("/app/a") and kubernetes.works("compact_rev_key")
    kubernetes.ctl("compaction", "2")
    for words in (["get", "/shop/leader"], ["compaction", "3"], ["user", "add", "spy", "--no-password"]):
        assert "permission denied" in app.ctl(*words, code=1)
    assert kubernetes.works("/app/a") == (kind != "covey")

    # Another connector's certificate is public, but does not fit this key.
    stolen = Credentials(kubernetes.files()[2], app.files()[1])
    with pytest.raises(ssl.SSLError, match="KEY_VALUES_MISMATCH"):
        cluster.n1.accepts("client", stolen)
    assert not cluster.n1.accepts("agent", app.client_credentials())

    with app.channel() as channel:
        responses, password = watch(env, channel, b"/app/a"), second.settings["ETCDCTL_USER"]
        declare(cluster, kubernetes, first)
        plan = cluster.operator.covey("apply", code=3)
        assert "CUTS OFF app:" in plan and "CUTS OFF shop on db2" in plan and app.works("/app/b")
        cluster.operator.covey("apply", "--soak=0s", "--yes")
        with pytest.raises(grpc.RpcError) as ending:
            list(responses)
        assert ending.value.code() != grpc.StatusCode.DEADLINE_EXCEEDED
    assert not any(host.accepts("client", one.client_credentials()) for host in cluster.voters for one in (app, second))
    first.put_through_gateway("/shop/leader")
    former = first.settings | {"ETCDCTL_USER": password, "ETCDCTL_DIAL_TIMEOUT": "60s", "ETCDCTL_COMMAND_TIMEOUT": "60s"}
    assert "authentication failed" in first.run("covey", "ctl", "get", "/shop/", variables=former, code=range(1, 256))
    assert "app" not in cluster.operator.ctl("user", "list").stdout.split()
    cluster.operator.wait_until_healthy()


def with_one_ca(env, directory, *extensions, **options):
    ca = create_ca(f"{directory}/own", *extensions)
    mode = "{mode: files, certificate: %s, key: {file: %s}}" % (ca.certificate, ca.key)
    return Deployment(env, directory, voters=1, tls=f"{{clientCA: {mode}, peerCA: {mode}}}", **options).bootstrap()


@long
def test_a_shared_ca_that_cannot_keep_an_application_from_the_peers_certifies_none(env, directory):
    cluster = with_one_ca(env, directory, "nameConstraints=excluded;IP:0.0.0.0/255.0.0.0")
    declare(cluster, Connected(cluster, "app"))
    for words in (["apply"], ["certs", "issue", "other"]):
        assert "could act as a member" in cluster.operator.covey(*words, code=(1, 3))


@long
def test_peers_cannot_move_to_a_ca_that_does_not_keep_applications_out(env, directory):
    ca, peers = create_ca(f"{directory}/own", "nameConstraints=excluded;IP:0.0.0.0/255.0.0.0"), create_ca(f"{directory}/peers")
    client, peer = ("{mode: files, certificate: %s, key: {file: %s}}" % (one.certificate, one.key) for one in (ca, peers))
    cluster = Deployment(env, directory, voters=1, tls=f"{{clientCA: {client}, peerCA: {peer}}}").bootstrap()
    Copied(cluster, "hand")
    peers.certificate.write_text(peers.certificate.read_text() + ca.certificate.read_text())
    assert "could act as a member" in cluster.operator.covey("certs", "renew", "--yes", code=(1, 3))


def test_patroni_gets_no_bundle_without_its_root(env, directory):
    own, issuing = create_ca(f"{directory}/own"), Credentials.at(f"{directory}/issuing")
    root = create_ca(f"{directory}/root", "basicConstraints=critical,CA:TRUE,pathlen:1")
    openssl("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2000", "-subj", "/CN=issuing",
            "-keyout", issuing.key, "-out", issuing.certificate, "-CA", root.certificate, "-CAkey", root.key)
    tls = "{clientCA: {mode: files, certificate: %s, key: {file: %s}}}" % (own.certificate, own.key)
    cluster = Deployment(env, directory, voters=1, tls=tls).bootstrap()
    admit(cluster, Connected(cluster, "shop", "patroni"))
    own.certificate.write_text(own.certificate.read_text() + issuing.certificate.read_text())
    assert "Patroni cannot verify" in cluster.operator.covey("certs", "renew", "--yes", code=(1, 3))
    trusted = own.certificate.read_text()
    own.certificate.write_text(trusted + root.certificate.read_text())
    cluster.operator.covey("certs", "renew")

    own.certificate.write_text(issuing.certificate.read_text() + root.certificate.read_text() + trusted)
    shutil.copy(issuing.key, own.key)
    assert "path length constraint exceeded" in cluster.operator.covey("certs", "renew", "--yes", code=(1, 3))


@pytest.mark.parametrize("kind", ENGINES)
def test_no_client_is_a_peer_although_both_have_the_same_ca(env, directory, kind):
    cluster = with_one_ca(env, directory, server=server_setting(env, kind))
    app = Connected(cluster, "app")
    admit(cluster, app)
    for client in (app, Copied(cluster, "hand"), cluster.operator):
        assert cluster.n1.accepts("client", client.client_credentials()) and not cluster.n1.accepts("peer", client.client_credentials())
    former = [cluster.n1.credentials(name).copy(f"{directory}/former-{name}") for name in ("client", "server", "peer")]
    cluster.operator.covey("member", "replace", "n1", "n2", "--yes")
    assert not any(cluster.n2.accepts(port, one, source=cluster.n1) for port in ("client", "peer") for one in former)


@pytest.mark.parametrize("kind", ENGINES)
def test_a_watch_ends_with_its_prefix(env, directory, kind):
    cluster = Deployment(env, directory, voters=1, auth=AUTHENTICATION, server=server_setting(env, kind)).bootstrap()
    app = Connected(cluster, "app")
    admit(cluster, app)
    with app.channel() as channel:
        responses = watch(env, channel, b"/app/a")
        declare(cluster, app, write=["/other/"])
        cluster.operator.covey("apply", "--soak=0s", "--yes")
        cluster.operator.ctl("put", "/app/a", "secret")
        with contextlib.suppress(grpc.RpcError):
            assert b"secret" not in next(responses)


@long
@pytest.mark.parametrize("kind", ["covey", "etcd35"])
def test_a_watch_ends_with_its_application_although_its_certificate_is_of_the_users_making(env, directory, kind):
    settings = dict(auth=AUTHENTICATION, server=server_setting(env, kind), applications="{app: {write: [/app/]}}")
    cluster = Deployment(env, directory, voters=1, **settings).bootstrap()
    with SelfMade(cluster, "app").channel() as channel:
        responses = watch(env, channel, b"/app/a")
        declare(cluster)
        cluster.operator.covey("apply", "--soak=0s", "--yes")
        cluster.operator.ctl("put", "/app/a", "secret")
        with contextlib.suppress(grpc.RpcError):
            assert b"secret" not in next(responses)


def test_what_was_granted_by_hand_ends_only_with_a_confirmation(env, directory):
    cluster = Deployment(env, directory, voters=1, auth=AUTHENTICATION, applications="{shop: {write: [/shop/]}}").bootstrap()
    operator, own = cluster.operator, SelfMade(cluster, "shop")
    operator.configure(applications="{shop: {kind: patroni, write: [/shop/]}}")
    operator.covey("apply")
    assert own.works("/shop/a")
    operator.ctl("role", "grant-permission", "covey:app:shop", "--prefix", "readwrite", "/more/")
    operator.wait_for_status("DEGRADED")
    assert "covey apply" in operator.covey("certs", "issue", "shop", code=3)
    assert "CUTS OFF shop: its role loses a permission on /more/" in operator.covey("apply", code=3) and own.works("/more/a")
    operator.covey("apply", "--yes")
    assert own.works("/shop/a") and not own.works("/more/a")


def test_a_connector_with_a_password_logs_in_once_authentication_is_enabled(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    shop = Connected(cluster, "shop", "patroni")
    admit(cluster, shop)
    shop.process.wait_for("1 of 1")
    cluster.operator.configure(auth=AUTHENTICATION)
    cluster.operator.covey("apply", "--yes")
    cluster.operator.covey("member", "add", "n2", "n3", "--yes")
    shop.process.wait_for("3 of 3")


@long
def test_a_throttled_application_keeps_its_connections(env, directory):
    cluster = Deployment(env, directory, auth=AUTHENTICATION)
    for host in cluster.voters:
        (host.configuration / "server.d").mkdir(parents=True)
        (host.configuration / "server.d/limits.yaml").write_text('client-limits: "app requests=5"\n')
    app = Connected(cluster.bootstrap(), "app")
    admit(cluster, app)
    app.process.wait_for("3 of 3")
    with app.channel() as channel:
        responses, refusals = watch(env, channel, b"/app/watched"), []

        def is_written():
            try:
                return call(env, channel, "/etcdserverpb.KV/Put", key=b"/app/large")
            except grpc.RpcError as error:
                refusals.append(error.details())

        for _ in range(100):
            until(is_written, "the write stays refused")
        assert refusals and all("too many requests" in text for text in refusals) and responses.is_active()

    # The application cannot starve the probes.
    is_over = threading.Event()

    def flood(host):
        with app.channel(f"{host.address}:{host.ports['client']}") as channel:
            while not is_over.is_set():
                with contextlib.suppress(grpc.RpcError):
                    call(env, channel, "/etcdserverpb.KV/Range", key=b"/app/large")

    with ThreadPoolExecutor(3) as pool:
        floods = [pool.submit(flood, host) for host in cluster.voters]
        try:
            app.serve()
            app.process.wait_for("3 of 3")
        finally:
            is_over.set()
    for one in floods:
        one.result()

    # A probe that was throttled instead would take a member without a leader for one that serves.
    cluster.n2.kill()
    cluster.n3.kill()
    with app.channel(f"{cluster.n1.address}:{cluster.n1.ports['client']}") as channel:
        def refusal():
            request, _ = env.methods["/etcdserverpb.KV/Range"]
            read = request(key=b"/app/large", serializable=True).SerializeToString()
            return channel.unary_unary("/etcdserverpb.KV/Range").future(read, metadata=[("hasleader", "true")], timeout=20).details()

        until(lambda: refusal() == "etcdserver: no leader", "the member keeps its leader")
        assert {refusal() for _ in range(100)} == {"etcdserver: no leader"}


def test_a_clock_that_is_ahead_issues_no_certificate(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    app = Connected(cluster, "app")
    admit(cluster, app, lifetime="720h")
    cluster.operator.variables["LD_PRELOAD"] = str(clock_library(cluster.directory, 21 * 86400))
    for words in (["apply", "--yes"], ["certs", "issue", "other"], ["kubeadm", "--skip-check"]):
        assert "clock is" in cluster.operator.covey(*words, code=3)
    assert app.works("/app/a")


@long
def test_a_member_stays_until_its_connector_has_found_the_successor(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    app = Connected(cluster, "app")
    admit(cluster, app)
    app.process.wait_for("1 of 1")
    app.process.send(signal.SIGSTOP)
    assert "no other member reports the connector of app" in cluster.operator.covey("member", "replace", "n1", "n2", "--yes", code=4)
    app.process.send(signal.SIGCONT)
    cluster.operator.covey("op", "resume")
    app.wait_for_members(cluster.n2)


@long
def test_a_member_without_its_agent_is_named_when_a_connector_is_removed(env, directory):
    cluster = Deployment(env, directory, auth=AUTHENTICATION).bootstrap()
    staying, leaving = (Connected(cluster, "app", host=host) for host in ("web1", "web2"))
    admit(cluster, staying, leaving)
    cluster.n3.agent.send(signal.SIGSTOP)
    declare(cluster, staying)
    assert re.search(r"n3.*STILL ACCEPTS", cluster.operator.covey("apply", "--yes", code=4).output)
    assert "n3 may still accept" in findings(cluster, "application.access")[0]["cause"]
    cluster.n3.agent.send(signal.SIGCONT)
    until(lambda: not cluster.n3.accepts("client", leaving.client_credentials()), "the member has not learned of the revocation")


@long
def test_etcd_is_unhealthy_until_the_restart_that_ends_a_connectors_access(env, directory):
    cluster = Deployment(env, directory, auth=AUTHENTICATION, server=server_setting(env, "etcd35")).bootstrap()
    staying, leaving = (Connected(cluster, "app", host=host) for host in ("web1", "web2"))
    admit(cluster, staying, leaving)
    with leaving.channel(f"{cluster.n1.address}:{cluster.n1.ports['client']}") as channel:
        call(env, channel, "/etcdserverpb.KV/Put", key=b"/app/a")
        cluster.n3.kill()
        declare(cluster, staying)
        assert "n1, n2 KEEP" in cluster.operator.covey("apply", "--yes", "--soak=0s", code=4)
        assert {"n1", "n2"} == {one["host"] for one in findings(cluster, "application.access")}
        cluster.n3.start()
        until(lambda: cluster.operator.covey("apply", "--yes", "--soak=0s", code=range(5)).code == 0, "n3 has not returned")
        with pytest.raises(grpc.RpcError):
            call(env, channel, "/etcdserverpb.KV/Put", key=b"/app/a")
    cluster.operator.wait_until_healthy()


@long
def test_a_connector_of_another_cluster_is_not_admitted_and_ignores_its_bulletins(env, directory):
    cluster, other = (Deployment(env, f"{directory}/{name}", voters=1).bootstrap() for name in ("one", "other"))
    app = Connected(other, "app", "patroni")
    declare(cluster, app)
    assert "not this cluster's" in cluster.operator.covey("apply", code=3)
    admit(other, app)
    assert "Remove it first" in app.run("covey", "connect", "app", cluster.n1.address, "--directory=own", code=3)

    entry = app.entry
    app.connect(other.n1)
    assert app.entry == entry
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{other.n1.address}:{AGENT_METRICS_PORT}/connector/0") as page:
        assert not message("ConnectorBulletin").FromString(page.read()).certificate


def test_a_connector_avoids_another_cluster_at_the_address_of_a_former_member(env, directory):
    tls = "{clientCA: {mode: files, certificate: %s, key: {file: %s}}}" % dataclasses.astuple(create_ca(f"{directory}/company"))
    cluster = Deployment(env, f"{directory}/production", voters=1, tls=tls).bootstrap()
    app = Connected(cluster, "app")
    admit(cluster, app)
    app.ctl("put", "where", "production")
    app.process.kill()
    cluster.operator.covey("member", "replace", "n1", "n2", "--yes")
    cluster.n1.kill()

    other = Deployment(env, f"{directory}/staging", voters=1, tls=tls)
    entry = other.n1.inventory_entry
    other.n1.address = cluster.n1.address
    other.n1.ports = cluster.n1.ports
    other.operator.edit(entry, other.n1.inventory_entry)
    other.bootstrap().operator.ctl("put", "where", "staging")
    app.serve()
    assert "production" in app.ctl("get", "where").stdout
    app.wait_for_members(cluster.n2)
    assert "has an unknown cluster ID" in app.process.output


@long
def test_a_connector_that_reaches_no_agent_follows_a_restore(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    app = Connected(cluster, "app")
    admit(cluster, app)
    app.process.kill()
    path = app.directory / "own/state"
    state = message("ConnectorState").FromString(path.read_bytes())
    state.ClearField("agents")
    path.write_bytes(state.SerializeToString())
    cluster.operator.ctl("snapshot", "save", "snapshot.db")
    cluster.operator.covey("restore", "snapshot.db", "--yes")
    app.serve()
    app.ctl("put", "a", "1")


def test_a_connector_with_a_password_is_not_admitted_under_another_name(env, directory):
    cluster = Deployment(env, directory, voters=1, auth=AUTHENTICATION).bootstrap()
    patroni = Connected(cluster, "shop", "patroni")
    patroni.name = "postgres"
    declare(cluster, patroni)
    assert "list it under shop" in cluster.operator.covey("apply", code=2)


@pytest.mark.parametrize("kind", ENGINES)
def test_connectors_follow_rotations_of_the_client_ca(env, directory, kind):
    cluster = Deployment(env, directory, voters=1, auth=AUTHENTICATION, server=server_setting(env, kind)).bootstrap()
    app = Connected(cluster, "app")
    admit(cluster, app)
    original = shutil.copy(app.files()[0], app.directory)
    rotate = ["certs", "rotate-ca", "client", "--yes", *(["--waive=n1"] if kind != "covey" else ["--quiet-period=0s"])]
    # The connector's own use of the new certificate says nothing about an application that is idle.
    assert re.search(r"(?m)^ *app ", cluster.operator.covey(*rotate, code=4).output.partition("STILL NEEDS")[2])
    rotate += ["--waive=app"] if kind != "covey" else []
    for _ in range(2):
        issuer = app.client_credentials().field("issuer")
        until(lambda: app.works("/app/a") and "has replaced" in cluster.operator.covey(*rotate, code=(0, 4)), "the rotation does not end")
        until(lambda: app.files()[0].read_text().count("BEGIN") == 1 and app.works("/app/a"), "the connector has not followed")
    assert app.client_credentials().field("issuer") != issuer and not findings(cluster, "application.access")

    # Like an API server, which keeps the CAs that it has read at its start.
    app.settings["ETCDCTL_CACERT"] = str(original)
    assert app.works("/app/a")


@long
def test_the_expiry_of_a_former_ca_is_announced(env, directory):
    cluster = Deployment(env, directory, voters=1, tls="{clientCA: {lifetime: 20d}, leaf: {lifetime: 2d}}").bootstrap()
    declare(cluster, Connected(cluster, "k8s", "kubernetes"))
    cluster.operator.covey("apply")
    rotate = ["certs", "rotate-ca", "client", "--quiet-period=0s"]
    assert "CUTS OFF k8s: unless you RESTART it after this rotation" in cluster.operator.covey(*rotate, code=3)
    until(lambda: "has replaced" in cluster.operator.covey(*rotate, "--yes", code=(0, 4)), "the rotation does not end")
    assert "RESTART k8s" in cluster.operator.covey("status", code=(0, 11))


@long
def test_the_rotation_that_outlives_an_applications_first_ca_is_announced(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    app = Connected(cluster, "k8s", "kubernetes")
    declare(cluster, app)
    cluster.operator.covey("apply")
    app.settings["ETCDCTL_CACERT"] = shutil.copy(app.files()[0], app.directory)
    rotate = ["certs", "rotate-ca", "client", "--quiet-period=0s"]
    for _ in range(4):
        until(lambda: "has replaced" in cluster.operator.covey(*rotate, code=(0, 4)), "the rotation does not end")
    assert "CUTS OFF k8s: unless it was RESTARTED" in cluster.operator.covey(*rotate, code=3) and app.works("a")
    cluster.add_operator("bob", "--full")
    assert "CUTS OFF k8s: unless it was RESTARTED" in cluster.operator.covey("operator", "revoke", "bob", code=3)


@long
def test_a_restore_keeps_the_present_applications(env, directory):
    cluster = Deployment(env, directory, voters=1, auth=AUTHENTICATION).bootstrap()
    former, present = Connected(cluster, "former"), Connected(cluster, "shop", "patroni")
    admit(cluster, former)
    cluster.operator.ctl("snapshot", "save", "old.db")
    admit(cluster, present)
    cluster.operator.covey("restore", "old.db", "--yes")
    present.put_through_gateway("/shop/leader")
    assert not former.works("/former/a") and "former" not in cluster.operator.ctl("user", "list").stdout
    cluster.operator.wait_until_healthy(["n1"])

    cluster.operator.ctl("role", "delete", "covey:app:shop")
    [finding] = until(lambda: findings(cluster, "application.access"), "the missing role is not noticed")
    cluster.operator.follow(finding["remedies"][0])
    present.put_through_gateway("/shop/leader")


@long
def test_a_restore_of_etcd_asks_to_restart_clients_with_a_password(env, directory):
    operator = Deployment(env, directory, voters=1, auth=AUTHENTICATION, server=server_setting(env, "etcd35")).bootstrap().operator
    operator.ctl("snapshot", "save", "old.db")
    assert "RESTART every client that has a password" in operator.covey("restore", "old.db", code=3)


def open_watch(env, client, host, key):
    """Returns the remaining responses of a watch on one member."""
    request, response = env.methods["/etcdserverpb.Watch/Watch"]
    channel = client.channel(f"{host.address}:{host.ports['client']}")
    cleanup.defer(channel.close)
    create = request(create_request={"key": key}).SerializeToString()
    responses = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([create]), timeout=600)
    first = response.FromString(next(responses))
    assert first.created and not first.canceled, first
    return responses


def expect_ended(cluster, key, *watches):
    cluster.operator.ctl("put", key, "1")
    for watch in watches:
        with pytest.raises((grpc.RpcError, StopIteration)):
            next(watch)
    cluster.operator.wait_for_status("HEALTHY")


@long
def test_no_watch_on_etcd_outlasts_its_permission(env, directory):
    cluster = Deployment(env, directory, server=server_setting(env, "etcd35")).bootstrap()
    operator, app, apply = cluster.operator, SelfMade(cluster, "app"), ("apply", "--yes", "--soak=0s")

    # Authentication is enabled.
    watch = open_watch(env, app, cluster.n1, b"/secret")
    operator.configure(auth=AUTHENTICATION, applications="{app: {kind: kubernetes, write: [/app/]}}")
    operator.covey(*apply)
    expect_ended(cluster, "/secret", watch)

    # Another kind has the same prefixes, but not the role root.
    watch = open_watch(env, app, cluster.n1, b"/secret")
    operator.configure(applications="{app: {write: [/app/]}}")
    operator.covey(*apply)
    expect_ended(cluster, "/secret", watch)

    # The command ends between the change and the restarts.
    operator.ctl("role", "grant-permission", "covey:app:app", "read", "/secret")
    until(lambda: findings(cluster, "application.access"), "the permission is not noticed")
    watch = open_watch(env, app, cluster.n1, b"/secret")
    operator.before_step("restart n1", "exit 1")
    operator.covey(*apply, code=(1, 4))
    operator.covey("op", "abort")
    assert "n1 still serves any connections" in " ".join(operator.wait_for_status("DEGRADED")["reasons"])
    operator.configure(hooks=None)
    operator.covey(*apply)
    expect_ended(cluster, "/secret", watch)

    # The same plan adds a member before it takes the prefix away.
    operator.configure(applications="{app: {write: [/other/]}}")
    operator.edit(f"{cluster.n2.inventory_entry}}}", f"{cluster.n2.inventory_entry}, role: spare}}")
    operator.edit(f"{cluster.n4.inventory_entry}, role: spare}}", f"{cluster.n4.inventory_entry}}}")
    reached, is_watching = operator.directory / "reached", operator.directory / "is-watching"
    operator.before_step("configure the applications' access", f"touch {reached}; until [ -e {is_watching} ]; do sleep 0.1; done")
    command = operator.start(*apply)
    until(reached.exists, "the step is not reached", lambda: command.output)
    watch = open_watch(env, app, cluster.n4, b"/app/key")
    is_watching.touch()
    command.wait(0)
    expect_ended(cluster, "/app/key", watch)


@long
def test_revoking_a_password_restarts_etcd_after_its_user_is_deleted(env, directory):
    operator = Deployment(
        env, directory, voters=1, auth=AUTHENTICATION, server=server_setting(env, "etcd35"),
        applications="{shop: {kind: patroni, write: [/shop/]}}").bootstrap().operator
    operator.covey("certs", "issue", "shop")
    operator.covey("certs", "revoke", "shop", "--yes")
    assert "Nothing to do" in operator.covey("apply")


@long
def test_a_recovery_of_etcd_asks_for_that_too_although_no_member_reports_authentication(env, directory):
    cluster = Deployment(env, directory, server=server_setting(env, "etcd35")).bootstrap()
    cluster.operator.ctl("user", "add", "root:secret")
    cluster.operator.ctl("auth", "enable")
    cluster.n2.lose_data()
    cluster.n3.lose_data()
    until(lambda: "RESTART every client" in cluster.operator.covey("recover", "plan", code=(0, 3)), "the plan lacks the advice")


# With static endpoints and copied certificates, each way to cut an application off is announced.


@pytest.mark.parametrize("kind", ENGINES)
def test_the_loss_of_endpoints_is_announced(env, directory, kind):
    cluster = Deployment(env, directory, voters=1, server=server_setting(env, kind)).bootstrap()
    operator = cluster.operator
    Copied(cluster, "app")
    operator.covey("kubeadm", "--skip-check")
    plan = operator.covey("member", "replace", "n1", "n2", code=3)
    assert "CUTS OFF app" in plan and "CUTS OFF kubeadm" in plan and cluster.n2.address in plan and "RESTART it" in plan
    assert ("do not report their clients" in plan) == (kind != "covey")

    operator.covey("member", "replace", "n1", "n2", "--yes")
    # Looking at the endpoints does not mean that the application has them.
    unconfirmed = operator.covey("env", "--application", "app", code=3)
    assert cluster.n2.address in unconfirmed.stdout and "RESTART it" in unconfirmed
    assert operator.status()["level"] == "AT-RISK" and "no endpoint of app" in findings(cluster, "application.endpoints")[0]["cause"]
    while outdated := findings(cluster, "application.endpoints"):
        assert cluster.n2.address in operator.follow(outdated[0]["remedies"][0]).stdout
    operator.wait_until_healthy(["n2"])


@long
def test_a_renewal_does_not_count_as_a_change_of_the_endpoints(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, app = cluster.operator, Copied(cluster, "app")
    operator.covey("member", "replace", "n1", "n2", "--yes")
    assert "the ENDPOINTS have changed" in operator.covey("certs", "issue", "app")
    rotate = ["certs", "rotate-ca", "client", "--yes", "--quiet-period=0s"]
    operator.covey(*rotate, code=4)
    app.renew()
    until(lambda: app.works("a") and operator.covey(*rotate, code=(0, 4)).code == 0, "the rotation does not end")
    assert "no endpoint of app" in findings(cluster, "application.endpoints")[0]["cause"]
    operator.covey("certs", "revoke", "app", "--yes")
    assert "the ENDPOINTS have changed" in operator.covey("certs", "issue", "app", "--overwrite")
    assert "no endpoint of app" in findings(cluster, "application.endpoints")[0]["cause"]


@long
def test_a_new_name_does_not_count_as_a_change_of_the_endpoints(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator = cluster.operator
    operator.covey("kubeadm")
    assert "ENDPOINTS" not in operator.covey("certs", "revoke", "kubeadm", code=3)
    operator.configure(applications="{k8s: {kind: kubernetes}}")
    operator.covey("apply", "--yes")
    operator.covey("member", "replace", "n1", "n2", "--yes")
    assert "the ENDPOINTS have changed" in operator.covey("kubeadm")
    assert "Its ENDPOINTS may be outdated" in operator.covey("certs", "revoke", "kubeadm", "--yes")
    assert "no endpoint of k8s" in findings(cluster, "application.endpoints")[0]["cause"]


@long
def test_draining_the_only_endpoint_is_announced(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    app = Copied(cluster, "app")
    cluster.operator.covey("member", "add", "n2", "n3", "--yes")
    assert "CUTS OFF app" in cluster.operator.covey("host", "drain", "n1", code=3) and app.works("a")
    assert "CUTS OFF app" in cluster.operator.covey("member", "rebuild", "n1", code=3)
    cluster.operator.covey("host", "drain", "n2")


@long
def test_a_client_with_a_certificate_of_the_users_making_is_named_even_as_root(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, app = cluster.operator, SelfMade(cluster, "root")

    def plan():
        return operator.covey("member", "replace", "n1", "n2", "--dry-run")

    assert "CUTS OFF" not in plan()
    with app.channel() as channel:
        responses = watch(env, channel, b"a")
        assert "CUTS OFF root at" in plan() and responses.is_active()


def test_an_expiry_is_announced(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator = cluster.operator
    app = Copied(cluster, "app", "--lifetime=20s")
    [finding] = until(lambda: findings(cluster, "application.expiry"), "the expiry is not announced")
    assert "certificate of app" in finding["cause"]
    operator.follow(finding["remedies"][0])
    app.renew()
    assert app.works("a")
    operator.wait_until_healthy(["n1"])


def test_enabling_authentication_names_who_is_refused(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator = cluster.operator
    operator.covey("kubeadm")
    patroni, app = Copied(cluster, "patroni"), Copied(cluster, "app")
    patroni.post("/v3/kv/put", {"key": "YQ=="})
    for name in ("patroni", "app"):
        operator.ctl("user", "add", name, "--no-password")
    assert app.works("a")
    operator.configure(auth=AUTHENTICATION)
    assert "CUTS OFF app: there will be no user app with a role" in operator.covey("apply", code=3)
    operator.ctl("role", "add", "own")
    operator.ctl("user", "grant-role", "app", "own")
    plan = operator.covey("apply", code=3)
    assert "CUTS OFF kubeadm" in plan and "CUTS OFF patroni: it uses the JSON gateway" in plan and "CUTS OFF app" not in plan

    # The advice: list them, give them their credentials, and only then enable it.
    operator.configure(auth=None, applications="{k8s: {kind: kubernetes}, shop: {kind: patroni, write: [/service/]}}")
    operator.covey("apply")
    for name in ("kubeadm", "patroni"):
        operator.covey("certs", "revoke", name, "--yes")
    shop = Copied(cluster, "shop")
    operator.configure(auth=AUTHENTICATION)
    plan = operator.covey("apply", code=3)
    assert "unless it uses only keys under /service/" in plan and "CUTS OFF k8s: unless" in plan
    operator.covey("apply", "--yes")
    operator.covey("kubeadm")
    shop.put_through_gateway("/service/shop/leader")

    operator.ctl("user", "grant-role", "app", "root")
    operator.configure(applications="{k8s: {kind: kubernetes}, shop: {kind: patroni, write: [/service/]}, app: {write: [/app/]}}")
    assert "CUTS OFF app: its user loses the role root" in operator.covey("apply", code=3)


@long
def test_the_advice_for_enabling_authentication_leads_to_its_end(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, shop = cluster.operator, Copied(cluster, "shop")
    shop.post("/v3/kv/put", {"key": "YQ=="})
    operator.configure(applications="{shop: {write: [/service/]}}")
    operator.covey("apply")
    shop.renew()
    operator.configure(auth=AUTHENTICATION)
    assert "`kind: patroni`. First list it" in operator.covey("apply", code=3)
    operator.configure(applications="{shop: {kind: patroni, write: [/service/]}}")
    assert "apply that WITHOUT enabling authentication" in operator.covey("apply", code=3)
    assert "Take spec.auth out" in operator.covey("certs", "issue", "shop", code=3)
    operator.configure(auth=None)
    operator.covey("apply")
    operator.configure(auth=AUTHENTICATION)
    assert "First give it a new credential: covey certs issue shop" in operator.covey("apply", code=3)
    shop.renew()
    plan = operator.covey("apply", code=3)
    assert "only for hosts without its new credential" in plan and "ALSO: unless it uses only keys under /service/" in plan
    assert "unless EACH of its hosts has the username " + shop.settings["ETCDCTL_USER"].split(":")[0] in plan
    operator.covey("apply", "--yes")
    shop.put_through_gateway("/service/shop/leader")


@long
def test_a_new_credential_that_nobody_has_seen_does_not_hide_the_earlier_one(env, directory):
    cluster = Deployment(env, directory, voters=1, server=server_setting(env, "etcd35")).bootstrap()
    shop = Copied(cluster, "shop")
    cluster.operator.configure(applications="{shop: {kind: patroni, write: [/service/]}}")
    cluster.operator.covey("apply", "--yes", "--soak=0s")
    shop.renew()
    cluster.operator.configure(auth=AUTHENTICATION)
    assert "only for hosts without its new credential" in cluster.operator.covey("apply", code=3)


@pytest.mark.parametrize("kind", ENGINES)
def test_revoking_a_certificate_that_may_be_in_use_needs_confirmation(env, directory, kind):
    cluster = Deployment(env, directory, voters=1, server=server_setting(env, kind)).bootstrap()
    app, _ = Copied(cluster, "app"), Copied(cluster, "unused")
    with app.channel() as channel:
        responses = watch(env, channel, b"a")
        refusal = cluster.operator.covey("certs", "revoke", "app", code=3)
        assert "CUTS OFF app: ALL its" in refusal and ("CONNECTED NOW" in refusal) == (kind == "covey")
        assert app.works("a") and next(responses)
    assert "Check that none is in use" in cluster.operator.covey("certs", "revoke", "unused", code=3)


def test_a_move_to_external_certificates_is_announced(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    app, files = Copied(cluster, "hand"), f"{directory}/kv"
    for place in (files, f"{cluster.n1.root}{files}"):
        shutil.copytree(cluster.n1.configuration / "tls", place)
    cluster.operator.configure(tls="{clientCA: {mode: external, directory: %s}}" % files)
    assert "CUTS OFF hand: unless" in cluster.operator.covey("apply", code=3) and app.works("a")


def with_external_certificates(env, directory, old=None, **options):
    """Returns the cluster, a client, and a function that changes `spec.tls` to mode files with these CAs."""
    def use(*bundle, roles=("client",), more=""):
        own.certificate.write_text("".join(ca.certificate.read_text() for ca in bundle))
        shutil.copy(bundle[0].key, own.key)
        files = "{mode: files, certificate: %s, key: {file: %s}}" % (own.certificate, own.key)
        cluster.operator.configure(
            tls="{%s%s}" % (more, ", ".join(f"{role}CA: {files if role in roles else external}" for role in ("client", "peer"))))

    old, external = old or create_ca(f"{directory}/old"), "{mode: external, directory: %s/pki}" % directory
    own = Credentials.at(f"{directory}/own")
    cluster = Deployment(env, directory, tls="{clientCA: %s, peerCA: %s}" % (external, external), **options)
    for host, root in [(cluster.n1, ""), *((host, host.root) for host in cluster.voters)]:
        given = pathlib.Path(f"{root}{directory}/pki")
        given.mkdir(parents=True)
        old.issue(given / "client", "/CN=root", days=365)
        names = [f"DNS:{host.name}", "DNS:localhost", f"IP:{host.address}", "IP:127.0.0.1", "IP:::1"]
        for name, role in (("server", "client"), ("peer", "peer")):
            old.issue(given / name, "/CN=" + host.name, names, days=365)
            shutil.copy(old.certificate, given / f"{role}-ca.crt")
    cluster.bootstrap()
    app = Client(cluster.binary, cluster.directory / "legacy")
    leaf, trusted = old.issue(app.directory / "own", "/CN=legacy"), shutil.copy(old.certificate, app.directory)
    app.settings = {
        "ETCDCTL_ENDPOINTS": cluster.operator.client_variables()["ETCDCTL_ENDPOINTS"], "ETCDCTL_CACERT": trusted,
        "ETCDCTL_CERT": leaf.certificate, "ETCDCTL_KEY": leaf.key}
    return cluster, app, old, use


def has_external_certificate(host, directory):
    return (host.configuration / "tls/server.crt").read_text() == pathlib.Path(f"{host.root}{directory}/pki/server.crt").read_text()


def test_one_apply_replaces_external_certificates_with_those_of_a_new_ca(env, directory):
    cluster, legacy, old, use = with_external_certificates(env, directory)
    operator, new = cluster.operator, create_ca(f"{directory}/new")
    operator.configure(tls=None)
    assert "needs mode files or external" in operator.covey("apply", "--yes", code=(1, 3))
    use(new)
    assert "Append that file" in operator.covey("apply", "--yes", code=3)
    app = Connected(cluster, "app")
    declare(cluster, app)
    use(new, old)
    assert "Apply the inventory without its entry" in operator.covey("apply", "--yes", code=3)
    declare(cluster)
    use(new, old, roles=("client", "peer"), more="leaf: {extraSANs: {n1: [more.test]}}, ")
    assert "one after the other" in operator.covey("member", "replace", "n1", "n4", "--yes", code=3)
    assert "CUTS OFF clients that do not trust the first CA" in operator.covey("apply", code=3) and legacy.works("a")
    legacy.files()[0].write_text(old.certificate.read_text() + new.certificate.read_text())
    operator.covey("apply", "--yes")
    assert legacy.works("a") and "Nothing to do" in operator.covey("apply")
    legacy.files()[0].write_text(new.certificate.read_text())
    assert legacy.works("a")
    app.process.kill()
    app.connect(cluster.n1)
    app.serve()
    admit(cluster, app)
    assert app.works("a")
    operator.wait_until_healthy(["n1", "n2", "n3"])


@long
@pytest.mark.parametrize("way", ["abort", "resume"])
def test_an_interrupted_takeover_of_external_certificates_ends_in_one_mode(env, directory, way):
    cluster, legacy, old, use = with_external_certificates(env, directory)
    operator, before = cluster.operator, cluster.operator.file.read_text()
    use(old, roles=("client", "peer"))
    cluster.n2.kill()
    assert "agent on n2 is unreachable" in operator.covey("apply", "--yes", code=3)
    cluster.n2.start(crash_at="certificates/intent")
    operator.covey("apply", "--yes", code=4)
    cluster.n2.start()
    assert not has_external_certificate(cluster.n1, directory) and legacy.works("a")
    operator.covey("op", way, "--yes")
    if way == "abort":
        operator.file.write_text(before)
    until(lambda: all(has_external_certificate(host, directory) == (way == "abort") for host in cluster.voters), "the modes are mixed")
    operator.wait_until_healthy(["n1", "n2", "n3"])
    assert legacy.works("a") and "Nothing to do" in operator.covey("apply")


@long
@pytest.mark.parametrize("limited", [None, "root", "issuing"])
def test_clients_that_trust_only_the_root_accept_the_certificates_of_an_issuing_ca(env, directory, limited):
    constraints = "basicConstraints=critical,CA:TRUE"
    root = create_ca(f"{directory}/root", constraints + (",pathlen:1" if limited == "root" else ""))
    cluster, legacy, _, use = with_external_certificates(env, directory, root, voters=1)
    issuing = Credentials.at(f"{directory}/issuing")
    openssl("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "760", "-subj", "/CN=issuing",
            "-keyout", issuing.key, "-out", issuing.certificate, "-CA", root.certificate, "-CAkey", root.key,
            "-addext", constraints + (",pathlen:0" if limited == "issuing" else ""))
    use(issuing, root)
    if limited:
        assert "spec.tls.renewal: operator" in cluster.operator.covey("apply", "--yes", code=3)
        use(issuing, root, more="renewal: operator, ")
    cluster.operator.covey("apply", "--yes")
    assert legacy.works("a") and not has_external_certificate(cluster.n1, directory)
    with legacy.channel() as channel:
        call(env, channel, "/etcdserverpb.KV/Put", key=b"a")
    cluster.operator.covey("certs", "renew")
    assert legacy.works("a")
    cluster.operator.wait_until_healthy(["n1"])
    if limited == "root":
        use(issuing, root)
        assert "spec.tls.renewal: operator" in cluster.operator.covey("apply", "--yes", code=3)


@long
def test_a_restore_says_when_the_agents_need_a_former_password(env, directory):
    def log_in(login):
        path = cluster.n1.root / "etc/covey/backup/main.login"
        path.parent.mkdir(exist_ok=True)
        path.touch(0o600)
        path.write_text(login)

    cluster, _, ca, _ = with_external_certificates(env, directory, voters=1)
    operator, given = cluster.operator, f"{cluster.n1.root}{directory}/pki/client"
    operator.ctl("user", "add", "root:former")
    operator.ctl("auth", "enable")
    operator.ctl("snapshot", "save", "snapshot.db")
    operator.ctl("user", "add", "admin:present")
    operator.ctl("user", "grant-role", "admin", "root")
    log_in("admin:present")
    ca.issue(given, "/CN=n1", days=365)
    until(lambda: cluster.n1.credentials("client").field("subject").endswith("n1"), "the agent keeps its certificate")
    operator.wait_until_healthy(["n1"])
    assert "Passwords go back too" in operator.covey("restore", "snapshot.db", code=3)
    assert "main.login" in operator.covey("restore", "snapshot.db", "--yes", code=4)
    log_in("root:former")
    operator.covey("op", "resume", "--yes")
    operator.expect_keys()


@long
def test_no_change_gives_the_members_names_that_the_root_does_not_allow(env, directory):
    names = ",".join("permitted;DNS:" + name for name in ("localhost", "n1", "n2", "n3", "n4", "corp.test"))
    root = create_ca(f"{directory}/root", "nameConstraints=critical," + names)
    cluster, legacy, _, use = with_external_certificates(env, directory, root, voters=1)
    issuing = create_ca(f"{directory}/issuing", parent=root)
    use(issuing, root, more="leaf: {extraSANs: {n1: [kv.corp.test]}}, ")
    cluster.operator.covey("apply", "--yes")
    use(issuing, root, more="leaf: {extraSANs: {n1: [kv.corp.test, kv.other.test]}}, ")
    assert re.search("permitted subtree violation for .*kv.other.test", cluster.operator.covey("apply", "--yes", code=3).output)
    assert legacy.works("a")


@long
def test_neither_a_bootstrap_nor_a_rotation_exceeds_the_roots_path_length(env, directory):
    root = create_ca(f"{directory}/root", "basicConstraints=critical,CA:TRUE,pathlen:1")
    issuing = create_ca(f"{directory}/issuing", parent=root)
    cluster, put = with_own_client_ca(env, directory, root, voters=1)
    put(root, issuing)
    cluster.operator.covey("certs", "renew")
    put(issuing, root)
    assert "spec.tls.renewal: operator" in cluster.operator.covey("certs", "renew", "--yes", code=3)
    tls = re.search("(?m)^  tls: (.*)", cluster.operator.file.read_text())[1]
    cluster.operator.edit("clientCA: ", "renewal: operator, clientCA: ")
    cluster.operator.covey("apply", "--yes")
    cluster.operator.covey("certs", "renew", "--yes")
    cluster.operator.wait_until_healthy(["n1"])

    other = Deployment(env, f"{directory}/other", voters=1, tls=tls).enroll()
    assert "spec.tls.renewal: operator" in other.operator.covey("apply", code=3)


@long
def test_the_servers_send_the_right_one_of_two_cas_with_the_same_subject(env, directory):
    root = create_ca(f"{directory}/root")
    wrong, right = (create_ca(f"{directory}/{name}", subject="/CN=policy", parent=root) for name in ("wrong", "right"))
    cluster, legacy, _, use = with_external_certificates(env, directory, root, voters=1)
    use(create_ca(f"{directory}/issuing", parent=right), wrong, right, root)
    cluster.operator.covey("apply", "--yes")
    assert legacy.works("a") and not has_external_certificate(cluster.n1, directory)


@long
def test_etcd_keeps_its_external_certificates_until_it_has_loaded_the_new_ca(env, directory):
    cluster, legacy, old, use = with_external_certificates(env, directory, voters=1, server=server_setting(env, "etcd35"))
    operator, new = cluster.operator, create_ca(f"{directory}/new")
    use(new, old)
    assert "reads CAs only at its start" in operator.covey("apply", "--yes", code=3)
    both = old.certificate.read_text() + new.certificate.read_text()
    for path in (pathlib.Path(f"{cluster.n1.root}{directory}/pki/client-ca.crt"), legacy.files()[0]):
        path.write_text(both)
    until(lambda: "has not loaded" in operator.covey("apply", "--yes", code=3), "the new bundle is not noticed")
    operator.covey("restart", "--yes", "--soak=0s")
    operator.covey("apply", "--yes")
    assert legacy.works("a") and not has_external_certificate(cluster.n1, directory)
    operator.wait_until_healthy(["n1"])


@long
def test_an_eviction_that_rotates_the_cas_names_the_applications(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    Copied(cluster, "hand")
    assert "CUTS OFF hand" in cluster.operator.covey("host", "evict", "n4", "--rotate-cas", code=3)
    cluster.operator.covey("host", "evict", "n4", "--rotate-cas", "--yes")


def test_a_rotation_waits_for_an_idle_application(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    app, rotate = Copied(cluster, "idle"), ["certs", "rotate-ca", "client", "--yes", "--quiet-period=0s"]
    for _ in range(2):
        assert re.search(r"(?m)^ *idle ", cluster.operator.covey(*rotate, code=4).output)
        app.renew()
    assert app.works("a")
    until(lambda: "has replaced" in cluster.operator.covey(*rotate, code=(0, 4)), "the rotation does not end")
    assert app.works("a")


def test_a_rotation_takes_no_expired_certificate_for_one_of_the_new_ca(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    app = Copied(cluster, "idle", "--lifetime=10s")
    until(lambda: not app.works("a"), "the certificate does not expire")
    app.renew()
    assert len(re.findall(r"(?m)^application +idle ", cluster.operator.covey("certs", "ls").output)) == 1
    for _ in range(2):
        waiting = cluster.operator.covey("certs", "rotate-ca", "client", "--yes", "--quiet-period=0s", code=4).output
        assert re.search(r"(?m)^ *idle ", waiting)
    assert app.works("a")


@long
@pytest.mark.parametrize("kind", ["covey", "etcd35"])
def test_a_copied_password_outlasts_renewals_and_rotations_but_not_a_revocation(env, directory, kind):
    applications = "{shop: {kind: patroni, write: [/service/]}}"
    cluster = Deployment(env, directory, voters=1, auth=AUTHENTICATION, applications=applications, server=server_setting(env, kind))
    operator, shop = cluster.bootstrap().operator, Copied(cluster, "shop")
    login, rotate = shop.settings["ETCDCTL_USER"], ["certs", "rotate-ca", "client", "--yes", "--quiet-period=0s"]
    for lost in ("env", "patroni.yml"):
        (shop.directory / "own" / lost).unlink()
        shop.renew()
        assert shop.settings["ETCDCTL_USER"] == login
    operator.covey(*rotate, code=4)
    shutil.rmtree(shop.directory / "own")
    shop.renew()
    assert "ETCDCTL_USER" not in shop.settings and "INCOMPLETE" in (shop.directory / "own/patroni.yml").read_text()
    shop.settings["ETCDCTL_USER"] = login
    shop.put_through_gateway("/service/shop/leader")
    until(lambda: operator.covey(*rotate, *(["--waive=n1,shop"] if kind != "covey" else []), code=(0, 4)).code == 0, "the rotation does not end")
    assert "Nothing to do" in operator.covey("apply")
    shop.put_through_gateway("/service/shop/leader")

    operator.covey("certs", "revoke", "shop", "--yes")
    (shop.directory / "patroni.yml").write_text("scope: shop")
    assert "patroni.yml exists" in operator.covey("certs", "issue", "shop", f"--output-dir={shop.directory}", code=3)
    assert "NEW: put the username" in operator.covey("certs", "issue", "shop")
    assert login.split(":")[0] not in operator.ctl("user", "list").stdout.split()


@long
@pytest.mark.parametrize("kind", ENGINES)
def test_a_rotation_takes_no_certificate_for_installed_because_it_was_issued(env, directory, kind):
    operator = Deployment(env, directory, voters=1, server=server_setting(env, kind)).bootstrap().operator
    rotate = ["certs", "rotate-ca", "client", "--yes", "--waive=n1" if kind != "covey" else "--quiet-period=0s"]
    for _ in range(2):
        operator.covey("certs", "issue", "app", "--overwrite")
        operator.covey("kubeadm", *(["--skip-check"] if kind != "covey" else []))
        waiting = operator.covey(*rotate, code=4).output.partition("STILL NEEDS")[2]
        assert re.search(r"(?m)^ *app ", waiting) and re.search(r"(?m)^ *kubeadm ", waiting), waiting
    assert "has replaced" in operator.covey(*rotate, "--waive=n1,app,kubeadm")


@long
def test_a_rotation_revokes_no_certificate_of_the_new_ca(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    app, idle = Connected(cluster, "app"), Copied(cluster, "idle")
    admit(cluster, app, lifetime="90d")
    rotate = ["certs", "rotate-ca", "client", "--yes", "--quiet-period=0s"]
    cluster.operator.covey(*rotate, code=4)
    first = [one.serial for one in cluster.n1.record().issued if one.connector][-1]
    admit(cluster, app)
    assert [one.serial for one in cluster.n1.record().issued if one.connector][-1] != first
    idle.renew()
    until(lambda: idle.works("a") and app.works("/app/a") and cluster.operator.covey(*rotate, code=(0, 4)).code == 0, "it does not end")
    assert first not in [one.serial for one in cluster.n1.record().revoked]


@long
@pytest.mark.parametrize("kind", ["covey", "etcd35"])
def test_a_renewal_shrinks_an_oversized_record_and_a_removal_still_ends_old_connections(env, directory, kind):
    cluster = Deployment(env, directory, voters=1, server=server_setting(env, kind)).bootstrap()
    app, operator = Connected(cluster, "app"), Credentials.at(cluster.operator.state / "main/operator/agent")
    admit(cluster, app, lifetime="90d")
    copy = Copied(cluster, "copy")
    with copy.channel() as channel:
        responses = watch(env, channel, b"a")
        copy.renew()
        record = cluster.n1.record()
        real, earlier = [one.serial for one in record.issued], type(record)()
        connected, newest = (one for one in record.issued if one.owner == "client copy")
        connected.not_after = int(time.time()) - 86400
        for number in range(4000):
            earlier.issued.add(ca="client", owner="client copy", serial=f"{number + 1:040x}", not_after=connected.not_after, cas=newest.cas)
        earlier.issued.extend(record.issued)
        record.ClearField("issued")
        record.issued.extend(earlier.issued)
        record.ballot.epoch += 1
        assert cluster.n1.agent_accepts(operator, "Accept", operator.sign(record))

        until(lambda: "covey certs renew" in json.dumps(findings(cluster, "healing.blocked")), "the size is not reported")
        assert "no longer lists" in cluster.operator.covey("certs", "renew", "--yes")
        until(lambda: not findings(cluster, "healing.blocked"), "the size is still reported")
        kept = [one.serial for one in cluster.n1.record().issued if one.serial in real and one.owner == "client copy"]
        assert kept == [connected.serial] * (kind == "covey") + [newest.serial] and app.works("/app/a") and copy.works("a")

        cluster.operator.covey("certs", "revoke", "copy", "--yes")
        if kind != "covey":
            cluster.operator.covey("restart", "--soak=0s", "--yes")
        with pytest.raises(grpc.RpcError) as ending:
            list(responses)
        assert ending.value.code() != grpc.StatusCode.DEADLINE_EXCEEDED


@long
def test_a_rotation_waits_for_a_connector_that_it_did_not_know_when_it_switched(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    app, idle = Connected(cluster, "app"), Copied(cluster, "idle")
    admit(cluster, app)
    rotate = ["certs", "rotate-ca", "client", "--yes", "--quiet-period=0s"]
    cluster.operator.covey(*rotate, code=4)
    # As if a colleague had admitted the connector while the rotation was interrupted.
    first = next(one.serial for one in cluster.n1.record().issued if one.connector)
    (serials,) = (path for path in (cluster.operator.state / "main/pki").glob("client-ca.*") if first in path.read_text())
    serials.write_text(serials.read_text().replace(first, "00"))
    idle.renew()
    assert idle.works("a")
    assert re.search(r"(?m)^ *app on web1 ", cluster.operator.covey(*rotate, code=4).output)


@long
def test_a_rotation_judges_a_certificate_by_its_issuer(env, directory):
    """A colleague may issue one from the old CA while an interrupted rotation has switched only on its own machine."""
    cluster = Deployment(env, directory, voters=1).bootstrap()
    app, rotate = Copied(cluster, "idle"), ["certs", "rotate-ca", "client", "--yes", "--quiet-period=0s"]
    cluster.operator.covey(*rotate, code=4)
    [serials] = cluster.operator.directory.glob(".covey/main/pki/client-ca.former.operators")
    serials.write_text("")
    assert re.search(r"(?m)^ *idle ", cluster.operator.covey(*rotate, code=4).output)
    assert app.works("a")


@long
def test_a_rotation_of_the_users_own_ca_names_who_is_cut_off(env, directory):
    def renew(*bundle, options=(), code=0):
        put(*bundle)
        return cluster.operator.covey("certs", "renew", *options, code=code)

    old, new, unknown = (create_ca(f"{directory}/{name}") for name in ("old", "new", "unknown"))
    cluster, put = with_own_client_ca(env, directory, old, voters=1)
    app, copy = Connected(cluster, "app"), Copied(cluster, "hand")
    admit(cluster, app)
    put(new, old)
    assert "DO NOT INSTALL" in cluster.operator.covey("certs", "issue", "early")
    cluster.operator.covey("certs", "revoke", "early", "--yes", code=(0, 4))
    assert "covey certs renew" in cluster.operator.covey("apply") and app.works("a")
    renew(old, new)
    until(lambda: app.files()[0].read_text().count("BEGIN") == 2, "the connector lacks the new CA")
    assert "CUTS OFF hand: it was not given the new CA" in renew(new, old, code=3) and copy.works("a")
    copy.renew()
    plan = renew(new, old, code=3).output
    assert all(re.search(f"CUTS OFF {name}: unless .* RESTARTED", plan) for name in ("app", "hand"))
    with app.channel() as channel:
        renew(new, old, options=["--yes"])
        responses = watch(env, channel, b"a")
        assert copy.works("a") and app.works("a")
        assert re.search("CUTS OFF app on web1: unless .* RESTART", renew(new, code=3).output)
        responses.cancel()
    put(new, old)
    late = Connected(cluster, "app", host="web2")
    admit(cluster, app, late)
    until(lambda: late.files()[0].read_text().count("BEGIN") == 2 and late.works("a"), "a new connector lacks the bundle")
    put(new)
    until(lambda: "CUTS OFF app" not in cluster.operator.covey("certs", "renew", code=3), "the application is still named")
    assert "that no member has seen yet" in renew(new, options=["--yes"])
    assert copy.works("a") and app.works("a")

    assert "CUTS OFF the connectors of app" in renew(unknown, new, options=["--yes"])
    assert "CUTS OFF hand: its certificate is from a CA that leaves" in renew(unknown, options=["--yes"])
    until(lambda: any("hand is from a CA" in one["cause"] for one in findings(cluster, "application.access")), "hand is not reported")


def with_own_client_ca(env, directory, ca, **options):
    """Returns the cluster, and a function that fills its CA files."""
    def put(*bundle):
        own.certificate.write_text("".join(ca.certificate.read_text() for ca in bundle))
        shutil.copy(bundle[0].key, own.key)

    own = ca.copy(f"{directory}/own")
    tls = "{clientCA: {mode: files, certificate: %s, key: {file: %s}}}" % (own.certificate, own.key)
    return Deployment(env, directory, tls=tls, **options).bootstrap(), put


@long
@pytest.mark.parametrize("mode", ["files", "external"])
def test_the_expiry_of_an_issuing_ca_is_announced_although_its_root_lasts(env, directory, mode):
    root, issuing = create_ca(f"{directory}/root"), Credentials.at(f"{directory}/issuing")
    openssl("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "760", "-subj", "/CN=issuing",
            "-keyout", issuing.key, "-out", issuing.certificate, "-CA", root.certificate, "-CAkey", root.key,
            LD_PRELOAD=clock_library(pathlib.Path(directory), -700 * 86400))
    if mode == "files":
        issuing.certificate.write_text(issuing.certificate.read_text() + root.certificate.read_text())
        cluster, put = with_own_client_ca(env, directory, root, voters=1)
        put(issuing)
        cluster.operator.covey("certs", "renew", "--yes")
    else:
        cluster = with_external_certificates(env, directory, root, voters=1)[0]
        given, renewed = f"{cluster.n1.root}{directory}/pki", f"{directory}/renewed.crt"
        openssl("req", "-x509", "-key", issuing.key, "-days", "760", "-subj", "/CN=issuing", "-out", renewed,
                "-CA", root.certificate, "-CAkey", root.key)
        pathlib.Path(given, "client-ca.crt").write_text(root.certificate.read_text() + pathlib.Path(renewed).read_text())
        issuing.issue(f"{given}/server", "/CN=n1", [f"IP:{cluster.n1.address}"], days=365)
    until(lambda: any("rotate CN=issuing" in one["cause"] for one in findings(cluster, "ca.expiry")), "the expiry is not reported")


@long
def test_only_a_renewal_puts_the_users_ca_files_into_effect_and_it_includes_the_spares(env, directory):
    old, new = create_ca(f"{directory}/old", subject="/O=Corp/OU=PKI"), create_ca(f"{directory}/new", subject="/CN=Corp, Inc.")
    cluster, put = with_own_client_ca(env, directory, old)
    operator = cluster.operator
    put(new, old)
    operator.covey("certs", "distribute-cas", code=3)
    operator.expect_keys()
    put(old, new)
    assert "covey certs renew" in operator.covey("member", "replace", "n1", "n4", "--yes", code=3)
    assert "covey certs renew" in operator.covey("certs", "distribute-cas", code=3)
    operator.covey("certs", "rotate-ca", "peer", "--yes")
    assert (cluster.n1.configuration / "tls/client-ca.crt").read_text() == old.certificate.read_text()
    put(old)
    operator.covey("certs", "distribute-cas")
    put(old, new)
    operator.covey("certs", "renew", "n1")
    assert [one["host"] for one in findings(cluster, "ca.distrusted")] == ["n1"]
    operator.covey("certs", "renew")
    put(new)
    assert "Append that CA" in operator.covey("certs", "renew", "--yes", code=3)
    for bundle in [(new, old), (new,)]:
        put(*bundle)
        operator.covey("certs", "renew", "--yes")
    assert not findings(cluster, "ca.distrusted")
    assert [path.read_text() for path in cluster.n4.root.rglob("client.bundle")] == [new.certificate.read_text()]


@long
def test_etcd_gets_no_certificates_from_a_ca_that_it_has_not_loaded(env, directory):
    old, new = create_ca(f"{directory}/old", subject="/O=Corp/OU=PKI"), create_ca(f"{directory}/new", subject="/CN=Corp, Inc.")
    cluster, put = with_own_client_ca(env, directory, old, voters=1, server=server_setting(env, "etcd35"))
    admit(cluster, Connected(cluster, "app"))
    put(old, new)
    cluster.operator.covey("certs", "renew")
    put(new, old)
    assert "covey certs renew" in cluster.operator.covey("apply", "--yes")
    assert "covey restart" in cluster.operator.covey("certs", "renew", "--yes", code=3)
    cluster.operator.covey("restart", "--yes", "--soak=0s")
    assert "CUTS OFF any clients with certificates of your own" in cluster.operator.covey("certs", "renew", code=3)
    assert "STILL ACCEPTS" not in cluster.operator.covey("certs", "renew", "--yes")
    put(new)
    assert "STILL ACCEPTS" in cluster.operator.covey("certs", "renew", "--yes")


@long
def test_etcd_keeps_the_ca_of_its_certificates_after_it_has_got_only_the_new_bundle(env, directory):
    old, new = create_ca(f"{directory}/old"), create_ca(f"{directory}/new")
    cluster, put = with_own_client_ca(env, directory, old, voters=1, server=server_setting(env, "etcd35"))
    put(new, old)
    assert "NOTHING WAS RENEWED" in cluster.operator.covey("certs", "renew", "--yes")
    cluster.operator.covey("restart", "--yes", "--soak=0s")
    put(new)
    assert "Append that CA" in cluster.operator.covey("certs", "renew", "--yes", code=3)


@long
def test_a_new_ca_and_a_new_name_can_come_together(env, directory):
    old, new = create_ca(f"{directory}/old"), create_ca(f"{directory}/new")
    cluster, put = with_own_client_ca(env, directory, old, voters=1)
    put(new, old)
    cluster.operator.edit("clientCA: ", "leaf: {extraSANs: {n1: [more.test]}}, clientCA: ")
    assert "covey certs renew" in cluster.operator.covey("apply", "--yes", code=3)
    cluster.operator.covey("certs", "renew", "--yes")
    cluster.operator.covey("apply", "--yes")
    cluster.operator.wait_until_healthy(["n1"])


def test_a_cluster_with_connectors_moves_to_the_users_own_ca(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    app, own = Connected(cluster, "app"), create_ca(f"{directory}/own")
    admit(cluster, app)
    own.certificate.write_text(own.certificate.read_text() + app.files()[0].read_text())
    cluster.operator.configure(tls="{clientCA: {mode: files, certificate: %s, key: {file: %s}}}" % (own.certificate, own.key))
    assert "covey certs renew" in cluster.operator.covey("apply") and app.works("a")
    assert "CUTS OFF the connectors of app" in cluster.operator.covey("certs", "renew", "--yes")
    app.process.kill()
    app.connect(cluster.n1)
    app.serve()
    admit(cluster, app)

    cluster.operator.configure(tls=None)
    assert "Keep mode files" in cluster.operator.covey("apply", "--yes", code=3) and app.works("a")
    for words in (["renew"], ["rotate-ca", "peer"]):
        assert "OUTDATED" in cluster.operator.covey("certs", *words, "--yes", code=3)


@long
def test_a_move_to_the_users_own_ca_is_given_up_in_steps(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, app, new = cluster.operator, Connected(cluster, "app"), create_ca(f"{directory}/new")
    admit(cluster, app)
    own = Credentials.at(operator.state / "main/pki/client-ca").copy(f"{directory}/own")
    original = own.certificate.read_text()
    operator.configure(tls="{clientCA: {mode: files, certificate: %s, key: {file: %s}}}" % (own.certificate, own.key))
    operator.covey("apply")
    operator.covey("certs", "distribute-cas")
    own.certificate.write_text(original + new.certificate.read_text())
    operator.covey("certs", "renew")
    cluster.n2.kill()
    own.certificate.write_text(original)
    operator.covey("certs", "renew", "--yes")
    operator.configure(tls=None)
    operator.covey("apply", "--yes")
    assert app.works("a")
    cluster.n2.start()
    operator.covey("member", "replace", "n1", "n2", "--yes")
    assert not cluster.n2.accepts("client", new.issue(f"{directory}/other", "/CN=root"))


@long
def test_a_move_to_the_users_own_ca_keeps_the_cross_certificates_of_a_rotation(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    operator, app = cluster.operator, Connected(cluster, "app", kind="kubernetes")
    admit(cluster, app)
    first = shutil.copy(app.files()[0], directory)
    operator.covey("certs", "rotate-ca", "client", "--yes", "--quiet-period=0s")
    own = Credentials.at(operator.state / "main/pki/client-ca").copy(f"{directory}/own")
    operator.configure(tls="{clientCA: {mode: files, certificate: %s, key: {file: %s}}}" % (own.certificate, own.key))
    operator.covey("apply")
    own.certificate.write_text(own.certificate.read_text() + create_ca(f"{directory}/new").certificate.read_text())
    operator.covey("certs", "renew")
    app.settings["ETCDCTL_CACERT"] = first
    assert app.works("a")


def test_a_restore_names_the_applications_whose_users_it_may_lose(env, directory):
    cluster = Deployment(env, directory, voters=1, auth=AUTHENTICATION).bootstrap()
    operator = cluster.operator
    operator.ctl("snapshot", "save", "old.db")
    app = Copied(cluster, "app")
    operator.ctl("user", "add", "app", "--no-password")
    operator.ctl("user", "grant-role", "app", "root")
    assert app.works("/app/a") and not findings(cluster, "application.access")

    assert "MAY CUT OFF app" in operator.covey("restore", "old.db", "--yes")
    assert not app.works("/app/a")
    [finding] = until(lambda: findings(cluster, "application.access"), "the missing user is not noticed")
    assert "no user app" in finding["cause"]
    operator.configure(applications="{app: {write: [/app/]}}")
    operator.covey("apply")
    assert app.works("/app/a")
    operator.wait_until_healthy(["n1"])


@pytest.mark.parametrize("kind", ENGINES)
def test_a_restore_that_drops_an_application_revokes_all_its_certificates(env, directory, kind):
    cluster = Deployment(env, directory, voters=1, server=server_setting(env, kind)).bootstrap()
    operator, early = cluster.operator, Copied(cluster, "early")
    operator.configure(applications="{early: {write: [/a/]}, late: {write: [/a/]}}")
    operator.covey("apply")
    late, other = Copied(cluster, "late"), Copied(cluster, "other")
    operator.ctl("snapshot", "save", "old.db")
    operator.configure(applications=None)
    assert "CUTS OFF early" in operator.covey("restore", "old.db", "--yes")
    assert other.works("/a/1") and not early.works("/a/1") and not late.works("/a/1")


@long
@pytest.mark.parametrize("was_enabled, is_aborted", [(True, False), (False, False), (True, True), (False, True)])
def test_a_restore_under_etcd_leaves_no_watch_that_only_the_old_users_allowed(env, directory, was_enabled, is_aborted):
    cluster = Deployment(
        env, directory, voters=1, server=server_setting(env, "etcd35"), auth=AUTHENTICATION if was_enabled else None,
        applications="{gone: {write: [/gone/]}}").bootstrap()
    operator, gone, is_restored = cluster.operator, SelfMade(cluster, "gone"), threading.Event()
    operator.ctl("snapshot", "save", "old.db")
    operator.configure(applications=None, auth=AUTHENTICATION)
    operator.covey("apply", "--yes", "--soak=0s")

    def spy():
        request, response = env.methods["/etcdserverpb.Watch/Watch"]
        create = request(create_request={"key": b"/gone/secret"}).SerializeToString()
        while not is_restored.wait(0.02):
            responses = channel.unary_stream("/etcdserverpb.Watch/Watch")(create, timeout=300)
            with contextlib.suppress(grpc.RpcError):
                for one in map(response.FromString, responses):
                    events.extend(one.events)
                    if one.events or one.canceled:
                        responses.cancel()
                        break

    events, channel = [], gone.channel(options=[(f"grpc.{name}_reconnect_backoff_ms", 100) for name in ("initial", "max")])
    # grpcio can lose a call whose connection closes, and then ignores even its deadline.
    thread = threading.Thread(target=spy, daemon=True)
    thread.start()
    try:
        # A signal can arrive too late to interrupt the restore.
        for _ in range(5):
            restore = operator.start("restore", "old.db", "--yes")
            if is_aborted:
                restore.wait_for("n1 is running")
                restore.send(signal.SIGINT)
            if restore.popen.wait() != 0 or not is_aborted:
                break
        assert restore.popen.returncode == (4 if is_aborted else 0), restore.output
        if is_aborted:
            operator.covey("op", "abort")
            operator.covey("apply", "--yes", "--soak=0s")
        assert thread.is_alive()
    finally:
        is_restored.set()
    operator.ctl("put", "/gone/secret", "1")
    thread.join(60)
    assert not events and "UNTIL THE RECOVERY ENDS" in restore.output


@long
@pytest.mark.parametrize("kind", ENGINES)
def test_the_last_application_stays_removed_although_the_users_take_long_to_read(env, directory, kind):
    cluster = Deployment(
        env, directory, voters=1, server=server_setting(env, kind), auth=AUTHENTICATION, applications="{app: {write: [/app/]}}").bootstrap()
    operator, app = cluster.operator, SelfMade(cluster, "app")
    root = Client(cluster.binary, operator.directory)
    root.settings = operator.client_variables()
    with root.channel() as channel, ThreadPoolExecutor(16) as pool:
        add = "/etcdserverpb.Auth/UserAdd"
        list(pool.map(lambda number: call(env, channel, add, name=f"u{number}", options={"no_password": True}), range(5000)))
    assert app.works("/app/a")
    operator.ctl("snapshot", "save", "old.db")
    operator.configure(applications=None)
    for command in (["apply"], ["restore", "old.db"]):
        operator.ctl("user", "add", command[0], "--no-password")
        operator.covey(*command, "--yes")
        assert not app.works("/app/a")


def test_a_restore_of_a_prefix_leaves_patronis_keys_alone(env, directory):
    operator = Deployment(env, directory, voters=1, applications="{bank: {kind: patroni, write: [/bank/]}}").bootstrap().operator
    operator.ctl("put", "/bank/status", "old")
    operator.ctl("put", "/db/initialize", "1799150174000000000")
    for key, value in (("/db/shop/initialize", "7321654987321654987"), ("/db/shop/config", "old"), ("/db/notes", "old")):
        operator.ctl("put", key, value)
    operator.ctl("snapshot", "save", "old.db")
    for key in ("/db/shop/config", "/db/notes", "/bank/status"):
        operator.ctl("put", key, "new")
    assert "only once" in operator.covey("restore", "old.db", "--key=/db/notes", "--key=/bank/status", code=2)
    assert "left out: /db/shop/" in operator.covey("restore", "old.db", "--prefix=/db/", "--overwrite")
    assert "new" in operator.ctl("get", "/db/shop/config").stdout and "old" in operator.ctl("get", "/db/notes").stdout
    for key, scope in (("/bank/status", "/bank/"), ("/db/shop/config", "/db/shop/")):
        for option in (f"--key={key}", f"--prefix={key[:-1]}"):
            assert f"left out: {scope}" in operator.covey("restore", "old.db", option, "--overwrite", code=3)
            assert "new" in operator.ctl("get", key).stdout
    assert "-f COPY" in operator.covey("restore", "old.db", "--prefix=/bank/", "--overwrite", code=3)
    (operator.directory / "copy.yaml").write_text(operator.file.read_text().replace("kind: patroni, ", ""))
    operator.covey("restore", "old.db", "--prefix=/bank/", "--overwrite", "-f", "copy.yaml")
    assert "old" in operator.ctl("get", "/bank/status").stdout
    operator.configure(applications=None)
    operator.covey("apply", "--yes")
    assert "If Patroni uses this cluster" in operator.covey("restore", "old.db", "--dry-run")


@pytest.mark.parametrize("kind", ENGINES)
def test_a_restore_returns_no_lock_unless_the_leases_are_kept(env, directory, kind):
    operator = Deployment(env, directory, voters=1, server=server_setting(env, kind)).bootstrap().operator
    lease = operator.ctl("lease", "grant", "3600").stdout.split()[1]
    operator.ctl("put", "/service/shop/leader", "db1", "--lease", lease)
    operator.ctl("snapshot", "save", "old.db")
    operator.ctl("put", "/service/shop/leader", "db2", "--lease", lease)
    operator.covey("restore", "old.db", "--prefix=/service/", "--overwrite", "--keep-leases")
    assert "db2" in operator.ctl("get", "/service/shop/leader")
    operator.ctl("lease", "revoke", lease)

    assert "left out" in operator.covey("restore", "old.db", "--prefix=/service/")
    assert re.search(r"DELETED: all leased keys.*\n.*/service/\S*  1\n", operator.covey("restore", "old.db", "--yes").output)
    assert operator.ctl("get", "/service/shop/leader").stdout == "" and lease not in operator.ctl("lease", "list")
    operator.expect_keys()
    assert "A LOCK MAY RETURN" in operator.covey("restore", "old.db", "--yes", "--keep-leases")
    assert "db1" in operator.ctl("get", "/service/shop/leader")


@pytest.mark.parametrize("kind", ["patroni", pytest.param("generic", marks=long)])
def test_an_application_moves_from_a_copied_certificate_to_a_connector(env, directory, kind):
    applications = "{app: {kind: %s, write: [/app/]}}" % kind
    cluster = Deployment(env, directory, voters=1, auth=AUTHENTICATION, applications=applications).bootstrap()
    operator = cluster.operator
    copy, connected = Copied(cluster, "app"), Connected(cluster, "app", kind)
    admit(cluster, connected)
    assert copy.works("/app/a") and "covey certs revoke app" in operator.covey("member", "replace", "n1", "n2", code=3)

    assert "keep their access" in operator.covey("certs", "revoke", "app", "--yes")
    assert connected.works("/app/a") and not copy.works("/app/a")
    assert "Nothing to do" in operator.covey("apply")
    assert "CUTS OFF" not in operator.covey("member", "replace", "n1", "n2", "--yes")
    until(lambda: connected.works("/app/b"), "the connector has not followed")
    assert "CUTS OFF app" in operator.covey("decommission", code=3)
