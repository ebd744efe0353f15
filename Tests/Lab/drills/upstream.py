"""Runs the same agents with upstream etcd: Debian's 3.4 and a 3.5 binary, copied to the hosts."""

from .fleet import Fleet


class Upstream(Fleet):
    engine = "/usr/local/bin/etcd"

    def __init__(self, lab, hosts, package, binary, etcd):
        super().__init__(lab, hosts, package, binary)
        for host in hosts:
            host.put(etcd, self.engine, mode=0o755)

    def bootstrap(self):
        """Enables authentication afterwards, as an operator would with etcdctl. The inventory does not mention it."""
        output = super().bootstrap()
        for command in ("user add root:drill", "role add root", "user grant-role root root", "auth enable"):
            self.control(*command.split())
        self.wait_healthy()
        return output
