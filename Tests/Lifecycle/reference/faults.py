"""Faults of the reference deployment, and what Covey must say about each. A function injects its fault into a follower's host, and its
docstring describes that. If it yields, it goes on with what a person must do before the remedy, and after a second yield it cleans up."""

import dataclasses
import json
import re
from collections.abc import Callable

from drills.cluster import CONFIG, DATA, NAME, UNIT
from drills.fleet import AGENT
from harness.clock import clock_library
from systemdlab.processes import until

from .hosts import script, write
from .steps import setting

WORKER = f"covey-backup@{NAME}.service"
# What a host can still do while it has the fault.
OBSERVES, IS_CUT_OFF, HAS_NO_AGENT, IS_OFF = "observes", "is cut off", "has no agent", "is off"


@dataclasses.dataclass
class Fault:
    inject: Callable
    level: str
    code: str
    # Part of the cause. `{name}` stands for the host.
    cause: str
    # What the person does, besides running the remedy.
    by_hand: str = ""
    victim: str = OBSERVES
    # How many followers have the fault.
    count: int = 1
    needs_backup_host: bool = False
    # A host that is rebooted forgets its findings, and does not log their end.
    needs_reboot: bool = False
    # How long the drill waits for the finding.
    seconds: int = 30


FAULTS = {}


def fault(*fields, **properties):
    def register(function):
        FAULTS[function.__name__] = Fault(function, *fields, **properties)
        return function
    return register


def add_drop_in(host, unit, setting):
    """Returns a function that removes it, without reloading systemd."""
    path = f"/etc/systemd/system/{unit}.d/99-drill.conf"
    write(host, path, f"[Service]\n{setting}\n", mode="0644")
    host.run(["systemctl", "daemon-reload"])
    host.run(["systemctl", "restart", "--no-block", unit])
    return lambda: host.run(["rm", path])


def backup_host(site):
    def takes_backups(name):
        return json.loads(site.hosts[name].text("cat", f"/var/lib/covey-backup/{NAME}/report.json"))["taking"]

    return until(lambda: next(filter(takes_backups, site.voters()), None), 20, "no host takes the backups", pause=1)


# The cluster


@fault("DEGRADED", "auth.off", "authentication is off")
def authentication_off(site, host):
    """Authentication is switched off"""
    site.operator.run("covey ctl auth disable")


@fault("DEGRADED", "operation.open", "its command is no longer running")
def abandoned_operation(site, host):
    """A rolling restart is killed"""
    site.operator.run("""
        covey restart --yes --soak 8s > restart.log 2>&1 &
        until grep -q 'epoch' restart.log; do kill -0 $!; sleep 0.05; done
        kill -KILL $!""")


@fault("DEGRADED", "membership.unrecorded", "the member list differs from the cluster record")
def foreign_learner(site, host):
    """A learner is added with etcdctl"""
    add = f"covey ctl member add foreign --learner --peer-urls=https://{site.operator.host.address}:2380"
    # Members refuse a change for five seconds after one of them has connected.
    until(lambda: site.operator.attempt(add).returncode == 0, 10, "the learner is refused", pause=1)


@fault("AT-RISK", "member.removed", "{name} was removed from the cluster", victim=IS_OFF)
def removed_member(site, host):
    """A member is removed with etcdctl"""
    [member] = [one for one in site.status()["members"] if f"/{host.name}:" in one["endpoint"]]
    remove = f"covey ctl member remove {member['id']}"
    until(lambda: site.operator.attempt(remove).returncode == 0, 10, "the removal is refused", pause=1)


@fault("AT-RISK", "alarm.nospace", "writes are refused")
def full_store(site, host):
    """The store reaches its quota while operations are paused"""
    with setting(site, "quota: 8GiB", "quota: 64MiB"):
        site.operator.run("covey op pause --reason drill")
        site.recorder.bulk("overflow")
        yield
        yield


@fault("DEGRADED", "healing.blocked", "no spare is ready")
def no_spare(site, host):
    """The agents of all spares are stopped"""
    for name in site.spares():
        site.hosts[name].run(["systemctl", "stop", AGENT])
    yield
    yield
    for name in site.spares():
        site.hosts[name].run(["systemctl", "start", AGENT])


# Servers


@fault("AT-RISK", "unit.stopped", "the server on {name} is stopped")
def stopped_server(site, host):
    """A server is stopped"""
    host.run(["systemctl", "stop", UNIT])


@fault("AT-RISK", "unit.stopped", "the server on {name} is stopped")
def masked_server(site, host):
    """A server is stopped and masked"""
    host.run(["systemctl", "mask", "--now", UNIT])


@fault("NO-QUORUM", "unit.stopped", "the server on {name} is stopped", count=2)
def two_stopped_servers(site, *hosts):
    """Two servers are stopped"""
    for host in hosts:
        host.run(["systemctl", "stop", UNIT])


