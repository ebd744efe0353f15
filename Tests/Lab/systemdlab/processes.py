"""Processes of this machine, identified by pid and start time, so that a reused pid is never mistaken for the old process."""

import os
import signal
import subprocess
import time
from pathlib import Path


class LabError(Exception):
    """An error whose message is meant for the user."""


def start_time(pid):
    """Returns field 22 of /proc/PID/stat, or None for a process that has exited or is a zombie."""
    try:
        after_name = Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1].split()
    except (OSError, IndexError):
        return None
    return None if after_name[0] == "Z" else int(after_name[19])


def children(pid):
    try:
        return [int(word) for word in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    except OSError:
        return []


def name_of(pid):
    try:
        return Path(f"/proc/{pid}/comm").read_text().strip()
    except OSError:
        return ""


def find_descendant(pid, name="covey"):
    """Finds the command below its nsenter wrapper. Killing only the wrapper would leave the command running."""
    for child in children(pid):
        found = child if name_of(child) == name else find_descendant(child, name)
        if found:
            return found
    return None


class PidFile:
    """Records a process in a file, so that later commands can find it."""

    def __init__(self, path):
        self.path = Path(path)

    def record(self, pid):
        self.path.write_text(f"{pid} {start_time(pid)}\n")

    def find(self):
        try:
            pid, started = (int(word) for word in self.path.read_text().split())
        except (OSError, ValueError):
            return None
        return pid if start_time(pid) == started else None

    def end(self, number=signal.SIGKILL, seconds=10):
        pid = self.find()
        if pid is not None:
            os.kill(pid, number)
            until(lambda: start_time(pid) is None, seconds, f"process {pid} does not exit")
        self.path.unlink(missing_ok=True)


# Multiplies all timeouts, to allow for a busy machine. It costs time only when something fails.
TIMEOUT_FACTOR = 4


def until(condition, seconds, message, pause=0.02):
    """Polls `condition` and returns its first true value. Raises `message` on timeout."""
    seconds *= TIMEOUT_FACTOR
    end = time.monotonic() + seconds
    while True:
        value = condition()
        if value:
            return value
        if time.monotonic() > end:
            raise LabError(f"{message} (waited {seconds:g} s)")
        time.sleep(pause)


def run(args, **options):
    """Runs a command that must succeed, and returns its standard output."""
    done = subprocess.run([str(word) for word in args], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **options)
    if done.returncode != 0:
        raise LabError(f"{' '.join(map(str, args))}: exit {done.returncode}: {(done.stderr or done.stdout).strip()[-2000:]}")
    return done.stdout
