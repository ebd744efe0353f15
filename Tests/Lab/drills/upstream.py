"""Runs the same agents with upstream etcd: Debian's 3.4 and a 3.5 binary, copied to the hosts."""

import json
import os
from pathlib import Path

from systemdlab.processes import LabError

from .suites import UPSTREAM
from .fleet import Fleet

ROOT = Path(os.path.realpath(__file__)).parent.parent.parent.parent
BINARIES = {"3.4": Path("/usr/bin/etcd"), "3.5": ROOT / ".deps/etcd-3.5.1/etcd"}


def binary_of(suite):
    return next(BINARIES[version] for version, one in UPSTREAM.items() if one is suite)


def upstream(suite):
    """Returns the cluster factory for an upstream suite."""

    def make(lab, hosts, package, binary):
        fleet = Upstream(lab, hosts, package, binary)
        for host in hosts:
            host.put(binary_of(suite), fleet.engine, mode=0o755)
        return fleet

    return make


class Upstream(Fleet):
    engine = "/usr/local/bin/etcd"

    def hashes(self, revision):
        """Uses gRPC, because the JSON gateway of these etcd versions lacks HashKV."""
        try:
            responses = json.loads(self.control("endpoint", "hashkv", f"--rev={revision}", "--write-out=json"))
        except LabError:
            return None
        found = {}
        for response in responses:
            result = response["HashKV"]
            found[response["Endpoint"]] = (result["hash"], result.get("compact_revision", 0), result["header"]["cluster_id"])
        return found if len(found) == len(self.hosts) else None
