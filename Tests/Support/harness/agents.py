"""Runs real agents as processes, and the operator's commands against them. It needs neither root nor systemd.

Each host has its own root directory, and its own address in a loopback subnet that is reserved for the test.
"""

import contextlib
import copy
import dataclasses
import datetime
import functools
import hashlib
import json
import os
import pathlib
import secrets
import shlex
import shutil
import signal
import socket
import ssl
import subprocess
import time

import grpc
from google.protobuf import message_factory

from harness import ROOT, cleanup
from harness.addresses import free_ports, free_subnet
from harness.checks import Failure, expect
from harness.server import compile_protos

AGENT_PORT = 2378
AGENT_METRICS_PORT = 2377
COMMAND_SECONDS = 300
# An age key pair for tests only.
AGE_RECIPIENT = "age1wqtar8yudcl0xkuhlct43rze858j2cgdppwv4hzgzxmwj7vrz9lqz3qnsq"
OTHER_RECIPIENT = "age16zzz3tepl3r0md2qtndwujvhwwu5r5qe5jtdjkuuypp97l3z09esxhejwy"
AGE_IDENTITY = "AGE-SECRET-KEY-1MKMM2DQ3J38KCHEJD5PZPNK6WSQF3XG2RXCH5KD280QTFY8SF6QQ26XL0X\n"
KEYS = {"data/%02d" % number: "value-%d" % number for number in range(5)}


def until(condition, what, detail=lambda: "", seconds=90):
    """Polls `condition`, and returns its first true result."""
    __tracebackhide__ = True
    deadline, pause = time.monotonic() + seconds, 0.02
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise Failure("%s after %d s\n%s" % (what, seconds, detail()))
        time.sleep(pause)
        pause = min(2 * pause, 0.5)
    return result


@functools.cache
def message_classes():
    """All are created at once and kept, because protobuf may otherwise give a nested message a second, incompatible class."""
    request, _ = compile_protos(ROOT + "/Sources/Cluster/AgentProtocol")["/coveyagentpb.Agent/Observe"]
    return {name: message_factory.GetMessageClass(kind) for name, kind in request.DESCRIPTOR.file.message_types_by_name.items()}


def message(name):
    """Returns the class of a message in agent.proto."""
    return message_classes()[name]


def write_script(path, text):
    path.write_text("#!/bin/sh\n" + text + "\n")
    path.chmod(0o755)
    return path


# Commands


@dataclasses.dataclass
class Result:
    """A finished command. `text in result` searches both of its output streams."""

    command: str
    code: int
    stdout: str
    stderr: str

    @property
    def output(self):
        return self.stdout + self.stderr

    def __contains__(self, text):
        return text in self.output

    def __str__(self):
        return "$ %s\n%s[exit code %d]" % (self.command, self.output, self.code)


class Process:
    """A background process whose output goes to a file."""

    def __init__(self, words, log, **options):
        self.log = log
        with open(log, "ab") as file:
            self._start = file.tell()
            self.popen = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=file, stderr=subprocess.STDOUT, **options)
        cleanup.defer(self.kill)

    @property
    def output(self):
        return self.log.read_bytes()[self._start:].decode(errors="replace")

    def wait_for(self, text):
        __tracebackhide__ = True
        until(lambda: self.popen.poll() is not None or text in self.output, "%s lacks %r" % (self.log.name, text), lambda: self.output)
        expect(text in self.output, "the process of %s exited without printing %r" % (self.log.name, text), self.output)

    def wait_until_stopped(self):
        """Waits until SIGSTOP has taken effect."""
        def is_stopped():
            expect(self.popen.poll() is None, "the process of %s has exited" % self.log.name, self.output)
            return pathlib.Path("/proc/%d/stat" % self.popen.pid).read_text().rpartition(")")[2].split()[0] == "T"
        until(is_stopped, "the process of %s is still running" % self.log.name, lambda: self.output)

    def send(self, number):
        self.popen.send_signal(number)

    def wait(self, code):
        __tracebackhide__ = True
        until(lambda: self.popen.poll() is not None, "the process of %s has not exited" % self.log.name, lambda: self.output)
        expect(self.popen.returncode == code, "exit code %d instead of %d" % (self.popen.returncode, code), self.output)

    def kill(self):
        self.popen.kill()
        self.popen.wait()


