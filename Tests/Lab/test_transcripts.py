"""Records what an operator sees. `drill --transcripts DIRECTORY` runs a bootstrap, a replacement and a failure, and writes one page for
each. Timestamps are shifted to noon of a fixed day, so that pages of different runs can be compared."""

import re

from systemdlab.processes import until

from .suites import Suite
from .bootstrap import agents_are_enrolled, the_package_is_installed_on_all_hosts
from .cluster import UNIT
from .fleet import AGENT
from .invariants import HEALTH

SUITE = Suite("transcripts", 4)
drill = SUITE.drill
drill(loaded=False)(the_package_is_installed_on_all_hosts)
drill(loaded=False)(agents_are_enrolled)

REMOVED = "9f30512ff8ad4c04acb533b433d0acc0"


class Page:
    def __init__(self, stage, title, text):
        self.fleet, self.directory = stage.cluster, stage.transcripts
        self.parts = [f"# {title}\n\n{text}\n\nWritten by `Tests/Lab/drill --transcripts docs/transcripts`.\n"]

    def say(self, text):
        self.parts.append(f"\n{text}\n")

    def covey(self, *args, status=0):
        """Runs and records a command on the operator's machine."""
        output = self.fleet.operate(*args, status=status)
        self._block("$", f"covey {' '.join(args)}", output, self._code(output, status))
        return output

    def on(self, host, *args, shown=None, head=None):
        """Runs and records a command on a host, whatever its exit code."""
        done = host.run(args, check=False)
        output = done.stdout + done.stderr
        if head and len(output.splitlines()) > head:
            output = "\n".join(output.splitlines()[:head]) + "\n...\n"
        self._block(f"{host.name}#", shown or " ".join(args), output, done.returncode)
        return output

    def _code(self, output, status):
        return status if isinstance(status, int) else None

    def _block(self, prompt, command, output, code):
        tail = f"(exit code {code})\n" if code else ""
        self.parts.append(f"\n```\n{prompt} {command}\n{output.rstrip()}\n{tail}```\n")

    def write(self, name):
        self.directory.mkdir(parents=True, exist_ok=True)
        text = tidy("".join(self.parts), self.fleet)
        (self.directory / f"{name}.md").write_text(text)


def tidy(text, fleet):
    """Removes paths and timestamps that are specific to this run."""
    text = text.replace(f"{fleet.directory}/", "").replace(str(fleet.directory), ".")
    first = None

    def noon(match):
        nonlocal first
        hours, minutes, seconds, rest = match.groups()
        at = int(hours) * 3600 + int(minutes) * 60 + int(seconds)
        first = at if first is None else first
        at = (at - first) % 86_400 + 12 * 3600
        return f"{at // 3600 % 24:02}:{at // 60 % 60:02}:{at % 60:02}{rest or ''}"

    text = re.sub(r"\b(\d\d):(\d\d):(\d\d)(\.\d+)?", noon, text)
    text = re.sub(r"\b(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun) \d{4}-\d\d-\d\d", "Thu 2026-01-01", text)
    text = re.sub(r"\b\d{4}-\d\d-\d\d\b", "2026-01-01", text)
    text = re.sub(r"\b(?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec) [ \d]\d(?= \d\d:)", "Jan 01", text)
    return "\n".join(line.rstrip() for line in text.splitlines()) + "\n"


def journal(page, host, *args, fields=None, head=None):
    """Records `journalctl -o json`, reduced to Covey's fields to fit on a page."""
    done = host.text("journalctl", "--no-pager", "-o", "json", *args)
    import json

    lines = []
    for line in done.splitlines():
        entry = json.loads(line)
        kept = {key: entry[key] for key in ["MESSAGE", "PRIORITY", "MESSAGE_ID", *sorted(k for k in entry if k.startswith("COVEY_"))] if key in entry}
        lines.append(json.dumps(kept))
    lines = lines[:head] if head else lines
    page._block(
        f"{host.name}#", f"journalctl -o json {' '.join(args)} | jq -c '{{MESSAGE, PRIORITY, MESSAGE_ID, COVEY_...}}'", "\n".join(lines), 0)


@drill(loaded=False)
def a_bootstrap(stage):
    fleet = stage.cluster
    page = Page(stage, "A bootstrap", "Three bare hosts with the package and enrolled agents, and a spare.")
    page._block("$", "cat cluster.yaml", fleet.inventory.read_text(), 0)
    page.covey("preflight")
    page.covey("apply", "--dry-run")
    page.say("`covey apply` creates the cluster, and verifies that it works before reporting success.")
    page.covey("apply")
    page.say("A second `covey apply` finds nothing to do.")
    page.covey("apply")
    fleet.wait_healthy()
    leader = fleet.leader()
    until(lambda: "HEALTHY" in leader.property(AGENT, "StatusText"), 60, "the agent does not report the cluster as healthy")
    fleet.wait_status_healthy()
    page.covey("status")
    page.covey("certs", "ls")
    page.say("On a host, `systemctl` shows the state of its member and its agent.")
    page.on(leader, "systemctl", "status", "--no-pager", "-n", "0", UNIT)
    page.on(leader, "systemctl", "status", "--no-pager", "-n", "0", AGENT)
    page.on(leader, "systemctl", "is-failed", UNIT)
    page.on(leader, "systemctl", "--failed", "--no-pager")
    page.say("The agent's journal records each step, with an explanation.")
    operation = fleet.operate("op", "ls").splitlines()[1].split()[0]
    page.on(leader, "journalctl", "--no-pager", "-o", "short", f"COVEY_OP={operation}")
    page.on(leader, "journalctl", "--no-pager", "-x", "-n", "1", "-o", "short", f"COVEY_OP={operation}")
    journal(page, leader, f"COVEY_OP={operation}", head=2)
    page.covey("op", "show")
    page.write("bootstrap")


