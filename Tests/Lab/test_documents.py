"""Runs the commands of the README and of the three-host tutorial, as they appear in the Markdown files. The commands for a local cluster
are covered by Tests/Integration/test_documentation.py."""

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from drills.cluster import UNIT
from drills.fleet import AGENT
from drills.suites import README, TUTORIAL, runs_on
from harness import ROOT
from systemdlab.processes import until

pytestmark = pytest.mark.usefixtures("installed")

FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.M | re.S)
UID = re.compile(r"(?<=uid: )[^,}\s]+")
# The documents' kv1 to kv4 are 10.0.0.11 to 10.0.0.14. In the lab they are h1 to h4, with the same last number.
DOCUMENTED_NETWORK = "10.0.0."
# The only settings that the documents do not have: the lab's disk is slower than a server's, and no drill here tests the quiet time.
LAB_SETTINGS = "  storage: {maxFsyncP99: 1s}\n  policy: {quietTime: 2s}\n"


class OperatorShell:
    """A shell on the operator's machine. `ssh` is a stand-in that enters the host's namespaces, because the hosts have no sshd."""

    def __init__(self, fleet):
        self.fleet, self.bin = fleet, fleet.directory / "bin"
        self.bin.mkdir()
        (self.bin / "covey").symlink_to(fleet.binary)
        cases = "".join(
            f'root@{host.address}) shift; exec {shlex.join(host.wrap_command(["sh", "-c"]))} "$*" ;;\n' for host in fleet.all_hosts)
        # The options end with `--`.
        (self.bin / "ssh").write_text(f'#!/bin/sh\nwhile [ "$1" = -o ]; do shift 2; done\nshift\ncase $1 in\n{cases}esac\nexit 255\n')
        (self.bin / "ssh").chmod(0o755)
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "COVEY"))}
        self.environment.update(PATH=f"{self.bin}:{os.environ['PATH']}", ETCDCTL_DIAL_TIMEOUT="60s", ETCDCTL_COMMAND_TIMEOUT="60s")
        # Carries exported variables from one command to the next.
        (fleet.directory / "exports").touch()
        fleet.inventory.unlink()

    def read(self, path):
        """Returns a document with the lab's addresses."""
        return Path(ROOT, path).read_text().replace(DOCUMENTED_NETWORK, self.fleet.lab.network + ".")

    def run(self, command):
        """Runs a command that must succeed, and returns its output. It inherits this thread's network namespace, which is the lab's."""
        if command.startswith("covey status"):
            # A person reads the previous output first. Until then, a busy agent may be reported as unreachable.
            self.fleet.wait_status_healthy()
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", f". ./exports\n{command}\nexport -p > exports"], cwd=self.fleet.directory,
            env=self.environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300)
        if done.returncode == 3 and "--yes" in done.stdout and "--yes" not in command.split("#")[0]:
            # A person would confirm the plan on the terminal.
            return done.stdout + self.run(command.split("#")[0] + " --yes")
        assert done.returncode == 0, f"$ {command}\n{done.stdout}"
        if command.startswith("covey enroll"):
            # The command returns while the agents are still starting.
            for host in self.fleet.all_hosts:
                until(lambda: host.property(AGENT, "ActiveState") != "activating", 30, f"the agent of {host.name} does not start")
        return done.stdout

    def run_blocks(self, text):
        """Runs each line of the shell blocks of a text. Returns the output of all of them."""
        output, commands = "", "".join(blocks(text, "sh")).replace("\\\n", " ").splitlines()
        assert commands, f"there is no shell block in:\n{text}"
        for command in commands:
            output += self.run(command)
            if self.fleet.inventory.exists() and LAB_SETTINGS not in self.fleet.inventory.read_text():
                self.edit_inventory("spec:\n", "spec:\n" + LAB_SETTINGS)
        return output

    def edit_inventory(self, old, new):
        text = self.fleet.inventory.read_text()
        assert text.count(old) == 1
        self.fleet.inventory.write_text(text.replace(old, new))

    def add_host(self, entry):
        self.edit_inventory("  hosts:\n", f"  hosts:\n    {entry.strip()}\n")


