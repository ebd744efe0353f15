"""Unusual settings and requests have the effect that they have in etcd, which is the control in each test."""

import os
import subprocess

import pytest

from harness import cleanup
from harness.checks import expect
from harness.cluster import CLIENT_PORT, Node, until
from harness.environment import unshare_network

CONTROL = pytest.param("etcd35", marks=pytest.mark.qualify("compatibility"))
pytestmark = [pytest.mark.background, pytest.mark.parametrize("kind", ["covey", CONTROL])]


def with_authentication(scenario, kind, *flags):
    node = scenario.cluster(1, kind=kind, flags={"all": ["--bcrypt-cost=4", *flags]})[1]
    node.call("Auth/UserAdd", name="root", password="secret")
    node.call("Auth/UserGrantRole", user="root", role="root")
    node.call("Auth/AuthEnable")
    return node


@pytest.mark.parametrize("seconds", [0, 9_999_999_999])
def test_tokens_work_with_any_lifetime(scenario, kind, seconds):
    node = with_authentication(scenario, kind, "--auth-token-ttl=%d" % seconds)
    token = node.call("Auth/Authenticate", name="root", password="secret").token
    node.call("KV/Put", key=b"key", metadata=(("token", token),))


def test_an_empty_token_type_turns_logins_off(scenario, kind):
    with pytest.raises(Exception, match="authentication failed"):
        with_authentication(scenario, kind, "--auth-token=").call("Auth/Authenticate", name="root", password="secret")


def test_the_metrics_port_does_not_show_the_command_line(scenario, kind):
    c = scenario.unstarted(1, kind=kind)
    c.extra = {"all": ["--listen-metrics-urls=http://%s:%d" % (c[1].host, CLIENT_PORT + 2)]}
    node = c.start()[1]
    assert [node.http(path, CLIENT_PORT + 2)[0] for path in ("/metrics", "/debug/vars")] == [200, 404]


def test_harmless_mistakes_do_not_stop_the_start(scenario, kind):
    c = scenario.unstarted(1, kind=kind)
    twice = "--listen-client-urls={0},{0}".format(c[1].client_url)
    c.extra = {"all": [twice, "--cert-file=/nonexistent", "--key-file=/nonexistent", "--log-level=INFO"]}
    # This overflows in etcd, which then compacts at once, and crashes if it has not finished starting.
    c.extra["covey", 1] = ["--auto-compaction-retention=3000000"]
    c.start()


def test_a_member_joins_without_advertising_its_peer_url(scenario, kind):
    c = scenario.cluster(1, kind=kind)
    new = c.nodes[2] = Node(c, 2, kind)
    c[1].call("Cluster/MemberAdd", peerURLs=[new.peer_url])
    new.start("existing", list(c), flags=["--initial-advertise-peer-urls=http://localhost:2380"])
    c.ready()


def test_members_use_their_cipher_suites_in_both_directions(scenario, kind):
    # Not among the defaults of Covey.
    suites = "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA"
    c = scenario.unstarted(2, kind=kind)
    certificates = scenario.unstarted(0, tls=True).certificates
    for node in c:
        certificates.issue(node.name, node.host)
        node.peer_url = node.peer_url.replace("http:", "https:")
        c.extra[kind, node.number] = [suites, "--tls-max-version=TLS1.2", *certificates.flags(node.name)[7:]]
    c.start()


def test_a_member_without_a_certificate_joins_one_that_uses_tls(scenario, kind):
    c = scenario.unstarted(1, kind=kind)
    certificates = scenario.unstarted(0, tls=True).certificates
    certificates.issue("n1", c[1].host)
    c[1].peer_url = c[1].peer_url.replace("http:", "https:")
    c.extra[kind, 1] = ["--peer-cert-file", certificates.path("n1.pem"), "--peer-key-file", certificates.path("n1.key")]
    c.start()
    new = c.nodes[2] = Node(c, 2, kind)
    c[1].call("Cluster/MemberAdd", peerURLs=[new.peer_url])
    new.start("existing", list(c), flags=["--peer-trusted-ca-file", certificates.ca_file])
    c.ready()


