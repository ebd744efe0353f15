"""`covey kubeadm restore` on three nodes whose members are static pods. Tests/Kubernetes repeats it under Kubernetes itself."""

import json
import pathlib
import shutil
import subprocess

import pytest

from harness import cleanup
from harness.addresses import free_subnet
from harness.agents import Machine, until
from harness.certificates import Certificates
from harness.kubelet import Kubelet, command_for_nodes

pytestmark = pytest.mark.thorough

MANIFEST = """\
apiVersion: v1
kind: Pod
spec:
  containers:
  - command:
    - etcd
{flags}    image: {image}
  volumes:
  - hostPath:
      path: {data}
"""
IMAGES = {"covey": "localhost/covey/etcd:3.7.0-covey0.1.0", "etcd35": "registry.k8s.io/etcd:3.5.16-0"}


class Node(Machine):
    def __init__(self, env, directory, name, address, certificates):
        super().__init__(env.covey, pathlib.Path(directory, name))
        self.name, self.certificates = name, certificates
        self.client, self.peer = (f"https://{address}:{port}" for port in (2379, 2380))
        self.data, self.manifests = self.directory / "etcd", self.directory / "manifests"
        for path in (self.data, self.manifests):
            path.mkdir(mode=0o700)
        certificates.issue(name, address)

    def boot(self, env, kind, members):
        flags = {
            "name": self.name, "data-dir": self.data, "initial-cluster": members, "advertise-client-urls": self.client,
            "listen-client-urls": self.client, "initial-advertise-peer-urls": self.peer, "listen-peer-urls": self.peer}
        for prefix in ("", "peer-"):
            flags |= {
                prefix + "cert-file": self.certificates.path(self.name + ".pem"), prefix + "client-cert-auth": "true",
                prefix + "key-file": self.certificates.path(self.name + ".key"), prefix + "trusted-ca-file": self.certificates.ca_file}
        lines = "".join(f"    - --{name}={value}\n" for name, value in flags.items())
        (self.manifests / "etcd.yaml").write_text(MANIFEST.format(flags=lines, image=IMAGES[kind], data=self.data))
        self.kubelet = Kubelet(self.manifests, self.directory, {"etcd": env.commands[kind]})

    def ctl(self, *words, code=0):
        path = self.certificates.path
        files = [f"--cacert={path('ca.pem')}", f"--cert={path('client.pem')}", f"--key={path('client.key')}"]
        return self.run("covey", "ctl", f"--endpoints={self.client}", "--command-timeout=20s", *files, *words, code=code)

    def wait_until_serving(self):
        until(lambda: self.ctl("get", "none", code=range(256)).code == 0, f"{self.name} does not serve")

    def plan(self, snapshot, *words, code=0):
        return self.run("covey", "kubeadm", "restore", snapshot, "--manifests=manifests", *words, code=code)


class Plane:
    """A control plane whose snapshot has the keys `kept` and `lock`, and lacks `lost`."""

    def __init__(self, env, directory, kind, has_mounts=False):
        env.require(kind)
        certificates, subnet = Certificates(directory + "/pki"), free_subnet()
        self.nodes = [Node(env, directory, f"cp{number}", f"{subnet}.{number}", certificates) for number in (1, 2, 3)]
        self.members, self.snapshot = ",".join(f"{node.name}={node.peer}" for node in self.nodes), directory + "/monday.db"
        for node in self.nodes:
            if has_mounts:
                subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=0700", "disk", node.data], check=True)
                cleanup.defer(subprocess.run, ["umount", "--lazy", node.data], check=True)
            node.boot(env, kind, self.members)
        for node in self.nodes:
            node.wait_until_serving()
        first = self.nodes[0]
        first.ctl("put", "kept", "1")
        first.ctl("put", "lock", "1", "--lease", first.ctl("lease", "grant", "3600").stdout.split()[1])
        first.ctl("snapshot", "save", self.snapshot)
        self.revision = json.loads(first.ctl("put", "lost", "1", "-w", "json").stdout)["header"]["revision"]

    def expect_restored(self):
        for node in self.nodes:
            node.wait_until_serving()
            response = json.loads(node.ctl("get", "", "--prefix", "-w", "json").stdout)
            assert [pair["key"] for pair in response["kvs"]] == ["a2VwdA=="]
            assert response["header"]["revision"] > self.revision + 1_000_000_000
            assert len(node.ctl("member", "list").stdout.splitlines()) == 3


@pytest.mark.parametrize("case", ["plain", "member down", pytest.param("mount point", marks=pytest.mark.requires("root"))])
@pytest.mark.parametrize("kind", ["covey", "etcd35"])
def test_three_nodes_are_restored(env, directory, kind, case):
    plane = Plane(env, directory, kind, has_mounts=case == "mount point")
    first, *others = plane.nodes
    if case == "member down":
        # The kubelet keeps restarting it.
        process = first.kubelet.running["etcd"]
        for path in (first.data / "member/wal").iterdir():
            path.rename(first.directory / path.name)
        (first.data / "member/wal/0000000000000000-0000000000000000.wal").write_text("damaged" * 1000)
        process.kill()
    assert (plane.members in first.plan(plane.snapshot, code=2)) == (case != "member down")

    plan = first.plan(plane.snapshot, "--members", plane.members)
    assert "DELETED: all leased keys" in plan and "lost" in others[0].ctl("get", "lost").stdout
    command = command_for_nodes(plan.stdout)
    assert "with this --id, on cp2, cp3" in first.run(*command)
    assert "All members run the restored data" in [node.run(*command) for node in others][-1]
    plane.expect_restored()
    assert all(len(list(node.data.glob("member.before-*/wal"))) == 1 for node in plane.nodes)

    first.ctl("put", "after", "1")
    first.run(*command)
    assert "after" in first.ctl("get", "after").stdout


