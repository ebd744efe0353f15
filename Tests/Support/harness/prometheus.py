"""Prometheus and promtool, as `make deps` unpacks them."""

import json
import pathlib
import re
import urllib.parse
import urllib.request

from harness import ROOT
from harness.addresses import free_ports
from harness.agents import Process

BINARIES = pathlib.Path(ROOT, ".deps/prometheus/usr/bin")
PROMTOOL = BINARIES / "promtool"
RULES = pathlib.Path(ROOT, "Templates/covey-alerts.yaml")


def get(url):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=20) as response:
        return response.read().decode()


class Prometheus:
    """Runs the shipped rules every second, with a third of their waiting times."""

    def __init__(self, directory, scrape_configuration):
        def shorten(match):
            return "for: %ds" % (int(match[1]) * {"s": 1, "m": 60}[match[2]] // 3)
        (directory / "rules.yaml").write_text(re.sub(r"for: (\d+)([sm])", shorten, RULES.read_text()))
        (directory / "prometheus.yml").write_text(
            scrape_configuration.replace("15s", "5s") + "rule_files: [rules.yaml]\nglobal: {evaluation_interval: 1s}\n")
        self.address = "127.0.0.1:%d" % free_ports(1)[0]
        Process(
            [BINARIES / "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--web.listen-address=" + self.address],
            directory / "prometheus.log", cwd=directory).wait_for("Server is ready")

    def query(self, expression):
        """Returns the labels of each result."""
        page = get("http://%s/api/v1/query?query=%s" % (self.address, urllib.parse.quote(expression)))
        return [result["metric"] for result in json.loads(page)["data"]["result"]]

    def alerts(self, expression):
        return sorted(labels["alertname"] for labels in self.query(expression))
