"""On the reference deployment, all surfaces must name each fault alike, and none may raise an alarm without one."""

import inspect
import itertools
import json
import os
import re
import subprocess
import time
from pathlib import Path

import pytest

from drills.cluster import CONFIG, NAME, UNIT
from drills.damage import FINDING_BEGAN
from drills.fleet import AGENT
from drills.invariants import HEALTH
from harness.checks import expect
from reference import surfaces
from reference.faults import FAULTS, HAS_NO_AGENT, IS_CUT_OFF, OBSERVES, WORKER, backup_host
from reference.hosts import concurrently, script
from reference.life import Life
from reference.oracle import Oracle
from reference.surfaces import Verdict

TABLE_HEADING = """\
# Faults and their findings

Each fault was injected into the [reference deployment](../../Tests/Lifecycle/README.md). `covey status`, `covey doctor` and the webhook
gave this verdict and this cause. So did the status line, `systemctl --failed`, the journal, the metrics, the console and `covey status` on
every member's host that was still in the cluster. The first remedy was then run as printed, and the cluster became healthy. The last
column has the seconds until the last of those hosts had logged the finding.

Written by `make qualify SHARDS=health-faults`.

| Fault | Verdict | Code | Cause | First remedy | Before that, a person | Seconds |
|---|---|---|---|---|---|---|
"""


@pytest.fixture(scope="module")
def faulty_life():
    return Life("faults")


@pytest.fixture(scope="module")
def table(options):
    rows = []
    yield rows
    if len(rows) == len(FAULTS):
        Path(options.transcripts).mkdir(parents=True, exist_ok=True)
        Path(options.transcripts, "faults.md").write_text(TABLE_HEADING + "".join(f"| {' | '.join(row)} |\n" for row in rows))


def wait_until_quiet(site):
    site.wait_until_healthy(seconds=45)

    def wait(name):
        surfaces.expect_status_line(site.hosts[name], Verdict("HEALTHY"))
        surfaces.expect_health_unit(site.hosts[name], "HEALTHY")

    concurrently(wait, site.voters())
    surfaces.wait_for("the webhook", lambda: [message for message in site.webhook_messages() if "level" in message][-1:],
                      lambda last: last and Verdict("HEALTHY").matches(last[0]), seconds=30)


@pytest.fixture
def site(deploy, faulty_life, request):
    """The deployment, which is healthy before and after the test."""
    # A failure leaves the deployment in an unknown state.
    if not faulty_life.site or faulty_life.unfinished:
        deploy(faulty_life)
    faulty_life.unfinished = request.node.name
    wait_until_quiet(faulty_life.site)
    yield faulty_life.site
    wait_until_quiet(faulty_life.site)
    faulty_life.unfinished = None


def run_as_printed(site, remedy):
    if on_host := re.fullmatch(r"(.*) \(on (\w+)\)", remedy):
        print(f"{on_host[2]}# {on_host[1]}")
        script(site.hosts[on_host[2]], on_host[1])
    # Without a terminal, the option answers the question whether to go on.
    elif "--yes" in site.operator.run(remedy, status=[0, 3]):
        site.operator.run(remedy + " --yes")


def expect_on_hosts(site, fault, verdict, voters, victims, since):
    """Returns the seconds that each host has taken."""
    def check(name):
        host = site.hosts[name]
        if name not in victims or fault.victim == OBSERVES:
            return surfaces.expect_on_host(host, verdict, since)
        if fault.victim == IS_CUT_OFF:
            unseen = tuple(f"{other} may be down, or cut off" for other in voters if other != name)
            return surfaces.expect_on_host(host, Verdict("UNKNOWN", fault.code, unseen), since)
        if fault.victim == HAS_NO_AGENT:
            surfaces.expect_without_agent(host, verdict)
        return 0

    return concurrently(check, voters)


