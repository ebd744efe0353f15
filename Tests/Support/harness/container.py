"""Builds Covey's container image, and runs commands in it without a container runtime."""

import hashlib
import json
import os
import shutil
import signal
import subprocess
import tarfile

from harness import ROOT
from harness.checks import expect


class Image:
    """An OCI image layout. Like a container runtime, it verifies every blob against its digest."""

    def __init__(self, directory):
        self.directory = directory
        with open(os.path.join(directory, "index.json")) as file:
            manifests = json.load(file)["manifests"]
        self.tags = {m["annotations"]["org.opencontainers.image.ref.name"]: m for m in manifests}

    def blob(self, reference):
        kind, digest = reference["digest"].split(":")
        with open(os.path.join(self.directory, "blobs", kind, digest), "rb") as file:
            data = file.read()
        expect(hashlib.sha256(data).hexdigest() == digest and len(data) == reference["size"], "%s does not match its digest" % digest)
        return data

    def unpack(self, tag, directory):
        """Extracts the layers of a tag, and returns the image's configuration."""
        manifest = json.loads(self.blob(self.tags[tag]))
        config = json.loads(self.blob(manifest["config"]))
        os.makedirs(directory)
        for layer in manifest["layers"]:
            self.blob(layer)
            path = os.path.join(self.directory, "blobs", *layer["digest"].split(":"))
            with tarfile.open(path, "r:gz") as tar:
                tar.extractall(directory)
        return config["config"]


class Container:
    """An unpacked image. Each command runs in its root directory as PID 1 of a new namespace."""

    def __init__(self, image, tag, directory):
        self.root, self.config = directory, image.unpack(tag, directory)
        os.makedirs(os.path.join(directory, "proc"))
        self.user = self.config["User"].split(":")
        self.log_path = directory + ".log"

    def path(self, inside):
        return self.root + inside

    def argv(self, args):
        user, group = self.user
        return [shutil.which("unshare"), "--mount", "--pid", "--fork", "--kill-child=KILL", "--root=" + self.root, "--wd=" + self.config["WorkingDir"],
                "--setgid=" + group, "--setuid=" + user, "--mount-proc", *args]

    @property
    def environment(self):
        inherited = {name: value for name, value in os.environ.items() if name == "TEST_COVEY_IO_THREADS"}
        return dict((line.split("=", 1) for line in self.config["Env"]), **inherited)

    def run(self, *args, status=0):
        # The command is resolved with the image's PATH.
        done = subprocess.run(self.argv(args), env=self.environment, capture_output=True, text=True, check=False)
        expect(done.returncode == status, "%s exited with %s: %s%s" % (" ".join(args), done.returncode, done.stdout, done.stderr))
        return done.stdout + done.stderr

    def start(self, args):
        with open(self.log_path, "ab") as log:
            return subprocess.Popen(self.argv(args), env=self.environment, stdout=log, stderr=log, stdin=subprocess.DEVNULL)

    @staticmethod
    def stop(process):
        """Stops the container as a runtime does: sends SIGTERM to its PID 1 and waits for 30 s."""
        with open("/proc/%d/task/%d/children" % (process.pid, process.pid)) as file:
            os.kill(int(file.read()), signal.SIGTERM)
        return process.wait(30)

    def log(self):
        with open(self.log_path, "rb") as file:
            return file.read().decode(errors="replace")


def build_image(scenario, name):
    """Builds the image in the test's directory. Returns its directory and the path of its archive."""
    directory = os.path.join(scenario.directory, name)
    done = subprocess.run(
        [os.path.join(ROOT, "Units/image/build"), scenario.env.covey, directory], capture_output=True, text=True, check=False)
    expect(done.returncode == 0, "the image could not be built: " + done.stderr)
    return directory, done.stdout.strip()