def test_a_host_without_ipv6_advertises_its_default_address(env, etcd35, directory, kind):
    """`localhost` resolves to ::1 as well, which this host does not have."""
    script = """
        printf '127.0.0.1 localhost\\n::1 localhost\\n' > hosts; mount --bind hosts /etc/hosts
        [ ! -d /proc/sys/net/ipv6 ] || echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6
        ip link add one type veth peer name two; ip address add 192.0.2.7/24 dev one
        for link in lo one two; do ip link set $link up; done; ip route add default via 192.0.2.1
        exec "$@" --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://localhost:2379"""
    server = subprocess.Popen([*unshare_network(), "--mount", "sh", "-ec", script, "sh", *env.commands[kind]], cwd=directory)
    cleanup.defer(lambda: (server.kill(), server.wait()))

    def members():
        expect(server.poll() is None, "the server has ended")
        enter = ["nsenter", "--target", str(server.pid), "--net", *(["--user", "--preserve-credentials"] if os.geteuid() else [])]
        return subprocess.run([*enter, etcd35 + "/etcdctl", "member", "list"], capture_output=True, text=True).stdout
    until("the address is advertised", lambda: "http://192.0.2.7:2379" in members())


def test_a_proclamation_without_a_lease_leaves_the_leader_mortal(scenario, kind):
    node, election = scenario.cluster(1, kind=kind)[1], "/v3electionpb.Election/"
    leader = node.call(election + "Campaign", name=b"e", lease=node.call("Lease/LeaseGrant", TTL=600).ID).leader
    node.call(election + "Proclaim", leader=dict(name=leader.name, key=leader.key, rev=leader.rev), value=b"new")
    assert node.call("KV/Range", key=leader.key).kvs[0].lease != 0


def test_an_observer_sees_a_first_value_that_is_replaced_at_once(scenario, env, kind):
    c = scenario.cluster(3, kind=kind)
    leader, slow, election = c.leader(), c.followers()[0], "/v3electionpb.Election/"
    request, response = env.methods[election + "Observe"]
    stream = slow.open().unary_stream(election + "Observe")(request(name=b"e").SerializeToString(), timeout=120)
    until("the observer watches", lambda: slow.metric("etcd_debugging_mvcc_watcher_total") == 1)
    slow.pause()
    won = leader.call(election + "Campaign", name=b"e", value=b"a", lease=leader.call("Lease/LeaseGrant", TTL=600).ID).leader
    leader.call(election + "Proclaim", leader=won, value=b"b")
    slow.resume()
    assert response.FromString(next(stream)).kv.value == b"a" and response.FromString(next(stream)).kv.value == b"b"


@pytest.fixture
def etcdctl(scenario, env, etcd35, kind):
    """Returns a member, and a function that runs that kind's etcdctl for it."""
    node = scenario.cluster(1, kind=kind)[1]
    command = [env.covey, "ctl"] if kind == "covey" else [etcd35 + "/etcdctl"]

    def run(*words, endpoints=node.client_url, prefix=(), text=""):
        return subprocess.run(
            [*prefix, *command, "--endpoints", endpoints, *words], input=text.encode(), capture_output=True, timeout=120)
    return node, run


def test_the_prompt_takes_no_empty_password(etcdctl):
    node, run = etcdctl
    assert b"empty password" in run("user", "add", "anybody").stderr and not node.call("Auth/UserList").users


def test_a_transaction_keeps_unicode_as_it_is(etcdctl):
    node, run = etcdctl
    assert run("txn", "--command-timeout=60s", text='\nput a x\u00a0y\nput b "\u0301b c"\n\n\n').returncode == 0
    assert [node.get(key).decode() for key in "ab"] == ["x\u00a0y", "\u0301b c"]


def test_endpoints_may_have_spaces(etcdctl):
    node, run = etcdctl
    endpoints = "http://%s:1, %s" % (node.host, node.client_url)
    assert run("put", "a", "1", "--user=:", "--command-timeout=60s", endpoints=endpoints).returncode == 0


def test_a_snapshot_has_a_time_limit_on_request(etcdctl, tmp_path):
    node, run = etcdctl
    node.pause()
    assert b"deadline exceeded" in run("snapshot", "save", tmp_path / "db", "--command-timeout=1s").stderr


def test_nohup_protects_the_command_of_a_lock(etcdctl):
    assert etcdctl[1]("lock", "name", "--", "sh", "-c", "kill -HUP $$", prefix=["nohup"]).returncode == 0
