"""`covey up`, and what a person sees of a cluster: contexts, terminals and client certificates. test_documentation.py runs the tutorial."""

import fcntl
import json
import os
import pty
import re
import shutil
import signal
import struct
import subprocess
import termios

import pytest

from harness.agents import Credentials, Deployment, until
from harness.local import Laptop


def test_cluster_survives_kills_and_restarts_with_its_data(env, directory):
    laptop = Laptop(env.covey, directory)
    # The first run is killed during the bootstrap.
    first = laptop.start("up")
    first.wait_for("[ok ] 3/")
    first.kill()
    up = laptop.up()
    laptop.run("covey", "ctl", "put", "greeting", "hello")
    assert "is already up" in laptop.covey("up", code=5)

    os.kill(int(re.search(r"m2 +started its agent \(pid (\d+)", up.output)[1]), signal.SIGKILL)
    up.wait_for("its agent ended with signal 9")
    laptop.wait_until_healthy(["m1", "m2", "m3"])

    # A member that is slow to stop keeps `covey up` from ending, and the next one from starting.
    member = int(laptop.run("pgrep", "-f", "%s/.*/m1/.*server.yaml" % laptop.state).stdout)
    os.kill(member, signal.SIGSTOP)
    up.send(signal.SIGINT)
    up.wait_for("still stopping")
    up.kill()
    assert "`covey up` is not running" in laptop.covey("status", code=14)
    up = laptop.start("up", "--timeout", "5m")
    up.wait_for("still stopping")
    os.kill(member, signal.SIGCONT)
    up.wait_for("  ready: ")
    assert laptop.run("covey", "ctl", "get", "greeting").stdout == "greeting\nhello\n"


def test_inventory_that_is_not_for_this_machine_is_refused(env, directory):
    laptop = Laptop(env.covey, directory)
    (laptop.directory / "hosts.yaml").write_text(laptop.run("covey", "init", "10.0.0.11").stdout)
    assert "needs spec.supervisor: processes" in laptop.covey("up", "hosts.yaml", code=3)
    laptop.edit(laptop.subnet + ".12", laptop.subnet + ".11")
    assert "needs an address of its own" in laptop.covey("up", code=3)
    laptop.covey("up", "missing.yaml", code=2)


def on_terminal(machine, *words, keys="", **variables):
    """Runs a command on a terminal of 80 columns, presses the keys after its first output, and returns all output."""
    controller, terminal = pty.openpty()
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", 24, 80, 0, 0))
    environment = {**machine.variables, "TERM": "xterm", "NO_COLOR": "", **variables}
    with subprocess.Popen(["covey", *words], cwd=machine.directory, env=environment, stdin=terminal, stdout=terminal) as process:
        os.close(terminal)
        with open(controller, "r+b", buffering=0) as screen:
            output = screen.read(65536)
            screen.write(keys.encode())
            # Reading fails when the process has closed the terminal.
            with pytest.raises(OSError):
                while True:
                    output += screen.read(65536)
    assert process.returncode == 0, output
    return output.decode()


def test_contexts_terminals_and_client_certificates(env, directory):
    production = Deployment(env, directory + "/production").bootstrap()
    staging = Deployment(env, directory + "/staging", voters=1)
    operator, elsewhere = production.operator, production.machine("elsewhere")
    elsewhere.file.unlink()
    for machine in (staging.operator, elsewhere):
        machine.variables["XDG_CONFIG_HOME"] = operator.variables["XDG_CONFIG_HOME"]
    staging.enroll().operator.covey("apply")
    first, second = json.loads(elsewhere.covey("context", "ls", "-o", "json").stdout)["contexts"]
    assert (first["name"], first["isSelected"], second["isSelected"]) == ("main", True, False) and second["name"].startswith("main-")

    def has_keys(machine, *options, **variables):
        return "value-0" in machine.run("covey", "ctl", *options, "--command-timeout=20s", "get", "data/00", variables=variables)

    assert has_keys(elsewhere) and not has_keys(staging.operator)
    assert not has_keys(elsewhere, COVEY_CONTEXT=second["name"]) and has_keys(operator, COVEY_CONTEXT="main")
    assert "another cluster.yaml" in staging.operator.run("covey", "apply", variables={"COVEY_CONTEXT": "main"}, code=2)
    both = {**operator.client_variables(), "COVEY_CONTEXT": second["name"]}
    assert "names other servers" in elsewhere.run("covey", "ctl", "del", "data/00", variables=both, code=2)
    assert has_keys(staging.operator, "--context", "main", COVEY_CONTEXT=second["name"])
    assert "commands still use cluster.yaml" in operator.covey("context", "use", second["name"])
    assert not has_keys(elsewhere) and has_keys(operator)
    assert elsewhere.status()["voters"] == 1 and "Nothing to do" in elsewhere.covey("apply", "-f", operator.file)
    shutil.copytree(operator.state, operator.directory / "copy", symlinks=True)
    operator.covey("apply", "--state-dir=copy")
    assert "copy" not in elsewhere.covey("context", "ls", "-o", "json").stdout
    assert "there is no context typo" in elsewhere.covey("status", "--context", "typo", code=2)
    elsewhere.covey("status", "--context", "main", "-f", staging.operator.file, code=2)
    elsewhere.covey("context", "rm", second["name"])
    assert "no context is selected" in elsewhere.covey("status", code=2)

    coloured, plain = on_terminal(operator, "status"), on_terminal(operator, "status", NO_COLOR="1")
    assert "\x1b[32mHEALTHY\x1b[0m" in coloured and "\x1b" not in plain
    assert max(len(line) for line in plain.splitlines() if line.startswith(("HOST", "n1"))) <= 80 and production.n1.address in plain
    assert "HOST" in on_terminal(operator, "top", "--interval", "100ms", keys="q")

    assert "full, because authentication is off" in operator.covey("certs", "issue", "patroni")
    assert "--overwrite" in operator.covey("certs", "issue", "patroni", code=3)
    assert re.search(r"application +patroni ", operator.covey("certs", "ls").stdout)
    assert "ends after the CA" in operator.covey("certs", "issue", "other", "--lifetime", "20y", code=2)
    script = ". %s/patroni/env; covey ctl --command-timeout=20s get data/00" % operator.directory
    assert "value-0" in elsewhere.run("sh", "-c", script)
    operator.covey("certs", "revoke", "patroni", "--yes")
    credentials = Credentials.at(operator.directory / "patroni/client")
    until(lambda: not any(host.accepts("client", credentials) for host in production.voters), "the certificate still works")
