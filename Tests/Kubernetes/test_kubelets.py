"""Uses kubeadm to create control planes on systemd hosts, where kubelets run Covey's image, and changes them while clients create
objects. It needs root, the prerequisites of Tests/Lab, and `make package`.

    KUBERNETES=DIRECTORY .deps/venv/bin/pytest -sv --tier=all Tests/Kubernetes/test_kubelets.py [--keep-lab]

KUBERNETES contains kube-apiserver, kube-controller-manager, kube-scheduler, kubeadm, kubelet and kubectl of one release. KUBERNETES_NEXT
contains those of a later release, and adds an upgrade. The etcd image is made from --etcd35, which needs a release up to 1.33.
"""

import base64
import json
import os
import ssl
import subprocess
import tempfile
import threading

import pytest

import nodes
import packing
from controlplane import API
from harness import ROOT
from harness.checks import expect
from harness.cluster import until
from harness.kubelet import command_for_nodes
from harness.lab import booted, debian_package
from systemdlab import requirements
from users import Users

MANIFEST, ADMIN, TOKEN = "/etc/kubernetes/manifests/etcd.yaml", "/etc/kubernetes/admin.conf", "abcdef.0123456789abcdef"
ETCD_PKI = "/etc/kubernetes/pki/etcd"

# Three control planes start slowly on a test machine.
MINUTES = "{%s}" % ", ".join("%s: 15m" % what for what in (
    "controlPlaneComponentHealthCheck", "discovery", "etcdAPICall", "kubeletHealthCheck", "kubernetesAPICall", "tlsBootstrap"))

# The hosts may use cgroup v1, which kubelet 1.35 and later accept only with failCgroupV1: false.
INIT = """apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
certificateKey: {key}
bootstrapTokens: [{{token: {token}}}]
localAPIEndpoint: {{advertiseAddress: {address}}}
timeouts: {timeouts}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: {release}
controlPlaneEndpoint: {address}:6443
etcd: {{local: {{{etcd}}}}}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failCgroupV1: false
oomScoreAdj: 0
"""

JOIN = """apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
controlPlane: {{certificateKey: {key}, localAPIEndpoint: {{advertiseAddress: {address}}}}}
discovery: {{bootstrapToken: {{apiServerEndpoint: "{first}:6443", token: {token}, unsafeSkipCAVerification: true}}}}
timeouts: {timeouts}
"""

GIVE_BACK = """  initContainers:
  - name: give-back
    image: %s
    command: [etcdutl, export, /var/lib/etcd, --in-place]
    volumeMounts:
    - {mountPath: /var/lib/etcd, name: etcd-data}
  containers:
"""


class Balancer(API):
    """A round-robin load balancer over the API servers that are ready."""

    def __init__(self, apis):
        self.apis, self.ready, self.counter, self.is_over = apis, apis, 0, threading.Event()
        threading.Thread(target=self.poll_readiness, daemon=True).start()

    def poll_readiness(self):
        while not self.is_over.wait(1):
            self.ready = [api for api in self.apis if api.request("GET", "/readyz")[0] == 200] or self.apis

    def request(self, method, path, body=None):
        self.counter += 1
        ready = self.ready
        return ready[self.counter % len(ready)].request(method, path, body)


class Administrator:
    """The admin certificate that kubeadm created, with the interface that `API` expects."""

    def __init__(self, host, directory):
        known = json.loads(host.text("kubectl", "--kubeconfig=" + ADMIN, "config", "view", "--raw", "--output=json"))
        cluster, user = known["clusters"][0]["cluster"], known["users"][0]["user"]
        self.ca, self.certificate = os.path.join(directory, "ca"), os.path.join(directory, "administrator")
        for path, parts in ((self.ca, [cluster["certificate-authority-data"]]),
                            (self.certificate, [user["client-certificate-data"], user["client-key-data"]])):
            with open(path, "wb") as file:
                file.write(b"\n".join(map(base64.b64decode, parts)))

    def context(self, _):
        context = ssl.create_default_context(cafile=self.ca)
        context.load_cert_chain(self.certificate)
        return context


