"""Starts single servers on the loopback interface, compiles our .proto files, and masks fields for comparisons."""

import http.client
import json
import os
import pathlib
import shlex
import signal
import subprocess
import tempfile
import time

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from grpc_tools import protoc

from harness import cleanup
from harness.addresses import free_ports

UNLIMITED = [("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1)]
ALWAYS_MASKED = ["header.cluster_id", "header.member_id", "header.raft_term"]


def compile_protos(directory):
    """Compiles our .proto files and returns {full method name: (request class, response class)}."""
    files = sorted(str(path.relative_to(directory)) for path in pathlib.Path(directory).rglob("*.proto"))
    include = os.path.join(os.path.dirname(protoc.__file__), "_proto")
    with tempfile.NamedTemporaryFile() as out:
        if protoc.main(["protoc", "-I", directory, "-I", include, "--include_imports", "--descriptor_set_out=" + out.name] + files) != 0:
            raise RuntimeError("protoc failed")
        descriptors = descriptor_pb2.FileDescriptorSet.FromString(pathlib.Path(out.name).read_bytes())
    # Not the default pool, where third-party clients register the same names.
    pool = descriptor_pool.DescriptorPool()
    for descriptor in descriptors.file:
        pool.Add(descriptor)
    message_class = message_factory.GetMessageClass
    return {
        "/%s/%s" % (service.full_name, method.name): (message_class(method.input_type), message_class(method.output_type))
        for name in files for service in pool.FindFileByName(name).services_by_name.values() for method in service.methods}


def becomes_true(condition, process, seconds=60):
    """Polls `condition`, and returns whether it became true before the process exited. Connection errors count as false."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        try:
            if condition():
                return True
        except OSError:
            pass
        try:
            process.wait(0.02)
            return False
        except subprocess.TimeoutExpired:
            pass
    return False


def launch(args, log, **more):
    return subprocess.Popen(args, stdout=log, stderr=subprocess.STDOUT, **more)


class Server:
    """A new single-member cluster on 127.0.0.1."""

    def __init__(self, command, flags):
        self.directory = tempfile.mkdtemp(prefix="server-")
        self.client, peer = free_ports(2)
        self.url = "http://127.0.0.1:%d" % self.client
        peer_url = "http://127.0.0.1:%d" % peer
        self.log = open(os.path.join(self.directory, "log"), "wb")
        self.process = launch(
            shlex.split(command) + [
                "--name", "n1", "--data-dir", os.path.join(self.directory, "data"),
                "--listen-client-urls", self.url, "--advertise-client-urls", self.url,
                "--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url,
                "--initial-cluster", "n1=" + peer_url] + flags, self.log)
        cleanup.defer(self.stop)
        if becomes_true(self.is_ready, self.process, 30):
            return
        self.stop()
        raise RuntimeError("server did not become healthy:\n" + self.text())

    def is_ready(self):
        return self.get("/health")[0] == 200 and b"not_decided" not in self.get("/version")[1]

    def get(self, path):
        c = http.client.HTTPConnection("127.0.0.1", self.client, timeout=5)
        try:
            c.request("GET", path)
            r = c.getresponse()
            return r.status, r.read()
        finally:
            c.close()

    def text(self):
        with open(os.path.join(self.directory, "log"), "rb") as f:
            return f.read().decode(errors="replace")[-4000:]

    def stop(self):
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(15)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
        self.log.close()


def masked(value, masks):
    """Returns the decoded message without the fields at the dotted paths in `masks`."""
    def drop(node, path):
        if isinstance(node, list):
            for item in node:
                drop(item, path)
        elif isinstance(node, dict):
            if len(path) == 1:
                node.pop(path[0], None)
            elif path[0] in node:
                drop(node[path[0]], path[1:])
    value = json.loads(json.dumps(value))
    for mask in masks:
        drop(value, mask.split("."))
    return value
