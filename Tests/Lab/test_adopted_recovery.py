"""Disaster recovery while the members still run under their own unit, whose user owns the data."""

import re

import pytest

from drills.adoption import ETCD, ETCD_DATA
from drills.cluster import NAME
from drills.recovery import stored, write
from drills.site import sh
from drills.suites import ADOPTED_ONCE, runs_on
from test_adoption import adopt_and_check

pytestmark = runs_on(ADOPTED_ONCE)


@pytest.mark.parametrize("loss", ["nothing", "quorum", "quorum-as-root", "all-data"])
def test_an_adopted_cluster_is_recovered(cluster, loss):
    fleet, snapshot = cluster, cluster.directory / "before.db"
    if loss == "quorum-as-root":
        # As with kubespray, the data directory stays the user etcd's.
        for host in fleet.hosts:
            sh(host, f"systemctl stop {ETCD}; sed -i /^User=/d /lib/systemd/system/{ETCD}; chown -R root: {ETCD_DATA}/member")
            sh(host, f"systemctl daemon-reload; systemctl start {ETCD}")
            fleet.wait_healthy()
    adopt_and_check(fleet)
    keys = write(fleet, b"before")
    if loss.startswith("quorum"):
        for host in fleet.followers():
            sh(host, f"systemctl stop {ETCD}; rm -r {ETCD_DATA}/member")
        fleet.operate("recover", "plan")
        output = fleet.operate("recover", "apply", f"recovery-{NAME}.json", "--yes")
    else:
        arguments = fleet.ctl_args("snapshot", "save", snapshot)
        arguments[2] = f"--endpoints={fleet.endpoints[0]}"
        fleet.lab.operator(arguments)
        for host in fleet.hosts if loss == "all-data" else []:
            sh(host, f"systemctl stop {ETCD}; rm -r {ETCD_DATA}")
        output = fleet.operate("restore", snapshot, "--yes")

    assert "covey apply" not in output
    fleet.operate("member", "add", re.findall(r"covey member add (\w+)", output)[-1], "--yes")
    fleet.wait_status_healthy()
    assert stored(fleet, b"before").keys() == keys.keys()