class ControlPlane:
    def __init__(self, lab, directory, release):
        self.hosts, self.directory, self.release = lab.hosts(), directory, release
        self.first, self.key = self.hosts[0], self.hosts[0].text("kubeadm", "certs", "certificate-key")

    def create(self, etcd):
        """Runs `kubeadm init` on the first host, and joins the others."""
        self.kubeadm(self.first, ["init", "--upload-certs"], INIT, release=self.release, etcd=etcd)
        for host in self.hosts[1:]:
            self.join(host)
        self.settle()
        self.kubectl("create", "namespace", "work")

    def join(self, host):
        self.kubeadm(host, ["join"], JOIN, first=self.first.address)

    def kubeadm(self, host, args, configuration, **more):
        nodes.write(host, "/run/kubeadm.yaml", configuration.format(
            key=self.key, token=TOKEN, address=host.address, timeouts=MINUTES, **more))
        host.run(["kubeadm", *args, "--config=/run/kubeadm.yaml"], timeout=3600)

    def users(self):
        administrator = Administrator(self.first, self.directory)
        return Users(Balancer([API(host.address, administrator) for host in self.hosts]), pause=0.1)

    def kubectl(self, *args, check=True):
        return self.first.run(["kubectl", "--kubeconfig=" + ADMIN, *args], check=check).stdout

    def pods(self):
        """Returns the system pods by name, or none while the API server is unavailable."""
        found = self.kubectl("get", "pods", "--namespace=kube-system", "--output=json", check=False)
        return {pod["metadata"]["name"]: pod for pod in json.loads(found)["items"]} if found else {}

    def settle(self, seconds=600):
        """Waits until all control plane pods are ready."""
        wanted = {"%s-%s" % (part, host.name) for host in self.hosts for part in ("etcd", *packing.SERVERS)}

        def is_ready(pod):
            return any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", []))
        until("the pods of %d control planes are ready" % len(self.hosts), lambda: wanted <= {
            name for name, pod in self.pods().items() if is_ready(pod)}, seconds, 1)

    def etcdctl(self, *args):
        """Runs etcdctl in the first host's etcd pod."""
        names = ["--cacert=%s/ca.crt" % ETCD_PKI, "--cert=%s/server.crt" % ETCD_PKI, "--key=%s/server.key" % ETCD_PKI]
        return json.loads(self.kubectl(
            "exec", "--namespace=kube-system", "etcd-" + self.first.name, "--", "etcdctl", "--write-out=json", *names, *args))

    def members(self):
        """Returns {member ID: reported version}."""
        return {one["Status"]["header"]["member_id"]: one["Status"]["version"] for one in self.etcdctl("endpoint", "status", "--cluster")}

    def is_same_everywhere(self):
        revision = min(one["Status"]["header"]["revision"] for one in self.etcdctl("endpoint", "status", "--cluster"))
        hashes = {one["HashKV"]["hash"] for one in self.etcdctl("endpoint", "hashkv", "--cluster", "--rev=%d" % revision)}
        expect(len(hashes) == 1, "members differ at revision %d: %s" % (revision, hashes))

    def probes(self):
        """Checks that no member was killed for failing its probes. The count of failed probes depends on the machine and is only
        reported."""
        events = json.loads(self.kubectl("get", "events", "--namespace=kube-system", "--output=json"))["items"]
        events = [event for event in events if event["involvedObject"]["name"].startswith("etcd-")]
        ended = [event["message"] for event in events if event["reason"] == "Killing" and "failed" in event["message"]]
        expect(not ended, "the kubelet killed members: %s" % ended)
        return "%d probes of members failed" % sum(event.get("count") or 1 for event in events if event["reason"] == "Unhealthy")

    def change(self, host, *replacements):
        """Edits a host's etcd manifest, and waits for the kubelet to replace the pod."""
        text = host.text("cat", MANIFEST) + "\n"
        for old, new in replacements:
            expect(text.count(old) == 1, "%s has %r %d times" % (MANIFEST, old, text.count(old)))
            text = text.replace(old, new)
        # The kubelet reads every file in that directory, even a partly written one.
        nodes.write(host, "/etc/kubernetes/etcd.yaml", text)
        host.run(["mv", "/etc/kubernetes/etcd.yaml", MANIFEST])
        until("the kubelet runs the new manifest", lambda: self.runs(host, text), 600, 1)
        self.settle()

    def runs(self, host, text):
        """Whether the mirror pod has the image and the flags of the manifest `text`."""
        pod = self.pods().get("etcd-" + host.name)
        if not pod:
            return False
        container = pod["spec"]["containers"][0]
        return "image: %s\n" % container["image"] in text and all("- %s\n" % word in text for word in container["command"])


