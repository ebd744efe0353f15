"""A cluster that agents create from one inventory. Operator commands run inside the lab's namespaces. Only `enroll` runs outside,
because its remote shell enters the hosts from there."""

import http.client
import json
import re
import subprocess
import threading
import time

from systemdlab.processes import LabError, run, until

from .acts import expect
from .cluster import NAME, UNIT, Cluster

AGENT = "covey-agent.service"
# Sets a point at which the agent kills itself once. systemd reads the file at each start and removes it when the agent exits.
CRASH = "/run/covey-drill-crash"
CRASHES = f"[Service]\nEnvironmentFile=-{CRASH}\nExecStopPost=+/bin/rm -f {CRASH}\nRestartSec=1\n"
MEMBERS_CHANGED = "8806770e06a548a8951d44ce5bbe3a3d"


class Fleet(Cluster):
    """`hosts` are the hosts with a member; `all_hosts` also includes the spares."""

    # Extra lines for the inventory's `spec`, and the path of an upstream etcd binary if Covey's server is not used.
    settings = ()
    engine = None
    data = f"/var/lib/covey/{NAME}"

    def __init__(self, lab, hosts, package, program):
        super().__init__(lab, hosts[:3], package, program)
        self.everywhere = hosts
        self.write_inventory()
        self.state = self.folder / f".covey/{NAME}"
        folder = self.state / "client"
        self.client_authority, self.operator_certificate, self.operator_key = (folder / name for name in ("ca.crt", "client.crt", "client.key"))

    def write_inventory(self):
        members = {host.name for host in self.hosts}
        # The lab's disk is slower than a server's, and these drills do not test disk latency.
        lines = [f"metadata: {{name: {NAME}}}", "spec:", "  storage: {maxFsyncP99: 1s, quota: 256MiB}"]
        lines += [f"  server: {{engine: etcd, binary: {self.engine}}}"] if self.engine else []
        # Shorten the 30 s wait after an election, unless a drill sets its own policy.
        lines += [] if any(line.startswith("policy:") for line in self.settings) else ["  policy: {quietTime: 2s}"]
        lines += [f"  {line}" for line in self.settings] + ["  hosts:"]
        for host in self.everywhere:
            role = "" if host.name in members else ", role: spare"
            lines.append(f"    {host.name}: {{address: {host.address}{role}}}")
        self.inventory.write_text("\n".join(lines) + "\n")

    # Commands

    def words(self, *words):
        return self.lab.entering(["env", "-C", self.folder, self.program, *words])

    def operate(self, *words, status=0, timeout=300):
        """Runs an operator command and returns its output. `status` is the expected exit code, or several."""
        try:
            done = subprocess.run(self.words(*words), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=timeout)
        except subprocess.TimeoutExpired as late:
            said = (late.stdout or b"").decode(errors="replace")
            raise LabError(f"covey {' '.join(map(str, words))} has not exited after {timeout} s:\n{said[-3000:]}") from None
        return judged(words, done.returncode, status, done.stdout)

    def begin(self, *words):
        return Command(self, words)

    def doors(self, hosts):
        return self.lab.doors(self.folder, hosts)

    def is_called_healthy(self, seconds=60):
        """Waits until `covey status` reports HEALTHY. A busy agent may be reported as unreachable for a moment."""
        until(lambda: " HEALTHY " in self.operate("status", status=(0, 11, 12)).splitlines()[0], seconds, "status does not report HEALTHY")

    def enroll(self, *hosts):
        names = [host.name for host in hosts]
        run(["env", "-C", self.folder, self.program, "enroll", *names, "--remote-shell", self.doors(hosts)])
        for host in hosts:
            self.agent_is_up(host)

    def carried_out(self, *words):
        """Runs an operation during which an agent crashes, and resumes or repeats it if needed. Returns the output and what happened."""
        said = self.operate(*words, status=(0, 1, 4))
        if "Nothing was changed, and no operation is left open" in said:
            for host in self.with_agents():
                self.agent_is_up(host)
            return said + self.operate(*words), "begun again"
        if "STOPPED" not in said:
            return said, "went on by itself"
        expect("covey op resume" in said, f"{words} does not explain how to continue:\n{said}")
        # Wait for systemd to restart the crashed agent.
        for host in self.with_agents():
            self.agent_is_up(host)
        return said + self.operate("op", "resume"), "resumed"

    # Hosts

    def host(self, name):
        return next(host for host in self.everywhere if host.name == name)

    @property
    def spare(self):
        return next(host for host in self.everywhere if host not in self.hosts)

    def with_agents(self):
        return [host for host in self.everywhere if host.leader() is not None]

    def others(self, *hosts):
        """Returns the member hosts other than `hosts`."""
        return [one for one in self.hosts if one not in hosts]

    def agent_is_up(self, host):
        until(lambda: host.property(AGENT, "ActiveState") == "active", 30, f"the agent of {host.name} does not run")

    def agent_dies_at(self, host, point):
        """Makes the agent crash once at `point`, such as `render/intent` (journaled, not executed). systemd then restarts it."""
        host.run(["systemctl", "stop", AGENT])
        host.run(["tee", CRASH], input=f"COVEY_AGENT_CRASH={point}\n")
        host.run(["systemctl", "start", AGENT])
        self.agent_is_up(host)

    def died(self, host):
        """Waits until the agent has crashed and systemd has removed the crash file."""
        until(lambda: host.run(["test", "-e", CRASH], check=False).returncode != 0, 60, f"the agent of {host.name} was not killed")

    def ledger(self, host):
        return json.loads(host.text("cat", f"/var/lib/covey-agent/{NAME}/ledger.json"))

    def member_changes(self, host, since):
        """Returns the membership changes (additions, promotions, removals) in one member's journal."""
        return [entry.get("COVEY_CHANGE", "?") for entry in self.told(host, since, MEMBERS_CHANGED)]

    def told(self, host, since, *messages):
        """Returns the member's journal entries with these message IDs, since a wall-clock time."""
        words = ["journalctl", "--no-pager", "-o", "json", f"--since=@{since:.3f}", f"--unit={UNIT}"]
        text = host.text(*words, *[f"MESSAGE_ID={message}" for message in messages])
        return [json.loads(line) for line in text.splitlines() if line.startswith("{")]

    def listed(self, host, among):
        """Looks up `host` in the member list of the first reachable host in `among`. Returns None or {"learner": bool}."""
        for one in among:
            try:
                answer = self.gateway(one).post("/v3/cluster/member/list", {})
            except (OSError, ValueError, http.client.HTTPException):
                continue
            for member in answer.get("members", []):
                if f"https://{host.address}:2380" in member.get("peerURLs", []):
                    return {"learner": member.get("isLearner", False)}
            return None
        return None

    def now(self, *hosts):
        """Records the member hosts after a change in the inventory, and applies it."""
        self.hosts = sorted(hosts, key=lambda host: host.name)
        self.write_inventory()
        self.operate("apply")


