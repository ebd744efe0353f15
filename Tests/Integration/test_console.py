"""The console's queries: who may make them, what they reveal, and their limits. Tests/Browser tests the page itself."""

import base64
import http.client
import json
import ssl

from harness.agents import Deployment, until
from harness.console import Viewer, get


def put_all(cluster, pairs):
    """Writes in one transaction, and returns its revision."""
    context, credentials = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), cluster.operator.client_credentials()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(credentials.certificate, credentials.key)
    puts = [{"request_put": {"key": base64.b64encode(key).decode(), "value": base64.b64encode(value).decode()}} for key, value in pairs.items()]
    connection = http.client.HTTPSConnection(cluster.n1.address, cluster.n1.ports["client"], context=context, timeout=60)
    connection.request("POST", "/v3/kv/txn", json.dumps({"success": puts}))
    return json.load(connection.getresponse())["header"]["revision"]


def test_the_console_reads_only_what_the_viewer_may_read(env, directory):
    cluster = Deployment(env, directory, voters=1, server="{accessLog: writes}").bootstrap()
    operator = cluster.operator
    many = [b"many/%03d" % number for number in range(120)]
    put_all(cluster, {b"app/a": b"first"})
    old = put_all(cluster, {b"app/a": b"second"})
    operator.ctl("compact", put_all(cluster, dict.fromkeys(many, b"x")))
    put_all(cluster, {b"app/a": b"third", b"app/": b"", b"secret/a": b"hidden", b"\xff/\xff": b"x" * 100_000, b"\0": b""})
    lease = operator.ctl("lease", "grant", "3600").stdout.split()[1]
    operator.ctl("put", "secret/b", "hidden", "--lease", lease)
    for command in [
        "user add root:secret", "user add ann:password", "role add app", "user grant-role ann app",
        "role grant-permission app read app/ --prefix", "role grant-permission app read app/a", "role grant-permission app read data/01",
        "role grant-permission app readwrite data/03", "role grant-permission app write secret/ --prefix", "auth enable",
    ]:
        operator.ctl(*command.split())

    root = Viewer(operator)
    assert root.tree() == [(b"\0", 1), (b"app/", 2), (b"data/", 5), (b"many/", 120), (b"secret/", 2), (b"\xff/", 1)]
    assert root.tree(b"many/") == [(key, 1) for key in many]
    assert root.tree(b"\xff") == [(b"\xff/", 1)]
    assert root.query("keys", b"many")["entries"][0]["sampledKeys"] == 32
    assert root.query("value", b"\xff/\xff") == {"value": "78" * 65536, "bytes": 100_000}
    history = root.query("history", b"app/a")
    assert [one["version"] for one in history["versions"]] == [3, 2] and history["isCompacted"]
    assert root.query("value", b"app/a", revision=old)["value"] == b"second".hex()
    assert root.query("lease", id=root.query("leases")["leases"][0]["id"])["keys"] == [b"secret/b".hex()]

    def clusters():
        return json.loads(get(cluster.n1.address + ":2374", "/status.json")[2])["clusters"]
    until(lambda: [one["quotas"].get("n1") for one in clusters()] == [{"bytes": 64 << 20, "countsFreePages": False}], "no quota", clusters)

    path = "/query/value?key=" + b"secret/a".hex()
    with_token = path + "&token=" + root.token
    assert get(root.address, with_token, Cookie=root.cookie)[0] == 200
    assert get(root.address, path)[0] == get(root.address, with_token)[0] == get(root.address, path, Cookie=root.cookie)[0] == 403
    assert get(root.address, with_token, Cookie=root.cookie, Host="rebound.example")[0] == 421
    assert root.token not in "".join(str(part) for page in ("/", "/open") for part in get(root.address, page, Cookie=root.cookie))
    assert get(cluster.n1.address + ":2374", with_token, Cookie=root.cookie)[0] == 403

    operator.covey("certs", "issue", "ann")
    (operator.directory / "login").write_text("ann:password\n")
    for options in (["--cert", "ann/client.crt", "--key", "ann/client.key"], ["--login-file", "login"]):
        ann = Viewer(operator, *options)
        assert ann.tree() == [(b"app/", 2), (b"data/", 2)]
        assert ann.tree(b"app/") == [(b"app/", 1), (b"app/a", 1)]
        assert ann.tree(b"data/") == [(b"data/01", 1), (b"data/03", 1)]
        assert ann.tree(b"secret/") == []
        for name in ("history", "value", "writer", "lease"):
            assert "permission denied" in ann.query(name, b"secret/a", id=lease)["error"]
        until(lambda: ann.query("writer", b"app/a").get("call") == "Txn", "the last writer is unknown")
        assert "secret" not in str(ann.query("writer", b"app/a"))

    # A failed login must not fall back to the operator's certificate.
    (operator.directory / "login").write_text("ann:wrong\n")
    assert "authentication failed" in Viewer(operator, "--login-file", "login").query("keys")["error"]
