"""Checks what etcd's end-to-end tests check, with the covey binary called by etcd's names: tools on a terminal, log messages, ports,
certificates and metrics."""

import json
import os
import pty
import re
import select
import signal
import subprocess
import tempfile
import time

import pytest

from harness import cleanup
from harness.addresses import free_ports
from harness.agents import Credentials
from harness.checks import Failure, expect

pytestmark = [pytest.mark.background, pytest.mark.thorough]

READY = "ready to serve client requests"


class Terminal:
    """A process that runs on a pseudo-terminal."""

    def __init__(self, args, directory=None, env=None):
        self.seen, self.at, self.code = b"", 0, None
        self.pid, self.fd = pty.fork()
        if self.pid == 0:
            try:
                os.chdir(directory or "/")
                os.execve(args[0], args, dict(os.environ, **(env or {})))
            finally:
                # The child must never return into pytest.
                os._exit(127)
        cleanup.defer(os.close, self.fd)

    def read(self, seconds):
        if not select.select([self.fd], [], [], seconds)[0]:
            return None
        try:
            data = os.read(self.fd, 65536)
        except OSError:
            data = b""
        self.seen += data
        return data

    def expect(self, *texts, seconds=30):
        """Waits for the texts to appear in this order."""
        end = time.time() + seconds
        for text in texts:
            wanted = text.encode()
            while self.seen.find(wanted, self.at) < 0:
                if time.time() > end or self.read(0.2) == b"":
                    break
            found = self.seen.find(wanted, self.at)
            expect(found >= 0, "output has " + repr(text), self.text)
            self.at = found + len(wanted)

    def type(self, text):
        os.write(self.fd, text.encode())

    def wait(self, seconds=30):
        end = time.time() + seconds
        while self.code is None:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            if pid:
                self.code = os.waitstatus_to_exitcode(status)
            elif time.time() > end:
                raise Failure("the process does not exit:\n" + self.text)
            else:
                self.read(0.02)
        while self.read(0.02):
            pass
        return self.code

    def stop(self, number=signal.SIGTERM):
        os.kill(self.pid, number)
        return self.wait()

    @property
    def text(self):
        return self.seen.decode("utf8", "replace").replace("\r\n", "\n")


