"""A stand-in for a kubelet, and the restore of the stacked control plane that such kubelets run."""

import pathlib
import re
import shlex
import subprocess
import threading

from harness import cleanup


class Kubelet:
    """Runs the commands of the manifests in a directory as processes, restarts them, and ends those whose manifest is gone."""

    def __init__(self, manifests, logs, commands):
        """`commands` has the words that replace the first one of each pod's command."""
        self.manifests, self.logs, self.commands = pathlib.Path(manifests), pathlib.Path(logs), commands
        self.running, self.is_over = {}, threading.Event()
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()
        cleanup.defer(self.end)

    def _run(self):
        while not self.is_over.wait(0.3):
            present = {path.stem for path in self.manifests.glob("*.yaml")}
            for name in sorted(present - self.running.keys()):
                self._start(name)
            for name in sorted(self.running.keys() - present):
                self._stop(name)
            self.running = {name: process for name, process in self.running.items() if process.poll() is None}

    def _start(self, name):
        try:
            text = (self.manifests / f"{name}.yaml").read_text()
        except FileNotFoundError:
            return
        program, *flags = re.findall(r"- (.*)", re.search(r"- command:\n((?:    - .*\n)+)", text)[1])
        with open(self.logs / f"{name}.log", "ab") as log:
            self.running[name] = subprocess.Popen([*self.commands[program], *flags], stdout=log, stderr=log)

    def _stop(self, name):
        process = self.running.pop(name)
        process.terminate()
        try:
            process.wait(30)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def end(self):
        self.is_over.set()
        self.thread.join()
        for process in self.running.values():
            process.kill()
            process.wait()


def command_for_nodes(plan):
    """The words of the command that `covey kubeadm restore` prints for each node."""
    return shlex.split(re.search(r"(?m)^  sudo (covey .*)", plan)[1])
