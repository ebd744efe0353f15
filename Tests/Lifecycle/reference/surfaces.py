"""Checks what each surface says about the cluster's health. Every function waits for what it expects."""

import dataclasses
import json
import re

from drills.cluster import NAME
from drills.damage import FINDING_BEGAN, FINDING_ENDED
from drills.fleet import AGENT
from drills.invariants import HEALTH
from harness.checks import Failure, expect
from systemdlab.processes import LabError, until

LEVELS = ["HEALTHY", "DEGRADED", "AT-RISK", "NO-QUORUM", "UNKNOWN"]
PRIORITIES = {"DEGRADED": "4", "AT-RISK": "3", "NO-QUORUM": "2", "UNKNOWN": "3"}
NOBODY = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]
FETCH = "import sys, urllib.request; sys.stdout.buffer.write(urllib.request.urlopen(sys.argv[1], timeout=5).read())"


@dataclasses.dataclass
class Verdict:
    level: str
    # The code of all findings; None for a healthy cluster.
    code: str | None = None
    # Each is part of a finding's cause.
    causes: tuple = ()

    def is_named_in(self, text):
        return all(cause in text for cause in self.causes)

    def matches(self, status):
        """`status` is the JSON of `covey status`, or a message of the webhook."""
        findings = status.get("findings", [])
        return (
            status.get("level") == self.level and {finding["code"] for finding in findings} == {self.code} - {None}
            and len(findings) <= max(1, len(self.causes)) and self.is_named_in("\n".join(finding["cause"] for finding in findings)))


def wait_for(surface, read, is_expected, seconds=20):
    """Returns what was read."""
    last = None

    def attempt():
        nonlocal last
        last = read()
        return is_expected(last)

    try:
        until(attempt, seconds, f"{surface} disagrees", pause=1)
    except LabError as error:
        raise Failure(f"{error}: {last}") from None
    return last


def status_on(host, *user):
    output = host.run([*user, "covey", "status", "-o", "json"], check=False).stdout
    return json.loads(output) if output.startswith("{") else {}


def fetch(host, url):
    return host.run(["python3", "-c", FETCH, url], check=False).stdout


def journal(host, since, *matches):
    lines = host.text("journalctl", "--no-pager", "-o", "json", f"--since=@{since:.3f}", *matches).splitlines()
    return [json.loads(line) for line in lines if line.startswith("{")]


def expect_health_unit(host, level, seconds=10):
    def is_expected(failed):
        return (HEALTH in failed) == (level != "HEALTHY")

    wait_for(f"systemctl --failed on {host.name}", lambda: host.text("systemctl", "--failed", "--plain"), is_expected, seconds)


def expect_on_operator(site, verdict, seconds):
    """Returns the status."""
    status = wait_for("covey status", site.status, verdict.matches, seconds)
    checks = {check["name"]: check for check in site.operator.json("covey doctor -o json")["checks"] if check["verdict"] != "pass"}
    expect(checks["cluster.health"]["evidence"].startswith(verdict.level) and verdict.code in checks, "covey doctor disagrees", checks)
    return status


def expect_on_webhook(site, verdict, earlier):
    wait_for("the webhook", lambda: site.webhook_messages()[earlier:], lambda messages: any(map(verdict.matches, messages)), seconds=30)


def expect_status_line(host, verdict):
    def is_expected(line):
        return f"cluster {verdict.level} " in line and verdict.is_named_in(line)

    wait_for(f"the status line on {host.name}", lambda: host.property(AGENT, "StatusText"), is_expected)


def expect_on_host(host, verdict, since):
    """Returns the seconds from `since` to the journal entry."""
    name, level, code = host.name, verdict.level, verdict.code
    expect_status_line(host, verdict)
    wait_for(f"covey status of a local user on {name}", lambda: status_on(host, *NOBODY), verdict.matches)
    wait_for(f"covey status of root on {name}", lambda: status_on(host), verdict.matches)
    expect_health_unit(host, level)

    series = ("covey_cluster_health{", f'covey_cluster_finding{{cluster="{NAME}",code="{code}"')
    wait_for(
        f"the metrics of {name}", lambda: re.findall(r"(?m)^covey_cluster_.*", fetch(host, f"http://{host.address}:2377/metrics")),
        lambda lines: all(any(line.startswith(one) and line.endswith(f" {LEVELS.index(level)}") for line in lines) for one in series))

    def is_on_console(page):
        events = [event for event in page["timeline"] if event["subject"].startswith(f"finding {code} ") and event["time"] >= int(since)]
        return verdict.matches(page["status"]) and events

    wait_for(f"the console of {name}", lambda: json.loads(fetch(host, "http://127.0.0.1:2374/status.json"))["clusters"][0], is_on_console)

    match = [f"MESSAGE_ID={FINDING_BEGAN}", f"COVEY_CODE={code}", f"COVEY_LEVEL={level}"]
    entries = wait_for(f"the journal of {name}", lambda: journal(host, since, *match), bool)
    expect(len(entries) <= max(1, len(verdict.causes)), f"{name} has logged {code} more than once", entries)
    entry = entries[-1]
    expect(entry["PRIORITY"] == PRIORITIES[level], f"{name}: the priority of {code} is {entry['PRIORITY']}")
    explained = host.text("journalctl", "--no-pager", "-x", f"--since=@{since:.3f}", *match)
    expect(f"Remedy: {entry['COVEY_REMEDY']}" in explained, f"{name}: the journal gives no remedy", explained)
    return int(entry["__REALTIME_TIMESTAMP"]) / 1e6 - since


def expect_without_agent(host, verdict):
    wait_for(f"covey status of root on {host.name}", lambda: status_on(host), verdict.matches)
    expect(host.run([*NOBODY, "covey", "status"], check=False).returncode == 14, "a local user sees the report of a stopped agent")
    expect_health_unit(host, verdict.level, seconds=20)
    expect(host.property(HEALTH, "ExecMainStatus") == "11", f"{HEALTH} does not report {verdict.level}")
    wait_for(HEALTH, lambda: host.run(["systemctl", "status", "--full", HEALTH], check=False).stdout, verdict.is_named_in)
    expect("HEALTHY" not in host.property(AGENT, "StatusText"), "a stopped agent still gives a verdict")


def expect_end_logged(host, code, since):
    wait_for(f"the journal of {host.name}", lambda: journal(host, since, f"MESSAGE_ID={FINDING_ENDED}", f"COVEY_CODE={code}"), bool)