@pytest.fixture
def shell(testbed):
    return OperatorShell(testbed.cluster)


def blocks(text, language):
    return [block for kind, block in FENCED.findall(text) if kind == language]


def sections(text):
    """Returns the second-level sections of a document by title, in order."""
    return dict(section.split("\n", 1) for section in text.split("\n## ")[1:])


def inline_code(text, prefix):
    """Returns the only inline code span that starts with `prefix`."""
    [code] = [code for code in re.findall(r"`([^`]+)`", FENCED.sub("", text)) if code.startswith(prefix)]
    return code


def expect_kv2_replaced(fleet):
    h1, h2, h3, h4 = fleet.all_hosts
    fleet.hosts = [h1, h3, h4]
    fleet.wait_healthy()
    assert fleet.find_member(h2, fleet.hosts) is None
    assert fleet.find_member(h4, fleet.hosts) == {"learner": False}
    assert h2.property(UNIT, "ActiveState") == "inactive"


@runs_on(README, brief=README)
def test_the_main_uses_in_the_readme(testbed, shell):
    fleet, readme = testbed.cluster, sections(shell.read("README.md"))
    shell.run_blocks(readme["Bootstrap three hosts"])
    fleet.wait_healthy()

    shell.add_host(inline_code(readme["Replace a member"], "kv4:"))
    shell.run_blocks(readme["Replace a member"])
    expect_kv2_replaced(fleet)

    health = readme["Check health with systemctl"]
    [session] = blocks(health, "console")
    examples = re.findall(r"^\$ (.*)\n +(.*)\n", session, re.M)
    assert 2 * len(examples) == len(session.splitlines())
    for command, line in examples:
        # The role and the measurements vary, and status texts are updated periodically.
        pattern = re.sub(r"(lag|db|certificate)\\ \d+", r"\1 \\d+", re.escape(line))
        pattern = pattern.replace("leader", r"(leader|follower, leader kv\d)")
        until(
            lambda: re.search(pattern, fleet.hosts[0].text("sh", "-c", command)), 40, f"`{command}` does not print: {line}", pause=0.5)
    assert " HEALTHY " in shell.run(inline_code(health, "covey status"))


@runs_on(TUTORIAL)
def test_the_three_host_tutorial(testbed, shell):
    fleet, tutorial = testbed.cluster, sections(shell.read("docs/tutorials/three-hosts.md"))
    # Unpacking fails if the tutorial gets a section that this drill does not run.
    write_inventory, enroll, create, use, replace, next_steps = tutorial.values()

    shell.run_blocks(write_inventory)
    without_comments = re.sub(r"(?m)^#.*\n", "", fleet.inventory.read_text())
    # Each run of `covey init` prints a new UID.
    [documented] = blocks(write_inventory, "yaml")
    assert UID.sub("", without_comments.replace(LAB_SETTINGS, "")) == UID.sub("", documented)

    shell.run_blocks(enroll)
    assert (fleet.directory / inline_code(enroll, ".covey/")).is_dir()
    assert [host.property(AGENT, "ActiveState") for host in fleet.hosts] == ["active"] * 3

    shell.run_blocks(create)
    assert "Nothing to do" in shell.run(inline_code(create, "covey apply"))

    first_line = shell.run_blocks(use).splitlines()[0]
    assert inline_code(use, "HEALTHY") in first_line and inline_code(use, "can lose") in first_line
    fleet.hosts[0].run(["sh", "-c", inline_code(use, "systemctl")])

    [spare] = blocks(replace, "yaml")
    shell.add_host(spare)
    shell.run_blocks(replace)
    expect_kv2_replaced(fleet)
    assert fleet.client(fleet.host("h4"), timeout=10).all_keys(b"greeting")[b"greeting"][0] == b"hello"
    assert re.findall(r"(kv\d): .*role: spare", fleet.inventory.read_text()) == ["kv2"]
    assert "Nothing to do" in shell.run("covey apply")

    shell.run(inline_code(next_steps, "covey decommission"))
    assert [host.property(UNIT, "ActiveState") for host in fleet.hosts] == ["inactive"] * 3
