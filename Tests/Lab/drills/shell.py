"""Runs commands as the documents show them, from an operator's machine that reaches bare hosts over SSH."""

import os
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import ROOT
from systemdlab.processes import run

FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.M | re.S)
# The documents' kv1 to kv4 are 10.0.0.11 to 10.0.0.14. In the lab they are h1 to h4, with the same last number.
DOCUMENTED_NETWORK = "10.0.0."
# The only settings that the documents do not have: the lab's disk is slower than a server's, and no drill here tests the quiet time.
LAB_SETTINGS = "  storage: {maxFsyncP99: 1s}\n  policy: {quietTime: 2s}\n"


class OperatorShell:
    """A shell on the operator's machine, with the tarball in its directory. The hosts' user `admin` may use sudo."""

    def __init__(self, fleet):
        self.fleet, self.bin, self.keys = fleet, fleet.directory / "bin", fleet.directory / "ssh"
        # A command that the shell runs in, and whether `covey status` first waits for a healthy cluster.
        self.wrapper, self.waits_for_health = [], True
        # The prompt, command and output of each command that has had its expected result.
        self.history = []
        for directory in (self.bin, self.keys):
            directory.mkdir()
        run([Path(ROOT, "Units/package/tarball"), fleet.binary, fleet.directory])
        run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.keys / "admin"])
        with ThreadPoolExecutor() as pool:
            self.known_hosts = dict(zip(fleet.all_hosts, pool.map(self._start_sshd, fleet.all_hosts)))
        (self.keys / "known_hosts").write_text("".join(self.known_hosts.values()))
        (self.keys / "config").write_text(
            f"IdentityFile {self.keys}/admin\nUserKnownHostsFile {self.keys}/known_hosts\n"
            # The default key exchange costs half a second of CPU time.
            "KexAlgorithms curve25519-sha256\n"
            # A connection that asks for this forwarding fails, because the port is privileged.
            "RemoteForward 1 localhost:1\nExitOnForwardFailure yes\n")
        # ssh finds ~/.ssh through the user database, so the real one gets this configuration as an option.
        (self.bin / "ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {self.keys}/config "$@"\n')
        (self.bin / "ssh").chmod(0o755)
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "COVEY", "SSH_"))}
        self.environment.update(
            PATH=f"{self.bin}:{os.environ['PATH']}", ETCDCTL_DIAL_TIMEOUT="60s", ETCDCTL_COMMAND_TIMEOUT="60s",
            XDG_CONFIG_HOME=str(fleet.directory / "config"))
        # Carries exported variables from one command to the next.
        (fleet.directory / "exports").touch()
        fleet.inventory.unlink()
        self.run_blocks(sections(self.read("docs/how-to/installation.md"))["Unpack the tarball"])

    def _start_sshd(self, host):
        """Returns the host's line for known_hosts. Like many real hosts, it has a banner and a shell that prints text."""
        script = """
            useradd --create-home --password '*' admin
            install -d -o admin -m 0700 ~admin/.ssh
            cat > ~admin/.ssh/authorized_keys
            echo 'admin ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/admin
            ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
            yes 'Permission denied to intruders. This policy has changed.' | head -n 60 > /etc/banner
            echo 'Banner /etc/banner' > /etc/ssh/sshd_config.d/banner.conf
            echo 'printf "systemd is our friend"; trap "echo Goodbye" EXIT' > ~admin/.bashrc
            usermod --shell /bin/bash admin
            systemctl enable --now ssh.service"""
        host.run(["bash", "-ec", script], input=(self.keys / "admin.pub").read_text())
        return f"{host.address} {host.text('cat', '/etc/ssh/ssh_host_ed25519_key.pub')}\n"

    def read(self, path):
        """Returns a document with the lab's addresses."""
        return Path(ROOT, path).read_text().replace(DOCUMENTED_NETWORK, self.fleet.lab.network + ".")

    def _invocation(self, command):
        """The shell inherits this thread's network namespace, which is the lab's."""
        return dict(
            args=[*self.wrapper, "bash", "-euo", "pipefail", "-c", f". ./exports\n{command}\nexport -p > exports"], cwd=self.fleet.directory,
            env=self.environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def start(self, command, stdin=subprocess.DEVNULL):
        return subprocess.Popen(**self._invocation(command), stdin=stdin)

    def run(self, command, status=0):
        """Runs a command, and returns its output. `status` is the expected exit code, or a range of them."""
        if command.startswith("covey status") and self.waits_for_health:
            # A person reads the previous output first. Until then, a busy agent may be reported as unreachable.
            self.fleet.wait_status_healthy()
        done = subprocess.run(**self._invocation(command), stdin=subprocess.DEVNULL, timeout=600)
        if isinstance(status, range) and done.returncode in status:
            return done.stdout
        if done.returncode == 3 != status and "--yes" in done.stdout and "--yes" not in command.split("#")[0]:
            # A person would confirm the plan on the terminal.
            return done.stdout + self.run(command.split("#")[0] + " --yes")
        assert done.returncode == status, f"$ {command}\n{done.stdout}"
        self.history.append(("$", " ".join(command.split("#")[0].split()), done.stdout))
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


def blocks(text, language):
    return [block for kind, block in FENCED.findall(text) if kind == language]


def sections(text):
    """Returns the second-level sections of a document by title, in order."""
    return dict(section.split("\n", 1) for section in text.split("\n## ")[1:])


def inline_code(text, prefix):
    """Returns the only inline code span that starts with `prefix`."""
    [code] = [code for code in re.findall(r"`([^`]+)`", FENCED.sub("", text)) if code.startswith(prefix)]
    return code


def leftovers(host):
    """The files and units that an installation has left on a host, without data and logs."""
    patterns = "/opt/covey /usr/bin/covey /usr/bin/.covey* /usr/lib/*/covey* /usr/lib/systemd/*/covey* /etc/covey/* /etc/systemd/system/covey*"
    patterns += " /etc/needrestart/conf.d/covey*"
    return host.text("sh", "-c", f"ls -d {patterns} /etc/systemd/system/*/covey* /etc/tmpfiles.d/covey* 2>/dev/null; true").split()
