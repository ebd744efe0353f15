"""Other people's software as users of the cluster. Each gets its access only from the guides and from the output of Covey's commands."""

import abc
import http.client
import importlib.metadata
import json
import re
import ssl
import sys
import uuid
from pathlib import Path

from systemdlab import image
from systemdlab.processes import run

from .hosts import GUEST, TESTS, install_unit, script, write
from .operator import guide

WHEELS, DOWNLOADS = "/opt/wheels", "/root/downloads"
PYTHON = ["env", f"PYTHONPATH={WHEELS}:{TESTS}/Lab:{TESTS}/Support", "python3"]
# These applications are restarted as after a crash, which is quick, and leaves PostgreSQL running.
CRASH = ("KillSignal=SIGKILL", "KillMode=process")


class NotWorking(Exception):
    """An application cannot do what it was asked to, at least not yet."""


class NotRunning(NotWorking):
    """An application's own process is not listening, as during a restart."""


def require(condition, message):
    if not condition:
        raise NotWorking(message)


def output(host, *words, timeout=120):
    done = host.run(words, check=False, timeout=timeout)
    require(done.returncode == 0, done.stderr[-1000:])
    return done.stdout


def request(connection, method, path, body=None, **headers):
    try:
        connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json", **headers})
        response = connection.getresponse()
        text = response.read().decode()
    except ConnectionRefusedError as error:
        raise NotRunning(f"{method} {path}: {error!r}") from None
    except (OSError, http.client.HTTPException) as error:
        raise NotWorking(f"{method} {path}: {error!r}") from None
    finally:
        connection.close()
    require(response.status < 300, f"{method} {path}: {response.status} {text[:300]}")
    return text


class Application(abc.ABC):
    unit: str
    # The guide and its section that have the command for the connector.
    connection: tuple[str, str]

    def __init__(self, operator, hosts):
        self.operator, self.hosts = operator, hosts
        self.writes = {}

    def restart(self):
        for host in self.hosts:
            host.run(["systemctl", "restart", self.unit])

    def acknowledged(self):
        """The revision of every acknowledged write, by its name."""
        return dict(self.writes)

    def connect(self, member):
        """Installs the connectors and the software. Returns the application's part of the inventory."""
        command = guide(*self.connection)[0].removeprefix("sudo ").replace("10.0.0.11", member)
        entries = []
        for host in self.hosts:
            done = host.run(["sh", "-c", f"PATH={DOWNLOADS}:$PATH {command}"])
            self.install(host, done.stdout)
            *head, entry = done.stderr.partition("  applications:\n")[2].strip("\n").splitlines(keepends=True)
            entries.append(entry + "\n")
        return "".join(head + entries)

    @abc.abstractmethod
    def install(self, host, configuration):
        """Installs the software with what `covey connect` has printed. Nobody changes that later."""

    @abc.abstractmethod
    def exercise(self, retry):
        """Writes and reads. `retry` repeats a function while it raises NotWorking."""

    @abc.abstractmethod
    def probe(self):
        """Raises NotWorking if the application cannot use the cluster now. Changes nothing, and may run beside any other method."""

    @abc.abstractmethod
    def stored(self):
        """What the application finds of its writes, in the form of `acknowledged`."""


def download_wheels():
    """Returns a directory with packages for the hosts' Python. Debian provides Patroni's dependencies, but its Patroni is too old for
    authentication, and its grpcio does not use BoringSSL."""
    python = {"bookworm": "3.11", "trixie": "3.13"}[image.SUITE]
    pins = [f"{name}=={importlib.metadata.version(name)}" for name in ("grpcio", "typing_extensions")] + ["patroni==4.1.6"]
    directory = image.directory() / "-".join([python, *pins])
    if not directory.exists():
        part = Path(f"{directory}.part")
        run([sys.executable, "-m", "pip", "install", "--upgrade", "--no-deps", f"--python-version={python}", f"--target={part}", *pins])
        run(["chmod", "-R", "a+rX", part])
        part.rename(directory)
    return directory


