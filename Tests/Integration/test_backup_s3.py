"""Backups to a real S3-compatible server, with the documented policy and stand-ins for a proxy and Amazon's credential services.

It needs MinIO, which conda-forge has as minio-server: TEST_MINIO=/PATH/minio.
"""

import base64
import http.server
import json
import os
import pathlib
import re
import select
import socket
import subprocess
import threading
import urllib.parse

import pytest

from harness import ROOT, cleanup
from harness.addresses import free_ports
from harness.agents import AGE_IDENTITY, AGE_RECIPIENT, Deployment, Process, openssl, until

pytestmark = pytest.mark.qualify("services")
BUCKET = "covey-backups"


class Store:
    def __init__(self, directory):
        binary = os.environ.get("TEST_MINIO") or pytest.skip("needs TEST_MINIO=/PATH/minio")
        (self.port, console), self.ca = free_ports(2), directory / "certs/public.crt"
        self.ca.parent.mkdir()
        openssl(
            "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=store", "-keyout", directory / "certs/private.key",
            "-out", self.ca, "-addext", "subjectAltName=IP:127.0.0.1,DNS:%s.s3.test" % BUCKET)
        variables = {
            "MINIO_ROOT_USER": "admin", "MINIO_ROOT_PASSWORD": "password", "MINIO_DOMAIN": "s3.test", "MINIO_UPDATE": "off",
            "MINIO_KMS_SECRET_KEY": "backups:" + base64.b64encode(os.urandom(32)).decode(), "HOME": str(directory)}
        Process(
            [binary, "server", directory / "store", "--address", "127.0.0.1:%d" % self.port, "--console-address", "127.0.0.1:%d" % console,
             "--certs-dir", self.ca.parent], directory / "store.log", env=variables)
        until(lambda: "200 OK" in self.request("s3", "/" + BUCKET, "--request", "PUT"), "the store does not start")

    def request(self, service, path, *options):
        return subprocess.run(
            ["curl", "--silent", "--include", "--http1.1", "--noproxy", "*", "--cacert", self.ca, "--user", "admin:password", "--aws-sigv4",
             "aws:amz:us-east-1:" + service, *options, "https://127.0.0.1:%d%s" % (self.port, path)], capture_output=True, text=True).stdout

    def credentials(self, policy):
        """Temporary credentials that have exactly these permissions, as the token service's XML."""
        form = urllib.parse.urlencode({"Action": "AssumeRole", "Version": "2011-06-15", "DurationSeconds": 3600, "Policy": policy})
        return re.search("<Credentials>.*</Credentials>", self.request("sts", "/", "--data", form))[0]


def serve_cloud(store, credentials):
    """One server is the metadata service, the token service and the proxy. Returns its URL, and the set of what it has been used as."""
    used = set()

    class Handler(http.server.BaseHTTPRequestHandler):
        def respond(self, is_allowed, text):
            self.send_response(200 if is_allowed else 401)
            self.send_header("Content-Length", len(text))
            self.end_headers()
            self.wfile.write(text.encode())

        def do_PUT(self):
            self.respond(self.path == "/latest/api/token" and self.headers["X-aws-ec2-metadata-token-ttl-seconds"], "session")

        def do_GET(self):
            used.add("metadata")
            fields = dict(re.findall(r"<(\w+)>([^<]*)</", credentials.replace("SessionToken", "Token")))
            text = json.dumps(fields) if self.path.endswith("/role") else "role"
            self.respond(self.headers["X-aws-ec2-metadata-token"] == "session", text)

        def do_POST(self):
            used.add("web identity")
            form = urllib.parse.parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())
            self.respond(form["WebIdentityToken"] == ["a.b+c"] and form["RoleArn"] == ["arn:aws:iam::1:role/covey"], credentials)

        def do_CONNECT(self):
            used.add("proxy to " + self.path.partition(":")[0])
            self.send_response(200)
            self.end_headers()
            with socket.create_connection(("127.0.0.1", store.port)) as upstream:
                other = {self.connection: upstream, upstream: self.connection}
                while chunk := (source := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                    other[source].sendall(chunk)

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    cleanup.defer(server.shutdown)
    return "http://127.0.0.1:%d" % server.server_port, used


def test_documented_policy_suffices_with_temporary_credentials_and_a_proxy(env, directory, monkeypatch):
    store = Store(pathlib.Path(directory))
    policy = re.search(r"(?s)```json\n(.*?)```", pathlib.Path(ROOT, "docs/how-to/backup-to-s3.md").read_text())[1]
    cloud, used = serve_cloud(store, store.credentials(policy))
    monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", cloud)
    monkeypatch.setenv("AWS_ENDPOINT_URL_STS", cloud)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    target = (
        "{url: 's3://%s/prod', endpoint: 'https://s3.test:%d', trustedCA: %s, addressing: virtual, proxy: '%s', instanceProfile: true, "
        "serverSideEncryption: 'aws:kms', kmsKey: backups}" % (BUCKET, store.port, store.ca, cloud))
    retention = "{hourly: 0, daily: 0, monthly: 0, pointInTime: 0s}"
    setting = "{targets: {far: %s}, encryptTo: [%s], changes: 1s, retention: %s}" % (target, AGE_RECIPIENT, retention)
    operator = Deployment(env, directory, voters=1, backup=setting).bootstrap().operator
    role = "role_arn = arn:aws:iam::1:role/covey\nweb_identity_token_file = token\n"
    for name, content in (("key.txt", AGE_IDENTITY), ("token", "a.b+c\n"), ("role", role)):
        (operator.directory / name).touch(0o600)
        (operator.directory / name).write_text(content)

    # Enough data for an upload in parts.
    for number in range(10):
        operator.run("sh", "-c", "head -c 1000000 /dev/urandom | covey ctl put large/%d" % number, variables=operator.client_variables())
    for _ in range(2):
        until(lambda: operator.covey("backup", "now", "--timeout", "2m", code=(0, 3)).code == 0, "no backup was taken")
    operator.covey("backup", "prune")
    (backup,) = json.loads(operator.covey("backup", "ls", "-o", "json").stdout)["backups"]
    assert backup["manifest"]["stored"]["bytes"] > 8 << 20 and used == {"metadata", "proxy to %s.s3.test" % BUCKET}
    listing = store.request("s3", "/%s?list-type=2" % BUCKET)
    for key in re.findall(r"<Key>([^<]*/full/[^<]*)</Key>", listing):
        assert "x-amz-server-side-encryption: aws:kms" in store.request("s3", "/%s/%s" % (BUCKET, key), "--head").lower()

    # Another machine uses a web identity, and a path.
    location = ["--target", "s3://%s/prod" % BUCKET, "--endpoint", "https://127.0.0.1:%d" % store.port, "--credentials", "role"]
    assert "certificate" in operator.covey("backup", "ls", *location, code=1)
    operator.covey("backup", "verify", *location, "--trusted-ca", store.ca, "-i", "key.txt")
    assert "web identity" in used

    # The store does enforce the policy.
    weaker, _ = serve_cloud(store, store.credentials(policy.replace(', "s3:ListBucketMultipartUploads"', "")))
    operator.variables["AWS_EC2_METADATA_SERVICE_ENDPOINT"] = weaker
    assert "AccessDenied" in operator.covey("backup", "prune", code=1)
