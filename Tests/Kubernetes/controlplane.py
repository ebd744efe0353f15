"""Runs an API server, a controller manager and a scheduler on the members of a cluster, with a client for them."""

import collections
import http.client
import json
import os
import subprocess
import threading
import time

from harness.checks import Failure, expect
from harness.cluster import until

BINARIES = os.environ.get("KUBERNETES", "")
# The API server compacts revisions older than this interval, starting with its second run. Progress notifications are frequent enough
# for its watches to resume on another member after a compaction.
COMPACTION, PROGRESS = "20s", "1s"
EVENT_TTL = "15s"


class API:
    """A client for the API server, with one connection per thread."""

    def __init__(self, host, certificates):
        self.host, self.context, self.own = host, certificates.context("admin"), threading.local()

    def connection(self):
        return http.client.HTTPSConnection(self.host, 6443, timeout=70, context=self.context)

    def request(self, method, path, body=None):
        """Returns the status and the response. A connection error has status 0."""
        status, response = self.once(method, path, body)
        # The server closes idle connections.
        return self.once(method, path, body) if status == 0 and method != "POST" else (status, response)

    def once(self, method, path, body):
        try:
            if not getattr(self.own, "connection", None):
                self.own.connection = self.connection()
            self.own.connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = self.own.connection.getresponse()
            text = response.read()
            return response.status, json.loads(text) if text[:1] == b"{" else text.decode()
        except (OSError, http.client.HTTPException) as error:
            self.own.connection = None
            return 0, {"message": repr(error)}

    def get(self, path):
        status, response = self.request("GET", path)
        if status != 200:
            raise Failure("GET %s: %s %s" % (path, status, response))
        return response

    def pages(self, path, size):
        """Lists `path` with pagination, at one revision."""
        items, more = [], ""
        while True:
            page = self.get("%s?limit=%d&continue=%s" % (path, size, more))
            expect(len(page["items"]) <= size, "a page of %d" % len(page["items"]))
            items += page["items"]
            more = page["metadata"].get("continue", "")
            if not more:
                return items


class Watcher:
    """Counts the names added and deleted since `revision`."""

    def __init__(self, api, path, revision):
        self.added, self.deleted, self.problem = collections.Counter(), collections.Counter(), None
        self.connection = api.connection()
        self.connection.request("GET", "%s?watch=true&resourceVersion=%s" % (path, revision))
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        try:
            for line in self.connection.getresponse():
                event = json.loads(line)
                if event["type"] not in ("ADDED", "DELETED"):
                    self.problem = event
                    return
                (self.added if event["type"] == "ADDED" else self.deleted)[event["object"]["metadata"]["name"]] += 1
        except (OSError, http.client.HTTPException, ValueError) as error:
            self.problem = repr(error)


class ControlPlane:
    def __init__(self, c):
        self.c, self.certificates, self.host = c, c.certificates, c.network.host(100)
        self.certificates.issue("apiserver", self.host)
        self.certificates.issue("admin", subject="/O=system:masters/CN=admin")
        self.directory, self.processes = os.path.join(c.directory, "control-plane"), {}
        os.makedirs(self.directory)
        self.api = API(self.host, self.certificates)
        self.configuration = os.path.join(self.directory, "kubeconfig")
        with open(self.configuration, "w") as file:
            json.dump({
                "apiVersion": "v1", "kind": "Config", "current-context": "it",
                "contexts": [{"name": "it", "context": {"cluster": "it", "user": "admin"}}],
                "clusters": [{"name": "it", "cluster": {
                    "server": "https://%s:6443" % self.host, "certificate-authority": self.certificates.ca_file}}],
                "users": [{"name": "admin", "user": {
                    "client-certificate": self.certificates.path("admin.pem"), "client-key": self.certificates.path("admin.key")}}]}, file)

    def run(self, name, *flags):
        """Starts a component. Its log is kept with the cluster's logs."""
        directory = os.path.join(self.c.directory, name)
        os.makedirs(directory)
        with open(os.path.join(directory, "log"), "ab") as log:
            self.processes[name] = subprocess.Popen(
                [os.path.join(BINARIES, name), "--bind-address=" + self.host, "--cert-dir=" + directory, *flags],
                stdout=log, stderr=log, stdin=subprocess.DEVNULL)

    def start(self, storage=None):
        """`storage` replaces the flags that connect the API server to the cluster."""
        path, key = self.certificates.path, self.certificates.path("apiserver.key")
        storage = storage or [
            "--etcd-servers=" + ",".join(node.client_url for node in self.c),
            "--etcd-cafile=" + self.certificates.ca_file, "--etcd-certfile=" + path("client.pem"), "--etcd-keyfile=" + path("client.key")]
        self.run(
            "kube-apiserver", *storage,
            "--etcd-compaction-interval=" + COMPACTION, "--event-ttl=" + EVENT_TTL, "--secure-port=6443",
            "--advertise-address=" + os.environ["NODE_ADDRESS"],
            "--tls-cert-file=" + path("apiserver.pem"), "--tls-private-key-file=" + key,
            "--client-ca-file=" + self.certificates.ca_file, "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/16", "--service-account-issuer=https://scenario",
            "--service-account-key-file=" + path("apiserver.pem"), "--service-account-signing-key-file=" + key)
        until("the API server is ready", lambda: self.expect_running() and self.api.request("GET", "/readyz")[0] == 200, 60, 0.1)
        self.run(
            "kube-controller-manager", "--kubeconfig=" + self.configuration, "--service-account-private-key-file=" + key,
            "--root-ca-file=" + self.certificates.ca_file)
        self.run("kube-scheduler", "--kubeconfig=" + self.configuration)
        return self

    def expect_running(self):
        """The controller manager and the scheduler exit when they cannot renew their leases."""
        for name, process in self.processes.items():
            expect(process.poll() is None, "%s has exited with %s" % (name, process.returncode))
        return True

    def log(self, name):
        with open(os.path.join(self.c.directory, name, "log"), encoding="utf-8", errors="replace") as file:
            return file.read()

    def kubectl(self, *args):
        done = subprocess.run(
            [os.path.join(BINARIES, "kubectl"), "--kubeconfig=" + self.configuration, "--cache-dir=" + self.directory, *args],
            capture_output=True, text=True, check=False)
        expect(done.returncode == 0, "kubectl %s: %s" % (" ".join(args), done.stderr))
        return done.stdout

    def add_node(self, name):
        """Adds a node without a kubelet. Pods bound to it stay pending."""
        node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}}
        status, node = self.api.request("POST", "/api/v1/nodes", node)
        expect(status == 201, "the node %s: %s" % (name, node))
        capacity = {"cpu": "1000", "memory": "1000Gi", "pods": "1000"}
        ready = {
            "type": "Ready", "status": "True", "reason": "Scenario", "message": "",
            "lastHeartbeatTime": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
            "lastTransitionTime": node["metadata"]["creationTimestamp"]}
        patch = {"status": {"capacity": capacity, "allocatable": capacity, "conditions": [ready]}}
        self.kubectl("patch", "node", name, "--subresource=status", "--type=strategic", "--patch=" + json.dumps(patch))

    def end(self):
        for process in reversed(self.processes.values()):
            process.kill()
            process.wait()
