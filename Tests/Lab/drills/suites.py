"""Groups drills into suites. The drills of a suite share hosts and run in source order. A module uses its suite's decorator:

    drill = suites.FLEET.drill

    @drill()
    def a_member_is_replaced(stage): ...

A drill receives the stage (cluster, writer, watcher) and returns a summary to print. It fails by raising an exception.
"""

from typing import Callable, NamedTuple

from systemdlab.processes import LabError


class Drill(NamedTuple):
    name: str
    function: Callable
    # Runs while the writer and the watcher are active.
    loaded: bool
    # Part of the default set. Other drills run only when selected by name or with --all.
    always: bool
    # Part of the small set that --brief runs.
    brief: bool


class Suite:
    def __init__(self, name, hosts, always=True, brief=False, **lab):
        """`lab`: additional keyword arguments for `Lab`."""
        self.name, self.hosts, self.always, self.brief, self.lab = name, hosts, always, brief, lab
        self.drills = []

    def drill(self, loaded=True, always=True, brief=None):
        """`brief` defaults to the suite's setting for drills under load, and to true for the others."""
        def add(function):
            is_brief = (self.brief or not loaded) if brief is None else brief
            self.drills.append(Drill(function.__name__.replace("_", " "), function, loaded, always, is_brief))
            return function

        return add

    def chosen(self, args, size):
        """Returns the drills whose names contain one of `args`, preceded by the set-up: the leading drills that run without load."""
        first = next((number for number, drill in enumerate(self.drills) if drill.loaded), 0)
        setup, rest = self.drills[:first], self.drills[first:]
        if args:
            rest = [one for one in rest if any(word in f"{self.name}: {one.name}" for word in args)]
        elif size != "all":
            is_wanted = lambda one: one.brief if size == "brief" else one.always
            rest = [one for one in rest if is_wanted(one) and self.always]
            setup = [one for one in setup if is_wanted(one)]
        return setup + rest if rest else []


class MissingPrerequisite(Exception):
    """The machine lacks a prerequisite of a drill. The message names it and how to install it."""


def expect(condition, message):
    if not condition:
        raise LabError(message)


# Members that are set up manually with systemctl.
HOSTS = Suite("hosts", 3, brief=True)
# Members that agents manage.
FLEET = Suite("fleet", 5)
# Agent-managed members that run upstream etcd.
UPSTREAM = {
    "3.4": Suite("etcd-3.4", 4),
    "3.5": Suite("etcd-3.5", 4, always=False),
}
# An existing etcd cluster that agents adopt.
ADOPTED = Suite("adopted", 4, always=False)
# Everything but a backup is lost. Each drill creates its own cluster. The hosts need ssh for the SFTP target.
TOTAL_LOSS = Suite("total-loss", 3, always=False, data_megabytes=1024, packages=("openssh-client",))
