"""A steady writer and a watcher that run beside every drill. At the end they prove that no acknowledged write is lost, and that
no event is lost, repeated or out of order.
"""

import base64
import contextlib
import json
import os
import signal
import subprocess
import threading
import time

from systemdlab.processes import LabError, find_descendant, until

PREFIX = b"w/"


class Writer(threading.Thread):
    """Writes one new key at a time, and switches to the next member after an error."""

    def __init__(self, cluster, pause=0.005):
        super().__init__(daemon=True)
        self.cluster, self.pause = cluster, pause
        self.acknowledged = {}  # key -> revision
        self.attempted = 0
        self.acknowledged_at = []
        self.refused = []  # (start time, failure time, host, error)
        self.stopping = threading.Event()
        # Set to reconnect with the current certificates.
        self.reconnect = threading.Event()
        # No write is in flight while another thread holds this.
        self.suspended = threading.Lock()
        self.failure = None

    def run(self):
        try:
            self.cluster.lab.join_network()
            self._write()
        except BaseException as error:  # noqa: BLE001 - raised again by `finish`
            self.failure = error

    def _write(self):
        # The membership changes, so include every host that may get a member.
        hosts = self.cluster.all_hosts
        clients = [self.cluster.client(host, timeout=1.0) for host in hosts]
        current = 0
        while not self.stopping.wait(self.pause):
            if self.reconnect.is_set():
                self.reconnect.clear()
                for client in clients:
                    client.close()
            key = b"w/%08d" % self.attempted
            self.attempted += 1
            started = time.monotonic()
            try:
                with self.suspended:
                    revision = clients[current].put(key, key[::-1])
            except (OSError, ValueError) as error:
                self.refused.append((started, time.monotonic(), clients[current].name, f"{type(error).__name__} {error}"[:120]))
                current = (current + 1) % len(clients)
                continue  # the outcome is unknown; only acknowledged writes count
            self.acknowledged[key] = revision
            self.acknowledged_at.append(time.monotonic())

    def finish(self):
        self.stopping.set()
        self.join(30)
        if self.failure:
            raise self.failure

    def gaps(self, since, until_time, longer_than=0.1):
        """Returns the (start, end) of each period longer than `longer_than` without an acknowledged write."""
        times = [since] + [at for at in list(self.acknowledged_at) if since <= at <= until_time] + [until_time]
        return [(earlier, later) for earlier, later in zip(times, times[1:]) if later - earlier > longer_than]

    def median_interval(self, since):
        """Returns the median interval between acknowledged writes, as a baseline for gaps."""
        times = [at for at in list(self.acknowledged_at) if at >= since]
        between = sorted(later - earlier for earlier, later in zip(times, times[1:]))
        return between[len(between) // 2] if between else 0.0

    def longest_gap(self, since, until_time):
        """Returns the longest time without an acknowledged write in a period, in seconds."""
        times = [since] + [at for at in self.acknowledged_at if since <= at <= until_time] + [until_time]
        return max((later - earlier for earlier, later in zip(times, times[1:])), default=0.0)

    def wait_for_more(self, count=20, seconds=30):
        """Waits until `count` more writes are acknowledged."""
        wanted = len(self.acknowledged) + count
        until(lambda: self.failure or len(self.acknowledged) >= wanted, seconds, f"fewer than {count} more writes were acknowledged")


class Watcher(threading.Thread):
    """Runs `covey ctl watch`. Like etcdctl, it exits when its member has no leader; it is then restarted after the last event seen."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster = cluster
        self.last = cluster.client(cluster.hosts[0]).status()["revision"]
        self.seen = {}  # key -> revision
        self.violations = []
        self.start_count = 0
        self.output = ""
        self.stopping = threading.Event()
        self.process = None

    def run(self):
        while not self.stopping.wait(0.1 if self.start_count else 0):
            self.start_count += 1
            args = self.cluster.ctl_args("watch", "--prefix", PREFIX.decode(), f"--rev={self.last + 1}", "--write-out=json")
            self.process = subprocess.Popen(
                self.cluster.lab.wrap_command(args), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
            for line in self.process.stdout:
                for event in json.loads(line).get("Events") or []:
                    self._event(base64.b64decode(event["kv"]["key"]), int(event["kv"]["mod_revision"]))
            self.output = self.process.stderr.read().strip()
            self.process.wait()

    def stop(self):
        """Kills the current watch. Unless `stopping` is set, a new one starts with the current certificates."""
        process = until(lambda: self.process, 10, "no watch is running")
        command = until(lambda: process.poll() is not None or find_descendant(process.pid), 10, "the watch does not start")
        if command is not True:
            with contextlib.suppress(ProcessLookupError):
                os.kill(command, signal.SIGKILL)

    def _event(self, key, revision):
        if key in self.seen:
            self.violations.append(f"{key.decode()} twice, at {self.seen[key]} and {revision}")
        elif revision <= self.last:
            self.violations.append(f"{key.decode()} at {revision} after {self.last}")
        self.last = max(self.last, revision)
        self.seen[key] = revision

    def finish(self, acknowledged):
        try:
            until(lambda: acknowledged.keys() <= self.seen.keys(), 20, "waiting for the watcher")
        except LabError:
            pass  # reported in more detail below
        self.stopping.set()
        self.stop()
        self.join(10)
        missing = sorted(acknowledged.keys() - self.seen.keys())
        if missing:
            self.violations.append(
                f"{len(missing)} acknowledged writes without an event, first {missing[0].decode()}; last output: {self.output[-300:]}")
        wrong = [key.decode() for key, revision in acknowledged.items() if self.seen.get(key, revision) != revision]
        if wrong:
            self.violations.append(f"events whose revision differs from the acknowledged one: {wrong[:3]}")
        if self.violations:
            raise LabError("the watcher: " + "; ".join(self.violations[:5]))


def compare(cluster, writer, since=PREFIX):
    """Checks that every member has all acknowledged writes and that the hashes match. The writer may still be running."""
    acknowledged = {key: revision for key, revision in dict(writer.acknowledged).items() if key >= since}
    for host in cluster.hosts:
        stored = cluster.client(host, timeout=10).all_keys(PREFIX, since)
        lost = [key for key, revision in acknowledged.items() if stored.get(key) != (key[::-1], revision)]
        if lost:
            raise LabError(f"{host.name} lost {len(lost)} acknowledged writes, first {sorted(lost)[0].decode()}")
    revision = cluster.client(cluster.hosts[0]).status()["revision"]
    hashes = until(lambda: cluster.hashes(revision), 20, f"not all members report their hash at revision {revision}")
    if len(set(hashes.values())) != 1:
        raise LabError(f"members differ at revision {revision}: {hashes}")
    return revision
