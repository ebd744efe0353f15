"""Lets kubeadm check Covey as its external etcd, and in the static pod that it writes for a node."""

import json
import os
import subprocess

from controlplane import BINARIES
from harness.checks import expect
from harness.cluster import until
from harness.container import Container, Image, build_image

PKI = "/etc/kubernetes/pki"


def node_configuration(more=""):
    # Pins the release and the CRI socket, so that kubeadm neither queries the network nor searches for a container runtime.
    return """apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: %s}
nodeRegistration: {name: node, criSocket: "unix:///run/none.sock"}
---
%s
kubernetesVersion: %s
""" % (os.environ["NODE_ADDRESS"], more.strip(), release())


def run(args, **more):
    done = subprocess.run(args, capture_output=True, text=True, check=False, **more)
    expect(done.returncode == 0, "%s exited with %d: %s%s" % (" ".join(args), done.returncode, done.stdout, done.stderr))
    return done.stdout + done.stderr


def kubeadm(*args, directory="/nonexistent"):
    return run([os.path.join(BINARIES, "kubeadm"), *args], env={**os.environ, "KUBEADM_INIT_DRYRUN_DIR": directory})


def release():
    return kubeadm("version", "--output=short").strip()


def external(scenario):
    """kubeadm accepts the configuration that `covey kubeadm` prints, and the cluster passes its preflight checks."""
    directory = scenario.unstarted(0).directory
    inventory, state, files = directory + "/state/local.yaml", directory + "/state", directory + "/kubeadm-etcd"
    covey = scenario.env.covey
    with open(directory + "/up", "wb") as log:
        up = subprocess.Popen([covey, "up", "--state-dir", state], stdout=log, stderr=log)
    try:
        def ready():
            with open(directory + "/up") as file:
                text = file.read()
            expect(up.poll() is None, "covey up has exited: " + text)
            return "ready: " in text
        until("the cluster is ready", ready, 60)
        printed = subprocess.run(
            [covey, "kubeadm", "-f", inventory, "--state-dir", state, "--output-dir", files], capture_output=True, text=True, check=False)
        expect(printed.returncode == 0, "covey kubeadm: " + printed.stderr)
        path = directory + "/etcd.yaml"
        with open(path, "w") as file:
            file.write(printed.stdout)
        kubeadm("config", "validate", "--config", path)
        # Point at the generated files instead of copying them to the documented location.
        with open(path, "w") as file:
            file.write(node_configuration(printed.stdout.replace(PKI + "/etcd", files).replace(PKI, files)))
        # Ignore the checks that fail because this machine is not a node.
        output = kubeadm(
            "init", "phase", "preflight", "--config", path, "--dry-run", "--ignore-preflight-errors=all", "--v=1", directory=directory)
        expect(
            "validating the external etcd version" in output and "ExternalEtcd" not in output,
            "kubeadm rejects the external etcd: " + output)
    finally:
        up.terminate()
        up.wait()


class Pod:
    """The etcd static pod and certificates that kubeadm generates. It runs either Covey's image or upstream etcd, on the same files."""

    def __init__(self, scenario):
        directory = scenario.unstarted(0).directory
        image = Image(os.path.join(build_image(scenario, "image")[0], "oci"))
        tag = next(tag for tag in image.tags if "covey" in tag)
        self.container, self.process, self.is_real = Container(image, tag, directory + "/root"), None, False
        local = """apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd: {local: {imageRepository: localhost/covey, imageTag: %s}}
""" % tag
        path = directory + "/kubeadm.yaml"
        with open(path, "w") as file:
            file.write(node_configuration(local + "certificatesDir: " + self.container.path(PKI)))
        for part in ("etcd-ca", "etcd-server", "etcd-peer", "etcd-healthcheck-client"):
            kubeadm("init", "phase", "certs", part, "--config", path)
        with open(path, "w") as file:
            file.write(node_configuration(local))
        kubeadm("init", "phase", "etcd", "local", "--config", path, "--dry-run", directory=directory)
        # kubectl converts the manifest to JSON offline.
        manifest = run([BINARIES + "/kubectl", "label", "--local", "--filename", directory + "/etcd.yaml", "a=b", "--output=json"])
        self.etcd = json.loads(manifest)["spec"]["containers"][0]
        expect(self.etcd["image"] == "localhost/covey/etcd:" + tag, "the image is " + self.etcd["image"])
        for mount in self.etcd["volumeMounts"]:
            os.makedirs(self.container.path(mount["mountPath"]), exist_ok=True)

    def start(self, *more, real=None):
        self.is_real = bool(real)
        if real:
            flags = [flag.replace("=/", "=%s/" % self.container.root) for flag in self.etcd["command"][1:]]
            with open(self.container.log_path, "ab") as log:
                self.process = subprocess.Popen(real + flags, stdout=log, stderr=log)
        else:
            self.process = self.container.start(self.etcd["command"] + list(more))
        ports = {port["name"]: port["containerPort"] for port in self.etcd["ports"]}
        for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
            get = self.etcd[kind]["httpGet"]
            url = "http://%s:%s%s" % (get["host"], ports.get(get["port"], get["port"]), get["path"])

            def is_healthy():
                expect(self.process.poll() is None, "the server has exited: " + self.container.log()[-2000:])
                return subprocess.run(["curl", "--silent", "--fail", url], stdout=subprocess.DEVNULL, check=False).returncode == 0
            until("the %s at %s succeeds" % (kind, url), is_healthy)

    def request(self, *args):
        """Runs etcdctl with the certificate of kubeadm's health check."""
        names = ["--cacert=%s/etcd/ca.crt" % PKI, "--cert=%s/etcd/healthcheck-client.crt" % PKI,
                 "--key=%s/etcd/healthcheck-client.key" % PKI]
        return self.container.run("etcdctl", "--endpoints=https://127.0.0.1:2379", *names, *args)

    def data_hash(self):
        return json.loads(self.request("endpoint", "hashkv", "--write-out=json"))[0]["HashKV"]["hash"]

    def end(self):
        if not self.process or self.process.poll() is not None:
            return
        if self.is_real:
            self.process.terminate()
            self.process.wait(30)
        else:
            self.container.stop(self.process)


def static_pod(scenario):
    """Runs Covey in the static pod. If etcd 3.6 is available, also imports its data and exports it again."""
    pod, real = Pod(scenario), scenario.env.commands.get("etcd36")
    try:
        if not real:
            pod.start()
            expect("is healthy" in pod.request("endpoint", "health"), "the server is not healthy")
            return "with %d flags" % (len(pod.etcd["command"]) - 1)
        pod.start(real=real)
        pod.request("put", "/registry/a", "by etcd")
        data_hash = pod.data_hash()
        pod.end()
        pod.start("--import-etcd-data")
        expect(pod.data_hash() == data_hash, "the hash differs after the import")
        pod.request("put", "/registry/b", "by covey")
        data_hash = pod.data_hash()
        pod.end()
        pod.container.run("etcdutl", "export", "/var/lib/etcd", "--in-place")
        pod.start(real=real)
        expect(pod.data_hash() == data_hash, "the hash differs after the export")
        return "taken over and given back, with %d flags" % (len(pod.etcd["command"]) - 1)
    finally:
        pod.end()
