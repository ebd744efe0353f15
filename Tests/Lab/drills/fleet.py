"""A cluster that agents create from one inventory. Operator commands run inside the lab's namespaces. Only `enroll` runs outside,
because its remote shell enters the hosts from there."""

import http.client
import json
import os
import re
import signal
import subprocess
import threading
import time

from harness.checks import expect
from systemdlab.processes import LabError, find_descendant, run, until

from .cluster import DATA, NAME, UNIT, Cluster

AGENT = "covey-agent.service"
# Sets a point at which the agent kills itself once. systemd reads the file at each start and removes it when the agent exits.
CRASH_FILE = "/run/covey-drill-crash"
CRASH_DROP_IN = f"[Service]\nEnvironmentFile=-{CRASH_FILE}\nExecStopPost=+/bin/rm -f {CRASH_FILE}\nRestartSec=1\n"
MEMBERS_CHANGED = "8806770e06a548a8951d44ce5bbe3a3d"


class Fleet(Cluster):
    """`hosts` are the hosts with a member; `all_hosts` also includes the spares."""

    # Extra lines for the inventory's `spec`, and the path of an upstream etcd binary if Covey's server is not used.
    settings = ()
    engine = None
    data = DATA

    def __init__(self, lab, hosts, package, binary):
        super().__init__(lab, hosts[:3], package, binary)
        self.all_hosts, self.enrolled = hosts, set()
        self.write_inventory()
        self.state = self.directory / f".covey/{NAME}"
        directory = self.state / "client"
        self.client_ca, self.operator_certificate, self.operator_key = (directory / name for name in ("ca.crt", "client.crt", "client.key"))

    def write_inventory(self):
        members = {host.name for host in self.hosts}
        # The lab's disk is slower than a server's, and these drills do not test disk latency.
        lines = [f"metadata: {{name: {NAME}}}", "spec:", "  storage: {maxFsyncP99: 1s, quota: 256MiB}"]
        lines += [f"  server: {{engine: etcd, binary: {self.engine}}}"] if self.engine else []
        # Shorten the 30 s wait after an election, unless a drill sets its own policy.
        lines += [] if any(line.startswith("policy:") for line in self.settings) else ["  policy: {quietTime: 2s}"]
        lines += [f"  {line}" for line in self.settings] + ["  hosts:"]
        for host in self.all_hosts:
            role = "" if host.name in members else ", role: spare"
            lines.append(f"    {host.name}: {{address: {host.address}{role}}}")
        self.inventory.write_text("\n".join(lines) + "\n")

    # Set up

    def install_on(self, host):
        host.run(["mkdir", "-p", f"/etc/systemd/system/{AGENT}.d"])
        host.run(["tee", f"/etc/systemd/system/{AGENT}.d/90-drill.conf"], input=CRASH_DROP_IN)
        super().install_on(host)
        host.run(["systemctl", "daemon-reload"])

    def enroll_remaining(self):
        if not self.is_installed:
            self.install()
        if remaining := [host for host in self.all_hosts if host not in self.enrolled]:
            self.enroll(*remaining)

    def bootstrap(self):
        """Creates the cluster. Returns the output of `covey apply`."""
        self.enroll_remaining()
        self.operate("preflight")
        output = self.operate("apply")
        self.wait_healthy()
        self.wait_status_healthy()
        self.is_bootstrapped = True
        return output

    # Commands

    def args(self, *args):
        return self.lab.wrap_command(["env", "-C", self.directory, self.binary, *args])

    def operate(self, *args, status=0, timeout=300):
        """Runs an operator command and returns its output. `status` is the expected exit code, or several."""
        try:
            done = subprocess.run(self.args(*args), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=timeout)
        except subprocess.TimeoutExpired as expired:
            output = (expired.stdout or b"").decode(errors="replace")
            raise LabError(f"covey {' '.join(map(str, args))} has not exited after {timeout} s:\n{output[-3000:]}") from None
        return check_exit_code(args, done.returncode, status, done.stdout)

    def start_command(self, *args):
        return Command(self, args)

    def remote_shell(self, hosts):
        return self.lab.remote_shell(self.directory, hosts)

    def wait_status_healthy(self, seconds=60):
        """Waits until `covey status` reports HEALTHY. A busy agent may be reported as unreachable for a moment."""
        until(lambda: " HEALTHY " in self.operate("status", status=(0, 11, 12)).splitlines()[0], seconds, "status does not report HEALTHY")

    def enroll(self, *hosts):
        names = [host.name for host in hosts]
        run(["env", "-C", self.directory, self.binary, "enroll", *names, "--remote-shell", self.remote_shell(hosts)])
        for host in hosts:
            self.wait_for_agent(host)
        self.enrolled.update(hosts)

    def run_to_completion(self, *args):
        """Runs an operation during which an agent crashes, and resumes or repeats it if needed. Returns the output and what happened."""
        output = self.operate(*args, status=(0, 1, 4))
        if "Nothing was changed, and no operation is left open" in output:
            for host in self.with_agents():
                self.wait_for_agent(host)
            return output + self.operate(*args), "restarted"
        if "STOPPED" not in output:
            return output, "continued automatically"
        expect("covey op resume" in output, f"{args} does not explain how to continue:\n{output}")
        # Wait for systemd to restart the crashed agent.
        for host in self.with_agents():
            self.wait_for_agent(host)
        return output + self.operate("op", "resume"), "resumed"

    # Hosts

    def host(self, name):
        return next(host for host in self.all_hosts if host.name == name)

    @property
    def spare(self):
        return next(host for host in self.all_hosts if host not in self.hosts)

    def with_agents(self):
        return [host for host in self.all_hosts if host.init_pid() is not None]

    def others(self, *hosts):
        """Returns the member hosts other than `hosts`."""
        return [one for one in self.hosts if one not in hosts]

    def wait_for_agent(self, host):
        until(lambda: host.property(AGENT, "ActiveState") == "active", 30, f"the agent of {host.name} does not run")

    def crash_agent_at(self, host, point):
        """Makes the agent crash once at `point`, such as `render/intent` (journaled, not executed). systemd then restarts it."""
        host.run(["systemctl", "stop", AGENT])
        host.run(["tee", CRASH_FILE], input=f"COVEY_AGENT_CRASH={point}\n")
        host.run(["systemctl", "start", AGENT])
        self.wait_for_agent(host)

    def wait_for_crash(self, host):
        """Waits until the agent has crashed and systemd has removed the crash file."""
        until(lambda: host.run(["test", "-e", CRASH_FILE], check=False).returncode != 0, 60, f"the agent of {host.name} was not killed")

    def ledger(self, host):
        return json.loads(host.text("cat", f"/var/lib/covey-agent/{NAME}/ledger.json"))

    def member_changes(self, host, since):
        """Returns the membership changes (additions, promotions, removals) in one member's journal."""
        return [entry.get("COVEY_CHANGE", "?") for entry in self.journal_entries(host, since, MEMBERS_CHANGED)]

    def journal_entries(self, host, since, *messages):
        """Returns the member's journal entries with these message IDs, since a wall-clock time."""
        args = ["journalctl", "--no-pager", "-o", "json", f"--since=@{since:.3f}", f"--unit={UNIT}"]
        text = host.text(*args, *[f"MESSAGE_ID={message}" for message in messages])
        return [json.loads(line) for line in text.splitlines() if line.startswith("{")]

    def find_member(self, host, among):
        """Looks up `host` in the member list of the first reachable host in `among`. Returns None or {"learner": bool}."""
        for one in among:
            try:
                response = self.gateway(one).post("/v3/cluster/member/list", {})
            except (OSError, ValueError, http.client.HTTPException):
                continue
            for member in response.get("members", []):
                if f"https://{host.address}:2380" in member.get("peerURLs", []):
                    return {"learner": member.get("isLearner", False)}
            return None
        return None

    def set_members(self, *hosts):
        """Records the member hosts after a change in the inventory, and applies it."""
        self.hosts = sorted(hosts, key=lambda host: host.name)
        self.write_inventory()
        self.operate("apply")


