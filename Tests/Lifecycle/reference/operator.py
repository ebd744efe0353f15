"""An ordinary user who has the tarball, and reaches the hosts over SSH."""

import json
import time
from pathlib import Path

from drills.shell import blocks, sections
from harness import ROOT
from harness.checks import expect

from .hosts import script, write

USER = "alice"
HOME = f"/home/{USER}"
# What a careful user keeps away from the machine: the SSH key, the backup keys, the target's credentials and the recovery kit.
SAFE = "/media/safe"
ANY_STATUS = range(256)


def guide(name, section, language="sh"):
    """The code blocks in a section of a how-to guide."""
    return blocks(sections(Path(ROOT, f"docs/how-to/{name}.md").read_text())[section], language)


class Operator:
    def __init__(self, host, tarball):
        self.host = host
        script(host, f"useradd --create-home --shell /bin/bash {USER}; install -d -o {USER} -m 0700 {SAFE}")
        # The default key exchange costs half a second of CPU time, and each command logs in twice for each host.
        write(host, "/etc/ssh/ssh_config.d/fast.conf", "KexAlgorithms curve25519-sha256\n", mode="0644")
        host.put(tarball, f"{SAFE}/{tarball.name}", mode=0o644)
        self.run(f"cd {SAFE}; for key in ssh offsite; do ssh-keygen -q -t ed25519 -N '' -f $key; done")
        self.run(f"cd {SAFE}; age-keygen -o key.txt; age-keygen -o second-key.txt")
        self.replace_machine()

    def replace_machine(self):
        """Starts again with only the contents of the safe."""
        [unpack] = guide("installation", "Unpack the tarball")
        self.run(f"find {HOME} -mindepth 1 -delete; install -D -m 0600 {SAFE}/ssh .ssh/id_ed25519; cp {SAFE}/*.tar.gz .")
        self.run(unpack + 'echo "PATH=$PATH" > .profile')

    def attempt(self, command):
        words = ["setpriv", "--reuid", USER, "--regid", USER, "--init-groups", "--reset-env", "bash", "--login", "-c"]
        return self.host.run([*words, f"set -euo pipefail; umask 077; cd\n{command}"], check=False, input="", timeout=1200)

    def run(self, command, status=(0,)):
        """Returns both output streams, which pytest shows if the step fails."""
        started_at = time.monotonic()
        done = self.attempt("exec 2>&1\n" + command)
        print(f"$ {command.strip()}\n{done.stdout}[exit code {done.returncode}, {time.monotonic() - started_at:.1f} s]", flush=True)
        expect(done.returncode in status, f"`{command}` has exited with {done.returncode}", done.stdout)
        return done.stdout

    def json(self, command):
        done = self.attempt(command)
        expect(done.stdout.startswith(("{", "[")), f"`{command}` has printed no JSON", done.stdout + done.stderr)
        return json.loads(done.stdout)

    def read(self, path):
        return self.host.run(["cat", Path(HOME, path)]).stdout

    def edit_inventory(self, old, new):
        text = self.read("cluster.yaml")
        expect(text.count(old) == 1, f"the inventory does not have {old!r} once", text)
        write(self.host, f"{HOME}/cluster.yaml", text.replace(old, new), USER, "0644")
