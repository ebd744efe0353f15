"""Restores a control plane from a backup: for static pods by running exactly what `covey kubeadm restore` prints, otherwise
through agents.

The kubelet is a stand-in: it runs the commands of existing manifests as processes, and ends those whose manifest is gone.
"""

import json
import os
import shutil
import subprocess
import threading

from harness.checks import expect
from harness.cluster import until
from controlplane import BINARIES
from kubeadm import kubeadm, node_configuration, run

DIRECTORY = "/etc/kubernetes"
MANIFESTS, ADMIN = DIRECTORY + "/manifests", DIRECTORY + "/super-admin.conf"


class Kubelet:
    def __init__(self, directory, binaries):
        self.directory, self.binaries, self.running, self.is_over = directory, binaries, {}, threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        # Poll the manifests, as a kubelet does.
        while not self.is_over.wait(0.1):
            there = {name for name in os.listdir(MANIFESTS) if name.endswith(".yaml")}
            for name in sorted(there - self.running.keys()):
                args = ["label", "--local", "--filename", MANIFESTS + "/" + name, "a=b", "--output=json"]
                pod = json.loads(run([BINARIES + "/kubectl", *args]))
                command = pod["spec"]["containers"][0]["command"]
                with open("%s/%s.log" % (self.directory, name), "ab") as log:
                    self.running[name] = subprocess.Popen(
                        [self.binaries.get(command[0], os.path.join(BINARIES, command[0])), *command[1:]], stdout=log, stderr=log)
            for name in sorted(self.running.keys() - there):
                self.stop(name)
            # A pod that exits is restarted.
            self.running = {name: process for name, process in self.running.items() if process.poll() is None}

    def stop(self, name):
        process = self.running.pop(name)
        process.terminate()
        try:
            process.wait(30)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def end(self):
        self.is_over.set()
        self.thread.join()
        for name in list(self.running):
            self.stop(name)


def kubectl(*args, check=True):
    done = subprocess.run(
        [BINARIES + "/kubectl", "--kubeconfig", ADMIN, *args], capture_output=True, text=True, check=False)
    expect(not check or done.returncode == 0, "kubectl %s: %s" % (" ".join(args), done.stderr))
    return done.stdout


def is_ready():
    return kubectl("get", "--raw", "/readyz", check=False).startswith("ok")


def node(directory, etcd):
    """Prepares kubeadm's directories in this test's mount namespace. Returns the path of the kubeadm configuration."""
    for path in (DIRECTORY, "/var/lib/etcd"):
        os.makedirs(path, exist_ok=True)
    os.makedirs(directory + "/kubernetes")
    run(["mount", "--bind", directory + "/kubernetes", DIRECTORY])
    path = directory + "/kubeadm.yaml"
    with open(path, "w") as file:
        file.write(node_configuration(etcd))
    return path


def notes(*names):
    for name in names:
        kubectl("create", "configmap", name)


def expect_restored(watched):
    """Checks that the backup's objects are restored, that later ones are gone, and that old watches cannot resume."""
    until("the API server is ready", is_ready, 120)
    found = kubectl("get", "configmaps", "--output=name").split()
    expect("configmap/kept" in found and "configmap/lost" not in found, "after the restore there is %s" % found)
    revision = int(json.loads(kubectl("get", "--raw", "/api/v1/namespaces/default/configmaps"))["metadata"]["resourceVersion"])
    expect(revision > watched + 1_000_000_000, "the revision went from %d to %d" % (watched, revision))
    old = kubectl("get", "--raw", "/api/v1/namespaces/default/configmaps?watch=true&timeoutSeconds=5&resourceVersion=%d" % watched)
    expect('"code":410' in old, "a watch resumed at a revision from before the restore: %s" % old[:300])
    notes("after")


def read(path):
    with open(path, encoding="utf-8", errors="replace") as file:
        return file.read()


def seen():
    return int(json.loads(kubectl("get", "--raw", "/api/v1/namespaces/default/configmaps"))["metadata"]["resourceVersion"])


