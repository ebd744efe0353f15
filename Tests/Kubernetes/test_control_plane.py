"""Runs a real Kubernetes control plane on one and on three members, and kubeadm's own checks. Start it with Tests/Kubernetes/run.

OBJECTS=20000 makes the run longer. `--subject=etcd35` runs the tests on etcd instead.
"""

import concurrent.futures
import json
import os
import time

import pytest

from controlplane import BINARIES, PROGRESS, ControlPlane, Watcher
from harness.agents import Deployment
from harness.checks import expect
from harness.cluster import Cluster, until
from harness.migration import convert_to
from kubeadm import external, release, static_pod
from restore import external_restored, stacked_restored
from users import SECRETS, Users, secret

pytestmark = pytest.mark.qualify("kubernetes")

OBJECTS = int(os.environ.get("OBJECTS", "1000"))


@pytest.fixture(scope="module", autouse=True)
def print_release():
    print("Kubernetes", release())


def used(c):
    """Returns the total CPU seconds and peak memory (MB) of all members."""
    seconds, memory = 0.0, 0
    for node in c.running:
        with open("/proc/%d/stat" % node.process.pid) as file:
            seconds += sum(map(int, file.read().rsplit(")", 1)[1].split()[11:13])) / os.sysconf("SC_CLK_TCK")
        with open("/proc/%d/status" % node.process.pid) as file:
            memory += next(int(line.split()[1]) for line in file if line.startswith("VmHWM")) >> 10
    return seconds, memory


def controllers(plane):
    """A deployment creates pods, and the scheduler binds them and emits events."""
    for number in range(3):
        plane.add_node("node%d" % number)
    plane.kubectl("create", "namespace", "work")
    plane.kubectl("create", "deployment", "many", "--namespace=work", "--image=none", "--replicas=50")
    until("50 pods are bound to nodes", lambda: plane.expect_running() and sum(
        "nodeName" in pod["spec"] for pod in plane.api.get("/api/v1/namespaces/work/pods")["items"]) == 50, 60, 0.2)
    until("Scheduled events exist", lambda: scheduled(plane))


def scheduled(plane):
    """Returns the Scheduled events. Kubernetes stores events under leases."""
    return [e for e in plane.api.get("/api/v1/namespaces/work/events")["items"] if e["reason"] == "Scheduled"]


