#!/usr/bin/env python3
"""Runs Covey's container image in place of etcd's in a kubeadm static pod, with kubeadm's flags, probes and paths, on the data that
etcd left. Needs root to isolate the process as a container runtime would."""

import hashlib
import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile

from cluster import HERE, Loopback, expect, scenario_main, until
from certificates import Certificates

ROOT = os.path.join(HERE, "../..")
PKI, DATA = "/etc/kubernetes/pki/etcd", "/var/lib/etcd"
METRICS_PORT = 2381
# The flags that kubeadm writes for image tags before 3.6.0, and from 3.6.0 on.
SPELLINGS = {
    "3.5": ["--experimental-initial-corrupt-check=true", "--experimental-watch-progress-notify-interval=5s"],
    "3.6": ["--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s"],
}
# The liveness probe up to Kubernetes 1.30, and the three probes since 1.31.
PROBES = ("/health?exclude=NOSPACE&serializable=true", "/livez", "/readyz", "/readyz")


class Image:
    """An OCI image layout. Like a container runtime, it verifies every blob against its digest."""

    def __init__(self, folder):
        self.folder = folder
        with open(os.path.join(folder, "index.json")) as file:
            manifests = json.load(file)["manifests"]
        self.tags = {m["annotations"]["org.opencontainers.image.ref.name"]: m for m in manifests}

    def blob(self, reference):
        kind, digest = reference["digest"].split(":")
        with open(os.path.join(self.folder, "blobs", kind, digest), "rb") as file:
            data = file.read()
        expect(hashlib.sha256(data).hexdigest() == digest and len(data) == reference["size"], "%s is not what it is called" % digest)
        return data

    def unpack(self, tag, folder):
        """Extracts the layers of a tag, and returns the image's configuration."""
        manifest = json.loads(self.blob(self.tags[tag]))
        config = json.loads(self.blob(manifest["config"]))
        os.makedirs(folder)
        for layer in manifest["layers"]:
            self.blob(layer)
            path = os.path.join(self.folder, "blobs", *layer["digest"].split(":"))
            with tarfile.open(path, "r:gz") as tar:
                tar.extractall(folder)
        return config["config"]


class Container:
    """An unpacked image. Each command runs in its root directory as PID 1 of a new namespace."""

    def __init__(self, image, tag, folder):
        self.root, self.config = folder, image.unpack(tag, folder)
        os.makedirs(os.path.join(folder, "proc"))
        self.user = self.config["User"].split(":")
        self.log_path = folder + ".log"

    def path(self, inside):
        return self.root + inside

    def argv(self, words):
        user, group = self.user
        return [shutil.which("unshare"), "--mount", "--pid", "--fork", "--kill-child=KILL", "--root=" + self.root, "--wd=" + self.config["WorkingDir"],
                "--setgid=" + group, "--setuid=" + user, "--mount-proc", *words]

    @property
    def environment(self):
        return dict(line.split("=", 1) for line in self.config["Env"])

    def run(self, *words, status=0):
        # The command is resolved with the image's PATH.
        done = subprocess.run(self.argv(words), env=self.environment, capture_output=True, text=True, check=False)
        expect(done.returncode == status, "%s ended with %s: %s%s" % (" ".join(words), done.returncode, done.stdout, done.stderr))
        return done.stdout + done.stderr

    def start(self, words):
        with open(self.log_path, "ab") as log:
            return subprocess.Popen(self.argv(words), env=self.environment, stdout=log, stderr=log, stdin=subprocess.DEVNULL)

    @staticmethod
    def end(process):
        """Stops the container as a runtime does: sends SIGTERM to its PID 1 and waits for 30 s."""
        with open("/proc/%d/task/%d/children" % (process.pid, process.pid)) as file:
            os.kill(int(file.read()), signal.SIGTERM)
        return process.wait(30)

    def log(self):
        with open(self.log_path, "rb") as file:
            return file.read().decode(errors="replace")


