"""Runs the commands of the README and of the local tutorial, and checks every `covey` command line in the guides against `--help`."""

import functools
import os
import re
import subprocess
from pathlib import Path

import pytest

from harness.local import Laptop

ROOT = Path(__file__).resolve().parents[2]
GUIDES = ["README.md", "docs/README.md"] + sorted(
    str(path.relative_to(ROOT)) for part in ("tutorials", "how-to", "concepts") for path in (ROOT / "docs" / part).glob("*.md"))
FENCED = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.M | re.S)
# Only limits how long a broken run takes.
TIMEOUT_SECONDS = 300


@pytest.fixture(scope="module")
def binary(pytestconfig):
    return os.path.abspath(pytestconfig.getoption("--covey", None) or os.environ.get("TEST_PROGRAM", ROOT / ".build/release/covey"))


# Running the commands


@pytest.fixture
def run_script(binary, directory):
    """Does what `make up` does after the build, in a stand-in for a checkout. Returns a function that runs a script there."""
    laptop = Laptop(binary, directory)
    laptop.up()
    return lambda script: laptop.run("bash", "-euxo", "pipefail", "-c", script).stdout


def local_session(text):
    """The shell blocks of a text as one script, without the `make` commands."""
    lines = [line for language, block in FENCED.findall(text) if language == "sh" for line in block.splitlines()]
    return "\n".join(line for line in lines if not line.startswith("make "))


def test_readme_session(run_script):
    section = (ROOT / "README.md").read_text().split("\n## Quick start\n")[1].split("\n## ")[0]
    output = run_script(local_session(section))
    assert "\ngreeting\nhello\n" in output
    assert "local  HEALTHY" in output


def test_local_tutorial(run_script):
    output = run_script(local_session((ROOT / "docs/tutorials/local-cluster.md").read_text()))
    assert output.count("\ngreeting\nhello\n") == 2 and output.count("local  HEALTHY") == 2
    assert "all keys" in output and "FAIL 0" in output and re.search(r"^m4 +(voter|leader) +ok", output, re.M)


# Checking command lines


def command_lines(text):
    """Yields the arguments of every `covey` command in the shell blocks and the inline code of a document."""
    blocks = [block.replace("\\\n", " ") for language, block in FENCED.findall(text) if language in ("sh", "yaml")]
    snippets = [line for block in blocks for line in block.splitlines()]
    snippets += [code.replace("\n", " ") for code in re.findall(r"`([^`]+)`", FENCED.sub("", text))]
    for snippet in snippets:
        snippet = re.sub(r"(^|\s)#.*", "", snippet)
        for match in re.finditer(r"(?:^\s*(?:- )?|\$\(|[;|&] |-- |[A-Z_]+=\S+ )covey ([^|;&>)]+)", snippet):
            yield match[1].split("$(")[0].split()


@functools.cache
def help_text(binary, *path):
    """The help of a command, or None if the binary rejects it."""
    done = subprocess.run([binary, *path, "--help"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT_SECONDS)
    return done.stdout if done.returncode == 0 else None


def problems(binary, arguments):
    path, usage = [], help_text(binary)
    for word in arguments:
        has_subcommands = not path or re.search(r"^(COMMANDS|Commands|Available Commands):", usage, re.M)
        if not has_subcommands or not re.fullmatch(r"[a-z][-a-z]*", word):
            break
        parent, usage = usage, help_text(binary, *path, word)
        path.append(word)
        # Some commands print their own help for an unknown subcommand, and `ctl` and `util` accept abbreviations.
        if usage in (None, parent) or len(path) > 1 and not re.search(rf"^\s+{word}\s", parent, re.M):
            return ["no command: covey " + " ".join(path)]
    known = {flag for pair in re.findall(r"^\s*(?:(-\w), )?(--[-\w]+)", usage, re.M) for flag in pair} | {"--help"}
    flags = [word.split("=")[0] for word in arguments if re.match(r"--?[a-z]", word)]
    return [f"no flag {flag}: covey {' '.join(path)}" for flag in flags if flag not in known]


@pytest.mark.parametrize("document", GUIDES)
def test_commands_and_flags_exist(binary, document):
    lines = command_lines((ROOT / document).read_text())
    assert [problem for arguments in lines for problem in problems(binary, arguments)] == []


def test_the_commands_of_the_templates_exist(binary):
    role = (ROOT / "Templates/ansible/roles/covey/tasks/main.yml").read_text()
    calls = [re.findall(r"[-a-z]+", words) for words in re.findall(r"""\[(?:"{{ )?covey_binary(?: }}")?((?:, '?[-a-z]+'?)+)""", role)]
    alerts = re.findall(r"\bcovey ((?:[-a-z]+ ?)+)", " ".join(re.findall(r"remedy: (.*)", (ROOT / "Templates/covey-alerts.yaml").read_text())))
    assert len(calls) == 3 and alerts
    assert [problem for arguments in calls + [line.split() for line in alerts] for problem in problems(binary, arguments)] == []


def test_the_tarball_has_every_document_that_it_links_to(binary, directory):
    tarball = subprocess.run([ROOT / "Units/package/tarball", binary, directory], check=True, stdout=subprocess.PIPE, text=True).stdout
    subprocess.run(["tar", "--extract", "--file", tarball.strip(), "--directory", directory], check=True)
    (top,) = (path for path in Path(directory).glob("covey-v*") if path.is_dir())
    assert (top / "README.md").read_text() == (ROOT / "README.md").read_text()
    assert all((top / guide).exists() for guide in GUIDES)
    for page in top.rglob("*.md"):
        for target in re.findall(r"(?:\]\(|src=\"|href=\")(?![a-z]+:)([^)#\"\s]+)", FENCED.sub("", page.read_text())):
            assert (page.parent / target).exists(), f"{page.relative_to(top)} links to {target}"


def test_help_lists_every_command_with_examples_that_exist(binary):
    pages = subprocess.run([binary, "man"], stdout=subprocess.PIPE, text=True, check=True).stdout.split()
    commands = {page[len("covey-"):-2] for page in pages if page.startswith("covey-")}
    overview = help_text(binary)
    assert commands <= set(re.findall(r"^  ([a-z][-a-z]*)  ", overview, re.M))
    assert max(map(len, overview.splitlines())) <= 80
    for command in sorted(set(re.findall(r"^  ([a-z][-a-z]*)  ", overview, re.M)) - {"help"}):
        listed = help_text(binary, command).partition("\nCommands:\n")[2].partition("\n\n")[0]
        for path in [[command]] + [[command, name] for name in re.findall(r"^  (\S+)", listed, re.M)]:
            text = help_text(binary, *path)
            examples = re.findall(r"^\s+covey (%s.*)" % " ".join(path), text.partition("Examples:")[2], re.M)
            assert examples, "covey %s has no example" % " ".join(path)
            assert [problem for example in examples for problem in problems(binary, re.split(r" [>|] ", example)[0].split())] == []
            # These have etcd's layouts.
            if command not in ("ctl", "util", "server"):
                assert max(map(len, text.splitlines())) <= 80, text


@pytest.mark.parametrize("line", [
    "covey aply", "covey member replce kv1 kv4", "covey apply --dryrun", "covey apply -z", "covey ctl user ad alice",
    "covey util snapshot restor x.db", "covey server --datadir x", 'eval "$(covey envy)"', "covey status; covey doctr"])
def test_a_wrong_command_line_is_found(binary, line):
    for text in (f"Run `{line}`.", f"```sh\n{line}   # comment\n```\n"):
        assert any(problems(binary, arguments) for arguments in command_lines(text))