def objects(plane):
    """Creates objects on eight threads, watches them, lists them with pagination, and deletes them in one request."""
    api = plane.api
    names = ["m%06d" % number for number in range(OBJECTS)]
    watcher = Watcher(api, SECRETS, api.get(SECRETS)["metadata"]["resourceVersion"])
    before, _ = used(plane.c)

    def make(name):
        began = time.monotonic()
        status, response = api.request("POST", SECRETS, secret(name))
        expect(status == 201, "%s was not created: %s %s" % (name, status, response))
        return time.monotonic() - began
    began = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        took = sorted(pool.map(make, names))
    rate = OBJECTS / (time.monotonic() - began)

    def seen(counter, what):
        until("the watcher saw all %s" % what, lambda: watcher.problem or sum(counter.values()) >= OBJECTS)
        expect(not watcher.problem, "the watch ended: %s" % watcher.problem)
        expect(sorted(counter.elements()) == names, "each was %s once" % what)
    seen(watcher.added, "made")
    expect([item["metadata"]["name"] for item in api.pages(SECRETS, 300)] == names, "the pages contain each object once")
    seen_by_kubectl = plane.kubectl("get", "secrets", "--namespace=work", "--chunk-size=0", "--output=name").split()
    expect(len(seen_by_kubectl) == OBJECTS, "kubectl sees %d" % len(seen_by_kubectl))
    status, response = api.request("DELETE", SECRETS)
    expect(status == 200, "not deleted: %s" % response)
    seen(watcher.deleted, "deleted")
    spent, memory = used(plane.c)
    return "%d objects/s, p50 %.1f ms, p99 %.1f ms, members' CPU %.1f s, memory %d MB" % (
        rate, took[len(took) // 2] * 1000, took[len(took) * 99 // 100] * 1000, spent - before, memory)


def lists_from_cache(plane):
    """The API server serves consistent reads from its watch cache, which works only if the store sends progress notifications."""
    counts = [line for line in plane.api.get("/metrics").splitlines() if line.startswith("apiserver_watch_cache_consistent_read_total{")]
    expect(counts and not any('success="false"' in line for line in counts), "lists that did not come from the cache: %s" % counts)


def faults(plane):
    c, users = plane.c, Users(plane.api)
    users.wait_for_progress()
    killed = c.leader()
    killed.kill()
    users.wait_for_progress()
    killed.start("existing")
    until("%s is back" % killed.name, lambda: killed.http("/health")[0] == 200)
    c.lead(killed)
    users.wait_for_progress()
    c.lead(c.followers()[0])
    users.wait_for_progress()
    return users.end()


def control_plane(scenario, size=3, kind=None, more=faults):
    """Runs all checks on members of `kind`. `more` injects faults at the end."""
    c = scenario.cluster(size, kind=kind, tls=True, flags={"all": ["--watch-progress-notify-interval=" + PROGRESS]})
    plane = ControlPlane(c)
    try:
        plane.start()
        controllers(plane)
        output = [objects(plane)]
        lists_from_cache(plane)
        output.append(more(plane))
        until("the API server compacts", lambda: c.leader().hash()[1] > 0, 60, 0.2)
        until("events expire with their leases", lambda: not scheduled(plane), 60, 0.2)
        plane.expect_running()
        expect("revision has been compacted" not in plane.log("kube-apiserver"), "a watch could not resume at its revision")
    finally:
        plane.end()
    c.same()
    return "; ".join(filter(None, output))


def test_one_member(scenario):
    print(control_plane(scenario, 1, more=lambda plane: None))


def test_three_members(scenario):
    print(control_plane(scenario))


@pytest.mark.qualify("etcd36")
def test_conversion_from_and_to_etcd(scenario):
    """Converts etcd 3.6 members to Covey in place, one by one, and back, while the API server runs."""
    def walk(plane):
        users = Users(plane.api)
        for kind in ("covey", "etcd36"):
            for node in plane.c:
                users.wait_for_progress()
                convert_to(node, kind)
        users.wait_for_progress()
        return users.end()
    print(control_plane(scenario, kind="etcd36", more=walk))


def test_external(scenario):
    print(external(scenario))


def test_static_pod(scenario):
    print(static_pod(scenario))


def test_stacked_restored(env, directory):
    stacked_restored(env, directory)


def test_external_restored(env, directory):
    external_restored(env, directory)


def test_events_and_leases_in_their_own_clusters(env, directory):
    main = Deployment(env, directory).bootstrap()
    operator, tls = main.operator, main.share_client_ca()
    events, leases = (main.beside(name, number, tls=tls).bootstrap() for number, name in enumerate(("events", "leases"), 1))
    command = ["kubeadm", "--events=events.yaml", "--leases=leases.yaml"]
    (operator.directory / "etcd.yaml").write_text(
        "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\nlocalAPIEndpoint: {advertiseAddress: %s}\n---\n%s"
        % (os.environ["NODE_ADDRESS"], operator.covey(*command).stdout))
    operator.run(os.path.join(BINARIES, "kubeadm"), "config", "validate", "--config=etcd.yaml")
    configuration, files = json.loads(operator.covey(*command, "-o", "json").stdout)["configuration"], operator.directory / "kubeadm-etcd"
    # This cluster has no members. It provides the control plane's own certificates and address.
    plane = ControlPlane(Cluster(env, 0, size=0, tls=True))
    try:
        plane.start([
            "--etcd-servers=" + ",".join(configuration["etcd"]["external"]["endpoints"]), f"--etcd-cafile={files}/ca.crt",
            f"--etcd-certfile={files}/apiserver-etcd-client.crt", f"--etcd-keyfile={files}/apiserver-etcd-client.key",
            "--%(name)s=%(value)s" % configuration["apiServer"]["extraArgs"][0]])
        # The restart makes the API server connect again, to the new certificates.
        events.operator.covey("certs", "renew", "n1", "n2", "n3")
        events.operator.covey("restart", "--soak=0s")
        controllers(plane)

        def resources(cluster):
            return {key.split("/")[2] for key in cluster.operator.ctl("get", "--prefix", "/registry/", "--keys-only").stdout.split()}
        assert resources(events) == {"events"} and resources(leases) == {"leases"}
        assert resources(main) & {"pods", "events", "leases"} == {"pods"}
    finally:
        plane.end()