@fault("AT-RISK", "member.hung", "the server on {name} runs, but does not respond")
def hung_server(site, host):
    """A server without a watchdog hangs"""
    before = host.property(UNIT, "MainPID")
    remove = add_drop_in(host, UNIT, "WatchdogSec=0")
    until(lambda: host.property(UNIT, "MainPID") != before and host.property(UNIT, "SubState") == "running", 30, "it does not restart")
    host.run(["systemctl", "kill", "--signal=STOP", UNIT])
    yield
    yield
    remove()
    host.run(["systemctl", "daemon-reload"])


@fault("AT-RISK", "unit.override", "99-drill.conf", by_hand="removes the drop-in")
def broken_server_drop_in(site, host):
    """A drop-in keeps a server from starting"""
    remove = add_drop_in(host, UNIT, "ExecStartPre=/bin/false")
    yield
    remove()


@fault("AT-RISK", "port.in-use", "port 2379", by_hand="stops that process")
def occupied_port(site, host):
    """Another process takes the client port"""
    script(host, f"""
        systemctl stop {UNIT}
        systemd-run --unit=squatter --socket-property=ListenStream=2379 sleep infinity
        systemctl start --no-block {UNIT}""")
    yield
    script(host, "systemctl stop squatter.socket; systemctl stop squatter.service || true")


@fault("AT-RISK", "unit.descriptors", "{name}: its server is running out of its")
def no_descriptors(site, host):
    """A server is running out of file descriptors"""
    pid = host.property(UNIT, "MainPID")
    # A quarter stays free, like the reserve that clients cannot take. Without it, the next Raft snapshot would end the server.
    limit = len(host.text("ls", f"/proc/{pid}/fd").split()) * 4 // 3
    host.run(["setpriv", "--reuid=covey", "--regid=covey", "--clear-groups", "prlimit", "--pid", pid, f"--nofile={limit}:"])


@fault("DEGRADED", "host.differs", "will not start at boot")
def disabled_server(site, host):
    """A server's unit is disabled"""
    host.run(["systemctl", "disable", UNIT])


# Hosts and networks


@fault("DEGRADED", "agent.unreachable", "the agent on {name} is unreachable", victim=HAS_NO_AGENT)
def stopped_agent(site, host):
    """An agent is stopped"""
    host.run(["systemctl", "stop", AGENT])


@fault("DEGRADED", "agent.unreachable", "the agent on {name}", by_hand="opens the port")
def blocked_agent_port(site, host):
    """A firewall blocks an agent's port"""
    host.close_port(2378)
    yield
    host.heal()


@fault("DEGRADED", "host.differs", "the agent's unit is not enabled")
def disabled_agent(site, host):
    """An agent's unit is disabled"""
    host.run(["systemctl", "disable", AGENT])


@fault("DEGRADED", "port.blocked", "{name} serves, but new connections to its client port 2379 fail", by_hand="opens the port")
def blocked_client_port(site, host):
    """A firewall blocks a member's client port"""
    host.close_port(2379)
    yield
    host.heal()


@fault("DEGRADED", "port.blocked", "{name} serves, but new connections to its peer port 2380 fail", by_hand="opens the port")
def closed_peer_port(site, host):
    """A firewall blocks new connections to a member's peer port"""
    host.close_port(2380, keeps_connections=True)
    yield
    host.heal()


@fault("DEGRADED", "clock.skew", "the clock of {name} is")
def wrong_clock(site, host):
    """A clock is ten minutes ahead"""
    # All hosts share the kernel's clock, so a library shifts the agent's, and a stand-in for timedatectl removes that.
    host.put(clock_library(site.lab.state, 600), "/usr/lib/drill-clock.so", mode=0o755)
    undo = f"rm $0 /etc/systemd/system/{AGENT}.d/99-drill.conf; systemctl daemon-reload; systemctl restart {AGENT}"
    write(host, "/usr/local/bin/timedatectl", f'#!/bin/sh -e\ntest "$*" = "set-ntp true"; {undo}\n', mode="0755")
    add_drop_in(host, AGENT, "Environment=LD_PRELOAD=/usr/lib/drill-clock.so")


@fault("AT-RISK", "host.unreachable", "{name} may be down", by_hand="switches it on", victim=IS_OFF)
def power_loss(site, host):
    """A host loses its power"""
    host.power_loss()
    yield
    host.boot()


@fault("UNKNOWN", "host.unreachable", "{name} may be down", by_hand="switches them on", victim=IS_OFF, count=2)
def two_power_losses(site, *hosts):
    """Two hosts lose their power"""
    for host in hosts:
        host.power_loss()
    yield
    for host in hosts:
        host.boot()