def test_nodes_cannot_be_restored_differently(env, directory):
    plane = Plane(env, directory, "covey")
    first, second, third = plane.nodes
    assert "lacks this node's member" in first.plan(plane.snapshot, "--members", plane.members.partition(",")[2], code=3)
    copy = shutil.copy(first.manifests / "etcd.yaml", first.manifests / "etcd.yaml.bak")
    assert "etcd.yaml.bak" in first.plan(plane.snapshot, "--members", plane.members, code=3)
    copy.unlink()
    assert "NOT LISTED: cp3" in first.plan(plane.snapshot, "--members", plane.members.rpartition(",")[0])
    assert "CHECK THE URL of cp3" in first.plan(plane.snapshot, "--members", plane.members[:-1])

    command = command_for_nodes(first.plan(plane.snapshot, "--members", plane.members).stdout)
    shutil.move(plane.snapshot, directory + "/right.db")
    first.ctl("snapshot", "save", plane.snapshot)
    assert "differ" in second.run(*command, code=3)
    shutil.move(directory + "/right.db", plane.snapshot)
    assert "lost" in second.ctl("get", "lost").stdout

    interrupted = subprocess.Popen(command, cwd=third.directory, env=third.variables)
    until(lambda: not (third.manifests / "etcd.yaml").exists(), "the member is not stopped")
    interrupted.kill()
    interrupted.wait()
    for node in plane.nodes:
        node.run(*command)
    plane.expect_restored()


@pytest.mark.qualify("applications")
def test_a_restored_alarm_is_reported(env, directory):
    plane = Plane(env, directory, "covey")
    first, path = plane.nodes[0], plane.nodes[0].certificates.path
    subprocess.run(["curl", "-sSf", "--cacert", path("ca.pem"), "--cert", path("client.pem"), "--key", path("client.key"), "-d",
                    '{"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": "1"}', first.client + "/v3/maintenance/alarm"], check=True)
    first.ctl("snapshot", "save", plane.snapshot)
    command = command_for_nodes(first.plan(plane.snapshot, "--members", plane.members).stdout)
    assert "WRITES ARE REFUSED" in [node.run(*command) for node in plane.nodes][-1]
    first.ctl("alarm", "disarm")
    first.ctl("put", "after", "1")


@pytest.mark.qualify("applications")
def test_a_copy_of_etcds_database_file_is_restored_with_a_digest(env, directory):
    plane = Plane(env, directory, "etcd35")
    first = plane.nodes[0]
    (first.manifests / "etcd.yaml").rename(first.directory / "etcd.yaml")
    until(lambda: not first.kubelet.running, "the member is not stopped")
    copy = first.directory / "db"
    copy.write_bytes((first.data / "member/snap/db").read_bytes())
    (first.directory / "etcd.yaml").rename(first.manifests / "etcd.yaml")
    assert "member/snap/db" in first.plan(copy, "--members", plane.members, code=2)
    subprocess.run("{ cat db; openssl dgst -sha256 -binary db; } > monday.db", shell=True, cwd=first.directory, check=True)
    command = command_for_nodes(first.plan(first.directory / "monday.db", "--members", plane.members).stdout)
    assert "is restored, and serves" in [node.run(*command) for node in plane.nodes][-1]
    first.ctl("put", "after", "restore")


@pytest.mark.qualify("applications")
def test_a_member_that_requires_a_login_is_not_waited_for(env, directory):
    plane = Plane(env, directory, "covey")
    first = plane.nodes[0]
    for words in (["user", "add", "root:secret"], ["user", "grant-role", "root", "root"], ["auth", "enable"]):
        first.ctl(*words)
    first.ctl("--user=root:secret", "snapshot", "save", plane.snapshot)
    command = command_for_nodes(first.plan(plane.snapshot, "--members", plane.members).stdout)
    results = [node.run(*command) for node in plane.nodes]
    assert "requires a login" in results[-1]
    first.ctl("--user=root:secret", "put", "after", "restore")


@pytest.mark.qualify("applications")
def test_repeated_restores_never_lower_the_revision(env, directory):
    plane = Plane(env, directory, "covey")
    first, revisions = plane.nodes[0], []
    for _ in range(2):
        command = command_for_nodes(first.plan(plane.snapshot, "--members", plane.members).stdout)
        for node in plane.nodes:
            node.run(*command)
        revisions.append(json.loads(first.ctl("put", "after", "1", "-w", "json").stdout)["header"]["revision"])
    for node in plane.nodes[1:]:
        (node.manifests / "etcd.yaml").unlink()
    until(lambda: "cannot be read" in first.plan(plane.snapshot, "--members", plane.members), "the quorum is not lost")
    identifier = command_for_nodes(first.plan(plane.snapshot, "--members", plane.members).stdout)[-1]
    assert revisions[0] < revisions[1] < int(identifier.partition("-")[0])
