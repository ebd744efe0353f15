"""Runs Covey's container image in place of etcd's in a kubeadm static pod, with kubeadm's flags, probes and paths, on the data that
etcd left. Needs root to isolate the process as a container runtime would."""

import http.client
import os
import shutil
import subprocess

import pytest

from harness.certificates import Certificates
from harness.checks import expect
from harness.cluster import Loopback, until
from harness.container import Container, Image, build_image

pytestmark = pytest.mark.thorough

PKI, DATA = "/etc/kubernetes/pki/etcd", "/var/lib/etcd"
METRICS_PORT = 2381
# The flags that kubeadm writes for image tags before 3.6.0, and from 3.6.0 on.
FLAGS_BY_VERSION = {
    "3.5": ["--experimental-initial-corrupt-check=true", "--experimental-watch-progress-notify-interval=5s"],
    "3.6": ["--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s"],
}
# The liveness probe up to Kubernetes 1.30, and the three probes since 1.31.
PROBES = ("/health?exclude=NOSPACE&serializable=true", "/livez", "/readyz", "/readyz")


class Pod:
    """The static pod that kubeadm writes to /etc/kubernetes/manifests/etcd.yaml."""

    def __init__(self, container, certificates, host, local):
        self.container, self.certificates, self.host, self.local = container, certificates, host, local
        os.makedirs(container.path(PKI), exist_ok=True)
        certificates.issue("server", host)
        for name, made in (("ca.crt", "ca.pem"), ("server.crt", "server.pem"), ("server.key", "server.key"),
                           ("peer.crt", "server.pem"), ("peer.key", "server.key")):
            shutil.copy(certificates.path(made), container.path(PKI + "/" + name))
        self.process, self.is_etcd = None, False

    def command(self, release, pki=PKI, data=DATA):
        client, peer = "https://%s:2379" % self.host, "https://%s:2380" % self.host
        return [
            "etcd", "--advertise-client-urls=" + client, "--cert-file=%s/server.crt" % pki, "--client-cert-auth=true",
            "--data-dir=" + data, *FLAGS_BY_VERSION[release], "--initial-advertise-peer-urls=" + peer, "--initial-cluster=node=" + peer,
            "--key-file=%s/server.key" % pki, "--listen-client-urls=https://%s:2379,%s" % (self.local, client),
            "--listen-metrics-urls=http://%s:%d" % (self.local, METRICS_PORT), "--listen-peer-urls=" + peer, "--name=node",
            "--peer-cert-file=%s/peer.crt" % pki, "--peer-client-cert-auth=true", "--peer-key-file=%s/peer.key" % pki,
            "--peer-trusted-ca-file=%s/ca.crt" % pki, "--snapshot-count=10000", "--trusted-ca-file=%s/ca.crt" % pki]

    def start_etcd(self, binary):
        """Starts the real etcd outside the container, on the same files."""
        self.is_etcd = True
        args = self.command("3.5", self.container.path(PKI), self.container.path(DATA))
        self.process = subprocess.Popen([binary] + args[1:], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def start(self, release, *more):
        self.is_etcd = False
        self.process = self.container.start(self.command(release) + list(more))

    def probe(self, path):
        connection = http.client.HTTPConnection(self.local, METRICS_PORT, timeout=15)
        try:
            connection.request("GET", path)
            return connection.getresponse().status
        finally:
            connection.close()

    def ready(self, probes=PROBES):
        for path in probes:
            until("%s returns 200" % path, lambda path=path: self.process.poll() is None and self.probe(path) == 200)

    def etcdctl(self, *args):
        """Runs the image's etcdctl with the pod's certificates, and returns its output."""
        names = ["--cacert=%s/ca.crt" % PKI, "--cert=%s/server.crt" % PKI, "--key=%s/server.key" % PKI]
        return self.container.run("etcdctl", "--endpoints=https://%s:2379" % self.host, *names, *args)

    def stop(self):
        if self.is_etcd:
            self.process.terminate()
            return self.process.wait(30)
        return self.container.stop(self.process)


@pytest.mark.requires("root")
def test_static_pod(scenario):
    c = scenario.unstarted(1)
    directory, archive = build_image(scenario, "image")
    with open(archive, "rb") as one, open(build_image(scenario, "again")[1], "rb") as other:
        expect(one.read() == other.read(), "the same binary gives a different image")
    image = Image(os.path.join(directory, "oci"))
    ordinary, kubeadm_tag = sorted(image.tags, key=lambda tag: "covey" in tag)

    # As under kubeadm: the container runs as root, on data that etcd wrote.
    container = Container(image, kubeadm_tag, os.path.join(c.directory, "root"))
    network = Loopback()
    pod = Pod(container, Certificates(os.path.join(c.directory, "pki")), network.host(1), network.host(2))
    etcd = os.path.join(scenario.env.etcd35, "etcd")
    pod.start_etcd(etcd)
    until("etcd serves", lambda: pod.probe("/health") == 200)
    pod.etcdctl("put", "/registry/a", "by etcd")
    hash_before = pod.etcdctl("endpoint", "hashkv")
    pod.stop()

    pod.start("3.6")
    expect(
        pod.process.wait(30) == 78 and "--import-etcd-data" in container.log(),
        "the server imports etcd's data without being asked: " + container.log()[-2000:])
    pod.start("3.6", "--import-etcd-data")
    pod.ready()
    expect(pod.etcdctl("endpoint", "hashkv") == hash_before, "the data differs")
    pod.etcdctl("put", "/registry/b", "by covey")
    expect(pod.stop() == 0, "the server exits cleanly on SIGTERM, not with %s" % pod.process.returncode)
    pod.start("3.5", "--import-etcd-data")
    pod.ready()
    hash_before = pod.etcdctl("endpoint", "hashkv")
    pod.stop()

    # Convert the data back, as an init container before etcd would.
    for _ in range(2):
        container.run("etcdutl", "export", DATA, "--in-place")
    pod.start_etcd(etcd)
    until("etcd serves again", lambda: pod.probe("/health") == 200)
    expect(pod.etcdctl("endpoint", "hashkv") == hash_before, "the data differs after the export")
    expect("by covey" in pod.etcdctl("get", "/registry/b"), "what was written since")
    pod.stop()

    # The ordinary image runs as an unprivileged user on its own volume.
    plain = Container(image, ordinary, os.path.join(c.directory, "plain"))
    expect(plain.user == ["65532", "65532"], "the server runs as %s" % plain.user)
    url = "http://%s:2379" % network.host(3)
    process = plain.start(plain.config["Cmd"] + [
        "--listen-client-urls=" + url, "--advertise-client-urls=" + url, "--listen-peer-urls=http://%s:2380" % network.host(3)])
    until("the member serves", lambda: "is healthy" in plain.run("etcdctl", "--endpoints=" + url, "endpoint", "health"))
    plain.stop(process)
    print("%s, %d MiB packed" % (kubeadm_tag, os.path.getsize(archive) >> 20))