class Pod:
    """The static pod that kubeadm writes to /etc/kubernetes/manifests/etcd.yaml."""

    def __init__(self, container, certificates, host, local):
        self.container, self.certificates, self.host, self.local = container, certificates, host, local
        os.makedirs(container.path(PKI), exist_ok=True)
        certificates.issue("server", host)
        for name, made in (("ca.crt", "authority.pem"), ("server.crt", "server.pem"), ("server.key", "server.key"),
                           ("peer.crt", "server.pem"), ("peer.key", "server.key")):
            shutil.copy(certificates.path(made), container.path(PKI + "/" + name))
        self.process, self.is_real = None, False

    def command(self, release, pki=PKI, data=DATA):
        client, peer = "https://%s:2379" % self.host, "https://%s:2380" % self.host
        return [
            "etcd", "--advertise-client-urls=" + client, "--cert-file=%s/server.crt" % pki, "--client-cert-auth=true",
            "--data-dir=" + data, *SPELLINGS[release], "--initial-advertise-peer-urls=" + peer, "--initial-cluster=node=" + peer,
            "--key-file=%s/server.key" % pki, "--listen-client-urls=https://%s:2379,%s" % (self.local, client),
            "--listen-metrics-urls=http://%s:%d" % (self.local, METRICS_PORT), "--listen-peer-urls=" + peer, "--name=node",
            "--peer-cert-file=%s/peer.crt" % pki, "--peer-client-cert-auth=true", "--peer-key-file=%s/peer.key" % pki,
            "--peer-trusted-ca-file=%s/ca.crt" % pki, "--snapshot-count=10000", "--trusted-ca-file=%s/ca.crt" % pki]

    def start_etcd(self, program):
        """Starts the real etcd outside the container, on the same files."""
        self.is_real = True
        words = self.command("3.5", self.container.path(PKI), self.container.path(DATA))
        self.process = subprocess.Popen([program] + words[1:], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def start(self, release, *more):
        self.is_real = False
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
            until("%s says that all is well" % path, lambda path=path: self.process.poll() is None and self.probe(path) == 200)

    def ask(self, *words):
        """Runs the image's etcdctl with the pod's certificates, and returns its output."""
        names = ["--cacert=%s/ca.crt" % PKI, "--cert=%s/server.crt" % PKI, "--key=%s/server.key" % PKI]
        return self.container.run("etcdctl", "--endpoints=https://%s:2379" % self.host, *names, *words)

    def end(self):
        if self.is_real:
            self.process.terminate()
            return self.process.wait(30)
        return self.container.end(self.process)


def built(stage, name):
    folder = os.path.join(stage.folder, name)
    done = subprocess.run(
        [os.path.join(ROOT, "Units/image/build"), stage.programs.covey, folder], capture_output=True, text=True, check=False)
    expect(done.returncode == 0, "the image is not made: " + done.stderr)
    return folder, done.stdout.strip()


def static_pod(stage):
    c = stage.unstarted(1)
    stage.folder = c.directory
    folder, archive = built(stage, "image")
    with open(archive, "rb") as one, open(built(stage, "again")[1], "rb") as other:
        expect(one.read() == other.read(), "the same program gives another image")
    image = Image(os.path.join(folder, "oci"))
    ordinary, kubeadms = sorted(image.tags, key=lambda tag: "covey" in tag)

    # As under kubeadm: the container runs as root, on data that etcd wrote.
    container = Container(image, kubeadms, os.path.join(c.directory, "root"))
    place = Loopback()
    pod = Pod(container, Certificates(os.path.join(c.directory, "pki")), place.host(1), place.host(2))
    etcd = os.path.join(stage.programs.tools35, "etcd")
    pod.start_etcd(etcd)
    until("etcd serves", lambda: pod.probe("/health") == 200)
    pod.ask("put", "/registry/a", "by etcd")
    held = pod.ask("endpoint", "hashkv")
    pod.end()

    pod.start("3.6")
    expect(pod.process.wait(30) == 78 and "--import-etcd-data" in container.log(), "it takes over unasked: " + container.log()[-2000:])
    pod.start("3.6", "--import-etcd-data")
    pod.ready()
    expect(pod.ask("endpoint", "hashkv") == held, "other data")
    pod.ask("put", "/registry/b", "by covey")
    expect(pod.end() == 0, "it ends in order when it is told to, with %s" % pod.process.returncode)
    pod.start("3.5", "--import-etcd-data")
    pod.ready()
    held = pod.ask("endpoint", "hashkv")
    pod.end()

    # Convert the data back, as an init container before etcd would.
    for _ in range(2):
        container.run("etcdutl", "export", DATA, "--in-place")
    pod.start_etcd(etcd)
    until("etcd serves again", lambda: pod.probe("/health") == 200)
    expect(pod.ask("endpoint", "hashkv") == held, "other data when it is etcd's again")
    expect("by covey" in pod.ask("get", "/registry/b"), "what was written since")
    pod.end()

    # The ordinary image runs as an unprivileged user on its own volume.
    plain = Container(image, ordinary, os.path.join(c.directory, "plain"))
    expect(plain.user == ["65532", "65532"], "it runs as %s" % plain.user)
    url = "http://%s:2379" % place.host(3)
    process = plain.start(plain.config["Cmd"] + [
        "--listen-client-urls=" + url, "--advertise-client-urls=" + url, "--listen-peer-urls=http://%s:2380" % place.host(3)])
    until("it serves", lambda: "is healthy" in plain.run("etcdctl", "--endpoints=" + url, "endpoint", "health"))
    plain.end(process)
    return "%s, %d MiB packed" % (kubeadms, os.path.getsize(archive) >> 20)


if __name__ == "__main__":
    if os.geteuid() != 0:
        print("the image is not run: this needs root")
        sys.exit(77)
    scenario_main([static_pod])
