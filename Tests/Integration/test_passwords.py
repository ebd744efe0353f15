"""When a password gives access, and when one is needed, beside etcd."""

import contextlib
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from harness.checks import expect
from harness.cluster import until

pytestmark = pytest.mark.background


@pytest.mark.parametrize("kind", ["covey", "etcd35"])
def test_changing_a_password_to_the_empty_string_disables_logins(scenario, etcd35, kind):
    node = scenario.cluster(1, kind=kind, flags={"all": ["--bcrypt-cost=4"]})[1]

    def etcdctl(*words):
        timeouts = ["--dial-timeout=60s", "--command-timeout=60s"]
        subprocess.run([etcd35 + "/etcdctl", "--endpoints", node.client_url, *timeouts, *words], input=b"\n", check=True)

    etcdctl("user", "add", "root:secret")
    etcdctl("auth", "enable")
    etcdctl("--user", "root:secret", "user", "passwd", "root", "--interactive=false")

    for password in ("", "secret"):
        with pytest.raises(Exception, match="authentication failed"):
            node.call("Auth/Authenticate", name="root", password=password)


@pytest.mark.parametrize("kind", ["covey", "etcd35"])
def test_a_certificate_names_a_user_only_with_client_cert_auth(scenario, monkeypatch, kind):
    node = scenario.cluster(1, kind=kind, tls=True)[1]
    certificates = node.certificates
    certificates.issue("client", subject="/CN=root")
    node.call("Auth/UserAdd", name="root", password="secret")
    node.call("Auth/UserGrantRole", user="root", role="root")
    node.call("Auth/AuthEnable")
    expect(kind != "covey" or node.http("/covey/load")[0] == 200, "root's certificate opens the operator's endpoints")

    node.stop()
    flags = [flag for flag in certificates.flags(node.name) if flag != "--client-cert-auth"]
    monkeypatch.setattr(certificates, "flags", lambda name: flags)
    node.start("existing")
    token = until("a login succeeds", lambda: node.call("Auth/Authenticate", name="root", password="secret").token)
    node.call("KV/Put", key=b"key", value=b"value", metadata=(("token", token),))
    # An I/O thread would serve the second read, if the first had taught it the permissions.
    for method, fields in (("KV/Range", dict(key=b"key")), ("KV/Range", dict(key=b"key")), ("Auth/RoleAdd", dict(name="role"))):
        node.refused("INVALID_ARGUMENT etcdserver: user name is empty", method, **fields)
    expect(kind != "covey" or node.http("/covey/load")[0] == 403, "the operator's endpoints are closed as well")


def test_no_login_with_the_old_password_outlasts_its_change(scenario):
    c = scenario.cluster(3, flags={"all": ["--bcrypt-cost=4"]})
    for user in ("root", "thief"):
        c[1].call("Auth/UserAdd", name=user, password="0")
        c[1].call("Auth/UserGrantRole", user=user, role="root")
    c[1].call("Auth/AuthEnable")
    root = (("token", c[1].call("Auth/Authenticate", name="root", password="0").token),)

    def log_in(node, password, tokens, has_token):
        # The first refusal ends the loop.
        with contextlib.suppress(grpc.RpcError):
            while True:
                tokens.append(node.call("Auth/Authenticate", name="thief", password=password).token)
                has_token.set()

    for number in range(10):
        tokens, has_token = [], threading.Event()
        with ThreadPoolExecutor(6) as pool:
            for node in 2 * list(c):
                pool.submit(log_in, node, str(number), tokens, has_token)
            has_token.wait(60)
            c[1].call("Auth/UserChangePassword", name="thief", password=str(number + 1), metadata=root)
        expect(tokens, "the password worked before the change")
        for token in tokens[-12:]:
            c[1].refused("UNAUTHENTICATED etcdserver: invalid auth token", "KV/Put", key=b"key", metadata=(("token", token),))