@drill()
def a_replacement(stage):
    fleet = stage.cluster
    old, new = fleet.leader(), fleet.spare
    page = Page(stage, "A replacement", f"The leader, {old.name}, is replaced by the spare, {new.name}, while clients write.")
    page.covey("member", "replace", old.name, new.name, "--dry-run")
    page.covey("member", "replace", old.name, new.name)
    page.say("The inventory still has the old roles. `covey status` reports this until the file is changed.")
    page.covey("status")
    fleet.hosts = sorted(fleet.others(old) + [new], key=lambda host: host.name)
    fleet.write_inventory()
    page.covey("apply")
    page.covey("status")
    page.say(f"On {old.name} the server is stopped, and its data is quarantined.")
    page.on(old, "systemctl", "status", "--no-pager", "-n", "3", UNIT)
    page.on(old, "ls", "/var/lib/covey/quarantine")
    page.say(f"{new.name} is serving.")
    page.on(new, "systemctl", "status", "--no-pager", "-n", "3", UNIT)
    page.write("replacement")


@drill()
def a_failure(stage):
    fleet = stage.cluster
    dead, lost = fleet.followers()
    left, spare = fleet.others(dead, lost)[0], fleet.spare
    page = Page(
        stage, "A failure", f"{dead.name} is dead and is replaced by {spare.name}. In the middle of the replacement {lost.name} fails as well.")
    dead.power_loss(lose_unsynced=True, silent=False)
    until(lambda: "AT-RISK" in fleet.operate("status", status=range(16)), 60, f"status does not say that {dead.name} is missing")
    page.covey("status", status=12)
    page.say("It is not known yet whether the host is off or only unreachable.")
    page.covey("member", "replace", dead.name, spare.name, status=3)
    page.say(f"An operator has checked and confirms that the host is off. Just after {dead.name} has been removed, {lost.name} fails.")
    args = ["member", "replace", dead.name, spare.name, "--attest-dead", dead.name]
    command = fleet.begin(*args)
    command.wait_for(rf"\[ok \] \d/\d remove {dead.name}")
    lost.power_loss(lose_unsynced=True, silent=False)
    page._block("$", f"covey {' '.join(args)}", command.end(4), 4)
    page.covey("status", status=13)
    page.covey("doctor", status=1)
    page.say(f"On {left.name}, the only remaining member:")
    left.run(["systemctl", "start", HEALTH], check=False)
    page.on(left, "systemctl", "is-failed", HEALTH)
    page.on(left, "systemctl", "--failed", "--no-pager")
    page.on(left, "systemctl", "status", "--no-pager", "-n", "4", UNIT)
    page.on(left, "systemctl", "status", "--no-pager", "-n", "8", HEALTH)
    page.on(left, "journalctl", "--no-pager", "-x", "-n", "1", "-p", "warning", "-o", "short", f"--unit={UNIT}")
    page.covey("op", "resume", status=3)
    page.say(f"{lost.name} has power again, and the operation continues where it stopped.")
    lost.boot()
    fleet.wait_for_agent(lost)
    fleet.leader([left, lost])
    until(lambda: fleet.statuses()[lost.name], 30, f"{lost.name} does not come back")
    page.covey("op", "resume")
    fleet.hosts = sorted([left, lost, spare], key=lambda host: host.name)
    fleet.write_inventory()
    fleet.operate("apply")
    page.covey("status")
    left.run(["systemctl", "start", HEALTH], check=False)
    page.on(left, "systemctl", "is-failed", HEALTH)
    page.say(f"{dead.name} has power again, too. It learns from the others that it is no longer a member, and stays down.")
    dead.boot()
    fleet.operate("apply")
    until(lambda: dead.property(UNIT, "ActiveState") in ("inactive", "failed"), 30, "the member that was declared dead serves again")
    page.on(dead, "systemctl", "status", "--no-pager", "-n", "4", UNIT)
    page.on(dead, "journalctl", "--no-pager", "-x", "-n", "1", "-o", "short", f"MESSAGE_ID={REMOVED}")
    page.on(dead, "systemctl", "--failed", "--no-pager")
    page.write("failure")
    fleet.wait_status_healthy()