@pytest.mark.qualify("kubelets-upgrade")
def test_kubeadm_manages_covey_members(plane, images):
    """With Covey from the beginning: init, join, a reboot, an upgrade, a reset and another join."""
    plane.create(images.image_for_kubeadm)
    users = plane.users()
    users.wait_for_progress()
    host = plane.hosts[1]
    host.wait_rebooted(host.reboot())
    plane.settle()
    users.wait_for_progress()
    if images.next:
        upgrade(plane, images)
        users.wait_for_progress()
    ids, last = set(plane.members()), plane.hosts[-1]
    last.run(["kubeadm", "reset", "--force"], timeout=600)
    left = set(plane.members())
    expect(len(left) == len(ids) - 1 and left < ids, "after a reset there are %s of %s" % (left, ids))
    plane.kubectl("delete", "node", last.name)
    plane.join(last)
    plane.settle()
    expect(len(plane.members()) == len(ids), "the host has not come back as a member")
    output = users.end()
    plane.is_same_everywhere()
    print("%s; %s" % (output, plane.probes()))


def upgrade(plane, images):
    """Follows kubeadm's upgrade guide, without draining: there are no workloads."""
    release = packing.release(images.next)
    for host in plane.hosts:
        nodes.use(host, "next")
        what = ["apply", release, "--yes"] if host is plane.first else ["node"]
        host.run(["kubeadm", "upgrade", *what], timeout=1800)
        host.run(["systemctl", "restart", "kubelet"])
        version = ["get", "node", host.name, "--output=jsonpath={.status.nodeInfo.kubeletVersion}"]
        until("the new kubelet of %s is known" % host.name, lambda: plane.kubectl(*version, check=False) == release, 600, 1)
        plane.settle()
        expect("image: " + images.image in host.text("cat", MANIFEST), "the upgrade replaced the etcd image of %s" % host.name)


@pytest.mark.qualify("kubelets-migration")
def test_migration_from_etcd_and_back(plane, images):
    """Migrates a control plane from etcd to Covey node by node, and back."""
    plane.create("")
    before, users = plane.members(), plane.users()
    theirs = next(line.split(": ")[1] for line in plane.first.text("cat", MANIFEST).splitlines() if " image: " in line)
    flag = "    - --import-etcd-data\n"
    for host in plane.hosts:
        users.wait_for_progress()
        plane.change(host, ("image: " + theirs, "image: " + images.image), ("    - etcd\n", "    - etcd\n" + flag))
    ours = plane.members()
    expect(ours.keys() == before.keys() and not set(ours.values()) & set(before.values()), "%s became %s" % (before, ours))
    plane.is_same_everywhere()
    for host in plane.hosts:
        users.wait_for_progress()
        plane.change(host, ("image: " + images.image, "image: " + theirs), (flag, ""), ("  containers:\n", GIVE_BACK % images.image))
    users.wait_for_progress()
    output = users.end()
    expect(plane.members() == before, "%s came back as %s" % (before, plane.members()))
    plane.is_same_everywhere()
    print("etcd %s, Covey as %s, and back; %s; %s" % (*set(before.values()), *set(ours.values()), output, plane.probes()))