class Recorder(Application):
    """grpcio: see guest/recorder.py."""

    unit, connection = "recorder", ("applications", "Install a connector")
    LOG = "/var/log/recorder"
    LOAD_NODES = 300

    def __init__(self, operator, host):
        super().__init__(operator, [host])
        self.host = host

    def install(self, host, configuration):
        host.run(["touch", self.LOG])
        write(host, "/etc/app/env", configuration)
        install_unit(host, self.unit, " ".join([*PYTHON, f"{GUEST}/recorder.py run {self.LOG}"]), *CRASH)

    def bulk(self, *words):
        output(self.host, *PYTHON, f"{GUEST}/bulk.py", *words, timeout=600)

    def add_bulk_data(self, megabytes):
        self.bulk("fill", megabytes)
        command = " ".join([*PYTHON, f"{GUEST}/bulk.py load {self.LOAD_NODES}"])
        install_unit(self.host, "load", command, "[Unit]", f"PartOf={self.unit}.service")
        self.host.run(["systemctl", "start", "load"])

    def log(self, *kinds):
        entries = map(json.loads, self.host.run(["cat", self.LOG]).stdout.split("\n")[:-1])
        return [entry for entry in entries if entry["kind"] in kinds]

    def acknowledged(self):
        return {entry["key"]: entry["revision"] for entry in self.log("write")}

    def exercise(self, retry):
        # The next write may have been sent before this call.
        first = len(self.log("write")) + 1

        def expect_watched_write():
            written = {entry["key"] for entry in self.log("write")[first:]}
            require(written, "no write is acknowledged")
            require(any(entry["key"] in written for entry in self.log("event")), "the watch is silent")

        retry(expect_watched_write)

    def probe(self):
        latest = json.loads(output(self.host, "sh", "-c", f"""tac {self.LOG} | grep -m 1 '^{{"kind": "write.*}}$'"""))
        require(latest["kind"] == "write", latest.get("error"))

    def try_each(self, hosts):
        """The connector would hide a member that this client rejects."""
        output(self.host, *PYTHON, f"{GUEST}/recorder.py", "try", *(host.name for host in hosts))

    def lock_revisions(self):
        """Changes when the lock is lost, even if the recorder has taken it again."""
        return [pair["create_revision"] for pair in self.operator.json("covey ctl get /app/lock/ --prefix -w json").get("kvs", [])]

    def stored(self):
        return json.loads(output(self.host, *PYTHON, f"{GUEST}/recorder.py", "read"))


