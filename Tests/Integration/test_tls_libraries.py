"""Other people's TLS libraries verify the default certificates of a managed cluster, by name and by address.

Each client connects to a host's address, verifies the certificate for `name`, and raises an exception unless a request is served.
"""

import contextlib
import http.client
import os
import pathlib
import ssl
import subprocess

import grpc
import pytest
from pyreqwest.client import SyncClientBuilder

from harness import cleanup
from harness.addresses import free_ports
from harness.agents import Credentials, Deployment, Process, openssl, until
from harness.checks import expect

REQUEST = "GET /version HTTP/1.0\r\n\r\n"
JAVA_CLIENT = os.path.join(os.path.dirname(__file__), "Data/TLSClient.java")


def expect_version(*words):
    # The input stays open, because gnutls-cli closes the connection at its end.
    reader, writer = os.pipe()
    with open(reader) as source, open(writer, "w", buffering=1) as sink:
        sink.write(REQUEST)
        done = subprocess.run(list(map(str, words)), stdin=source, capture_output=True, text=True, timeout=120)
    expect("etcdserver" in done.stdout, "%s was not served" % words[0], done.stdout + done.stderr)


def with_grpc(env, files, host, name):
    tls = grpc.ssl_channel_credentials(*((files / file).read_bytes() for file in ("ca.crt", "client.key", "client.crt")))
    options = [("grpc.ssl_target_name_override", name), ("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
    with grpc.secure_channel("%s:%d" % (host.address, host.ports["client"]), tls, options) as channel:
        channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=30)


def with_go(env, files, host, name):
    # etcdctl has no option for the server's name, so it gets a hosts file of its own.
    (files / "hosts").write_text("%s %s\n" % (host.address, name))
    subprocess.run([
        "unshare", "--map-root-user", "--mount", "sh", "-c", 'mount --bind hosts /etc/hosts && exec "$@"', "sh", env.etcd35 + "/etcdctl",
        "--endpoints=https://%s:%d" % (name, host.ports["client"]), "--cacert=ca.crt", "--cert=client.crt", "--key=client.key", "get", "a",
    ], cwd=files, env={"PATH": os.environ["PATH"]}, check=True)


def with_openssl(env, files, host, name):
    expect_version(
        "openssl", "s_client", "-quiet", "-connect", "%s:%d" % (host.address, host.ports["client"]), "-CAfile", files / "ca.crt",
        "-cert", files / "client.crt", "-cert_chain", files / "client.crt", "-key", files / "client.key", "-x509_strict",
        "-verify_return_error", "-verify_ip" if name == host.address else "-verify_hostname", name)


def with_gnutls(env, files, host, name):
    expect_version(
        "gnutls-cli", host.address, "--port", host.ports["client"], "--verify-hostname", name, "--x509cafile", files / "ca.crt",
        "--x509certfile", files / "client.crt", "--x509keyfile", files / "client.key")


def with_java(env, files, host, name):
    expect_version("java", JAVA_CLIENT, files, host.address, host.ports["client"], name)


def with_rustls(env, files, host, name):
    builder = SyncClientBuilder().no_proxy().resolve(name, host.address, 0).add_root_certificate_pem((files / "ca.crt").read_bytes())
    with builder.identity_pem((files / "client.crt").read_bytes() + (files / "client.key").read_bytes()).build() as client:
        assert "etcdserver" in client.get("https://%s:%d/version" % (name, host.ports["client"])).build().send().text()


def issue(cluster):
    cluster.operator.covey("certs", "issue", "app")
    return cluster.operator.directory / "app"


@pytest.mark.parametrize("clients", [
    pytest.param([with_grpc, with_go, with_openssl, with_gnutls, with_rustls], id="native"),
    pytest.param([with_java], id="java", marks=pytest.mark.qualify("clients"))])
def test_the_default_chain_is_accepted(env, directory, clients):
    cluster = Deployment(env, directory, voters=1, tls='{leaf: {extraSANs: {n1: [etcd.test]}}}').bootstrap()
    files, host = issue(cluster), cluster.n1
    assert host.credentials("server").field("issuer") == host.intermediate("client").field("subject")

    def expect_accepted():
        for client in clients:
            for name in (host.address, host.name, "etcd.test"):
                client(env, files, host, name)

    expect_accepted()
    for client in clients:
        with pytest.raises(Exception):
            client(env, files, host, "other.test")

    # During a rotation, the chain leads to the clients' CA through a cross-certificate.
    cluster.operator.covey("certs", "rotate-ca", "client", "--yes", code=4)
    assert "G2" in host.credentials("server").field("issuer")
    expect_accepted()


def constrain_addresses(cluster, host):
    """Gives a host the intermediate client CA that release 0.1.0 would have issued."""
    intermediate, root = host.intermediate("client"), Credentials.at(cluster.operator.state / "main/pki/client-ca")
    names = ["DNS:" + host.name, "DNS:localhost", "IP:127.0.0.0/255.0.0.0", "IP:::1/ffff::"]
    extensions, self_signed = cluster.directory / "extensions", cluster.directory / "self-signed"
    extensions.write_text("nameConstraints=critical,%s\nauthorityKeyIdentifier=keyid\n" % ",".join("permitted;" + name for name in names))
    # openssl certifies only a self-signed certificate again.
    (cluster.directory / "own-key").write_text("authorityKeyIdentifier=keyid:always\n")
    openssl(
        "x509", "-in", intermediate.certificate, "-key", intermediate.key, "-preserve_dates", "-extfile", cluster.directory / "own-key",
        "-out", self_signed)
    intermediate.certificate.write_text(openssl(
        "x509", "-in", self_signed, "-CA", root.certificate, "-CAkey", root.key, "-preserve_dates", "-extfile", extensions,
        "-set_serial", "0x" + intermediate.field("serial")))


def test_one_command_updates_an_existing_cluster(env, directory):
    cluster = Deployment(env, directory).bootstrap()
    operator, files, servers = cluster.operator, issue(cluster), cluster.server_pids()
    operator.covey("certs", "distribute-cas")
    for host in cluster.hosts:
        constrain_addresses(cluster, host)

    # Without the CA keys, the old intermediates keep renewing.
    cluster.add_operator("alice").covey("certs", "renew")
    with pytest.raises(grpc.RpcError):
        with_grpc(env, files, cluster.n1, cluster.n1.address)
    assert "certs.constraints" in operator.covey("doctor", code=range(15))

    operator.covey("certs", "renew")
    for host in cluster.voters:
        with_grpc(env, files, host, host.address)
    assert "IP:" not in openssl("x509", "-in", cluster.n4.intermediate("client").certificate, "-noout", "-ext", "nameConstraints")
    assert "certs.constraints" not in operator.covey("doctor", code=range(15))
    assert cluster.server_pids() == servers


def test_the_hosts_openssl_configuration_is_ignored(env, directory, monkeypatch):
    configuration = os.path.join(directory, "openssl.cnf")
    with open(configuration, "w") as file:
        file.write("openssl_conf = init\n[init]\nalg_section = algorithms\n[algorithms]\ndefault_properties = fips=yes\n")
    monkeypatch.setenv("OPENSSL_CONF", configuration)
    Deployment(env, directory, voters=1).bootstrap()


CA = "basicConstraints=critical,CA:TRUE\nkeyUsage=keyCertSign\n"
CLIENT = "extendedKeyUsage=serverAuth,clientAuth\n"


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["etcd35", "covey"])
def test_client_certificates_are_judged_as_by_etcd(env, directory, kind):
    files = pathlib.Path(directory)

    def issue(name, issuer, extensions, subject=None, bits=2048):
        (files / "extensions").write_text(extensions)
        key, request = files / (name + ".key"), files / "request"
        openssl("req", "-new", "-newkey", f"rsa:{bits}", "-nodes", "-keyout", key, "-subj", "/CN=" + (subject or name), "-out", request)
        signer = ["-CA", files / (issuer + ".crt"), "-CAkey", files / (issuer + ".key")] if issuer else ["-signkey", key]
        openssl("x509", "-req", "-in", request, "-days", 2, *signer, "-extfile", files / "extensions", "-out", files / (name + ".crt"))

    for name in ("old", "new", "untrusted"):
        issue(name, None, CA, subject="ca")
    # The members know this one with the same key, but another serial number.
    issue("extended", None, CA)
    extended = openssl("x509", "-in", files / "extended.crt", "-signkey", files / "extended.key", "-set_serial", 7, "-days", 3)
    issue("impostor", None, CA, subject="extended")
    (files / "trusted.crt").write_text((files / "old.crt").read_text() + (files / "new.crt").read_text() + extended)
    issue("server", "new", "subjectAltName=IP:127.0.0.1\n")
    url, peer = ("https://127.0.0.1:%d" % port for port in free_ports(2))
    server = Process(
        [*env.commands[kind], "--data-dir", files / "data", "--listen-client-urls", url, "--advertise-client-urls", url,
         "--listen-peer-urls", peer.replace("https", "http"), "--client-cert-auth", "--trusted-ca-file", files / "trusted.crt",
         "--cert-file", files / "server.crt", "--key-file", files / "server.key"], files / "server.log")
    cleanup.defer(server.kill)

    def is_served(name):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        # Only the server is to judge the certificate.
        context.set_ciphers("DEFAULT@SECLEVEL=0")
        context.load_cert_chain(files / (name + ".crt"), files / (name + ".key"))
        with contextlib.closing(http.client.HTTPSConnection(url.removeprefix("https://"), timeout=120, context=context)) as connection:
            try:
                connection.request("GET", "/version")
                return b"etcdserver" in connection.getresponse().read()
            except (ssl.SSLError, ConnectionError):
                return False
    until(lambda: is_served("server"), "the server does not start")

    unidentified = CLIENT + "authorityKeyIdentifier=none\n"
    for issuer, extensions, expected in [
            ("new", CLIENT + "keyUsage=keyEncipherment,dataEncipherment\n", True),
            ("new", CLIENT + "nsCertType=server\n", True),
            ("new", "extendedKeyUsage=anyExtendedKeyUsage\n", True),
            ("new", "extendedKeyUsage=serverAuth\nkeyUsage=keyEncipherment\n", False),
            ("untrusted", CLIENT + "keyUsage=keyEncipherment\n", False),
            ("old", unidentified, True), ("new", unidentified, True), ("untrusted", unidentified, False),
            ("extended", CLIENT + "authorityKeyIdentifier=keyid,issuer:always\n", True),
            ("extended", "extendedKeyUsage=serverAuth\nauthorityKeyIdentifier=keyid,issuer:always\n", False),
            ("impostor", CLIENT + "authorityKeyIdentifier=keyid,issuer:always\n", False),
            # Covey is stricter here, because its hosts have intermediate CAs.
            ("new", CA, kind != "covey")]:
        issue("client", issuer, extensions)
        assert is_served("client") == expected, (issuer, extensions)
    issue("client", "new", CLIENT, bits=1024)
    assert is_served("client")

    constrained, outdated = CA + "nameConstraints=critical,permitted;DNS:a.test\n", CLIENT + "2.5.29.35=DER:30068004deadbeef\n"
    for issuer, intermediate, extensions, expected in [
            ("new", CA + "extendedKeyUsage=anyExtendedKeyUsage\n", CLIENT, True),
            ("new", CA + "extendedKeyUsage=serverAuth\n", CLIENT, False),
            ("new", "basicConstraints=CA:FALSE\nextendedKeyUsage=anyExtendedKeyUsage\n", CLIENT, False),
            ("new", constrained, CLIENT, True), ("new", constrained, outdated, True),
            ("new", constrained, outdated + "subjectAltName=DNS:b.test\n", False),
            ("untrusted", CA, outdated, False)]:
        issue("intermediate", issuer, intermediate)
        issue("client", "intermediate", extensions, subject="john.doe")
        (files / "client.crt").write_text((files / "client.crt").read_text() + (files / "intermediate.crt").read_text())
        assert is_served("client") == expected, (issuer, intermediate, extensions)