def check_exit_code(args, code, wanted, output):
    if code not in ((wanted,) if isinstance(wanted, int) else wanted):
        raise LabError(f"covey {' '.join(map(str, args))}: exit {code}, not {wanted}:\n{output[-3000:]}")
    return output


class Command:
    """An operator command that runs in the background."""

    def __init__(self, fleet, args):
        self.args, self.started_at, self.lines, self.received_at = args, time.monotonic(), [], []
        self.process = subprocess.Popen(
            fleet.args(*args), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.reader = threading.Thread(target=self._read, daemon=True)
        self.reader.start()

    def _read(self):
        for line in self.process.stdout:
            self.received_at.append(time.monotonic())
            self.lines.append(line)

    @property
    def output(self):
        return "".join(self.lines)

    def wait_for(self, pattern, seconds=60):
        """Waits until the output matches `pattern`. Fails if the command exits first."""

        def condition():
            found = re.search(pattern, self.output)
            if not found and self.process.poll() is not None:
                self.reader.join(5)
                if not re.search(pattern, self.output):
                    raise LabError(f"covey {' '.join(self.args)} exited with {self.process.returncode} before {pattern}:\n{self.output}")
            return found

        return until(condition, seconds, f"covey {' '.join(self.args)} does not print {pattern}")

    def finish(self, status=0, timeout=300):
        try:
            code = self.process.wait(timeout)
        except subprocess.TimeoutExpired:
            self.process.kill()
            raise LabError(f"covey {' '.join(self.args)} does not exit:\n{self.output}") from None
        self.reader.join(5)
        return check_exit_code(self.args, code, status, self.output)


def interrupt(command):
    """Sends Ctrl-C to the command. Returns false if it had already exited."""
    pid = until(lambda: find_descendant(command.process.pid) or command.process.poll() is not None, 10, "the command does not start")
    if pid is True:
        return False
    os.kill(pid, signal.SIGINT)
    return True


def wipe(host):
    """Returns a host to its freshly installed state."""
    host.run(["dpkg", "--purge", "covey"])
    host.run(["sh", "-c", """
        rm -rf /etc/covey /var/lib/covey-*
        find /var/lib/covey -mindepth 1 -delete
        find /etc/systemd/system -name 'covey*' -prune -exec rm -rf {} +
        systemctl daemon-reload; systemctl reset-failed"""])