class Patroni(Application):
    unit, connection = "patroni-node", ("patroni", "Connect Patroni")
    LEADER_KEY = "/service/shop/leader"
    CONFIGURATION = """\
scope: shop
name: {name}
restapi: {{listen: "{address}:8008", connect_address: "{address}:8008"}}
bootstrap:
  dcs: {{loop_wait: 2, postgresql: {{use_pg_rewind: true, parameters: {{shared_buffers: 16MB}}}}}}
  initdb: [no-sync]
postgresql:
  listen: "{address}:5432"
  connect_address: "{address}:5432"
  data_dir: /var/lib/postgresql/shop
  bin_dir: {binaries}
  basebackup: {{checkpoint: fast}}
  pg_hba: [local all all trust, host all all samenet trust, host replication all samenet trust]
  authentication: {{superuser: {{username: postgres}}, replication: {{username: replicator}}}}
"""

    def install(self, host, configuration):
        binaries = script(host, "echo -n /usr/lib/postgresql/*/bin")
        own = self.CONFIGURATION.format(name=host.name, address=host.address, binaries=binaries)
        write(host, "/etc/patroni/patroni.yml", own + configuration, "postgres")
        install_unit(host, self.unit, " ".join([*PYTHON, "-m patroni /etc/patroni/patroni.yml"]), "User=postgres", *CRASH)

    def api(self, host, method, path, body=None):
        return request(http.client.HTTPConnection(host.address, 8008, timeout=30), method, path, body)

    def sql(self, host, statement):
        return output(host, "psql", "-U", "postgres", "-qAtc", statement).split()

    def roles(self):
        """Returns the primary and the replica."""
        first, second = self.hosts
        if self.sql(first, "select pg_is_in_recovery()") == ["t"]:
            first, second = second, first
        self.api(first, "GET", "/primary")
        self.api(second, "GET", "/replica")
        return first, second

    def timeline(self):
        """PostgreSQL's timeline, which every promotion increments."""
        return json.loads(self.api(self.roles()[0], "GET", "/primary"))["timeline"]

    def set_lock_ttl(self, seconds):
        """Raises NotWorking until the leader lock has a lease with this TTL."""
        self.api(self.roles()[0], "PATCH", "/config", {"ttl": seconds})
        locks = self.operator.json(f"covey ctl get {self.LEADER_KEY} -w json").get("kvs", [])
        leases = [self.operator.json(f"covey ctl lease timetolive {lock['lease']:x} -w json") for lock in locks]
        require([lease["granted-ttl"] for lease in leases] == [seconds], f"the lock's lease is {leases}")

    def exercise(self, retry):
        token = uuid.uuid4().hex

        def commit():
            primary, replica = self.roles()
            # Patroni stores its configuration in the cluster.
            self.api(primary, "PATCH", "/config", {"drill": token})
            self.sql(primary, f"create table if not exists orders (token text); insert into orders values ('{token}')")
            return replica

        replica = retry(commit)
        # A row has no revision, so no plan can excuse its loss.
        self.writes[token] = 0
        retry(lambda: require(token in self.api(replica, "GET", "/config"), "the replica has an old configuration"))
        retry(lambda: require(token in self.sql(replica, "select token from orders"), "the replica is behind"))

    def commit(self, primary):
        """Writes a row that a stopped replica lacks."""
        token = uuid.uuid4().hex
        self.sql(primary, f"insert into orders values ('{token}')")
        self.writes[token] = 0

    def probe(self):
        for host in self.hosts:
            self.api(host, "GET", "/cluster")

    def stored(self):
        return dict.fromkeys(self.sql(self.roles()[0], "select token from orders"), 0)


class Kubernetes(Application):
    unit, connection = "kube-apiserver", ("kubernetes", "External cluster")
    OBJECTS = "/api/v1/namespaces/default/configmaps"
    TOKEN = "drill"

    def __init__(self, operator, host, binaries):
        super().__init__(operator, [host])
        self.host, self.binaries = host, binaries

    def install(self, host, configuration):
        host.put(Path(self.binaries, "kube-apiserver"), "/usr/local/bin/kube-apiserver")
        write(host, "/etc/kubernetes/tokens", f"{self.TOKEN},admin,admin,system:masters\n")
        script(host, "openssl genrsa -out /etc/kubernetes/accounts.key")
        flags = ["--etcd-servers=" + ",".join(re.findall(r"https://[\w.:]+", configuration))]
        flags += [f"--etcd-{kind}file={path}" for kind, path in re.findall(r"(ca|cert|key)File: (\S+)", configuration)]
        flags += [
            f"--advertise-address={self.host.address}", "--token-auth-file=tokens", "--service-cluster-ip-range=10.96.0.0/16",
            "--service-account-issuer=https://drill", "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key"]
        install_unit(
            self.host, self.unit, " ".join(["kube-apiserver", *flags]), "WorkingDirectory=/etc/kubernetes", "Environment=LAB_CLOCK_VDSO=1",
            *CRASH)

    def api(self, method, path, body=None):
        connection = http.client.HTTPSConnection(self.host.address, 6443, timeout=15, context=ssl._create_unverified_context())
        return json.loads(request(connection, method, path, body, Authorization=f"Bearer {self.TOKEN}"))

    def exercise(self, retry):
        created = retry(lambda: self.api("POST", self.OBJECTS, {"metadata": {"name": uuid.uuid4().hex}}))["metadata"]
        self.writes[created["name"]] = int(created["resourceVersion"])
        # This list comes from the watch cache.
        retry(lambda: require(created["name"] in self.stored("?resourceVersion=0"), "the watch cache is stale"))

    def probe(self):
        self.api("GET", "/api/v1/namespaces/default")

    def stored(self, query=""):
        items = self.api("GET", self.OBJECTS + query)["items"]
        return {item["metadata"]["name"]: int(item["metadata"]["resourceVersion"]) for item in items}