@fault("AT-RISK", "host.unreachable", "{name} may be down, or cut off", by_hand="reconnects it", victim=IS_CUT_OFF)
def partition(site, host):
    """A host is cut off"""
    host.cut()
    yield
    host.heal()


@fault("AT-RISK", "member.isolated", "the server on {name} runs, but has no connection", by_hand="opens the port")
def blocked_peer_port(site, host):
    """A firewall blocks a member's peer traffic"""
    host.drop_port(2380, [site.hosts[name] for name in site.voters()])
    yield
    host.heal()


@fault("AT-RISK", "member.links", "is not connected to all other voters", by_hand="opens the port", count=2)
def broken_peer_link(site, host, other):
    """A firewall blocks the peer traffic between two followers"""
    host.drop_port(2380, [other])
    yield
    host.heal()


# Disks and files


@fault("AT-RISK", "disk.full", "{name}: only 0 MiB free", by_hand="frees space")
def full_disk(site, host):
    """A data disk is full"""
    host.fill_disk()
    yield
    host.empty_disk()


@fault("AT-RISK", "member.stalled", "{name}: the member is stalled: syncs of the WAL", by_hand="repairs the disk")
def hung_disk(site, host):
    """A data disk takes half a minute for each sync"""
    host.slow_sync(UNIT, 30_000)
    yield
    host.normal_sync()


@fault("AT-RISK", "disk.read-only", "{name}: the file system of", by_hand="reboots the host", needs_reboot=True)
def read_only_disk(site, host):
    """A data disk becomes read-only after an error"""
    host.run(["mount", "-o", "remount,abort", "/var/lib/covey"])
    yield
    host.power_loss()
    host.boot()


@fault("AT-RISK", "data.gone", "{name}: ")
def lost_data(site, host):
    """A member's data is deleted"""
    script(host, f"systemctl stop {UNIT}; rm -r {DATA}/member")


@fault("AT-RISK", "installation.incomplete", "lacks covey-server@.service")
def deleted_unit_file(site, host):
    """The server's unit file is deleted"""
    script(host, "find /etc/systemd/system /usr/lib/systemd/system -maxdepth 1 -name covey-server@.service -delete")


@fault("DEGRADED", "host.differs", "server.yaml is missing")
def deleted_configuration(site, host):
    """The server's configuration is deleted"""
    host.run(["rm", f"{CONFIG}/server.yaml"])


@fault("DEGRADED", "host.differs", "the member cannot start with")
def broken_configuration(site, host):
    """The server's configuration gets a syntax error"""
    script(host, f"echo 'garbage: [' >> {CONFIG}/server.yaml")


@fault("DEGRADED", "host.differs", "is missing or damaged")
def deleted_binary(site, host):
    """The server's binary is deleted"""
    script(host, f'rm "$(readlink -f {CONFIG}/program)"')


@fault("DEGRADED", "host.differs", "the server cannot read the private key")
def unreadable_key(site, host):
    """The server's key belongs to root"""
    script(host, f"chown root:root {CONFIG}/tls/server.key; chmod 600 {CONFIG}/tls/server.key")


@fault("DEGRADED", "certificate.renewal", "{name} cannot renew")
def deleted_intermediate_ca(site, host):
    """A host's intermediate CA is deleted"""
    script(host, f"rm /etc/covey/agent/intermediates/{NAME}/peer.*")


# Backups


@fault("DEGRADED", "backup.target", "offsite", by_hand="starts it again", needs_backup_host=True, seconds=180)
def lost_backup_target(site, host):
    """The backup target's SSH server is stopped"""
    office = site.operator.host
    office.run(["systemctl", "stop", "ssh.service"])
    # Its sessions outlive it.
    office.run(["setpriv", "--reuid=offsite", "bash", "-c", "kill -KILL -1"], check=False)
    yield
    office.run(["systemctl", "start", "ssh.service"])


@fault("DEGRADED", "backup.credentials", "cannot read /etc/covey/backup/offsite", needs_backup_host=True)
def unreadable_backup_credentials(site, host):
    """The backup target's credentials belong to root"""
    script(host, f"chown root:root /etc/covey/backup/offsite; systemctl restart {WORKER}")


@fault("DEGRADED", "backup.override", "99-drill.conf", by_hand="removes the drop-in", needs_backup_host=True)
def broken_worker_drop_in(site, host):
    """A drop-in keeps the backup worker from starting"""
    remove = add_drop_in(host, WORKER, "ExecStartPre=/bin/false")
    yield
    taker = re.search(r"(\S+) +taking a backup", site.operator.run("covey backup now"))[1]
    assert taker != host.name
    remove()


@fault("DEGRADED", "backup.worker", "{name}: its backup worker has not reported", needs_backup_host=True)
def hung_worker(site, host):
    """The backup worker hangs"""
    host.run(["systemctl", "kill", "--signal=STOP", WORKER])
