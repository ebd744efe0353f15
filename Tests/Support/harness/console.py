"""Runs `covey ui`, and requests its pages without a browser."""

import http.client
import json
import re
import secrets
import urllib.parse

from harness.agents import Process


def get(address, path, **headers):
    """Returns the status, the headers and the body."""
    connection = http.client.HTTPConnection(address, timeout=60)
    try:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        return response.status, response.headers, response.read().decode()
    finally:
        connection.close()


def start_console(machine, *options):
    """Returns the single-use link."""
    log = machine.directory / ("ui-%s.log" % secrets.token_hex(4))
    process = Process(["covey", "ui", *options], log, cwd=machine.directory, env=machine.variables)
    process.wait_for("the link works once")
    return re.search(r"http://\S+", process.output)[0]


class Viewer:
    def __init__(self, machine, *options):
        link = urllib.parse.urlsplit(start_console(machine, *options))
        self.address = link.netloc
        _, headers, _ = get(self.address, "%s?%s" % (link.path, link.query))
        self.cookie, self.token = headers["Set-Cookie"].partition(";")[0], headers["Location"].partition("=")[2]

    def query(self, name, key=b"", **parameters):
        text = urllib.parse.urlencode({"key": key.hex(), "token": self.token, **parameters})
        status, _, body = get(self.address, "/query/%s?%s" % (name, text), Cookie=self.cookie)
        assert status == 200, body
        return json.loads(body)

    def tree(self, prefix=b""):
        """Returns (key or prefix, number of keys) for one level, from all of its pages."""
        entries, start = [], ""
        while start is not None:
            page = self.query("keys", prefix, **{"from": start})
            assert "error" not in page and len(page["entries"]) <= 50, page
            entries += [(bytes.fromhex(entry["key"]), entry["keys"]) for entry in page["entries"]]
            start = page["next"]
        return entries
