"""Tests v3 discovery: the members of a new cluster find each other through a registry, which is a Covey or an etcd cluster."""

import base64
import http.client
import json
import signal

import pytest

from harness.addresses import free_ports
from harness.checks import expect
from harness.server import becomes_true, launch

pytestmark = pytest.mark.background


class Server:
    def __init__(self, command, directory, name, *more):
        self.name, self.client, self.peer = name, *free_ports(2)
        self.data = "%s/%s" % (directory, name)
        self.start(command, directory, more)

    def start(self, command, directory, more):
        self.log = "%s/%s.log" % (directory, self.name)
        url = "http://127.0.0.1:%d"
        self.process = launch(
            command + ["--name", self.name, "--data-dir", self.data, "--listen-client-urls", url % self.client,
                       "--advertise-client-urls", url % self.client, "--listen-peer-urls", url % self.peer,
                       "--initial-advertise-peer-urls", url % self.peer] + list(more),
            open(self.log, "a"))

    @property
    def text(self):
        with open(self.log) as file:
            return file.read()

    def call(self, path, body):
        connection = http.client.HTTPConnection("127.0.0.1", self.client, timeout=10)
        connection.request("POST", path, json.dumps(body))
        response = json.loads(connection.getresponse().read())
        connection.close()
        return response

    def put(self, key, value):
        encode = lambda text: base64.b64encode(text.encode()).decode()
        return self.call("/v3/kv/put", {"key": encode(key), "value": encode(value)})

    def wait_healthy(self):
        def healthy():
            connection = http.client.HTTPConnection("127.0.0.1", self.client, timeout=10)
            connection.request("GET", "/health")
            return connection.getresponse().status == 200

        self.wait(healthy, "healthy")

    def wait(self, condition, what):
        expect(becomes_true(condition, self.process), "%s gets %s" % (self.name, what), self.text)

    def wait_line(self, text):
        self.wait(lambda: text in self.text, "to say " + repr(text))

    def wait_end(self):
        return self.process.wait(60)

    def stop(self, number=signal.SIGTERM):
        if self.process.poll() is None:
            self.process.send_signal(number)
            self.process.wait(30)


@pytest.mark.parametrize("registry_kind", ["covey", "etcd35"])
def test_members_find_each_other(env, directory, registry_kind):
    env.require(registry_kind)
    server, registry_command = env.commands["covey"], env.commands[registry_kind]
    registry = Server(registry_command, directory, "registry")
    registry.wait_healthy()
    where = ["--discovery-endpoints", "127.0.0.1:%d" % registry.client]

    for token, size, error in (("none", None, "discovery: size key not found"), ("bad", "many", "discovery: size key is bad"),
                               ("zero", "0", "discovery: size key is bad")):
        if size:
            registry.put("/_etcd/registry/%s/_config/size" % token, size)
        lost = Server(server, directory, "lost-" + token, "--discovery-token", token, *where)
        expect(lost.wait_end() == 1, "without a size the server exits", lost.text)
        expect(error in lost.text, error, lost.text)
        lost.stop()

    registry.put("/_etcd/registry/three/_config/size", "3")
    flags = ["--discovery-token", "/three/"] + where
    first = Server(server, directory, "a", *flags)
    first.wait_line("waiting for more")
    # A member that is killed while waiting reuses its registration after a restart.
    first.process.kill()
    first.process.wait()
    open(first.log, "w").close()
    first.start(server, directory, flags)
    first.wait_line("waiting for more")
    # A waiting member also handles SIGTERM.
    expect("registered self" not in first.text, "a member that comes back is written down already", first.text)
    first.process.send_signal(signal.SIGTERM)
    expect(first.process.wait(30) in (0, -signal.SIGTERM), "a waiting server can be stopped", first.text)
    first.start(server, directory, flags)
    others = [Server(server, directory, name, *flags) for name in ("b", "c")]
    for member in [first] + others:
        member.wait_healthy()
    members = first.call("/v3/cluster/member/list", {})["members"]
    expect(sorted(m.get("name") for m in members) == ["a", "b", "c"], "three members", members)
    urls = sorted(m["peerURLs"][0] for m in members)
    expect(urls == sorted("http://127.0.0.1:%d" % m.peer for m in [first] + others), "with their URLs", members)

    fourth = Server(server, directory, "d", *flags)
    expect(fourth.wait_end() == 1, "a fourth member exits", fourth.text)
    expect("discovery: cluster is full" in fourth.text, "because the cluster is full", fourth.text)
    fourth.stop()

    # A member that has data no longer needs the registry.
    registry.stop()
    others[0].stop()
    others[0].start(server, directory, flags)
    others[0].wait_healthy()
    expect("discovery token ignored" in others[0].text, "the token is ignored afterwards", others[0].text)
    for member in [first] + others:
        member.stop()
