"""Judges a deployment by what its applications experience."""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness.checks import Failure, expect

from .applications import NotRunning, NotWorking
from .hosts import concurrently

# For how long an application is retried. It only limits how long a broken run takes.
TIMEOUT_SECONDS = 180
# This many failed probes in a row are an outage. Fewer allow for an election, and for a client to give up on a dead member.
OUTAGE_PROBES, PROBE_INTERVAL_SECONDS = 15, 2
REVISION_BUMP = 1_000_000_000


def retry(function):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return function()
        except NotWorking:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.3)


def longest_failure(application, is_finished):
    """Probes until `is_finished()`, and returns the errors of the longest series of failed probes."""
    longest, current = [], []
    while not is_finished():
        try:
            application.probe()
            current = []
        except NotRunning:
            continue
        except NotWorking as error:
            current = [*current, str(error)]
            longest = max(longest, current, key=len)
    return longest


def missing_writes(acknowledged, stored, stated_losses):
    return {
        name: revision for name, revision in acknowledged.items()
        if stored.get(name) != revision and not any(revision in loss for loss in stated_losses)}


def watch_errors(log):
    """From its first revision to its last event, each watch must have seen every acknowledged write, once and in order."""
    watches = []
    for entry in log:
        if entry["kind"] == "watch":
            watches.append([entry["revision"] - 1])
        elif entry["kind"] == "event":
            watches[-1].append(entry["revision"])

    written = {entry["revision"] for entry in log if entry["kind"] == "write"}
    errors = [f"{later} came after {earlier}" for seen in watches for earlier, later in zip(seen, seen[1:]) if later <= earlier]
    return errors + [f"{revision} was skipped" for seen in watches for revision in written - set(seen) if seen[0] < revision < seen[-1]]


class Oracle:
    def __init__(self, deployment):
        self.deployment = deployment
        self.stated_losses = []

    def accept_loss_after(self, revision):
        """A confirmed plan has given up the rest of this revision's timeline."""
        self.stated_losses.append(range(revision + 1, revision + REVISION_BUMP))

    def expect_working(self):
        def problem(application):
            try:
                application.exercise(retry)
            except NotWorking as error:
                return f"{application.unit}: {error}"
            return None

        if problems := list(filter(None, concurrently(problem, self.deployment.applications))):
            raise Failure(f"applications do not work, and Covey says {self.deployment.status()['level']}: {problems}")

    def expect_working_after_restart(self):
        concurrently(lambda application: application.restart(), self.deployment.applications)
        self.expect_working()

    def expect_outage_reported(self):
        expect(self.deployment.status()["level"] != "HEALTHY", "Covey says HEALTHY during an outage")

    def leadership(self):
        """Changes when an application loses its lock or its primary."""
        return {"lock": self.deployment.recorder.lock_revisions(), "timeline": retry(self.deployment.patroni.timeline)}

    @contextlib.contextmanager
    def expecting_no_outage(self):
        """Watches the applications meanwhile, because `check` sees only that they have recovered."""
        leadership, finished = self.leadership(), threading.Event()
        with ThreadPoolExecutor() as pool:
            failures = {
                application.unit: pool.submit(longest_failure, application, lambda: finished.wait(PROBE_INTERVAL_SECONDS))
                for application in self.deployment.applications}
            try:
                yield
            finally:
                finished.set()

        for unit, future in failures.items():
            errors = future.result()
            print(f"{unit} has failed at most {len(errors)} probes in a row")
            expect(len(errors) < OUTAGE_PROBES, f"{unit} had an outage", errors)
        expect(self.leadership() == leadership, "the lock or the primary was lost", leadership)

    def check(self):
        deployment = self.deployment
        self.expect_working()
        self.expect_working_after_restart()

        for application in deployment.applications:
            # The acknowledgements are read first, because writes continue.
            missing = missing_writes(application.acknowledged(), retry(application.stored), self.stated_losses)
            expect(not missing, f"{application.unit} has lost {len(missing)} acknowledged writes", list(missing.items())[:10])
        errors = watch_errors(deployment.recorder.log("watch", "event", "write"))
        expect(not errors, "a watch is wrong", errors[:10])
        retry(lambda: deployment.recorder.try_each(map(deployment.hosts.get, deployment.voters())))
        if deployment.megabytes:
            retry(lambda: deployment.recorder.bulk("verify", deployment.megabytes))

        deployment.wait_until_healthy()