class Workspace:
    """A directory with links named etcd, etcdctl and etcdutl to the covey binary, and with the files of one test."""

    def __init__(self, covey, path):
        self.path = path
        for name in ("etcd", "etcdctl", "etcdutl"):
            os.symlink(os.path.abspath(covey), self.path + "/" + name)

    def subdirectory(self):
        return tempfile.mkdtemp(dir=self.path)

    def certificates(self):
        """Creates a CA and certificates for localhost with several common names. Returns their directory."""
        c = self.path + "/certs/"
        if os.path.exists(c):
            return c
        os.mkdir(c)

        def openssl(*args):
            subprocess.run(("openssl",) + args, check=True, cwd=c, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

        ec = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
        openssl("req", "-x509", *ec, "-keyout", "ca.key", "-out", "ca.crt", "-days", "30", "-subj", "/CN=ca")
        with open(c + "ext", "w") as f:
            f.write("keyUsage=digitalSignature\nextendedKeyUsage=serverAuth,clientAuth\nsubjectAltName=DNS:localhost,IP:127.0.0.1\n")
        for name, subject in (("one", "/CN=one.example"), ("two", "/CN=two.example"), ("nobody", "/O=nobody")):
            openssl("req", *ec, "-keyout", name + ".key", "-out", name + ".csr", "-subj", subject)
            openssl("x509", "-req", "-in", name + ".csr", "-CA", "ca.crt", "-CAkey", "ca.key", "-CAcreateserial", "-days", "30",
                    "-extfile", "ext", "-out", name + ".crt")
        return c

    def server_tls(self, prefix="", name="one"):
        c = self.certificates()
        return ["--%scert-file" % prefix, c + name + ".crt", "--%skey-file" % prefix, c + name + ".key",
                "--%strusted-ca-file" % prefix, c + "ca.crt"]

    def client_tls(self, name="one"):
        c = self.certificates()
        return ["--cacert=" + c + "ca.crt", "--cert=" + c + name + ".crt", "--key=" + c + name + ".key"]

    def curl_tls(self, name="one"):
        c = self.certificates()
        return ["--cacert", c + "ca.crt", "--cert", c + name + ".crt", "--key", c + name + ".key"]


class Member:
    def __init__(self, workspace, *flags, scheme="http", peer="http", cluster=None, name="m0", ports=None, ready=True):
        self.workspace, self.directory = workspace, workspace.subdirectory()
        self.client, self.peer = ports or free_ports(2)
        self.url, self.peer_url = "%s://127.0.0.1:%d" % (scheme, self.client), "%s://127.0.0.1:%d" % (peer, self.peer)
        both = "%s,%s" % (self.url, self.url.replace("http:", "https:")) if "--both" in flags else self.url
        self.log = Terminal(
            [workspace.path + "/etcd", "--name=" + name, "--listen-client-urls=" + both, "--advertise-client-urls=" + both,
             "--listen-peer-urls=" + self.peer_url, "--initial-advertise-peer-urls=" + self.peer_url,
             "--data-dir=" + self.directory, "--initial-cluster=" + (cluster or name + "=" + self.peer_url)]
            + [f for f in flags if f != "--both"], self.directory)
        if ready:
            self.log.expect(READY)

    def ctl(self, *args, url=None, env=None):
        return Terminal([self.workspace.path + "/etcdctl", "--endpoints=" + (url or self.url)] + list(args), self.directory, env)

    def run_ctl(self, *args, wanted=(), code=0, url=None):
        tool = self.ctl(*args, url=url)
        tool.expect(*([wanted] if isinstance(wanted, str) else wanted))
        expect(tool.wait() == code, "exit of %s is %s" % (" ".join(args), code), (tool.code, tool.text))
        return tool.text

    def status(self):
        return json.loads([x for x in self.run_ctl("endpoint", "status", "-w", "json").splitlines() if x.startswith("[")][0])[0]["Status"]

    def curl(self, path, *args, url=None):
        run = subprocess.run(["curl", "-sS", "-m", "10", *args, (url or self.url) + path], stdout=subprocess.PIPE,
                             stderr=subprocess.STDOUT)
        return run.stdout.decode("utf8", "replace")

    def metric(self, name):
        return float(re.search("^%s ([0-9.e+]+)$" % re.escape(name), self.curl("/metrics"), re.M).group(1))

    def stop(self):
        self.log.stop()


@pytest.fixture
def workspace(env, directory):
    return Workspace(env.covey, directory)


def test_interactive_commands(workspace):
    """Interactive commands work, also when the input arrives before the prompt."""
    m = Member(workspace)
    m.run_ctl("put", "a", "b", wanted="OK\r\n")
    m.run_ctl("--dial-timeout=0s", "put", "a", "b", wanted="OK")
    prompting = m.ctl("user", "add", "anna")
    prompting.expect("Password of anna: ")
    prompting.type("secret\r")
    prompting.expect("Type password of anna again for confirmation: ")
    prompting.type("secret\r")
    prompting.expect("User anna created")
    expect(prompting.wait() == 0 and "secret" not in prompting.text, "a password is not shown", prompting.text)
    early = m.ctl("user", "add", "root", "--interactive=false")
    early.type("root\r")
    early.expect("User root created")
    early.wait()
    txn = m.ctl("txn", "--interactive")
    for prompt, lines in (("compares:", ['version("a") > "0"']), ("success requests (get, put, del):", ["get a"]),
                          ("failure requests (get, put, del):", [])):
        txn.expect(prompt)
        for line in lines + [""]:
            txn.type(line + "\r")
    txn.expect("SUCCESS", "a", "b")
    txn.wait()
    # Credentials sent while authentication is off cause the same warning as in etcd's client.
    m.run_ctl("--user=root:root", "get", "a", wanted="retrying of unary invoker failed")
    m.run_ctl("user", "grant-role", "root", "root", wanted="Role root is granted to user root")
    m.run_ctl("auth", "enable", wanted="Authentication Enabled")
    m.run_ctl("--user=root:root", "auth", "status", wanted="Authentication Status: true")
    m.run_ctl("--user=root:root", "endpoint", "health", "--cluster", wanted="is healthy: successfully")
    m.stop()


def test_listeners(workspace):
    m = Member(workspace, "--both", *workspace.server_tls())
    m.run_ctl("put", "a", "b", wanted="OK")
    m.run_ctl(*workspace.client_tls(), "get", "a", wanted="b", url="https://127.0.0.1:%d" % m.client)
    expect('"etcdserver"' in m.curl("/version"), "cleartext beside TLS")
    expect('"etcdserver"' in m.curl("/version", *workspace.curl_tls(), url=m.url.replace("http:", "https:")), "TLS beside cleartext")
    second = Terminal([workspace.path + "/etcd", "--listen-client-urls=" + m.url, "--advertise-client-urls=" + m.url,
                       "--listen-peer-urls=http://127.0.0.1:%d" % free_ports(1)[0]], workspace.subdirectory())
    second.expect("listen tcp 127.0.0.1:%d: bind: address already in use" % m.client)
    expect(second.wait() == 1, "a port in use makes the start fail")
    m.stop()
    directory = workspace.subdirectory()
    for scheme, flags, tls in (("unix", [], []), ("unixs", workspace.server_tls(), workspace.client_tls())):
        server = Terminal([workspace.path + "/etcd", "--data-dir=" + directory + "/" + scheme, "--name=u",
                           "--listen-client-urls=%s://localhost:1" % scheme, "--advertise-client-urls=%s://localhost:1" % scheme,
                           "--listen-peer-urls=unix://peer:1", "--initial-advertise-peer-urls=unix://peer:1",
                           "--initial-cluster=u=unix://peer:1"] + flags, directory)
        server.expect(READY)
        for endpoint in ("%s:localhost:1", "%s://localhost:1"):
            tool = Terminal([workspace.path + "/etcdctl", "--endpoints=" + endpoint % scheme] + tls + ["put", "a", "b"], directory)
            tool.expect("OK")
            tool.wait()
        server.stop()


def test_client_certificates(workspace):
    m = Member(workspace, *workspace.server_tls(), *workspace.server_tls("peer-"), scheme="https", peer="https")
    # Setting a trusted CA makes client certificates mandatory. A client without one is rejected, and the rejection is logged.
    m.curl("/version", "-k")
    m.log.expect("rejected connection on client endpoint", "tls: client didn't provide a certificate")
    m.curl("/members", "-k", url=m.peer_url)
    m.log.expect("rejected connection on peer endpoint")
    m.stop()
    m = Member(workspace, *workspace.server_tls(), "--client-cert-auth", scheme="https")
    tls = workspace.client_tls()
    m.run_ctl(*tls, "user", "add", "root:root", wanted="created")
    m.run_ctl(*tls, "user", "grant-role", "root", "root", wanted="granted")
    m.run_ctl(*tls, "auth", "enable", wanted="Enabled")
    named = m.curl("/v3/kv/range", *workspace.curl_tls(), "-d", '{"key":"YQ=="}')
    expect("CommonName of client sending a request against gateway will be ignored" in named, "a name at the gateway", named)
    nameless = m.curl("/v3/auth/authenticate", *workspace.curl_tls("nobody"), "-d", '{"name":"root","password":"root"}')
    expect('"token"' in nameless, "no name at the gateway", nameless)
    m.stop()
    pairs = [free_ports(2) for _ in range(3)]
    cluster = ",".join("m%d=https://127.0.0.1:%d" % (i, pair[1]) for i, pair in enumerate(pairs))
    names = [("one", "one.example"), ("one", "one.example"), ("two", "two.example")]
    members = [
        Member(workspace, *workspace.server_tls("peer-", file), "--peer-client-cert-auth", "--peer-cert-allowed-cn=" + name, peer="https",
               cluster=cluster, name="m%d" % i, ports=pairs[i], ready=False)
        for i, (file, name) in enumerate(names)]
    # The allowed common name is checked on incoming and outgoing connections. The order of the two errors depends on which member starts
    # first.
    for text in ("remote error: tls: bad certificate", "client certificate authentication failed"):
        members[2].log.at = 0
        members[2].log.expect(text)
    for m in members[:2]:
        m.log.expect(READY)
    for m in members:
        m.stop()


def test_a_client_is_no_peer_although_addresses_are_not_checked(workspace):
    m = Member(workspace, *workspace.server_tls("peer-"), "--peer-client-cert-auth", "--peer-skip-client-san-verification", peer="https")
    ca = Credentials.at(workspace.certificates() + "ca")
    for address, is_accepted in (("192.0.2.1", True), ("0.0.0.0", False)):
        leaf = ca.issue(workspace.path + "/leaf", "/CN=leaf", ["IP:" + address])
        answer = m.curl("/version", "--cacert", ca.certificate, "--cert", leaf.certificate, "--key", leaf.key, url=m.peer_url)
        expect(("etcdserver" in answer) == is_accepted, "the answer to " + address, answer)
    m.stop()


def test_configuration_file_and_flags(workspace):
    directory = workspace.subdirectory()
    client, peer = free_ports(2)
    with open(directory + "/etcd.yml", "w") as f:
        f.write("""
name: 'default'
data-dir:
snapshot-count: 10000
listen-peer-urls: http://localhost:%d
listen-client-urls: http://localhost:%d
cors:
initial-advertise-peer-urls: http://localhost:%d
advertise-client-urls: http://localhost:%d
discovery:
discovery-fallback: 'proxy'
discovery-proxy:
initial-cluster: default=http://localhost:%d
enable-pprof: true
proxy: 'off'
client-transport-security:
  cert-file:
  client-cert-auth: false
log-level: debug
logger: zap
log-outputs: [stderr]
auto-compaction-retention: "1"
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
]
tls-max-version: 'TLS1.3'
""" % (peer, client, peer, client, peer))
    server = Terminal([workspace.path + "/etcd", "--config-file", directory + "/etcd.yml"], directory)
    server.expect(READY)
    server.stop()
    for line in server.text.splitlines():
        entry = json.loads(line)
        expect(entry["level"] != "error" and entry["caller"] and entry["msg"] and entry["ts"], "a line of the log", line)
    server = Terminal([workspace.path + "/etcd", "--config-file", directory + "/etcd.yml"], directory)
    server.expect(READY)
    server.stop()
    m = Member(workspace, "--experimental-bootstrap-defrag-threshold-megabytes", "1000", "--experimental-set-member-localaddr")
    expect("Skipping defragmentation" in m.log.text, "defragmentation at start is not needed")
    m.stop()


def test_slow_requests_are_logged(workspace):
    m = Member(workspace, "--warning-unary-request-duration=1us")
    m.run_ctl("put", "k", "v", wanted="OK")
    m.log.expect("apply request took too long", "request stats", "/etcdserverpb.KV/Put")
    m.stop()


def test_metrics_and_quota(workspace):
    m = Member(workspace, "--metrics=extensive", "--quota-backend-bytes=%d" % (13 * 4096))
    put = 'grpc_server_handling_seconds_count{grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}'
    for i in range(4):
        m.run_ctl("put", "k%d" % i, "v", wanted="OK")
    m.run_ctl("del", "k", "--prefix", wanted="4")
    m.run_ctl("get", "k", "--prefix")
    watch = m.ctl("watch", "k", "--prefix", "--rev=1")
    watch.expect("PUT", "k3", "DELETE")
    lease = m.run_ctl("lease", "grant", "100").split()[1]
    m.run_ctl("lease", "keep-alive", "--once", lease, wanted="keepalived")
    m.run_ctl("lease", "revoke", lease, wanted="revoked")
    m.curl("/health")
    for name, value in (("etcd_mvcc_put_total", 4), ("etcd_mvcc_delete_total", 1), ("etcd_debugging_lease_granted_total", 1),
                        ("etcd_debugging_lease_renewed_total", 1), ("etcd_debugging_lease_revoked_total", 1),
                        ("etcd_server_health_success", 1), ("etcd_server_proposals_pending", 0), (put, 4)):
        expect(m.metric(name) == value, "%s is %s" % (name, value), m.metric(name))
    for name in ("etcd_mvcc_range_total", "etcd_debugging_mvcc_events_total", "etcd_network_client_grpc_received_bytes_total",
                 "etcd_network_client_grpc_sent_bytes_total", "etcd_disk_backend_commit_duration_seconds_count"):
        expect(m.metric(name) > 0, name + " counts")
    watch.stop(signal.SIGINT)
    # Fill the store. Compaction and defragmentation must then free space.
    full = ""
    for _ in range(40):
        tool = m.ctl("put", "big", "b" * 4096)
        tool.wait()
        full = tool.text
        if "OK" not in full:
            break
    expect("etcdserver: mvcc: database space exceeded" in full, "the quota holds", full)
    # Only a write raises the alarm: if it is disarmed while the store is still full, it stays off until the next write.
    m.run_ctl("alarm", "disarm", wanted="alarm:NOSPACE")
    expect(m.run_ctl("alarm", "list") == "", "no alarm without a write")
    m.run_ctl("lease", "list")
    expect(m.run_ctl("alarm", "list") == "", "a read raises no alarm")
    tool = m.ctl("put", "big", "b" * 4096)
    tool.wait()
    expect("database space exceeded" in tool.text, "the store is still full", tool.text)
    m.run_ctl("alarm", "list", wanted="alarm:NOSPACE")
    before = m.status()
    m.run_ctl("compact", str(before["header"]["revision"]), "--physical", wanted="compacted revision")
    m.run_ctl("defrag", wanted="Finished defragmenting etcd member")
    after = m.status()
    expect(after["dbSize"] < before["dbSize"], "defragmentation makes the store smaller", (before, after))
    expect(m.metric("etcd_disk_backend_defrag_duration_seconds_count") == 1, "defragmentation is timed")
    m.run_ctl("alarm", "disarm", wanted="alarm:NOSPACE")
    m.run_ctl("put", "small", "a" * 64, wanted="OK")
    m.stop()
