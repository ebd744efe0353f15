"""Several clusters on one set of hosts, and one API server certificate for all of them. Tests/Lab has the parts that need systemd."""

import json

import pytest

from harness.addresses import free_port
from harness.agents import Deployment

pytestmark = pytest.mark.thorough


def test_clusters_on_one_host_are_independent(env, directory):
    main = Deployment(env, directory, voters=1).bootstrap()
    process = main.n1.server_pid()

    assert "spec.instance" in main.beside("events", 0).operator.covey("host", "enroll", *main.remote_shell, code=3)
    namesake = main.beside("main", 1).operator
    assert "its own name" in namesake.covey("host", "enroll", "--state-dir=other", *main.remote_shell, code=3)

    events = main.beside("events", 1).enroll()
    own, taken = ("metrics: %d" % cluster.n1.ports["metrics"] for cluster in (events, main))
    events.operator.edit(own, taken)
    assert "belongs to cluster main" in events.operator.covey("apply", code=3)
    events.operator.edit(taken, own)
    events.operator.covey("apply")
    assert events.operator.ctl("get", "--prefix", "data/").stdout == ""
    for file in ("cluster.yaml", "events.yaml"):
        keys = main.operator.covey("ctl", "get", "--prefix", "data/", "--inventory", file).stdout
        assert bool(keys) == (file == "cluster.yaml")

    refused = main.operator.covey("kubeadm", "--events=events.yaml", "--skip-check", code=1)
    assert "events does not trust" in refused and not refused.stdout and not (main.operator.directory / "kubeadm-etcd").exists()

    events.operator.covey("restart", "--soak=0s", "--yes")
    events.operator.covey("decommission", "--yes")
    assert main.n1.server_pid() == process
    main.operator.expect_keys()
    assert "Nothing to do" in main.operator.covey("apply")


@pytest.mark.qualify("operations")
def test_one_certificate_serves_all_clusters_across_renewals(env, directory):
    main = Deployment(env, directory, voters=1).bootstrap()
    events = main.beside("events", 1, tls=main.share_client_ca()).bootstrap()
    operator, options = main.operator, ["--events=events.yaml", "--leases=events.yaml"]
    urls = ["https://%s:%d" % (cluster.n1.address, cluster.n1.ports["client"]) for cluster in (main, events)]

    def connect():
        stem = "kubeadm-etcd/apiserver-etcd-client"
        for url in urls:
            operator.run("covey", "ctl", "--endpoints", url, "--cacert=kubeadm-etcd/ca.crt", f"--cert={stem}.crt", f"--key={stem}.key", "get", "a")

    configuration = json.loads(operator.covey("kubeadm", *options, "-o", "json").stdout)["configuration"]
    value = f"/events#{urls[1]},coordination.k8s.io/leases#{urls[1]}"
    assert configuration["apiServer"]["extraArgs"] == [{"name": "etcd-servers-overrides", "value": value}]
    for cluster in (main, events):
        cluster.operator.covey("certs", "renew", "n1")
    connect()

    assert value in events.operator.covey("env", "--application", "kubeadm")
    inventory = events.operator.file.read_text()
    events.operator.file.write_text(inventory.replace("client: %d" % events.n1.ports["client"], "client: %d" % free_port()))
    plan = events.operator.covey("apply", code=3)
    assert "CUTS OFF kubeadm: none of its endpoints" in plan and "covey env --application kubeadm -f events.yaml" in plan
    events.operator.file.write_text(inventory)

    # The documented rotation of the main cluster's CA.
    operator.covey("certs", "rotate-ca", "client", "--yes", code=4)
    connect()
    assert "events does not trust" in operator.covey("kubeadm", *options, code=1)
    operator.run("sh", "-c", "cat .covey/main/client/ca.crt >> shared-ca.crt")
    assert not operator.covey("kubeadm", *options, code=1).stdout
    events.operator.covey("certs", "renew", "n1")
    assert value in operator.covey("kubeadm", *options)
    connect()

    events.operator.configure(auth="{enabled: true}")
    events.operator.covey("apply", "--yes")
    assert "permission denied" in operator.covey("kubeadm", *options, code=1)
