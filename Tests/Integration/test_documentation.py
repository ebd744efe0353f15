"""Runs the commands of the README and of the local tutorial, and checks every `covey` command line in the guides against `--help`."""

import contextlib
import functools
import os
import re
import signal
import socket
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
GUIDES = ["README.md", "docs/README.md"] + sorted(
    str(path.relative_to(ROOT)) for part in ("tutorials", "how-to", "concepts") for path in (ROOT / "docs" / part).glob("*.md"))
INVENTORY = "Inventory/local.yaml"
PORT = re.compile(r"\b[123]23(?:79|80|81)\b")
FENCED = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.M | re.S)
# Only limits how long a broken run takes.
TIMEOUT_SECONDS = 300


@pytest.fixture(scope="module")
def binary(pytestconfig):
    return os.path.abspath(pytestconfig.getoption("--covey", None) or os.environ.get("TEST_PROGRAM", ROOT / ".build/release/covey"))


# Running the commands


@contextlib.contextmanager
def process_group(command, **options):
    """Starts a process, and at the end kills it together with everything it has left running."""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT, start_new_session=True, **options) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture
def with_free_ports():
    """A function that replaces the documented ports in a text by ports that are reserved for this test."""
    with contextlib.ExitStack() as stack:
        @functools.cache
        def reserve(_documented):
            # A bound socket that does not listen keeps the kernel from assigning its port, but lets the member bind it.
            reservation = stack.enter_context(socket.socket())
            reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reservation.bind(("127.0.0.1", 0))
            return str(reservation.getsockname()[1])

        yield lambda text: PORT.sub(lambda match: reserve(match[0]), text)


@pytest.fixture
def run_script(binary, with_free_ports, directory):
    """Does what `make up` does after the build, in a stand-in for a checkout. Yields a function that runs a script there."""
    checkout = Path(directory)
    (checkout / ".build/release").mkdir(parents=True)
    (checkout / ".build/release/covey").symlink_to(binary)
    (checkout / INVENTORY).parent.mkdir()
    # Other tests share the disk, and `covey status` fails when it is slow.
    (checkout / INVENTORY).write_text(with_free_ports((ROOT / INVENTORY).read_text()) + "  storage: {maxFsyncP99: 1s}\n")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "COVEY"))}
    # They also share the CPUs, and a system's OpenSSL configuration can select a much slower key exchange.
    environment.update(ETCDCTL_DIAL_TIMEOUT="60s", ETCDCTL_COMMAND_TIMEOUT="60s", OPENSSL_CONF="/dev/null")

    def run(script):
        # A file instead of a pipe: a background job of the script would keep a pipe open.
        log = checkout / "script.log"
        command = ["bash", "-euxo", "pipefail", "-c", with_free_ports(script)]
        with log.open("w") as file, process_group(command, cwd=checkout, env=environment, stdout=file) as shell:
            status = shell.wait(TIMEOUT_SECONDS)
        assert status == 0, log.read_text()
        return log.read_text()

    command = [binary, "up", INVENTORY, "--timeout", f"{TIMEOUT_SECONDS}s"]
    with process_group(command, cwd=checkout, env=environment, stdout=subprocess.PIPE, text=True) as up:
        lines = []
        for line in up.stdout:
            lines.append(line)
            if "In another shell" in line:
                break
        else:
            pytest.fail("covey up exited before the cluster was ready:\n" + "".join(lines))
        yield run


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
    assert "\ngreeting\nhello\n" in output
    assert "local  HEALTHY" in output
    assert "TOTAL KEYS" in output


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
        has_subcommands = not path or re.search(r"^(COMMANDS|Available Commands):", usage, re.M)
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


@pytest.mark.parametrize("line", [
    "covey aply", "covey member replce kv1 kv4", "covey apply --dryrun", "covey apply -z", "covey ctl user ad alice",
    "covey util snapshot restor x.db", "covey server --datadir x", 'eval "$(covey envy)"', "covey status; covey doctr"])
def test_a_wrong_command_line_is_found(binary, line):
    for text in (f"Run `{line}`.", f"```sh\n{line}   # comment\n```\n"):
        assert any(problems(binary, arguments) for arguments in command_lines(text))