class Machine:
    """An operator's machine: a working directory with an inventory, and the default state directory below it."""

    def __init__(self, binary, directory, inventory="cluster.yaml"):
        self.directory = pathlib.Path(directory)
        self.file = self.directory / inventory
        self.state = self.directory / ".covey"
        self._file_option = [] if inventory == "cluster.yaml" else ["-f", inventory]
        # Enrollment runs `covey` by its name.
        binaries = self.directory / "bin"
        if not binaries.exists():
            binaries.mkdir(parents=True)
            (binaries / "covey").symlink_to(binary)
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith(("COVEY_", "ETCD"))}
        self.variables["XDG_CONFIG_HOME"] = str(self.directory / ".config")
        self.variables["PATH"] = "%s:%s" % (binaries, os.environ["PATH"])

    def run(self, *words, code=0, variables=None):
        """Runs a command line. `code` is the expected exit code, or a collection of them. pytest shows the output if the test fails."""
        __tracebackhide__ = True
        words = [str(word) for word in words]
        try:
            done = subprocess.run(
                words, cwd=self.directory, env={**self.variables, **(variables or {})}, stdin=subprocess.DEVNULL, capture_output=True,
                timeout=COMMAND_SECONDS)
        except subprocess.TimeoutExpired as error:
            output = ((error.stdout or b"") + (error.stderr or b"")).decode(errors="replace")
            raise Failure("%s timed out\n%s" % (shlex.join(words), output)) from None
        result = Result(shlex.join(words), done.returncode, done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace"))
        if "json" not in words:
            print(result)
        expect(result.code in ([code] if isinstance(code, int) else code), "expected exit code %s" % (code,), result)
        return result

    def covey(self, *words, code=0):
        """Runs a command that takes this machine's inventory."""
        __tracebackhide__ = True
        return self.run("covey", *words, *self._file_option, code=code)

    def start(self, *words):
        log = self.directory / (words[0] + ".log")
        return Process(["covey", *words, *self._file_option], log, cwd=self.directory, env=self.variables)

    def follow(self, advice):
        """Runs a printed command literally, and repeats it with --yes if it asks for that."""
        __tracebackhide__ = True
        result = self.run(*shlex.split(advice), code=(0, 3))
        if result.code == 0:
            return result
        expect("--yes" in result, "the advice was refused", result)
        return self.run(*shlex.split(advice), "--yes")

    # The inventory

    def edit(self, old, new):
        text = self.file.read_text()
        expect(old in text, "the inventory does not contain %r" % old, text)
        self.file.write_text(text.replace(old, new))

    def configure(self, **settings):
        """Sets keys of `spec` to YAML on one line each. None removes a key."""
        replaced = tuple("  %s:" % key for key in settings)
        lines = [line for line in self.file.read_text().splitlines() if not line.startswith(replaced)]
        lines += ["  %s: %s" % setting for setting in settings.items() if setting[1] is not None]
        self.file.write_text("\n".join(lines) + "\n")

    def before_step(self, step, script):
        """Installs a beforeStep hook that runs a shell script before the named step."""
        text = "if grep -qF %s; then %s; fi" % (shlex.quote('"%s"' % step), script)
        hook = write_script(self.directory / ("hook-" + secrets.token_hex(4)), text)
        self.configure(hooks="{beforeStep: [%s], timeout: 10m}" % hook)

    # The cluster's state

    def status(self):
        return json.loads(self.covey("status", "-o", "json", code=(0, 11, 12, 13, 14)).stdout)

    def wait_for_status(self, level, voters=None, seconds=90):
        """Waits for a health level, and for exactly these members if `voters` is given. Returns the report."""
        __tracebackhide__ = True
        report = {}

        def matches():
            report.update(self.status())
            members = sorted(member["name"] for member in report["members"] if member["isMember"])
            return report["level"] == level and voters in (None, members) and not (level == "HEALTHY" and report.get("runningOperation"))
        until(matches, "the status is not %s with voters %s" % (level, voters or "any"), lambda: json.dumps(report, indent=1), seconds)
        return report

    def wait_until_healthy(self, voters=("n1", "n2", "n3")):
        __tracebackhide__ = True
        return self.wait_for_status("HEALTHY", sorted(voters))

    def wait_until_two_voters_are_healthy(self):
        """Waits until the only problem of n1 and n2 is that they tolerate no failure."""
        __tracebackhide__ = True
        until(lambda: ["minTolerance" in reason for reason in self.wait_for_status("DEGRADED", ["n1", "n2"])["reasons"]] == [True], "other problems")

    def audit(self):
        return json.loads(self.covey("op", "audit", "--last", "1000", "-o", "json").stdout)["records"]

    # Clients

    def client_variables(self):
        words = shlex.split(self.covey("env").stdout, comments=True)
        return dict(word.split("=", 1) for word in words if word.startswith("ETCDCTL_") and "=" in word)

    def client_credentials(self):
        variables = self.client_variables()
        return Credentials(self.directory / variables["ETCDCTL_CERT"], self.directory / variables["ETCDCTL_KEY"])

    def ctl(self, *words, code=0, host=None):
        """Runs `covey ctl` with the variables from `covey env`, on all members or on one host's."""
        __tracebackhide__ = True
        variables = self.client_variables()
        if host:
            scheme = variables["ETCDCTL_ENDPOINTS"].partition(":")[0]
            variables["ETCDCTL_ENDPOINTS"] = "%s://%s:%d" % (scheme, host.address, host.ports["client"])
        return self.run("covey", "ctl", "--command-timeout=20s", *words, code=code, variables=variables)

    def put_keys(self):
        for key, value in KEYS.items():
            self.ctl("put", key, value)

    def expect_keys(self):
        """Checks that a linearizable read returns exactly what `put_keys` wrote."""
        __tracebackhide__ = True
        words = self.ctl("get", "--prefix", "data/").stdout.split()
        expect(dict(zip(words[::2], words[1::2])) == KEYS, "the keys have changed", words)

    def member_ids(self):
        """The members by name, according to Raft and not to the cluster record."""
        return {member.get("name", ""): member["ID"] for member in json.loads(self.ctl("member", "list", "-w", "json").stdout)["members"]}


# Certificates


def openssl(*words, **variables):
    done = subprocess.run(["openssl", *map(str, words)], capture_output=True, text=True, env=os.environ | variables)
    expect(done.returncode == 0, "openssl %s failed" % words[0], done.stderr)
    return done.stdout


@dataclasses.dataclass
class Credentials:
    """The files of a certificate, followed by its chain, and of its key."""

    certificate: pathlib.Path
    key: pathlib.Path

    @classmethod
    def at(cls, stem):
        return cls(pathlib.Path("%s.crt" % stem), pathlib.Path("%s.key" % stem))

    def copy(self, stem):
        copy = Credentials.at(stem)
        shutil.copy(self.certificate, copy.certificate)
        shutil.copy(self.key, copy.key)
        return copy

    def field(self, name):
        """Returns the `serial`, `issuer` or `subject` of the certificate."""
        return openssl("x509", "-in", self.certificate, "-noout", "-" + name).strip().partition("=")[2]

    def issue(self, stem, subject, names=(), days=1):
        """Signs a certificate with any subject and alternative names, whether or not these credentials are entitled to."""
        leaf = Credentials.at(stem)
        openssl(
            "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", str(days), "-subj", subject,
            "-CA", self.certificate, "-CAkey", self.key, "-keyout", leaf.key, "-out", leaf.certificate,
            "-addext", "basicConstraints=CA:FALSE", "-addext", "extendedKeyUsage=serverAuth,clientAuth",
            *(["-addext", "subjectAltName=" + ",".join(names)] if names else []))
        leaf.certificate.write_text(leaf.certificate.read_text() + self.certificate.read_text())
        return leaf

    def sign(self, record):
        """Returns the `SignedRecord` of a cluster record."""
        payload = record.SerializeToString()
        signature = subprocess.run(
            ["openssl", "dgst", "-sha256", "-sign", self.key], input=b"covey record\0" + payload, capture_output=True, check=True).stdout
        return message("SignedRecord")(payload=payload, signatures=[{"certificate": self.certificate.read_bytes(), "value": signature}])

    def reissue(self, issuer, days_ago=1):
        """Replaces the certificate with one for 30 days that has the same names and key, and a new serial number."""
        work = pathlib.Path(os.path.realpath(self.certificate) + ".work")
        work.mkdir()
        (work / "index").touch()
        (work / "config").write_text(
            "[ca]\ndefault_ca = own\n[own]\ndatabase = {0}/index\nnew_certs_dir = {0}\nrand_serial = yes\ndefault_md = sha256\n"
            "copy_extensions = copy\npolicy = policy\n[policy]\ncommonName = optional\n".format(work))
        begin = datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(days=days_ago)
        start, end = (moment.strftime("%y%m%d%H%M%SZ") for moment in (begin, begin + datetime.timedelta(days=30)))
        openssl("x509", "-x509toreq", "-in", self.certificate, "-signkey", self.key, "-copy_extensions", "copy", "-out", work / "request")
        leaf = openssl(
            "ca", "-batch", "-notext", "-preserveDN", "-config", work / "config", "-cert", issuer.certificate, "-keyfile", issuer.key,
            "-startdate", start, "-enddate", end, "-in", work / "request")
        is_root = issuer.field("subject") == issuer.field("issuer")
        (work / "chain").write_text(leaf + ("" if is_root else issuer.certificate.read_text()))
        (work / "chain").replace(os.path.realpath(self.certificate))
        shutil.rmtree(work)
        return self


# Hosts


class Host:
    """A root directory and the agent that manages it. The agent runs the member as its child."""

    def __init__(self, binary, directory, name, address, ports, cluster="main", instance=0):
        self.binary, self.name, self.address = binary, name, address
        self.root = directory / name
        self.ports = dict(zip(("client", "peer", "metrics"), ports))
        self.configuration = self.root / "etc/covey" / cluster
        self.instance, suffix = instance, ".%d" % instance if instance else ""
        self.identity = self.root / ("etc/covey/agent" + suffix)
        self._log = self.root.with_suffix(suffix + ".log")
        self.state = self.root / "var/lib/covey-agent" / cluster
        self.data = self.root / "var/lib/covey" / cluster
        self.record_files = [self.state / "record", self.configuration / "record"]
        self.agent = None
        cleanup.defer(self.kill)

    @property
    def inventory_entry(self):
        return "address: %s, client: %d, peer: %d, metrics: %d" % (self.address, *self.ports.values())

    def start(self, crash_at="", variables=None):
        """Starts the agent, after killing the previous one and its member."""
        self.kill()
        self.agent = Process(
            [self.binary, "agent", "--root", self.root, "--supervisor", "processes", "--soak", "0s"]
            + (["--instance=%d" % self.instance] if self.instance else []),
            self._log, env={**os.environ, "COVEY_AGENT_CRASH": crash_at, **(variables or {})})
        self.agent.wait_for("%s listening on" % self.name)

    def kill(self):
        """Ends the agent and its children, like a power failure."""
        if not self.agent:
            return
        # A stopped agent starts no further children.
        self.agent.send(signal.SIGSTOP)
        children = self._children()
        self.agent.kill()
        self.agent = None
        for pid in children:
            # This process has adopted the orphans, and their IDs are not reused before it has waited for them.
            with contextlib.suppress(ProcessLookupError, ChildProcessError):
                if os.waitpid(pid, os.WNOHANG)[0] == 0:
                    os.kill(pid, signal.SIGKILL)
                    os.waitpid(pid, 0)

    def _children(self):
        if self.agent.popen.poll() is not None:
            return []
        found = []
        for path in pathlib.Path("/proc/%d/task" % self.agent.popen.pid).glob("*/children"):
            # The thread may have exited since the listing.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                found += map(int, path.read_text().split())
        return found

    def server_pid(self):
        """Returns None if no server is running."""
        return self._child_with(b"--config-file=")

    def worker_pid(self):
        """Returns None if no backup worker is running."""
        return self._child_with(b"backup-worker")

    def _child_with(self, argument):
        for pid in self._children():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if argument in pathlib.Path("/proc/%d/cmdline" % pid).read_bytes():
                    return pid
        return None

    def lose_data(self):
        """Restarts the host without its member's data, and with the server disabled."""
        self.kill()
        shutil.rmtree(self.data)
        (self.state.parent / "services.json").unlink()
        self.start()

    def record(self):
        return message("Record").FromString(message("SignedRecord").FromString(self.record_files[0].read_bytes()).payload)

    def quarantine(self):
        """The names of the quarantine entries."""
        return sorted(path.parent.name for path in self.data.parent.glob("quarantine/*/manifest.json"))

    def release(self):
        return pathlib.Path(os.readlink(self.configuration / "program")).parent.name

    def credentials(self, name):
        """`name` is server, peer, client or agent."""
        return Credentials.at(self.identity / "agent" if name == "agent" else self.configuration / "tls" / name)

    def intermediate(self, role):
        return Credentials.at(self.identity / "intermediates/main" / role)

    def accepts(self, port, credentials, source=None):
        """Whether the `client`, `peer` or `agent` port serves a request with these credentials, sent from the host `source`."""
        if port == "agent":
            return self.agent_accepts(credentials, "Observe", message("ObserveRequest")(cluster="main"))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(credentials.certificate, credentials.key)
        # A closed port or a timeout is an error, not a rejection. With TLS 1.3, a rejection arrives only after the handshake.
        with socket.create_connection((self.address, self.ports[port]), 20, ((source or self).address, 0)) as connection:
            try:
                with context.wrap_socket(connection) as stream:
                    stream.sendall(b"GET /version HTTP/1.1\r\nHost: covey\r\n\r\n")
                    return stream.recv(64).startswith(b"HTTP/1.1 200")
            except (ssl.SSLError, ConnectionError):
                return False

    def agent_accepts(self, credentials, method, request):
        socket.create_connection((self.address, AGENT_PORT), 20).close()
        tls = grpc.ssl_channel_credentials(
            (self.identity / "ca.crt").read_bytes(), credentials.key.read_bytes(), credentials.certificate.read_bytes())
        options = [("grpc.ssl_target_name_override", self.name), ("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
        envelope = message("Envelope")(cluster_uid=self.record().uid, host=self.name, request=request.SerializeToString())
        with grpc.secure_channel("%s:%d" % (self.address, AGENT_PORT), tls, options) as channel:
            try:
                channel.unary_unary("/coveyagentpb.Agent/" + method)(envelope.SerializeToString(), timeout=20)
            except grpc.RpcError as error:
                if error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED):
                    return False
                raise
        return True


class Deployment:
    """The hosts n1 to n4 of a cluster named main, and its operator's machine. n1 to n3 are voters, and n4 is a spare."""

    # Test machines have slow disks and little free space, and tests cannot wait for the default quiet time.
    SETTINGS = dict(supervisor="processes", storage="{maxFsyncP99: 1s, quota: 64MiB}", policy="{quietTime: 1s}")

    def __init__(self, env, directory, operator=None, uid=None, voters=3, subnet=None, first_port=None, **settings):
        self.binary, self.directory = env.covey, pathlib.Path(directory)
        self.directory.mkdir(exist_ok=True)
        self.subnet, ports = subnet or free_subnet(), range(first_port, first_port + 12) if first_port else free_ports(12)
        self.hosts = [
            Host(env.covey, self.directory, "n%d" % (index + 1), "%s.%d" % (self.subnet, index + 1), ports[3 * index:3 * index + 3])
            for index in range(4)]
        self.n1, self.n2, self.n3, self.n4 = self.hosts
        self.voters = self.hosts[:voters]
        self.remote_shell = ["--remote-shell", "env COVEY_AGENT_ROOT=%s/HOST" % self.directory]
        self.operator = operator or Machine(env.covey, self.directory / "operator")
        self.operator.file.write_text(
            "metadata: {name: main%s}\nspec:\n  hosts:\n" % (', uid: "%s"' % uid if uid else "")
            + "".join(
                "    %s: {%s%s}\n" % (host.name, host.inventory_entry, "" if host in self.voters else ", role: spare")
                for host in self.hosts))
        self.operator.configure(**self.SETTINGS, **settings)

    def host(self, name):
        return next(host for host in self.hosts if host.name == name)

    def enroll(self, **crash_points):
        """Enrolls all hosts, and starts their agents. `crash_points` are by host name."""
        self.operator.covey("host", "enroll", *self.remote_shell)
        for host in self.hosts:
            host.start(crash_points.get(host.name, ""))
        return self

    def bootstrap(self, **crash_points):
        """Creates a healthy cluster that has the keys of `Machine.put_keys`."""
        self.enroll(**crash_points)
        self.first_apply = self.operator.covey("apply", "--soak", "0s")
        self.operator.put_keys()
        self.operator.wait_until_healthy([host.name for host in self.voters])
        return self

    def beside(self, name, instance, **settings):
        """Returns a further cluster on the voters' hosts, which is not enrolled yet. Its inventory is NAME.yaml on the same machine."""
        other = copy.copy(self)
        other.hosts = other.voters = [
            Host(self.binary, self.directory, host.name, host.address, free_ports(3), name, instance) for host in self.voters]
        other.n1, other.n2, other.n3, other.n4 = (other.hosts + [None] * 3)[:4]
        other.operator = Machine(self.binary, self.operator.directory, name + ".yaml")
        other.operator.file.write_text(
            "metadata: {name: %s}\nspec:\n  hosts:\n" % name
            + "".join("    %s: {%s}\n" % (host.name, host.inventory_entry) for host in other.hosts))
        other.operator.configure(instance=instance, **self.SETTINGS, **settings)
        return other

    def share_client_ca(self):
        """Copies the client CA, and returns the `spec.tls` of a cluster that uses the copy."""
        ca = Credentials.at(self.operator.state / "main/pki/client-ca").copy(self.operator.directory / "shared-ca")
        return "{clientCA: {mode: files, certificate: %s, key: {file: %s}}}" % (ca.certificate, ca.key)

    def machine(self, name):
        """Returns a new machine that has only a copy of the inventory."""
        machine = Machine(self.binary, self.directory / name)
        shutil.copy(self.operator.file, machine.file)
        return machine

    def add_operator(self, name, *options):
        """Returns the machine of a new operator, who has the CA keys only with the option --full."""
        machine = self.machine(name)
        request, grant = machine.directory / "request", machine.directory / "grant"
        request.write_text(machine.covey("operator", "request", name).stdout)
        grant.write_text(self.operator.covey("operator", "add", request, *options).stdout)
        machine.covey("operator", "accept", grant)
        return machine

    def server_pids(self):
        pids = {host.name: host.server_pid() for host in self.voters}
        expect(all(pids.values()), "not all servers are running", pids)
        return pids


def server_setting(env, kind):
    """Returns `spec.server` for a kind of member, and skips the test if this machine lacks its binary."""
    if kind == "covey":
        return None
    env.require(kind)
    return "{binary: %s, engine: etcd}" % env.commands[kind][0]


def is_published(cluster, target, host=None):
    digest = hashlib.sha256((host or cluster.n1).record_files[0].read_bytes()).hexdigest()
    return any(json.loads(path.read_text())["sha256"] == digest for path in target.glob("main/*/record.json"))
