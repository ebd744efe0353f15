"""The binaries under test and the features of this machine. A test that needs a missing one is skipped, which fails in CI."""

import functools
import os
import shlex
import subprocess

import pytest

from . import ROOT

# Only for the tests that are about this release. Its members are of the kind "etcd351".
ETCD351 = ROOT + "/.deps/etcd-3.5.1"


class Environment:
    """Shared by all tests of a process. The kinds of members are "covey", "etcd34", "etcd35", "etcd36" and "etcd37"."""

    def __init__(self, options, methods):
        self.methods = methods
        self.subject = options.subject
        self.covey = os.path.abspath(options.covey)
        self.server = shlex.join([self.covey, "server"])
        # For comparisons with etcd 3.5.
        self.server35 = self.server + " --compatibility-version 3.5"
        self._etcd35, self._fuzzer = os.path.abspath(options.etcd35), os.path.abspath(options.fuzzer)
        self.commands = {"covey": [self.covey, "server"], "etcd35": [os.path.join(self._etcd35, "etcd")]}
        self.commands["etcd351"] = [ETCD351 + "/etcd"]
        for kind in ("etcd34", "etcd36", "etcd37"):
            if getattr(options, kind):
                self.commands[kind] = [os.path.abspath(getattr(options, kind))]

    def require(self, kind):
        if kind not in self.commands:
            pytest.skip("needs --%s=BINARY" % kind)
        installed(self.commands[kind][0], "make deps")

    @property
    def etcd35(self):
        """The directory with etcd, etcdctl and etcdutl 3.5."""
        self.require("etcd35")
        return self._etcd35

    @property
    def fuzzer(self):
        return installed(self._fuzzer, "make tools")

    def flags(self, kind):
        """Flags that make a kind of server log and elect like the others."""
        return {"etcd34": ["--logger", "zap", "--log-outputs", "stderr", "--pre-vote"]}.get(kind, [])


def installed(path, remedy):
    if not os.access(path, os.X_OK):
        pytest.skip("%s is missing; run: %s" % (path, remedy))
    return path


@functools.cache
def error_of(*command):
    """Returns None if the command succeeds, and otherwise its error message."""
    try:
        done = subprocess.run(command, capture_output=True, text=True)
    except OSError as error:
        return str(error)
    return None if done.returncode == 0 else done.stderr.strip() or "exit status %d" % done.returncode


def require_root():
    """Root in a container is not enough if it may not mount or create namespaces."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    if error := error_of("unshare", "--mount", "--pid", "--fork", "--mount-proc", "true"):
        pytest.skip("needs root with permission to mount: " + error)


def unshare_network():
    """Returns the prefix for a command line that runs it in a new network namespace, where it may create devices."""
    prefix = ["unshare", "--net"] if os.geteuid() == 0 else ["unshare", "--map-root-user", "--net"]
    probe = "ip link set lo up && ip link add x type bridge && ip link add y type veth peer name z"
    if error := error_of(*prefix, "sh", "-c", probe):
        pytest.skip("needs network namespaces: " + error)
    return prefix
