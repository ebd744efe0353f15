"""Runs the commands of the installation guide, the README and the three-host tutorial on bare hosts, as they appear in the Markdown files.
The commands for a local cluster are covered by Tests/Integration/test_documentation.py."""

import re
import time

from drills.cluster import UNIT
from drills.fleet import AGENT
from drills.shell import LAB_SETTINGS, blocks, inline_code, leftovers, sections
from drills.suites import README, TUTORIAL, runs_on
from drills.transcripts import write_recording
from systemdlab.processes import until

UID = re.compile(r"(?<=uid: )[^,}\s]+")


def expect_kv2_replaced(fleet):
    h1, h2, h3, h4 = fleet.all_hosts
    fleet.hosts = [h1, h3, h4]
    fleet.wait_healthy()
    assert fleet.find_member(h2, fleet.hosts) is None
    assert fleet.find_member(h4, fleet.hosts) == {"learner": False}
    assert h2.property(UNIT, "ActiveState") == "inactive"


@runs_on(README)
def test_the_main_uses_in_the_readme(testbed, shell, options):
    """Also makes the README's recording."""
    fleet, readme = testbed.cluster, sections(shell.read("README.md"))
    shell.history.clear()
    started_at = time.monotonic()
    shell.run_blocks(readme["Bootstrap three hosts"])
    print(f"from bare hosts to a cluster in {time.monotonic() - started_at:.1f} s")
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
        excerpt = f"{command} | grep Status:"
        shell.history.append(("kv1#", excerpt, fleet.hosts[0].text("sh", "-c", excerpt)))
    assert " HEALTHY " in shell.run(inline_code(health, "covey status"))
    write_recording(fleet, shell.history, f"{options.transcripts}/readme.svg")

    # On a member's host and in any directory, commands need no arguments.
    assert " HEALTHY " in shell.run("(cd / && covey status)")
    for command, expected in (("status", " HEALTHY "), ("doctor", "FAIL 0"), ("ctl endpoint health", "is healthy")):
        until(lambda: expected in fleet.hosts[0].text("sh", "-c", f"covey {command} 2>&1; true"), 40, f"covey {command} fails on a host")


@runs_on(TUTORIAL)
def test_the_three_host_tutorial(testbed, shell):
    fleet, tutorial = testbed.cluster, sections(shell.read("docs/tutorials/three-hosts.md"))
    # Unpacking fails if the tutorial gets a section that this drill does not run.
    write_inventory, create, use, replace, next_steps = tutorial.values()

    shell.run_blocks(write_inventory)
    without_comments = re.sub(r"(?m)^#.*\n", "", fleet.inventory.read_text())
    # Each run of `covey init` prints a new UID.
    [documented] = blocks(write_inventory, "yaml")
    assert UID.sub("", without_comments.replace(LAB_SETTINGS, "")) == UID.sub("", documented)

    shell.run_blocks(create)
    assert (fleet.directory / inline_code(create, ".covey/")).is_dir()
    assert [host.property(AGENT, "ActiveState") for host in fleet.hosts] == ["active"] * 3
    assert "Nothing to do" in shell.run(inline_code(create, "covey apply"))

    first_line = shell.run_blocks(use).splitlines()[0]
    assert inline_code(use, "HEALTHY") in first_line and inline_code(use, "can lose") in first_line
    fleet.hosts[0].run(["sh", "-c", inline_code(use, "systemctl")])

    [spare] = blocks(replace, "yaml")
    shell.add_host(spare)
    shell.run_blocks(replace)
    expect_kv2_replaced(fleet)
    assert fleet.client(fleet.host("h4"), timeout=10).all_keys(b"greeting")[b"greeting"][0] == b"hello"
    assert re.findall(r"(kv\d): .*role: spare", fleet.inventory.read_text()) == ["kv4"]
    assert "Nothing to do" in shell.run("covey apply")

    shell.run(inline_code(next_steps, "covey decommission"))
    assert [host.property(UNIT, "ActiveState") for host in fleet.hosts] == ["inactive"] * 3
    assert [leftovers(host) for host in fleet.all_hosts] == [[]] * 4
    assert all(host.text("ls", "/var/lib/covey/quarantine") for host in fleet.all_hosts)
