"""Disaster recovery while the members still run under their own unit, whose user owns the data."""

import re
import subprocess

import pytest

from drills.adoption import ETCD, ETCD_DATA
from drills.backups import enable_backups
from drills.cluster import NAME
from drills.fleet import AGENT
from drills.recovery import stored, write
from drills.site import sh
from drills.suites import ADOPTED_ONCE, runs_on
from systemdlab.processes import until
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


@pytest.mark.parametrize("procedure", ["restore", "replacement"])
def test_the_adoption_is_repeated_after_one_of_etcds_own_procedures(cluster, options, procedure):
    fleet, snapshot = cluster, cluster.directory / "before.db"
    adopt_and_check(fleet)
    enable_backups(fleet)
    keys = write(fleet, b"before")
    if procedure == "restore":
        arguments = fleet.ctl_args("snapshot", "save", snapshot)
        arguments[2] = f"--endpoints={fleet.endpoints[0]}"
        fleet.lab.operator(arguments)
        peers = ",".join(f"{host.name}=https://{host.address}:2380" for host in fleet.hosts)
        for host in fleet.hosts:
            host.put(snapshot, "/var/tmp/before.db")
            host.put(f"{options.etcd35}/etcdutl", "/var/tmp/etcdutl", mode=0o755)
            sh(host, f"""systemctl stop {ETCD}; /var/tmp/etcdutl snapshot restore /var/tmp/before.db --data-dir=/var/tmp/restored \\
                --name={host.name} --initial-cluster={peers} --initial-advertise-peer-urls=https://{host.address}:2380 \\
                --initial-cluster-token=another
                mv {ETCD_DATA}/member /var/tmp/original; mv /var/tmp/restored/member {ETCD_DATA}; chown -R etcd: {ETCD_DATA}""")
        for host in fleet.hosts:
            host.run(["systemctl", "start", "--no-block", ETCD])
    else:
        host = fleet.followers()[0]
        former = "%x" % int(fleet.statuses()[host.name]["member_id"])
        sh(host, f"systemctl stop {ETCD}; rm -r {ETCD_DATA}/member; sed -i s/STATE=new/STATE=existing/ /etc/default/etcd")
        for change in (("remove", former), ("add", host.name, f"--peer-urls=https://{host.address}:2380")):
            # etcd refuses a change until its members have been connected for some seconds.
            command = fleet.lab.wrap_command(fleet.ctl_args("member", *change))
            until(lambda: subprocess.run(command).returncode == 0, 60, f"member {change[0]} is refused", pause=1)
        host.run(["systemctl", "start", "--no-block", ETCD])
    fleet.wait_healthy()
    processes = fleet.processes()

    status = fleet.operate("status", status=range(15))
    assert "but with new IDs" in status and "covey adopt" in status and "NO-QUORUM" not in status and "rebuild" not in status, status
    if procedure == "restore":
        assert "covey adopt" in fleet.operate("recover", "plan", status=3)
        assert "currently serving" in fleet.operate("restore", snapshot, status=3)
    fleet.adopt("--yes")
    fleet.operate("backup", "now")
    fleet.wait_status_healthy()
    assert "Nothing to do" in fleet.operate("apply")
    assert fleet.processes() == processes and stored(fleet, b"before").keys() == keys.keys()
    if procedure == "replacement":
        return

    # It was the wrong snapshot. An agent that starts would stop a retired server at once.
    for host in fleet.hosts:
        sh(host, f"systemctl stop {AGENT} {ETCD}; rm -r {ETCD_DATA}/member; mv /var/tmp/original {ETCD_DATA}/member")
    for host in fleet.hosts:
        host.run(["systemctl", "start", "--no-block", ETCD])
    fleet.wait_healthy()
    processes = fleet.processes()
    for host in fleet.hosts:
        host.run(["systemctl", "start", AGENT])
    until(lambda: "but with new IDs" in fleet.operate("status", status=range(15)), 60, "the status does not name the cause", pause=1)
    fleet.adopt("--yes")
    fleet.operate("backup", "now")
    fleet.wait_status_healthy()
    assert fleet.processes() == processes


def test_a_member_that_is_migrated_by_hand_is_refused_before_the_adoption_and_taken_over_after_it(cluster):
    fleet = cluster
    host, drop_in = fleet.followers()[0], f"/run/systemd/system/{ETCD}.d/by-hand.conf"

    def migrate_by_hand():
        text = "[Service]\nEnvironment=ETCD_IMPORT_ETCD_DATA=true\nExecStart=\nExecStart=/usr/lib/covey/bin/etcd\n"
        host.run(["install", "-D", "-m", "644", "/dev/stdin", drop_in], input=text)
        sh(host, f"systemctl daemon-reload; systemctl restart {ETCD}")
        fleet.wait_healthy()

    for one in fleet.hosts:
        one.put(fleet.package, "/var/tmp/covey.deb")
        one.run(["dpkg", "--install", "/var/tmp/covey.deb"])
    migrate_by_hand()
    assert f"{host.name} was migrated to Covey by hand" in fleet.adopt("--yes", status=3)
    sh(host, f"""systemctl stop {ETCD}; runuser -u etcd -- covey util export {ETCD_DATA} --in-place; rm -r {drop_in} {ETCD_DATA}/member.*
        systemctl daemon-reload; systemctl start {ETCD}""")
    fleet.wait_healthy()
    adopt_and_check(fleet)

    keys = write(fleet, b"before")
    migrate_by_hand()
    status = fleet.operate("status", status=range(15))
    assert "covey migrate --to covey" in status and "rebuild" not in status, status
    fleet.operate("migrate", "--to", "covey", "--soak", "0s")
    fleet.wait_status_healthy()
    assert stored(fleet, b"before").keys() == keys.keys()
