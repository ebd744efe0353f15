"""Installs backdated certificates, so that no drill has to change a clock."""

import time

from systemdlab.processes import run, until

from .cluster import CONFIG, NAME, UNIT

DAY = 86_400
# With this setting the hosts leave bad certificates alone, so that a drill can observe and repair them.
MANUAL_RENEWAL = "tls: {renewal: operator}"
OPENSSL_CONFIG = """[ca]
default_ca = a
[a]
database = {directory}/index
new_certs_dir = {directory}
certificate = {state}/pki/{role}-ca.crt
private_key = {state}/pki/{role}-ca.key
default_md = sha256
policy = p
rand_serial = yes
unique_subject = no
[p]
organizationName = optional
commonName = supplied
[leaf]
basicConstraints = critical,CA:FALSE
keyUsage = critical,digitalSignature
extendedKeyUsage = {usages}
authorityKeyIdentifier = keyid
{names}
"""


def utc(seconds):
    return time.strftime("%Y%m%d%H%M%SZ", time.gmtime(seconds))


def install_backdated_certificates(fleet, host, begin, end):
    """Replaces the host's three certificates with ones valid from `begin` to `end` days from now. Returns the server certificate's
    serial number."""
    generation = f"tls-{int(time.time())}-drill"
    directory = fleet.directory / generation
    directory.mkdir(exist_ok=True)
    (directory / "index").touch()
    (directory / "index.attr").write_text("unique_subject = no\n")
    host_names = [f"IP:{host.address}", f"DNS:{host.name}"]
    host.run(["cp", "-a", f"{CONFIG}/{host.text('readlink', f'{CONFIG}/tls')}", f"{CONFIG}/{generation}"])
    for kind, role, common_name, names in (
        ("server", "client", host.name, host_names + ["DNS:localhost", "IP:127.0.0.1", "IP:::1"]),
        ("peer", "peer", host.name, host_names),
        ("client", "client", "root", []),
    ):
        settings = OPENSSL_CONFIG.format(
            directory=directory, state=fleet.state, role=role, usages="clientAuth" if kind == "client" else "serverAuth,clientAuth",
            names=f"subjectAltName = {','.join(names)}" if names else "")
        (directory / "settings").write_text(settings)
        key, request, certificate = (directory / f"{host.name}-{kind}.{extension}" for extension in ("key", "csr", "crt"))
        run(
            [
                "openssl", "req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj",
                f"/O={NAME}/CN={common_name}", "-keyout", key, "-out", request,
            ])
        now = time.time()
        run(
            [
                "openssl", "ca", "-batch", "-notext", "-config", directory / "settings", "-extensions", "leaf", "-in", request, "-out",
                certificate, "-startdate", utc(now + begin * DAY), "-enddate", utc(now + end * DAY),
            ])
        host.put(key, f"{CONFIG}/{generation}/{kind}.key", mode=0o600, owner="covey:covey")
        host.put(certificate, f"{CONFIG}/{generation}/{kind}.crt", mode=0o644, owner="covey:covey")
    host.run(["ln", "-sfn", generation, f"{CONFIG}/tls.drill"])
    host.run(["mv", "-T", f"{CONFIG}/tls.drill", f"{CONFIG}/tls"])
    return run(["openssl", "x509", "-noout", "-serial", "-in", directory / f"{host.name}-server.crt"]).strip()


def expire(fleet, *hosts):
    """Installs expired certificates and restarts the members, because existing connections outlive their certificates."""
    for host in hosts:
        install_backdated_certificates(fleet, host, -30, -1)
    before = {host.name: host.property(UNIT, "MainPID") for host in hosts}
    for host in hosts:
        host.run(["systemctl", "restart", "--no-block", UNIT])
    # Wait for the new processes. A member that is still shutting down would appear healthy after the repair and then exit.
    for host in hosts:
        until(lambda host=host: host.property(UNIT, "MainPID") not in ("0", before[host.name]), 60, f"{host.name} does not start again")
