"""`make bench-managed`: compares the deployment that users run with etcd, and rewrites that table and plot in docs/PERFORMANCE.md.

Both clusters have three members, mutual TLS, authentication and the same certificates and settings. Covey's figures include its agents
and continuous, encrypted backups. etcd has no backups, and its agents are suspended except during operations.
"""

import contextlib
import math
import os
import pathlib
import re
import shutil
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from harness import ROOT, cleanup
from harness.agents import AGE_RECIPIENT, Deployment, server_setting, until
from test_applications import AUTHENTICATION, Connected, admit, call

pytestmark = pytest.mark.requires("root")

NODES, SECONDS = (500, 2000), 60
MEMORY_LIMIT = 512 << 20
DOCUMENT = pathlib.Path(ROOT, "docs/PERFORMANCE.md")


def cpu_seconds(pid):
    """Includes the children that have ended, such as a backup's test member."""
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def anonymous_mebibytes(pid):
    return int(re.search(r"RssAnon:\s*(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())[1]) / 1024


def allocated_megabytes(directory):
    return int(subprocess.run(["du", "-sB1", directory], capture_output=True, text=True).stdout.split()[0]) / 1e6


class Measured:
    """One cluster, and its figures by section and row. In every row, less is better."""

    def __init__(self, env, directory, kind):
        self.env, self.is_covey, self.figures = env, kind == "covey", {}
        self.target = pathlib.Path(directory, "target")
        self.target.mkdir(parents=True)
        # A scheduled full backup would fall into only some of the measurements. It has a row of its own.
        backup = "{targets: {near: %s}, encryptTo: [%s], schedule: yearly}" % (self.target, AGE_RECIPIENT)
        self.cluster = Deployment(
            env, directory, auth=AUTHENTICATION, server=server_setting(env, kind), backup=backup if self.is_covey else None)
        self.operator = self.cluster.operator
        self.operator.configure(storage="{maxFsyncP99: 1s, quota: 8GiB}")
        self.cluster.bootstrap()
        self.application = Connected(self.cluster, "k8s", "kubernetes")
        admit(self.cluster, self.application, write=["/registry/"])
        if self.is_covey:
            until(lambda: self.operator.covey("backup", "now", code=(0, 1, 3)).code == 0, "there is no first backup")

    def record(self, section, row, value):
        print(f"{section}: {row}: {value}", flush=True)
        self.figures[section, row] = value

    @property
    def members(self):
        return [host for host in self.cluster.hosts if host.server_pid()]

    @contextlib.contextmanager
    def without_agents_of_etcd(self):
        agents = [] if self.is_covey else [host.agent for host in self.cluster.hosts]
        for agent in agents:
            agent.send(signal.SIGSTOP)
        yield
        for agent in agents:
            agent.send(signal.SIGCONT)

    def usage(self, section):
        """Returns a function that records what the processes have used since this call."""
        groups = {"servers": [host.server_pid() for host in self.members]}
        groups["agents"] = [host.agent.popen.pid for host in self.members if self.is_covey]
        groups["backup workers"] = [until(host.worker_pid, "no backup worker runs") for host in self.members if self.is_covey]
        everything = sum(groups.values(), [])
        start, before = time.monotonic(), {pid: cpu_seconds(pid) for pid in everything}

        def finish():
            def cores(pids):
                return sum(cpu_seconds(pid) - before[pid] for pid in pids) / (time.monotonic() - start)
            self.record(section, "CPU of all processes, cores", cores(everything))
            for name, pids in groups.items():
                self.record(section, f"of which {name}", cores(pids) if pids else None)
            self.record(section, "anonymous memory per host, MiB", sum(map(anonymous_mebibytes, everything)) / 3)
        return finish

    def idle(self):
        # Agents probe more often for a while after an operation, and the backup workers restart.
        threading.Event().wait(SECONDS / 2)
        finish = self.usage("Idle")
        threading.Event().wait(SECONDS)
        finish()

    def load(self, section, nodes, *options):
        """Returns the megabytes that the backups grew by, per second."""
        ca, key, certificate = self.application.files()
        words = [
            os.path.dirname(self.env.covey) + "/covey-bench", "kubernetes", "--nodes", nodes, "--seconds", SECONDS,
            "--endpoints", ",".join(f"{host.address}:{host.ports['client']}" for host in self.members),
            "--pids", ",".join(str(host.server_pid()) for host in self.members), "--cacert", ca, "--cert", certificate, "--key", key]
        # The objects are written first, so that their backup is not counted.
        subprocess.run(list(map(str, [*words, *options, "--seconds", 0])), check=True)
        threading.Event().wait(SECONDS / 3)
        report = ""
        with subprocess.Popen(list(map(str, words)), stdout=subprocess.PIPE, text=True) as generator:
            for line in generator.stdout:
                print(line, end="", flush=True)
                report += line
                if line.split()[0] == "offering":
                    finish, size = self.usage(section), allocated_megabytes(self.target)
        assert generator.returncode == 0, report
        finish()
        pattern = r"writes +p50 (\S+), p99 (\S+), max \S+ ms; (\d+) refused, (\d+) disconnected, (\d+) unanswered"
        writes = re.search(pattern, report).groups()
        self.record(section, "write p50, ms", float(writes[0]))
        self.record(section, "write p99, ms", float(writes[1]))
        self.record(section, "failed writes", sum(map(int, writes[2:])))
        self.record(section, "disk bytes per value byte and member", float(re.search(r"(\S+) disk bytes per value byte", report)[1]))
        self.record(section, "data directory, MB", allocated_megabytes(self.members[0].data))
        return (allocated_megabytes(self.target) - size) / SECONDS

    def backups(self, megabytes_per_second):
        section = f"Backups at {NODES[-1]:,} nodes"
        before, start = allocated_megabytes(self.target), time.monotonic()
        if self.is_covey:
            self.operator.covey("backup", "now")
        else:
            self.operator.ctl("snapshot", "save", self.target / "snapshot", host=self.members[0])
        self.record(section, "one full backup, s (Covey's includes a test restore)", time.monotonic() - start)
        full = allocated_megabytes(self.target) - before
        self.record(section, "a day of hourly full backups, GB", 24 * full / 1000)
        self.record(section, "a day of changes, for point-in-time recovery, GB", 86.4 * megabytes_per_second if self.is_covey else None)
        self.record(section, "a day in total, GB", 24 * full / 1000 + 86.4 * megabytes_per_second)

    def operation(self, name, run):
        """Three clients write through the connector, each 100 times per second at most, and retry at once."""
        is_over = threading.Event()

        def write(channel):
            last, gap, failures = time.monotonic(), 0, 0
            with channel:
                while True:
                    try:
                        call(self.env, channel, "/etcdserverpb.KV/Put", key=b"/registry/probe")
                    except grpc.RpcError:
                        failures += 1
                        assert time.monotonic() - last < 120, "the cluster does not recover"
                    else:
                        gap, last = max(gap, time.monotonic() - last), time.monotonic()
                        if is_over.is_set():
                            return gap, failures
                    threading.Event().wait(0.01)

        self.operator.wait_for_status("HEALTHY")
        with ThreadPoolExecutor(3) as pool:
            writers = [pool.submit(write, self.application.channel()) for _ in range(3)]
            start = time.monotonic()
            try:
                run()
            finally:
                is_over.set()
            seconds = time.monotonic() - start
        gaps, failures = zip(*(writer.result() for writer in writers))
        self.record(name, "time, s", seconds)
        self.record(name, "longest write gap, s", max(gaps))
        self.record(name, "failed writes", sum(failures))

    def leader(self):
        return self.cluster.host(self.operator.status()["leader"])

    def operations(self):
        def crash():
            os.kill(self.leader().server_pid(), signal.SIGKILL)
            self.operator.ctl("put", "probe", "1", code=(0, 1))
            self.operator.wait_for_status("HEALTHY")
        self.operation("Rolling restart", lambda: self.operator.covey("restart", "--soak=0s"))
        self.operation("Replacing the leader", lambda: self.operator.covey("member", "replace", self.leader().name, "n4", "--yes"))
        self.operation("Rotating the peer CA", lambda: self.operator.covey("certs", "rotate-ca", "peer", "--yes"))
        self.operation("Defragmenting all members", lambda: self.operator.ctl("defrag", "--command-timeout=5m"))
        self.operation("Killing the leader, until the cluster is healthy", crash)

    def limit_memory(self):
        """The limit covers the page cache, so the members drop what they have cached so far."""
        is_unified = os.path.exists("/sys/fs/cgroup/cgroup.controllers")
        for host in self.members:
            group = pathlib.Path("/sys/fs/cgroup", "" if is_unified else "memory", f"covey-bench-{os.getpid()}-{host.name}")
            group.mkdir()
            cleanup.defer(group.rmdir)
            cleanup.defer(host.kill)
            (group / ("memory.max" if is_unified else "memory.limit_in_bytes")).write_text(str(MEMORY_LIMIT))
            (group / "cgroup.procs").write_text(str(host.server_pid()))

    def large_store(self):
        section = f"{3 * MEMORY_LIMIT >> 20:,} MiB more, in members limited to {MEMORY_LIMIT >> 20} MiB; {NODES[0]} nodes"
        self.limit_memory()
        self.load(section, NODES[0], "--fill", 3 * MEMORY_LIMIT / 1e9)

    def run(self):
        with self.without_agents_of_etcd():
            self.idle()
            for nodes in NODES:
                growth = self.load(f"Kubernetes, {nodes:,} nodes", nodes)
            self.backups(growth)
        self.operations()
        with self.without_agents_of_etcd():
            self.large_store()
        return self.figures


def number(value):
    if value is None:
        return "-"
    return f"{value:,}" if isinstance(value, int) else f"{value:,.{max(0, 1 - math.floor(math.log10(value))) if value else 0}f}"


def table(ours, theirs, etcd):
    lines, current = [f"| | Covey | {etcd} | Covey / etcd |", "|---|---:|---:|---:|"], None
    for (section, row), value in ours.items():
        if section != current:
            lines.append(f"| **{(current := section)}** | | | |")
        other = theirs[section, row]
        ratio = "" if not value or not other else f"{value / other:.2f}" if value <= other else f"**{value / other:.2f}**"
        lines.append(f"| {row} | {number(value)} | {number(other)} | {ratio} |")
    return "\n".join(lines)


def plot(ours, theirs, etcd):
    """One bar for each ratio, on a logarithmic axis."""
    ratios = {key: value / theirs[key] for key, value in ours.items() if value and theirs[key] and not key[1].startswith("of which")}

    def x(ratio):
        return round(720 + 100 * math.log10(min(max(ratio, 0.01), 20)))
    elements, y, current = [], 44, None
    for (section, row), ratio in ratios.items():
        if section != current:
            y += 22
            elements.append(f"<text x='10' y='{y}' font-weight='bold'>{(current := section)}</text>")
        y += 17
        left, right = sorted((x(ratio), x(1)))
        elements.append(
            f"<text x='24' y='{y}'>{row}</text><text x='500' y='{y}' text-anchor='end'>{ratio:.2f}</text>"
            f"<rect x='{left}' y='{y - 11}' width='{right - left}' height='13' fill='{'#0072b2' if ratio <= 1 else '#d55e00'}'/>")
    grid = [
        f"<path d='M{x(ratio)} 50V{y + 8}' stroke='{'black' if ratio == 1 else '#ddd'}'/>"
        f"<text x='{x(ratio)}' y='44' text-anchor='middle'>{ratio}</text>" for ratio in (0.01, 0.1, 1, 10)]
    title = f"<text x='430' y='20' text-anchor='middle'>Covey's cost as a share of that of {etcd}. Orange: Covey loses.</text>"
    head = f"<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 860 {y + 16}' font-family='sans-serif' font-size='13'>"
    return "\n".join([head, f"<rect width='860' height='{y + 16}' fill='white'/>", title, *grid, *elements, "</svg>\n"])


def bench_managed_cluster(env, directory):
    results, kind = [], "etcd36" if "etcd36" in env.commands else "etcd35"
    for one in ("covey", kind):
        results.append(Measured(env, f"{directory}/{one}", one).run())
        cleanup.run()
        shutil.rmtree(f"{directory}/{one}")
    etcd = "etcd " + subprocess.check_output([*env.commands[kind], "--version"], text=True).split()[2]
    model = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())[1]
    build = subprocess.check_output([env.covey, "version"], text=True).strip()
    text = f"Machine: {os.cpu_count()} x {model}, {time.strftime('%Y-%m-%d')}. Build: {build}.\n\n{table(*results, etcd)}\n"
    print(text)
    pattern = r"(?<=<!-- managed:begin -->\n).*(?=<!-- managed:end -->)"
    document, count = re.subn(pattern, lambda _: text, DOCUMENT.read_text(), flags=re.DOTALL)
    assert count == 1, f"{DOCUMENT} has no place for the table"
    DOCUMENT.write_text(document)
    DOCUMENT.with_name("images").joinpath("managed.svg").write_text(plot(*results, etcd))
