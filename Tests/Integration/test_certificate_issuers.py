"""Agents obtain their certificates from a command or from Vault. The Vault test needs the `vault` binary, in TEST_VAULT or in PATH."""

import json
import os
import pathlib
import shutil
import signal

import pytest

from harness.addresses import free_ports
from harness.agents import Credentials, Deployment, Process, openssl, until, write_script

ROLES = ("client", "peer")
NEW_KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]


class IssuerDeployment(Deployment):
    def __init__(self, env, directory):
        self.pki = pathlib.Path(directory) / "pki"
        self.pki.mkdir()
        mode = "{mode: external, directory: %s}" % self.pki
        super().__init__(env, directory, tls="{clientCA: %s, peerCA: %s}" % (mode, mode))

    def bundle(self, host, role):
        return host.root / self.pki.relative_to("/") / (role + "-ca.crt")

    def set_issuer(self, host, role, /, **settings):
        write_private(host.root / ("etc/covey/%s-issuer.json" % role), json.dumps(settings))

    def wait_for_reason(self, text):
        until(lambda: any(text in reason for reason in self.operator.status()["reasons"]), "no status with " + text, self.operator.status)

    def enable_authentication(self):
        self.operator.ctl("user", "add", "root", "--no-password")
        self.operator.ctl("auth", "enable")

    def expect_refusal(self, host, text):
        before = serials(host)
        assert text in self.operator.covey("certs", "renew", host.name, code=4)
        self.operator.covey("op", "abort", "--yes")
        assert serials(host) == before

    def replace_n3(self):
        self.operator.covey("member", "replace", "n3", "n4", "--yes")
        self.operator.wait_until_healthy(["n1", "n2", "n4"])
        self.operator.expect_keys()


