"""The state that the drills of a suite share."""

import subprocess

from systemdlab.processes import LabError

from . import invariants, load
from .cluster import UNIT
from .fleet import AGENT


class Testbed:
    """A lab, the cluster on its hosts, and the load on that cluster."""

    def __init__(self, suite, lab, cluster):
        self.suite, self.lab, self.cluster = suite, lab, cluster
        self.writer = self.watcher = None
        # The last key verified so far, and the cluster IDs seen.
        self.verified, self.cluster_ids = load.PREFIX, set()
        # The bootstrap tokens of earlier clusters on these hosts.
        self.tokens = set()
        # A failed drill leaves the cluster in an unknown state, so the next drill gets a new testbed.
        self.has_failed = False

    def start_load(self):
        self.writer, self.watcher = load.Writer(self.cluster), load.Watcher(self.cluster)
        self.verified = load.PREFIX
        self.watcher.start()
        self.writer.start()
        self.writer.wait_for_more()

    def abort_load(self):
        """Stops the load, if it is still running, without checking it."""
        if self.writer is not None:
            self.writer.stopping.set()
            self.watcher.stopping.set()
            self.watcher.stop()
            self.writer.join(10)
            self.watcher.join(10)

    def finish_load(self):
        """Stops the load, and checks every write and watch event since its start. Returns a summary."""
        self.writer.finish()
        self.cluster.wait_healthy()
        self.watcher.finish(self.writer.acknowledged)
        revision = load.compare(self.cluster, self.writer)
        invariants.expect_systemctl_status(self.cluster)
        explained = sum(invariants.expect_journal_documented(host)[0] for host in self.cluster.with_agents())
        writer, watcher, self.writer, self.watcher = self.writer, self.watcher, None, None
        return (
            f"{len(writer.acknowledged)} of {writer.attempted} writes acknowledged, none lost; every event once and in order over "
            f"{watcher.start_count} watches; hashes equal at revision {revision}"
            + (f"; {explained} journal entries checked" if explained else ""))

    def journal_tails(self):
        """Yields a title and the last journal entries for each member and agent, separately, so that a noisy unit hides no other."""
        for host in self.cluster.all_hosts:
            for unit in (UNIT, AGENT):
                args = ["journalctl", "--no-pager", "-n", "40", "-o", "short-precise", f"--unit={unit}"]
                try:
                    text = host.run(args, check=False).stdout
                except (LabError, subprocess.TimeoutExpired) as error:
                    text = str(error)
                yield f"end of the journal of {unit} on {host.name}", text
