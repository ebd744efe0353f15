"""Runs the same agents with upstream etcd: Debian's 3.4 and a 3.5 binary, copied to the hosts."""

import json

from systemdlab.processes import LabError

from .fleet import Fleet


class Upstream(Fleet):
    engine = "/usr/local/bin/etcd"

    def __init__(self, lab, hosts, package, binary, etcd):
        super().__init__(lab, hosts, package, binary)
        for host in hosts:
            host.put(etcd, self.engine, mode=0o755)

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
