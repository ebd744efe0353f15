"""Restores the data under an API server and real controllers, none of which is stopped."""

import json
import os
import subprocess

from controlplane import BINARIES
from harness import cleanup
from harness.agents import Deployment, Machine, Process
from harness.checks import expect
from harness.cluster import until
from harness.kubelet import Kubelet, command_for_nodes
from kubeadm import kubeadm, node_configuration, run

DIRECTORY = "/etc/kubernetes"
ADMIN = DIRECTORY + "/super-admin.conf"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")


def kubectl(*args, check=True):
    done = subprocess.run([BINARIES + "/kubectl", "--kubeconfig", ADMIN, *args], capture_output=True, text=True, check=False)
    expect(not check or done.returncode == 0, "kubectl %s: %s" % (" ".join(args), done.stderr))
    return done.stdout


def names(path):
    response = kubectl("get", "--raw", path, check=False)
    return {item["metadata"]["name"] for item in json.loads(response)["items"]} if response else set()


def revision():
    return int(json.loads(kubectl("get", "--raw", CONFIG_MAPS))["metadata"]["resourceVersion"])


def scale(replicas):
    """Waits until the controllers have created or deleted the pods."""
    until("the deployment is scaled", lambda: kubectl("scale", "deployment/web", "--replicas=%d" % replicas, check=False), 120, 0.5)
    until("there are %d pods" % replicas, lambda: len(names("/api/v1/namespaces/default/pods")) == replicas, 180, 0.5)


def start(directory, etcd, etcd_command=None):
    """Runs the control plane that kubeadm writes for this configuration, in this test's mount namespace."""
    os.makedirs(directory + "/kubernetes")
    run(["mount", "--mkdir", "--bind", directory + "/kubernetes", DIRECTORY])
    cleanup.defer(run, ["umount", DIRECTORY])
    path = directory + "/kubeadm.yaml"
    with open(path, "w") as file:
        file.write(node_configuration(etcd))
    for phase in (["certs", "all"], ["kubeconfig", "all"], ["control-plane", "all"], ["etcd", "local"]):
        kubeadm("init", "phase", *phase, "--config", path)
    commands = {name: [os.path.join(BINARIES, name)] for name in COMPONENTS}
    kubelet = Kubelet(DIRECTORY + "/manifests", directory, {"etcd": etcd_command, **commands})
    until("the API server is ready", lambda: kubectl("get", "--raw", "/readyz", check=False).startswith("ok"), 120)
    return kubelet


def check(kubelet, save, restore):
    kubectl("create", "configmap", "kept")
    kubectl("create", "deployment", "web", "--image=none")
    scale(2)
    pods = names("/api/v1/namespaces/default/pods")
    save()
    kubectl("delete", "configmap", "kept")
    kubectl("create", "configmap", "lost")
    scale(0)
    scale(5)
    watched, server = revision(), kubelet.running["kube-apiserver"]
    restore()

    # These lists come from the watch cache.
    until("the cache has the restored objects", lambda: names(CONFIG_MAPS + "?resourceVersion=0") & {"kept", "lost"} == {"kept"}, 120, 0.5)
    until("the cache has the restored pods", lambda: names("/api/v1/namespaces/default/pods?resourceVersion=0") == pods, 120, 0.5)
    expect(revision() > watched + 1_000_000_000, "the revision was not raised")
    old = kubectl("get", "--raw", CONFIG_MAPS + "?watch=true&timeoutSeconds=5&resourceVersion=%d" % watched)
    expect('"code":410' in old, "a watch resumed at a revision from before the restore: %s" % old[:300])
    # A controller that remembered five pods would delete two.
    scale(3)
    expect(pods < names("/api/v1/namespaces/default/pods"), "a controller has acted on what it knew before")
    expect(kubelet.running["kube-apiserver"] is server, "the API server was restarted")


def stacked_restored(env, directory):
    node = Machine(env.covey, directory + "/node")
    kubelet = start(directory, """apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd: {local: {imageRepository: localhost/covey, imageTag: 3.7.0-covey0.1.0, dataDir: %s/data}}
""" % directory, env.commands["covey"])
    files = [f"--{flag}={DIRECTORY}/pki/etcd/{name}" for flag, name in dict(cacert="ca.crt", cert="server.crt", key="server.key").items()]
    plan = ["covey", "kubeadm", "restore", "monday.db", "--members", "node=https://%s:2380" % os.environ["NODE_ADDRESS"]]
    check(
        kubelet, lambda: node.run("covey", "ctl", "--endpoints=https://127.0.0.1:2379", *files, "snapshot", "save", "monday.db"),
        lambda: node.run(*command_for_nodes(node.run(*plan).stdout)))


def external_restored(env, directory):
    """The API server uses a connector, and is not root."""
    cluster, node = Deployment(env, directory, auth="{enabled: true}").bootstrap(), Machine(env.covey, directory + "/node")
    operator, own = cluster.operator, f"--directory={node.directory}/connector"
    printed = json.loads(node.run("covey", "connect", "k8s", cluster.n1.address, "--kind=kubernetes", own, "-o", "json").stdout)
    Process([env.covey, "connect", "--serve", own], node.directory / "log")
    operator.configure(applications='{k8s: {kind: kubernetes, connectors: {node: "%s"}}}' % printed["entry"])
    operator.covey("apply")
    check(
        start(directory, printed["configuration"]), lambda: operator.ctl("snapshot", "save", "monday.db", host=cluster.n1),
        lambda: operator.covey("restore", "monday.db", "--yes"))
