"""Backup targets for the drills: a directory on the hosts, a bucket on a real S3-compatible server, and a directory behind sshd. The
servers run at the operator's address and exit with the lab."""

import http.client
import json
import os
import shutil
import subprocess

import pytest

from systemdlab.processes import run, until

from .certificates import CA

DIRECTORY = "/srv/backup"
# The credentials of a target called `near`, on each host.
CREDENTIALS = "/etc/covey/backup/near"
BUCKET = "covey-backups"
# The environment variable with the path of the SeaweedFS binary, which Debian does not package.
SERVER_VARIABLE = "SEAWEEDFS"


# Each target has `setting` (its inventory value), `prepare` (sets up a host), `preserve_backups` (called before the hosts are wiped),
# `wrong_arguments` (for a restore, each with the expected hint) and `args` (the correct restore arguments).


class DirectoryTarget:
    """A directory on each host. Its contents must be copied to the operator before the hosts are wiped."""

    setting = DIRECTORY

    def __init__(self, fleet):
        self.fleet = fleet

    def prepare(self, host):
        host.run(["install", "-d", "-o", "covey", "-m", "0700", DIRECTORY])

    def preserve_backups(self, backup_host):
        self.share = self.fleet.directory / "share"
        shutil.rmtree(self.share, ignore_errors=True)
        self.share.mkdir()
        backup_host.run(["tar", "-C", DIRECTORY, "-cf", "/var/tmp/backup.tar", "."])
        backup_host.get("/var/tmp/backup.tar", self.fleet.directory / "backup.tar")
        run(["tar", "-C", self.share, "-xf", self.fleet.directory / "backup.tar"])

    def wrong_arguments(self, home):
        return ()

    def args(self):
        return ["--target", self.share]


class BucketTarget:
    """An S3 server with its own CA and a single authorized access key."""

    def __init__(self, fleet):
        binary = os.environ.get(SERVER_VARIABLE, "")
        if not binary:
            pytest.skip(f"a bucket needs a server: install SeaweedFS, and set the path of its binary: {SERVER_VARIABLE}=/PATH/weed")
        if not shutil.which(binary):
            pytest.skip(f"{SERVER_VARIABLE}={binary} is not an executable")
        self.fleet, self.directory = fleet, fleet.directory / "store"
        address = fleet.lab.operator_address
        self.endpoint = f"https://{address}:8443"
        (self.directory / "data").mkdir(parents=True)
        self.ca = CA(self.directory, "store")
        certificate, key = self.ca.issue("server", "store", [f"IP:{address}"])
        self.credentials, self.wrong = self._key_file("secret"), self._key_file("guessed")
        identity = {"name": "covey", "credentials": [{"accessKey": "covey", "secretKey": "secret"}], "actions": ["Read", "Write", "List"]}
        (self.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        args = [shutil.which(binary), "server", f"-ip={address}", f"-dir={self.directory}/data"]
        args += ["-master.volumeSizeLimitMB=128", "-volume.max=40"]
        args += ["-s3", f"-s3.config={self.directory}/s3.json", "-s3.port.https=8443"]
        args += [f"-s3.cert.file={certificate}", f"-s3.key.file={key}"]
        start_server(fleet, args, self.directory / "server.log")
        until(lambda: self._create_bucket(address), 30, f"the S3 server does not start; see {self.directory}/server.log")
        until(lambda: is_listening(address, 8443), 30, f"the S3 server does not listen; see {self.directory}/server.log")
        self.setting = "{url: s3://%s/prod, endpoint: '%s', trustedCA: /etc/covey/store-ca.crt}" % (BUCKET, self.endpoint)

    def _key_file(self, secret):
        file = self.directory / f"{secret}.key"
        file.write_text(f"aws_access_key_id = covey\naws_secret_access_key = {secret}\n")
        file.chmod(0o600)
        return file

    @staticmethod
    def _create_bucket(address):
        try:
            connection = http.client.HTTPConnection(address, 8888, timeout=10)
            connection.request("POST", f"/buckets/{BUCKET}/")
            return connection.getresponse().status == 201
        except OSError:
            return False

    def prepare(self, host):
        host.put(self.ca.certificate, "/etc/covey/store-ca.crt", mode=0o644)
        install_credentials(host, self.credentials)

    def preserve_backups(self, backup_host):
        """Nothing to do: the data is not on the hosts."""

    def wrong_arguments(self, home):
        yield self.args(self.wrong), "check the key"

    def args(self, credentials=None):
        target = ["--target", f"s3://{BUCKET}/prod", "--endpoint", self.endpoint, "--trusted-ca", self.ca.certificate]
        return [*target, "--credentials", credentials or self.credentials]


class SFTPTarget:
    """This machine's sshd, restricted to SFTP."""

    def __init__(self, fleet):
        binary = shutil.which("sshd", path="/usr/sbin:/sbin:" + os.environ.get("PATH", ""))
        if not binary:
            pytest.skip("this drill needs sshd: apt-get install openssh-server")
        self.fleet, self.directory = fleet, fleet.directory / "sftp"
        self.address = fleet.lab.operator_address
        (self.directory / "backup").mkdir(parents=True)
        for name in ("host", "account", "unauthorized"):
            run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.directory / name])
        (self.directory / "sshd_config").write_text(f"""
            ListenAddress {self.address}:2222
            HostKey {self.directory}/host
            AuthorizedKeysFile {self.directory}/account.pub
            PidFile none
            StrictModes no
            PasswordAuthentication no
            KbdInteractiveAuthentication no
            PermitRootLogin prohibit-password
            Subsystem sftp internal-sftp
            ForceCommand internal-sftp
        """)
        os.makedirs("/run/sshd", exist_ok=True)
        start_server(fleet, [binary, "-D", "-e", "-f", self.directory / "sshd_config"], self.directory / "server.log")
        until(lambda: is_listening(self.address, 2222), 30, f"sshd does not start; see {self.directory}/server.log")
        public = " ".join((self.directory / "host.pub").read_text().split()[:2])
        self.known = f"[{self.address}]:2222 {public}\n"
        self.setting = f"sftp://root@{self.address}:2222{self.directory}/backup"

    def prepare(self, host):
        host.run(["tee", "/etc/ssh/ssh_known_hosts"], input=self.known)
        install_credentials(host, self.directory / "account")

    def preserve_backups(self, backup_host):
        """Nothing to do: the data is not on the hosts."""

    def wrong_arguments(self, home):
        yield self.args(), f"ssh-keyscan -p 2222 {self.address}"
        (home / ".ssh").mkdir(mode=0o700)
        (home / ".ssh/known_hosts").write_text(self.known)
        yield self.args("unauthorized"), "Permission denied"

    def args(self, key="account"):
        return ["--target", self.setting, "--credentials", self.directory / key]


def install_credentials(host, file):
    host.run(["install", "-d", "-m", "0755", "/etc/covey/backup"])
    host.put(file, CREDENTIALS, mode=0o600, owner="covey:covey")


def start_server(fleet, args, log):
    """Starts a server that exits with the lab."""
    with open(log, "wb") as output:
        subprocess.Popen(fleet.lab.wrap_command(args), stdin=subprocess.DEVNULL, stdout=output, stderr=output)


def is_listening(address, port):
    connection = http.client.HTTPConnection(address, port, timeout=5)
    try:
        connection.connect()
        return True
    except OSError:
        return False
    finally:
        connection.close()