def stacked_restored(scenario):
    directory, covey = scenario.unstarted(0).directory, scenario.env.covey
    path = node(directory, """apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd: {local: {imageRepository: localhost/covey, imageTag: 3.7.0-covey0.1.0, dataDir: %s/data}}
""" % directory)
    kubeadm("init", "phase", "certs", "all", "--config", path)
    kubeadm("init", "phase", "kubeconfig", "super-admin", "--config", path)
    kubeadm("init", "phase", "control-plane", "apiserver", "--config", path)
    kubeadm("init", "phase", "etcd", "local", "--config", path)
    os.makedirs(directory + "/bin")
    for name in ("covey", "etcd"):
        os.symlink(covey, directory + "/bin/" + name)
    kubelet = Kubelet(directory, {"etcd": directory + "/bin/etcd"})
    try:
        until("the API server is ready", is_ready, 120)
        notes("kept")
        backup = directory + "/monday.db"
        pki = DIRECTORY + "/pki/etcd"
        run([covey, "ctl", "--endpoints=https://127.0.0.1:2379", "--cacert=%s/ca.crt" % pki, "--cert=%s/healthcheck-client.crt" % pki,
             "--key=%s/healthcheck-client.key" % pki, "snapshot", "save", backup])
        notes("lost")
        watched = seen()
        steps = run([covey, "kubeadm", "restore", backup], cwd=directory)
        expect("Nothing was changed" in steps and is_ready(), "printing the steps changed something: " + steps)
        # Run every step except the final readiness check, which would fail until the API server is up.
        typed = steps[:steps.index("# 4.")]
        run(["bash", "-euxc", typed], env={**os.environ, "PATH": directory + "/bin:" + os.environ["PATH"]})
        expect_restored(watched)
    finally:
        kubelet.end()
        run(["umount", DIRECTORY])


def restored_by_agents(scenario):
    """The cluster is external, and one of its hosts has an API server."""
    directory, covey = scenario.unstarted(0).directory, scenario.env.covey
    hosts, inventory, state = ("n1", "n2", "n3"), directory + "/cluster.yaml", directory + "/state"
    with open(inventory, "w") as file:
        file.write("metadata: {name: main}\nspec:\n  supervisor: processes\n  storage: {maxFsyncP99: 1s}\n  hosts:\n" + "".join(
            "    %s: {address: 127.7.0.%d, client: %d, peer: %d, metrics: %d}\n" % (
                name, number + 1, 2379 + 10 * number, 2380 + 10 * number, 2381 + 10 * number)
            for number, name in enumerate(hosts)))

    def operate(*args):
        return run([covey, *args, "-f", inventory, "--state-dir", state], cwd=directory)

    os.makedirs(directory + "/bin")
    os.symlink(covey, directory + "/bin/covey")
    os.environ["PATH"] = directory + "/bin:" + os.environ["PATH"]
    operate("host", "enroll", "--remote-shell", "env COVEY_AGENT_ROOT=%s/HOST" % directory)
    agents, kubelet, is_mounted = [], None, False
    try:
        for name in hosts:
            with open("%s/%s.log" % (directory, name), "wb") as log:
                agents.append(subprocess.Popen(
                    [covey, "agent", "--root", directory + "/" + name, "--supervisor", "processes"], stdout=log, stderr=log))
        for name in hosts:
            until("the agent of %s listens" % name, lambda name=name: "listening on" in read("%s/%s.log" % (directory, name)))
        operate("apply")
        printed = operate("kubeadm", "--output-dir", directory + "/kubeadm-etcd")
        path = node(directory, printed)
        is_mounted = True
        os.makedirs(DIRECTORY + "/pki/etcd")
        shutil.copy(directory + "/kubeadm-etcd/ca.crt", DIRECTORY + "/pki/etcd/ca.crt")
        for ending in ("crt", "key"):
            shutil.copy(directory + "/kubeadm-etcd/apiserver-etcd-client." + ending, DIRECTORY + "/pki/")
        for part in ("ca", "apiserver", "apiserver-kubelet-client", "front-proxy-ca", "front-proxy-client", "sa"):
            kubeadm("init", "phase", "certs", part, "--config", path)
        kubeadm("init", "phase", "kubeconfig", "super-admin", "--config", path)
        kubeadm("init", "phase", "control-plane", "apiserver", "--config", path)
        # The first host's agent searches for the manifests here.
        os.makedirs(directory + "/n1/etc", exist_ok=True)
        os.symlink(DIRECTORY, directory + "/n1/etc/kubernetes")
        kubelet = Kubelet(directory, {})
        until("the API server is ready", is_ready, 120)
        notes("kept")
        backup, client = directory + "/monday.db", state + "/main/client"
        run([covey, "ctl", "--endpoints=https://127.7.0.1:2379", "--cacert=%s/ca.crt" % client, "--cert=%s/client.crt" % client,
             "--key=%s/client.key" % client, "snapshot", "save", backup])
        notes("lost")
        watched = seen()
        output = operate("kubeadm", "restore", backup, "--yes")
        expect(
            "The API servers on n1 are stopped first" in output and "the API servers on n1 are ready" in output,
            "unexpected output:\n" + output)
        # Do not wait: the command has reported that the API server is ready.
        expect(is_ready(), "the API server is not ready")
        expect_restored(watched)
        return output.strip().splitlines()[-1]
    finally:
        if kubelet:
            kubelet.end()
        for agent in agents:
            agent.kill()
            agent.wait()
        if is_mounted:
            run(["umount", DIRECTORY])
