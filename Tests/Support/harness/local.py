"""A cluster of `covey up`, on addresses and ports that are reserved for the test."""

import contextlib
import re
import socket

from harness.addresses import free_ports, free_subnet
from harness.agents import AGENT_PORT, Machine


class Laptop(Machine):
    """Has the inventory that `covey up` writes by default."""

    def __init__(self, binary, directory):
        super().__init__(binary, directory)
        self.file = self.state / "local.yaml"
        # A system's OpenSSL configuration can select a much slower key exchange, and other tests share the CPUs.
        self.variables.update(ETCDCTL_DIAL_TIMEOUT="60s", ETCDCTL_COMMAND_TIMEOUT="60s", OPENSSL_CONF="/dev/null")
        # The default addresses are never used, because another test or the developer may have them.
        with socket.socket() as obstacle:
            obstacle.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            obstacle.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            with contextlib.suppress(OSError):
                obstacle.bind(("127.0.0.11", AGENT_PORT))
                obstacle.listen()
            assert "m1 cannot listen on agent port" in self.run("covey", "up", code=3)
        self.subnet = free_subnet()
        text = self.file.read_text().replace("127.0.0.", self.subnet + ".")
        self.file.write_text(re.sub(r"(?<=metrics: )\d+", lambda _: str(free_ports(1)[0]), text))

    def up(self):
        """Returns the process once the cluster is ready."""
        process = self.start("up", "--timeout", "5m")
        process.wait_for("In another shell")
        assert "  ready: " in process.output, process.output
        return process