@pytest.mark.qualify("kubelets-restore")
@pytest.mark.parametrize("engine", ["covey", "etcd"])
def test_restore_of_three_nodes(plane, images, options, engine):
    """Follows the guide. Nothing but the members is stopped."""
    plane.create(images.image_for_kubeadm if engine == "covey" else "")
    for host in plane.hosts:
        host.put(options.covey, "/usr/local/bin/covey", mode=0o755)
    plane.kubectl("create", "configmap", "kept")
    files = ["--cacert=%s/ca.crt" % ETCD_PKI, "--cert=%s/server.crt" % ETCD_PKI, "--key=%s/server.key" % ETCD_PKI]
    plane.first.run(["covey", "ctl", "--endpoints=https://127.0.0.1:2379", *files, "snapshot", "save", "/srv/monday.db"])
    plane.kubectl("create", "configmap", "lost")
    snapshot, before = os.path.join(plane.directory, "monday.db"), set(plane.members())
    plane.first.get("/srv/monday.db", snapshot)

    members = ",".join("%s=https://%s:2380" % (host.name, host.address) for host in plane.hosts)
    plan = plane.first.run(["covey", "kubeadm", "restore", "/srv/monday.db", "--members", members]).stdout
    for host in plane.hosts:
        host.put(snapshot, "/srv/monday.db")
        print(host.run(command_for_nodes(plan), timeout=1200).stdout)
    plane.settle()

    administrator = Administrator(plane.first, plane.directory)
    for api in (API(host.address, administrator) for host in plane.hosts):
        def cached(api=api):
            status, response = api.request("GET", "/api/v1/namespaces/default/configmaps?resourceVersion=0")
            return {item["metadata"]["name"] for item in response["items"]} if status == 200 else set()
        until("the API server has the restored objects", lambda: cached() & {"kept", "lost"} == {"kept"}, 300, 1)
    plane.kubectl("create", "deployment", "web", "--image=none")
    until("the controllers work", lambda: plane.kubectl("get", "pods", "--output=name", check=False), 600, 1)
    expect(len(after := set(plane.members())) == 3 and not after & before, "the members are %s" % after)
    plane.is_same_everywhere()