def judged(words, code, wanted, said):
    if code not in ((wanted,) if isinstance(wanted, int) else wanted):
        raise LabError(f"covey {' '.join(map(str, words))}: exit {code}, not {wanted}:\n{said[-3000:]}")
    return said


class Command:
    """An operator command that runs in the background."""

    def __init__(self, fleet, words):
        self.words, self.begun, self.lines, self.heard = words, time.monotonic(), [], []
        self.process = subprocess.Popen(
            fleet.words(*words), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.reader = threading.Thread(target=self._read, daemon=True)
        self.reader.start()

    def _read(self):
        for line in self.process.stdout:
            self.heard.append(time.monotonic())
            self.lines.append(line)

    @property
    def said(self):
        return "".join(self.lines)

    def wait_for(self, pattern, seconds=60):
        """Waits until the output matches `pattern`. Fails if the command exits first."""

        def happened():
            found = re.search(pattern, self.said)
            if not found and self.process.poll() is not None:
                self.reader.join(5)
                if not re.search(pattern, self.said):
                    raise LabError(f"covey {' '.join(self.words)} exited with {self.process.returncode} before {pattern}:\n{self.said}")
            return found

        return until(happened, seconds, f"covey {' '.join(self.words)} does not print {pattern}")

    def end(self, status=0, timeout=300):
        try:
            code = self.process.wait(timeout)
        except subprocess.TimeoutExpired:
            self.process.kill()
            raise LabError(f"covey {' '.join(self.words)} does not exit:\n{self.said}") from None
        self.reader.join(5)
        return judged(self.words, code, status, self.said)
