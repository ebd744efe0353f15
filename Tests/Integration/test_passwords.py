"""Empty passwords, beside etcd."""

import subprocess

import pytest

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
