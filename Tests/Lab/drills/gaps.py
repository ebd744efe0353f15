"""Attributes each period without an acknowledged write to a step of the operation, using the command's output and the journal of a
remaining member."""

import re
import time
from typing import NamedTuple

from .fleet import MEMBERS_CHANGED

LEADER_ELECTED = "1b9b7e95d5cb4d358682de4e2d27bea8"
CHECKS = "safety checks"


class Gap(NamedTuple):
    seconds: float
    step: str
    # The errors that the writer received during the gap. Empty if it only waited.
    refusals: list

    def __str__(self):
        return f"{self.seconds:.2f} {self.step}" + (f" ({'; '.join(self.refusals)})" if self.refusals else "")


def phase_starts(fleet, command, remaining, since):
    """Returns the start time of each phase of a replacement. `since` is the wall-clock time at which the command started."""
    found = [(command.started_at, CHECKS)]
    for received_at, line in zip(command.received_at, command.lines):
        done = re.search(r"\[ok \] \d+/\d+ (prepare|add|remove) ", line)
        if re.search(r"\bop \S+ · epoch", line):
            found.append((received_at, "prepare"))
        elif done:
            found.append((received_at, {"prepare": "add", "add": "remove", "remove": "afterwards"}[done[1]]))
    offset = time.time() - time.monotonic()
    for entry in fleet.journal_entries(remaining, since, MEMBERS_CHANGED, LEADER_ELECTED):
        change = re.match(r"(added learner|promoted|removed)", entry.get("COVEY_CHANGE", ""))
        name = change[1] if change else "leader change" if entry.get("COVEY_LEADER") else entry.get("COVEY_CHANGE", "?")
        found.append((int(entry["__REALTIME_TIMESTAMP"]) / 1e6 - offset, f"after: {name}"))
    return sorted(found)


def attribute_gaps(writer, since, until_time, phases):
    """Returns each gap with the step in which it began and the writer's errors during it."""
    found = []
    for started_at, ended in writer.gaps(since, until_time):
        step = next((name for moment, name in reversed(phases) if moment <= started_at), CHECKS)
        refusals = [f"{host} after {failed - started:.2f}: {why}" for started, failed, host, why in list(writer.refused)
                    if started < ended and failed > started_at]
        found.append(Gap(ended - started_at, step, refusals))
    return found


class GapReport:
    """Totals per step over several operations: the duration, and the time without an acknowledged write."""

    def __init__(self, writer):
        self.writer, self.gaps, self.spans = writer, [], {}

    def add(self, since, phases):
        now = time.monotonic()
        self.gaps += attribute_gaps(self.writer, since, now, phases)
        for (started_at, name), (ended, _) in zip(phases, [*phases[1:], (now, "")]):
            self.spans[name] = self.spans.get(name, 0) + ended - started_at

    def __str__(self):
        durations = [gap.seconds for gap in self.gaps]
        lines = []
        for step, span in self.spans.items():
            in_step = [gap.seconds for gap in self.gaps if gap.step == step]
            if in_step:
                lines.append(f"{step} {sum(in_step):.2f} of {span:.1f} s (at most {max(in_step):.2f})")
        refused = [str(gap) for gap in self.gaps if gap.refusals]
        return (
            f"longest write gap {max(durations, default=0):.2f} s, {sum(durations):.2f} s in all"
            + "".join(f"; {line}" for line in lines) + (f"; refused: {', '.join(refused)}" if refused else ""))


def baseline(writer, writes=500):
    """Measures the gaps while no operation runs, as a baseline for this machine."""
    started_at = time.monotonic()
    writer.wait_for_more(writes, seconds=120)
    now = time.monotonic()
    return f"baseline {sum(ended - began for began, ended in writer.gaps(started_at, now)):.2f} of {now - started_at:.1f} s"


def longest_gap_summary(testbed, since):
    now = time.monotonic()
    testbed.writer.wait_for_more()
    return f"longest write gap {testbed.writer.longest_gap(since, now):.2f} s"