@pytest.mark.qualify("health-faults")
@pytest.mark.xdist_group("faults")
@pytest.mark.parametrize("name", FAULTS)
def test_all_surfaces_name_the_fault(deploy, faulty_life, table, name):
    life, fault = faulty_life, FAULTS[name]
    # A failure leaves the deployment in an unknown state.
    if not life.site or life.unfinished:
        deploy(life)
    life.unfinished, site = name, life.site
    wait_until_quiet(site)
    voters, leader = site.voters(), site.status()["leader"]
    victims = [backup_host(site)] if fault.needs_backup_host else [voter for voter in voters if voter != leader][:fault.count]
    verdict = Verdict(fault.level, fault.code, tuple(dict.fromkeys(fault.cause.format(name=victim) for victim in victims)))

    earlier, since = len(site.webhook_messages()), time.time()
    stages = fault.inject(site, *map(site.hosts.get, victims))
    stages = stages if inspect.isgenerator(stages) else iter(())
    next(stages, None)
    injection = time.time() - since
    finding = surfaces.expect_on_operator(site, verdict, fault.seconds)["findings"][0]
    seconds = max(expect_on_hosts(site, fault, verdict, voters, victims, since)) - injection
    surfaces.expect_on_webhook(site, verdict, earlier)

    remedy = finding["remedies"][0]
    expect(remedy in site.operator.run("covey status", status=range(11, 15)), "the remedy is not printed")
    next(stages, None)
    run_as_printed(site, remedy)
    wait_until_quiet(site)
    victims_remember = fault.victim in (OBSERVES, IS_CUT_OFF) and "rebuild" not in remedy and not fault.needs_reboot
    for voter in voters if victims_remember else set(voters) - set(victims):
        surfaces.expect_end_logged(site.hosts[voter], fault.code, since)
    next(stages, None)
    Oracle(site).expect_working()
    life.unfinished = None
    cause = finding["cause"].replace("|", "\\|")
    table.append((fault.inject.__doc__, fault.level, f"`{fault.code}`", cause, f"`{remedy}`", fault.by_hand, f"{max(0, seconds):.0f}"))


@pytest.mark.qualify("health-faults")
@pytest.mark.xdist_group("faults")
def test_a_server_says_what_it_waits_for_and_the_bundle_has_its_log(site):
    first, second, third = site.voters()
    for name in (first, second, third):
        site.hosts[name].run(["systemctl", "stop", UNIT])
    host = site.hosts[first]
    host.run(["systemctl", "start", "--no-block", UNIT])
    waiting = f"waiting for a quorum: {second} and {third} are unreachable"
    surfaces.wait_for("the server's status line", lambda: host.property(UNIT, "StatusText"), lambda line: waiting in line)
    surfaces.expect_status_line(host, Verdict("NO-QUORUM"))

    site.operator.run("covey support-bundle")
    bundle = site.operator.read("covey-support.json")
    log = json.loads(bundle)["hosts"][first]["log"]
    expect({"server", "agent", "systemd"} <= {entry["source"] for entry in log}, "the bundle lacks a log", log[-20:])
    expect(any(entry["text"].startswith("unit.stopped") for entry in log), "the bundle lacks the finding", log[-20:])
    expect(not re.search(r"/app/|/registry/|sftp://|BEGIN", bundle), "the bundle quotes a key or a secret")
    site.operator.run("covey apply")


@pytest.mark.qualify("health-faults")
@pytest.mark.xdist_group("faults")
def test_a_requested_backup_does_not_wait_for_a_worker_that_has_just_hung(site):
    host = site.hosts[backup_host(site)]
    host.run(["systemctl", "kill", "--signal=STOP", WORKER])
    try:
        done = site.operator.attempt("covey backup now --timeout 3m 2>&1")
    finally:
        host.run(["systemctl", "kill", "--signal=CONT", WORKER])
    # The worker's silence is reported at about the time at which another host takes over.
    outcomes = {4: ["has not reported"], 0: ["another host took over", ", verified"]}
    expect(done.returncode in outcomes, f"it has exited with {done.returncode}", done.stdout)
    expect(all(text in done.stdout for text in outcomes[done.returncode]), "the output does not match the exit code", done.stdout)


