"""A cluster that agents create from one inventory. Operator commands run inside the lab's namespaces. Only `enroll` runs outside,
because its remote shell enters the hosts from there."""

import contextlib
import json
import os
import re
import signal
import subprocess
import threading
import time

from harness.checks import expect
from systemdlab.processes import LabError, find_descendant, run, until

from .cluster import CONFIG, DATA, NAME, QUARANTINE, UNIT, Cluster

AGENT = "covey-agent.service"
# Sets a point at which the agent kills itself once. systemd reads the file at each start and removes it when the agent exits.
CRASH_FILE = "/run/covey-drill-crash"
CRASH_DROP_IN = f"[Service]\nEnvironmentFile=-{CRASH_FILE}\nExecStopPost=+/bin/rm -f {CRASH_FILE}\nRestartSec=1\n"
MEMBERSHIP_FILE = f"{CONFIG}/ledger.json"
MEMBERS_CHANGED = "8806770e06a548a8951d44ce5bbe3a3d"


class Fleet(Cluster):
    """`hosts` are the hosts with a member; `all_hosts` also includes the spares."""

    # Extra lines for the inventory's `spec`, and the path of an upstream etcd binary if Covey's server is not used.
    settings = ()
    engine = None
    data = DATA
    # The lab's disk is slower than a server's, and these drills do not test disk latency.
    storage = "maxFsyncP99: 1s, quota: 256MiB"
    enables_authentication = False

    def __init__(self, lab, hosts, package, binary):
        super().__init__(lab, hosts[:3], package, binary)
        self.all_hosts, self.enrolled = hosts, set()
        self.write_inventory()
        self.state = self.directory / f".covey/{NAME}"
        directory = self.state / "client"
        self.client_ca, self.operator_certificate, self.operator_key = (directory / name for name in ("ca.crt", "client.crt", "client.key"))

    def uid(self):
        """Returns the UID in the inventory file, or None before the first enrollment."""
        found = self.inventory.exists() and re.search(r"uid: \W?([0-9a-f]{32})", self.inventory.read_text())
        return found[1] if found else None

    def metadata(self):
        """Returns the inventory's `metadata` line, with the UID and the generation that the file has."""
        fields = [f"name: {NAME}"]
        if uid := self.uid():
            fields += [f'uid: "{uid}"', *re.findall(r"generation: \d+", self.inventory.read_text())]
        return f"metadata: {{{', '.join(fields)}}}"

    def write_inventory(self):
        members = {host.name for host in self.hosts}
        lines = [self.metadata(), "spec:", f"  storage: {{{self.storage}}}"]
        lines += ["  auth: {enabled: true}"] if self.enables_authentication else []
        lines += [f"  server: {{engine: etcd, binary: {self.engine}}}"] if self.engine else []
        # Shorten the 30 s wait after an election, unless a drill sets its own policy.
        lines += [] if any(line.startswith("policy:") for line in self.settings) else ["  policy: {quietTime: 2s}"]
        lines += [f"  {line}" for line in self.settings] + ["  hosts:"]
        for host in self.all_hosts:
            role = "" if host.name in members else ", role: spare"
            lines.append(f"    {host.name}: {{address: {host.address}{role}}}")
        self.inventory.write_text("\n".join(lines) + "\n")

    @contextlib.contextmanager
    def applied(self, *settings):
        """Puts additional `spec` lines into effect for the duration of a block. After a failure the lab is discarded anyway."""
        def apply(lines):
            self.settings = lines
            self.write_inventory()
            self.operate("apply", "--yes")

        apply(settings)
        yield
        apply(())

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

    @property
    def _host_group(self):
        """Release 0.1.0 has `enroll` and `preflight` at the top level."""
        return [] if "\n  enroll " in run([self.binary, "help"]) else ["host"]

    def bootstrap(self):
        """Creates the cluster. Returns the output of `covey apply`."""
        self.enroll_remaining()
        self.operate(*self._host_group, "preflight")
        # On hosts whose earlier cluster was decommissioned, a new and empty one needs confirmation.
        output = self.operate("apply", "--yes")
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
            done = subprocess.run(
                self.args(*args), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=timeout)
        except subprocess.TimeoutExpired as expired:
            output = (expired.stdout or b"").decode(errors="replace")
            raise LabError(f"covey {' '.join(map(str, args))} has not exited after {timeout} s:\n{output[-3000:]}") from None
        return check_exit_code(args, done.returncode, status, done.stdout)

    def start_command(self, *args):
        return Command(self, args)

    def remote_shell(self, hosts):
        return self.lab.remote_shell(self.directory, hosts)

    def wait_status_healthy(self, seconds=60):
        """Waits until `covey status` reports HEALTHY, and no operation runs. A busy agent may seem unreachable for a moment."""
        def status():
            return self.operate("status", status=(0, 11, 12, 14))

        def is_settled():
            output = status()
            return " HEALTHY " in output.splitlines()[0] and not re.search(r"(?m)^  - .*\boperation \S+-[0-9a-f]{6}\b", output)

        try:
            until(is_settled, seconds, "status does not report HEALTHY")
        except LabError as error:
            raise LabError(f"{error}\n{status()}") from None

    def enroll(self, *hosts, wrapper=()):
        """`wrapper` is a command that runs `covey host enroll`."""
        names = [host.name for host in hosts]
        command = [self.binary, *self._host_group, "enroll", *names, "--remote-shell", self.remote_shell(hosts)]
        run([*wrapper, "env", "-C", self.directory, *command])
        for host in hosts:
            self.wait_for_agent(host)
        self.enrolled.update(hosts)

    def run_to_completion(self, *args):
        """Runs an operation during which an agent crashes, and resumes or repeats it if needed. Returns the output and what happened."""
        command = self.start_command(*args)
        output = command.finish((0, 1, 3, 4))
        if command.process.returncode == 0:
            return output, "continued automatically"
        # Wait for systemd to restart the crashed agent.
        self.wait_for_agents()
        if command.process.returncode != 4:
            expect("nothing was changed" in output.lower(), f"{args} has failed:\n{output}")
            return output + self.operate(*args), "restarted"
        expect("STOPPED" in output and "covey op resume" in output, f"{args} does not explain how to continue:\n{output}")
        return output + self.operate("op", "resume", "--yes"), "resumed"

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

    def wait_for_agents(self):
        for host in self.with_agents():
            self.wait_for_agent(host)

    def crash_agent_at(self, host, point):
        """Makes the agent crash once at `point`, such as `render/intent` (journaled, not executed). systemd then restarts it."""
        host.run(["systemctl", "stop", AGENT])
        host.run(["tee", CRASH_FILE], input=f"COVEY_AGENT_CRASH={point}\n")
        host.run(["systemctl", "start", AGENT])
        self.wait_for_agent(host)

    @contextlib.contextmanager
    def agent_dying_at(self, host, point):
        """Like `crash_agent_at`, but the agent stays down until the block ends. Otherwise the command would repeat the step and go on."""
        drop_in = f"/etc/systemd/system/{AGENT}.d/95-drill.conf"
        host.run(["tee", drop_in], input="[Service]\nRestart=no\n")
        host.run(["systemctl", "daemon-reload"])
        self.crash_agent_at(host, point)
        yield
        host.run(["rm", drop_in])
        host.run(["systemctl", "daemon-reload"])
        host.run(["systemctl", "start", AGENT])

    def wait_for_crash(self, host):
        """Waits until the agent has crashed and systemd has removed the crash file."""
        until(lambda: host.run(["test", "-e", CRASH_FILE], check=False).returncode != 0, 60, f"the agent of {host.name} was not killed")

    def membership(self, host):
        """Returns the host's readable copy of the membership in the cluster record."""
        return json.loads(host.text("cat", MEMBERSHIP_FILE))

    def quarantined(self, host):
        """Returns the paths of the host's quarantine entries, one per line. Each ends with its reason."""
        return host.text("find", QUARANTINE, "-name", "manifest.json", "-printf", "%h\\n")

    def member_changes(self, host, since):
        """Returns the membership changes (additions, promotions, removals) in one member's journal."""
        return [entry.get("COVEY_CHANGE", "?") for entry in self.journal_entries(host, since, MEMBERS_CHANGED)]

    def expect_one_promotion(self, host, since, context):
        """Checks a replacement that stopped and was resumed. A learner that was added but not yet recorded is removed and added again."""
        changes = self.member_changes(host, since)
        promotions = [change for change in changes if change.startswith("promoted")]
        expect(len(promotions) == 1 and len(changes) in (3, 5), f"{context}: unexpected membership changes: {changes}")

    def journal_entries(self, host, since, *messages):
        """Returns the member's journal entries with these message IDs, since a wall-clock time."""
        args = ["journalctl", "--no-pager", "-o", "json", f"--since=@{since:.3f}", f"--unit={UNIT}"]
        text = host.text(*args, *[f"MESSAGE_ID={message}" for message in messages])
        return [json.loads(line) for line in text.splitlines() if line.startswith("{")]

    def find_member(self, host, among):
        """Looks up `host` in the member list of the first reachable host in `among`. Returns None or {"learner": bool}."""
        for one in among:
            try:
                members = self.client(one).members()
            except (OSError, ValueError):
                continue
            url = f"https://{host.address}:2380"
            return {"learner": members[url]} if url in members else None
        return None

    def set_members(self, *hosts):
        """Checks that a command has made `hosts` the voters, and writes that into the inventory file. Then quarantines the data of
        any former member whose host has returned."""
        self.hosts = sorted(hosts, key=lambda host: host.name)
        self.write_inventory()
        self.wait_for_agents()
        # On a busy machine, an agent that is stopping its retired member may respond too late.
        for _ in range(3):
            output = self.operate("apply", "--yes")
            expect("REMOVES" not in output and "learner, sync" not in output, f"apply changes the membership again:\n{output}")
            left_out = re.search(r"(?m)^Left out, .*: (.*)$", output)
            if not left_out or not any(host.name in left_out[1].split(", ") for host in self.with_agents()):
                break


class Authenticated(Fleet):
    enables_authentication = True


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
        rm -rf /etc/covey /opt/covey /var/lib/covey-*
        find /var/lib/covey -mindepth 1 -delete
        find /etc/systemd/system -name 'covey*' -prune -exec rm -rf {} +
        systemctl daemon-reload; systemctl reset-failed"""])