def write_private(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_suffix(".new")
    draft.write_text(text)
    draft.chmod(0o600)
    return str(draft.replace(path))


def serials(host):
    return {host.credentials(kind).field("serial") for kind in ("server", "peer", "client")}


def create_ca(stem):
    ca = Credentials.at(stem)
    openssl(
        "req", "-x509", *NEW_KEY, "-days", "90", "-subj", "/CN=" + stem.name, "-keyout", ca.key, "-out", ca.certificate,
        "-addext", "keyUsage=keyCertSign,cRLSign")
    return ca


def signing_command(cluster, ca, options="", is_ca="FALSE"):
    extensions = write_private(cluster.pki / is_ca, "basicConstraints=CA:%s\nextendedKeyUsage=serverAuth,clientAuth\n" % is_ca)
    return "openssl x509 -req -CA %s -CAkey %s -days $(($2 / 86400)) -copy_extensions copy -extfile %s %s" % (
        ca.certificate, ca.key, extensions, options)


@pytest.mark.thorough
def test_certificates_from_a_command(env, directory):
    cluster = IssuerDeployment(env, directory)
    operator, n1, n2 = cluster.operator, cluster.n1, cluster.n2
    ca, other = create_ca(cluster.pki / "client-ca"), create_ca(cluster.pki / "other")
    ca.issue(cluster.pki / "client", "/CN=root")

    def sign(options="", by=ca, is_ca="FALSE"):
        return signing_command(cluster, by, options, is_ca)

    def use(host, script, **settings):
        program = write_script(cluster.pki / ("sign-" + host.name), script)
        for role in ROLES:
            cluster.set_issuer(host, role, type="command", command=str(program), **settings)
        return program

    for host in cluster.hosts:
        use(host, sign())
        for role in ROLES:
            write_private(cluster.bundle(host, role), ca.certificate.read_text())
    # An agent coordinates the bootstrap, and so requests the other hosts' steps.
    operator.edit("name: main", "name: main, generation: 1")
    cluster.enroll()
    operator.covey("certs", "distribute-cas")
    for host in cluster.hosts:
        write_private(host.root / "etc/covey/inventory.yaml", operator.file.read_text())
    n1.agent.wait_for("inventory.yaml: in effect, generation 1")
    operator.put_keys()
    cluster.enable_authentication()

    # On n1 a certificate is due. On n2 both bundles change, and the issuer hangs for the client CA until it is released.
    key, kept = n1.credentials("peer").key.read_text(), n2.credentials("server").field("serial")
    n1.credentials("peer").reissue(ca, days_ago=25)
    release = cluster.pki / "release"
    hang = "echo issuer is waiting >&2; until [ -e %s ]; do sleep 0.1; done" % release
    use(n2, '[ "$1" = peer ] || { %s; exit 7; }; %s' % (hang, sign()), timeoutSeconds=30)
    for role in ("peer", "client"):
        write_private(cluster.bundle(n2, role), ca.certificate.read_text() + other.certificate.read_text())
    n1.agent.wait_for("certificates renewed: now serving serial")
    assert n1.credentials("peer").key.read_text() != key
    n2.agent.wait_for("issuer is waiting")
    operator.covey("certs", "verify")
    release.touch()
    cluster.wait_for_reason("exited with code 7")
    assert n2.credentials("server").field("serial") == kept
    assert (n2.configuration / "tls/peer-ca.crt").read_text() == cluster.bundle(n2, "peer").read_text()
    use(n2, sign())
    operator.covey("certs", "renew", "n2")

    for script, text in [
        ("echo nonsense", "the response"),
        ("cat %s" % n1.credentials("server").certificate, "does not match its private key"),
        (sign(by=other), "was rejected"),
        (sign("-copy_extensions none"), "is not valid for"),
        (sign("-subj /CN=root"), "the common name is not n1"),
        (sign(is_ca="TRUE"), "a CA certificate"),
        (sign("-days 100"), "its CA expires before"),
    ]:
        use(n1, script)
        cluster.expect_refusal(n1, text)
    use(n1, "sleep 600", timeoutSeconds=1)
    cluster.expect_refusal(n1, "did not finish within 1s")
    use(n1, sign()).chmod(0o775)
    cluster.expect_refusal(n1, "writable only by its owner")
    use(n1, sign())

    use(cluster.n4, "exit 1")
    cluster.n4.start()
    cluster.wait_for_reason("the spare n4 cannot replace a member")
    use(cluster.n4, sign())
    cluster.replace_n3()


@pytest.mark.thorough
def test_a_member_on_all_addresses_needs_only_its_advertised_one_in_the_certificate(env, directory):
    cluster = IssuerDeployment(env, directory)
    ca = create_ca(cluster.pki / "client-ca")
    ca.issue(cluster.pki / "client", "/CN=root")
    for host in cluster.hosts:
        cluster.operator.edit("address: %s," % host.address, "address: %s, clientListen: [0.0.0.0]," % host.address)
        for role in ROLES:
            write_private(cluster.bundle(host, role), ca.certificate.read_text())
        files = cluster.bundle(host, "client").parent
        ca.issue(files / "client", "/CN=root", days=60)
        ca.issue(files / "server", "/CN=" + host.name, ["IP:" + host.address], days=60)
        ca.issue(files / "peer", "/CN=" + host.name, ["IP:" + host.address, "IP:127.0.0.1"], days=60)
    cluster.bootstrap()
    cluster.replace_n3()


@pytest.mark.qualify("operations-trust")
def test_a_renewal_from_a_peer_ca_that_the_others_do_not_trust_is_reported(env, directory):
    cluster = IssuerDeployment(env, directory)
    ca, other = create_ca(cluster.pki / "client-ca"), create_ca(cluster.pki / "other")
    ca.issue(cluster.pki / "client", "/CN=root")

    def use(host, role, issuer, *trusted):
        program = write_script(cluster.pki / ("sign-%s-%s" % (host.name, role)), signing_command(cluster, issuer))
        cluster.set_issuer(host, role, type="command", command=str(program))
        write_private(cluster.bundle(host, role), "".join(one.certificate.read_text() for one in trusted))

    for host in cluster.hosts:
        for role in ROLES:
            use(host, role, ca, ca)
    cluster.bootstrap()
    use(cluster.n1, "peer", other, ca, other)
    cluster.wait_for_reason("trust different peer CAs")
    for host in (cluster.n2, cluster.n3):
        use(host, "peer", ca, ca, other)
    cluster.operator.wait_until_healthy()


@pytest.mark.qualify("services")
def test_certificates_from_vault(env, directory):
    binary = os.environ.get("TEST_VAULT") or shutil.which("vault")
    assert binary, "set TEST_VAULT, or put vault in PATH"
    cluster = IssuerDeployment(env, directory)
    operator, pki, n1 = cluster.operator, cluster.pki, cluster.n1
    listen = "127.0.0.1:%d" % free_ports(2)[0]
    server = Process(
        [binary, "server", "-dev-tls", "-dev-tls-cert-dir", pki, "-dev-no-store-token", "-dev-root-token-id=test", "-dev-listen-address", listen],
        pki / "vault.log")
    server.wait_for("Root Token")
    variables = {"VAULT_ADDR": "https://" + listen, "VAULT_CACERT": str(pki / "vault-ca.pem"), "VAULT_TOKEN": "test"}

    def vault(*words):
        return operator.run(binary, *words, variables=variables).stdout

    def write_role(role, host, *options):
        vault("write", "%s/roles/%s" % (role, host.name), "key_type=ec", "allowed_domains=root," + host.name, "allow_bare_domains=true", *options)

    def use(host, **settings):
        common = {"type": "vault", "address": variables["VAULT_ADDR"], "caFile": variables["VAULT_CACERT"], "role": host.name}
        for role in ROLES:
            cluster.set_issuer(host, role, mount=role, **{**common, **settings})

    vault("auth", "enable", "approle")
    for mount in ("corp", *ROLES):
        vault("secrets", "enable", "-path", mount, "-max-lease-ttl=9000h", "pki")
    vault("write", "corp/root/generate/internal", "common_name=corp", "ttl=9000h")
    for role in ROLES:
        request = vault("write", "-field=csr", role + "/intermediate/generate/internal", "common_name=" + role)
        signed = vault("write", "-field=certificate", "corp/root/sign-intermediate", "csr=" + request, "common_name=" + role, "ttl=8000h")
        vault("write", role + "/intermediate/set-signed", "certificate=" + signed)
        write_private(pki / (role + "-ca.crt"), signed)
        for host in cluster.hosts:
            write_private(cluster.bundle(host, role), signed)
            write_role(role, host, "max_ttl=720h")
    logins = {}
    for host in cluster.hosts:
        path = "auth/approle/role/" + host.name
        vault("policy", "write", host.name, write_private(pki / "policy", 'path "+/sign/%s" { capabilities = ["update"] }' % host.name))
        vault("write", path, "token_policies=" + host.name, "token_type=batch", "token_ttl=10s", "secret_id_ttl=0", "secret_id_num_uses=0")
        logins[host] = {
            "roleID": vault("read", "-field=role_id", path + "/role-id"),
            "secretIDFile": write_private(pki / host.name, vault("write", "-f", "-field=secret_id", path + "/secret-id") + "\n")}
        use(host, **logins[host])
    use(cluster.n2, tokenFile=write_private(pki / "token", vault("token", "create", "-field=token", "-policy=n2")))
    own = json.loads(vault("write", "-format", "json", "client/issue/n1", "common_name=root"))["data"]
    write_private(pki / "client.crt", own["certificate"])
    write_private(pki / "client.key", own["private_key"])
    cluster.bootstrap()
    cluster.enable_authentication()

    for change, text in [
        ({"role": "n2"}, "permission denied"),
        ({"clientRole": "n2"}, "got no client certificate"),
        ({"secretIDFile": logins[cluster.n2]["secretIDFile"]}, "invalid role or secret ID"),
        ({"caFile": str(pki / "peer-ca.crt")}, "SSL certificate"),
        ({"address": "http://" + listen}, "must begin with https://"),
        ({"secretID": "x"}, "unknown setting secretID"),
    ]:
        use(n1, **{**logins[n1], **change})
        cluster.expect_refusal(n1, text)
    use(n1, timeoutSeconds=1, **logins[n1])
    server.send(signal.SIGSTOP)
    server.wait_until_stopped()
    cluster.expect_refusal(n1, "time")
    server.send(signal.SIGCONT)
    use(n1, **logins[n1])

    # Vault shortens the lifetime, and the renewal comes after the previous token has expired.
    write_role("peer", n1, "max_ttl=45s")
    operator.covey("certs", "renew", "n1")
    write_role("peer", n1, "max_ttl=720h")
    n1.agent.wait_for("certificates renewed: now serving serial")
    cluster.replace_n3()