@pytest.mark.qualify("health-faults")
@pytest.mark.xdist_group("faults")
def test_the_webhook_follows_a_finding_from_host_to_host(site):
    first, second, _ = site.voters()
    for action, name, affected in (("disable", first, [first]), ("disable", second, [first, second]), ("enable", first, [second])):
        earlier = len(site.webhook_messages())
        site.hosts[name].run(["systemctl", action, UNIT])
        surfaces.expect_on_webhook(site, Verdict("DEGRADED", "host.differs", tuple(f"{host}: " for host in affected)), earlier)
    site.operator.run("covey apply")


@pytest.mark.qualify("health-faults")
@pytest.mark.xdist_group("faults")
def test_a_leader_that_loses_large_packets_is_named_by_the_other_hosts(site):
    """Their old connections to it still work, so they see more of it than the operator does. It reaches no spare."""
    leader, since = site.status()["leader"], time.time()
    site.hosts[leader].drop_large_packets()
    surfaces.wait_for("covey status", site.status, Verdict("AT-RISK", "host.unreachable", (leader, "MTU")).matches, seconds=30)
    for host in (site.hosts[name] for name in site.voters() if name != leader):
        surfaces.wait_for(f"the status line on {host.name}", lambda host=host: host.property(AGENT, "StatusText"),
                          lambda line: "cluster AT-RISK " in line and leader in line and "MTU" in line, seconds=60)
        expect(not surfaces.journal(host, since, "COVEY_CODE=healing.blocked"), f"{host.name} has blamed the spares")
    site.hosts[leader].heal()


@pytest.mark.qualify("health-quiet")
def test_ordinary_load_beside_a_busy_cpu_raises_no_alarm(deploy, options):
    life = Life("quiet", megabytes=20)
    deploy(life)
    site = life.site
    site.operator.edit_inventory("backup: {targets:", 'tls: {leaf: {lifetime: 1h, renewAt: 0.2}}\n  backup: {schedule: "*:0/10", targets:')
    site.operator.run("covey apply --soak 0s; covey certs renew")
    wait_until_quiet(site)
    hosts = [site.hosts[name] for name in site.voters()]
    earlier, since, serials = len(site.webhook_messages()), time.time(), set()

    burners = [subprocess.Popen(["sha256sum", "/dev/zero"]) for _ in range(os.cpu_count())]
    try:
        while time.time() < since + (options.seconds or 3600):
            serials |= {host.text("openssl", "x509", "-noout", "-serial", "-in", f"{CONFIG}/tls/server.crt") for host in hosts}
            time.sleep(30)
    finally:
        for burner in burners:
            burner.kill()
            burner.wait()

    def messages(*matches):
        return [entry["MESSAGE"] for entry in itertools.chain(*(surfaces.journal(host, since, *matches) for host in hosts))]

    backups = [message for message in messages(f"--unit=covey-backup@{NAME}") if "verified" in message]
    print(f"{len(serials) - len(hosts)} renewals and {len(backups)} backups; the agents have logged", *messages(f"--unit={AGENT}"), sep="\n")
    expect(len(serials) >= 2 * len(hosts) and backups, "certificates were not renewed, or no backup was taken")
    expect(not messages(f"MESSAGE_ID={FINDING_BEGAN}"), "an agent has raised an alarm", messages(f"MESSAGE_ID={FINDING_BEGAN}"))
    expect(not messages(f"--unit={HEALTH}"), "the health unit has failed", messages(f"--unit={HEALTH}"))
    expect(not site.webhook_messages()[earlier:], "the webhook has received a message", site.webhook_messages()[earlier:])
    Oracle(site).expect_working()