class Operator:
    """Runs operator commands in the hosts' network."""

    def __init__(self, plane, lab, options):
        self.plane, self.directory, self.binary = plane, plane.directory, os.path.abspath(options.covey)
        for host in plane.hosts:
            host.put(debian_package(options), "/var/tmp/covey.deb")
            host.run(["dpkg", "--install", "/var/tmp/covey.deb"])
        for name in ("ca.crt", "healthcheck-client.crt", "healthcheck-client.key"):
            plane.first.get(ETCD_PKI + "/" + name, os.path.join(self.directory, name))
        # Stands in for ssh.
        self.remote_shell = lab.remote_shell(self.directory, plane.hosts)

    def execute(self, *args, status=0):
        done = subprocess.run([self.binary, *args], cwd=self.directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        print("$ covey %s\n%s" % (" ".join(args), done.stdout), flush=True)
        expect(done.returncode == status, "covey %s: exit %d, not %d" % (" ".join(args), done.returncode, status))
        return done.stdout

    def adopt(self, *args):
        return self.execute(
            "adopt", "https://%s:2379" % self.plane.first.address, "--cacert=ca.crt", "--cert=healthcheck-client.crt",
            "--key=healthcheck-client.key", "--remote-shell", self.remote_shell, *args)

    def sees_all_healthy(self):
        output = until("status reports HEALTHY", lambda: subprocess.run(
            [self.binary, "status"], cwd=self.directory, stdout=subprocess.PIPE, text=True).stdout.startswith("main  HEALTHY"), 300, 2)
        return output and self.execute("status")


@pytest.mark.qualify("kubelets-adoption")
def test_adoption_of_static_pods(plane, lab, options, images):
    """Adopts members that kubelets run. Covey monitors and backs them up, but only the kubelets stop and start them."""
    plane.create("")
    operator = Operator(plane, lab, options)

    def processes():
        return {host.name: host.text("pidof", "etcd") for host in plane.hosts}
    before, inventory = processes(), os.path.join(operator.directory, "cluster.yaml")
    operator.adopt()
    with open(inventory) as file:
        text = file.read()
    # The lab's disk is slower than a server's.
    with open(inventory, "w") as file:
        file.write(text.replace("quota:", "maxFsyncP99: 1s, quota:"))
    operator.adopt("--yes")
    expect(processes() == before, "a member was restarted: %s, %s" % (before, processes()))
    operator.sees_all_healthy()
    for args in (["restart"], ["migrate", "--to", "covey"]):
        expect("runs under kubelet.service" in operator.execute(*args, status=3), "the refusal does not name kubelet.service")
    for one in plane.hosts:
        one.run(["sh", "-c", "cp /proc/%s/exe /usr/local/bin/etcd" % before[one.name]])
    expect("runs under kubelet.service" in operator.execute("member", "rebuild", plane.first.name, "--yes", status=3), "it is rebuilt")
    # The kubelet, not Covey, restarts a member that dies.
    host = plane.hosts[-1]
    host.run(["kill", "-KILL", before[host.name]])
    until("the kubelet has started the member", lambda: host.run(["pidof", "etcd"], check=False).stdout.strip() not in (
        "", before[host.name]), 300, 1)
    operator.sees_all_healthy()
    for one in plane.hosts:
        one.run(["install", "-d", "-o", "covey", "-m", "0700", "/srv/backup"])
    with open(inventory, "a") as file:
        file.write("  backup: {targets: {near: /srv/backup}}\n")
    operator.execute("apply")
    until("a backup is verified", lambda: any('"verified"' in one.run(
        ["cat", "/var/lib/covey-backup/main/report.json"], check=False).stdout for one in plane.hosts), 300, 2)

    # The agents keep monitoring pods that are migrated as the guide says.
    theirs = next(line.split(": ")[1] for line in plane.first.text("cat", MANIFEST).splitlines() if " image: " in line)
    for one in plane.hosts:
        plane.change(one, ("image: " + theirs, "image: " + images.image), ("    - etcd\n", "    - etcd\n    - --import-etcd-data\n"))
        operator.sees_all_healthy()
    operator.execute("backup", "now")
    expect("Nothing to do" in operator.execute("apply"), "apply is not a no-op after the migration")


class Images:
    """The container images and binaries that the hosts need. The images are packed into `directory`."""

    def __init__(self, directory, env):
        self.binaries, self.next, self.etcd = os.environ["KUBERNETES"], os.environ.get("KUBERNETES_NEXT"), env.etcd35
        self.directory, self.image_directory = directory, os.path.join(directory, "image")
        subprocess.run([ROOT + "/Units/image/build", env.covey, self.image_directory], check=True)
        archives = [name for name in os.listdir(self.image_directory) if name.endswith(".oci.tar")]
        with open(os.path.join(self.image_directory, "oci/index.json")) as file:
            names = [one["annotations"]["io.containerd.image.name"] for one in json.load(file)["manifests"]]
        self.image = next(name for name in names if "-covey" in name)
        repository, tag = self.image.rsplit(":", 1)
        self.image_for_kubeadm = "imageRepository: %s, imageTag: %s" % (os.path.dirname(repository), tag)
        self.archives = ["/opt/covey/" + archives[0]]
        self.directories = {"covey": self.image_directory, "images": self.directory, "binaries": self.binaries}
        for name in ("binaries", "next"):
            if getattr(self, name):
                self.directories[name] = getattr(self, name)
                packing.pack(self.directories[name], os.path.join(self.directory, name + ".tar"), self.etcd)
                self.archives.append("/opt/images/%s.tar" % name)


@pytest.fixture(scope="module")
def images(env):
    if "KUBERNETES" not in os.environ:
        pytest.skip("needs KUBERNETES=DIRECTORY")
    if reason := requirements.reason_to_skip():
        pytest.skip("cannot boot systemd hosts: " + reason)
    with tempfile.TemporaryDirectory(dir="/dev/shm", prefix="covey-kubelets-") as directory:
        yield Images(directory, env)


@pytest.fixture
def directory(tmp_path):
    """Overrides the fixture in Tests/conftest.py, whose teardown would kill a lab that --keep-lab should leave running."""
    return str(tmp_path)


@pytest.fixture
def lab(request, images, options):
    """Three hosts with containerd, a kubelet and the images."""
    lab = nodes.lab("kubelets-%d-%s" % (os.getpid(), request.node.name), images.directories)
    pause = next(name for name in packing.wanted(images.binaries) if "/pause:" in name)
    with booted(lab, 3, options.keep_lab) as hosts:
        for host in hosts:
            nodes.provision(host, "binaries", pause, images.archives)
        yield lab


@pytest.fixture
def plane(lab, images, directory):
    """A control plane that has not been created yet."""
    return ControlPlane(lab, directory, packing.release(images.binaries))
