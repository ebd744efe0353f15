"""Damages a member: swaps its data or crashes its server. The constants are the IDs of the journal messages that this causes."""

import contextlib
import time

from harness.clock import clock_library
from systemdlab.processes import until

from .cluster import DATA, UNIT
from .fleet import AGENT

FOREIGN_DATA = "3b0d5f5f7c0d4d3f9f2c8a54e1b7c6d2"
DATA_LOST = "e4c1d1b9f0a8475f8f2d6b3a7c5e9d10"
FINDING_BEGAN = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a17"
FINDING_ENDED = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a19"


def start_on_foreign_data(fleet, owner, victim):
    """Starts `victim` on a copy of the data of `owner`. Only one member is stopped at a time, so the cluster keeps its quorum."""
    archive, remote_archive = fleet.directory / "member.tar", "/var/tmp/member.tar"
    owner.run(["systemctl", "stop", UNIT])
    owner.run(["tar", "-C", DATA, "-Scf", remote_archive, "member"])
    owner.run(["systemctl", "start", UNIT])
    owner.get(remote_archive, archive)
    fleet.wait_healthy()
    victim.run(["systemctl", "stop", UNIT])
    victim.run(["mv", f"{DATA}/member", f"{DATA}/own"])
    victim.put(archive, remote_archive)
    victim.run(["tar", "-C", DATA, "-xf", remote_archive])
    owner.run(["rm", remote_archive])
    victim.run(["rm", remote_archive])
    archive.unlink()
    victim.run(["systemctl", "start", "--no-block", UNIT])
    until(lambda: victim.property(UNIT, "ActiveState") == "failed", 30, f"{victim.name} does not refuse the data of {owner.name}")


def restore_own_data(victim):
    victim.run(["rm", "-rf", f"{DATA}/member"])
    victim.run(["mv", f"{DATA}/own", f"{DATA}/member"])
    victim.run(["systemctl", "start", UNIT])


def restart_on_old_data(testbed, old):
    """Restarts a member on an older copy of its data, as after a file-level restore. Returns the time of the restart."""
    fleet = testbed.cluster
    old.run(["systemctl", "stop", UNIT])
    old.run(["cp", "-a", f"{DATA}/member", f"{DATA}/copy"])
    old.run(["systemctl", "start", UNIT])
    fleet.wait_healthy()
    testbed.writer.wait_for_more()
    old.run(["systemctl", "kill", "-s", "KILL", UNIT])
    old.run(["systemctl", "stop", UNIT])
    old.run(["rm", "-rf", f"{DATA}/member"])
    old.run(["mv", f"{DATA}/copy", f"{DATA}/member"])
    since = time.monotonic()
    old.run(["systemctl", "start", "--no-block", UNIT])
    return since


def crash_repeatedly(host):
    """Kills the server three times, and waits for systemd to restart it each time."""
    for _ in range(3):
        until(lambda: host.property(UNIT, "MainPID") != "0", 30, f"the server of {host.name} is not restarted", pause=0.1)
        host.run(["systemctl", "kill", "--signal=KILL", UNIT])
        until(lambda: host.property(UNIT, "MainPID") == "0", 30, f"the server of {host.name} does not exit", pause=0.1)
    until(lambda: host.property(UNIT, "ActiveState") == "active", 30, f"the server of {host.name} does not come back")


@contextlib.contextmanager
def skewed_clock(fleet, host, seconds):
    """Shifts the clock of the host's agent, which is the clock that the checks query."""
    host.put(clock_library(fleet.directory, seconds), "/usr/lib/drill-clock.so", mode=0o755)
    settings = f"/etc/systemd/system/{AGENT}.d/97-clock.conf"
    host.run(["tee", settings], input="[Service]\nEnvironment=LD_PRELOAD=/usr/lib/drill-clock.so\n")
    restart_agent(fleet, host)
    try:
        yield
    finally:
        host.run(["rm", settings, "/usr/lib/drill-clock.so"])
        restart_agent(fleet, host)


def restart_agent(fleet, host):
    host.run(["systemctl", "daemon-reload"])
    host.run(["systemctl", "restart", AGENT])
    fleet.wait_for_agent(host)
