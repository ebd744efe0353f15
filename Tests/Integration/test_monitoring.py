"""Scraping, alerts, the webhook, doctor and the support bundle, with real agents. The manual tests take minutes."""

import concurrent.futures
import contextlib
import http.server
import json
import os
import pathlib
import re
import resource
import select
import shutil
import signal
import socket
import subprocess
import threading

import pytest

from harness import cleanup
from harness.agents import AGENT_METRICS_PORT, Deployment, until
from harness.prometheus import PROMTOOL, Prometheus, get


def metrics(host):
    return get("http://%s:%d/metrics" % (host.address, AGENT_METRICS_PORT))


class Receiver:
    """The webhook of all hosts. It refuses the messages of those in `refused`."""

    def __init__(self, hosts):
        self.messages, self.refused = messages, refused = [], set()

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                print(message)
                is_refused = message["host"] in refused
                if not is_refused:
                    messages.append(message)
                self.send_response(503 if is_refused else 204)
                self.end_headers()

        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cleanup.defer(server.shutdown)
        for host in hosts:
            file = host.root / "etc/covey/webhook.url"
            file.touch(0o600)
            file.write_text("http://127.0.0.1:%d/confidential\n" % server.server_port)

    def matching(self, **fields):
        return [message for message in self.messages if fields.items() <= message.items()]

    def wait_for(self, **fields):
        return until(lambda: self.matching(**fields), "no message with %s" % fields, lambda: self.messages, seconds=180)[0]


@pytest.fixture(autouse=True)
def without_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")


def test_monitoring_reveals_no_data_and_works_without_a_quorum(env, directory):
    cluster = Deployment(env, directory, server="{accessLog: writes, accessLogPrefixes: /confidential/}").bootstrap()
    operator, n1, n2, n3 = cluster.operator, *cluster.voters
    operator.run("covey", "ctl", "quota", "set", "/confidential/", "1MiB")
    operator.ctl("put", "/confidential/key", "confidential")
    until(lambda: "confidential" in get("http://127.0.0.1:%d/metrics" % n3.ports["metrics"]), "the member names no prefix")
    page = until(lambda: "\netcd_server_has_leader " in (text := metrics(n3)) and text, "the member's metrics are missing")
    families = re.findall(r"(?m)^# TYPE (\S+)", page)
    assert "covey_cluster_health" in families and len(families) == len(set(families))
    assert "confidential" not in page and "prefix=" not in page
    (cluster.directory / "prometheus.yml").write_text(operator.covey("inventory", "scrape-config").stdout)
    operator.run(PROMTOOL, "check", "config", cluster.directory / "prometheus.yml")

    operator.covey("op", "pause", "--reason", "confidential")
    n1.kill()
    n2.kill()
    receiver = Receiver(cluster.hosts)
    assert "n1, n2" in operator.covey("support-bundle")
    text = (operator.directory / "covey-support.json").read_text()
    assert "confidential" not in text and "BEGIN" not in text
    bundle = json.loads(text)
    assert bundle["hosts"]["n1"]["error"] and bundle["hosts"]["n3"]["steps"][0]["step"]
    assert any(line.startswith("etcd_server_has_leader") for line in bundle["hosts"]["n3"]["metrics"])
    assert any("ready to serve client requests" in entry["text"] for entry in bundle["hosts"]["n3"]["log"])
    assert {"n1", "n2"} <= {check["host"] for check in bundle["checks"] if check["name"] == "network.agent"}
    assert receiver.wait_for(level="NO-QUORUM")["host"] == "n3"


HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
# What each connection sends before it falls silent.
FLOODS = [
    b"",
    b"GET /metrics HTTP/1.1\r\nHost: a\r\n" + (b"A: " + b"a" * 1000 + b"\r\n") * 60,
    b"POST /metrics HTTP/1.1\r\nHost: a\r\nContent-Length: 8000000\r\n\r\n" + bytes(400_000),
    b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n" * 400,
    HTTP2_PREFACE,
    # The beginning of a TLS record.
    b"\x16\x03\x01\x40\x00" + bytes(1000),
]


@pytest.mark.thorough
def test_no_traffic_without_a_certificate_locks_the_operator_out(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    host, pid = cluster.n1, cluster.n1.agent.popen.pid
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (1024, 1024))
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    for data in FLOODS:
        with contextlib.ExitStack() as connections:
            # The status page, the metrics and the control port.
            for port in (2374, AGENT_METRICS_PORT, 2378):
                for _ in range(1100):
                    connection = connections.enter_context(socket.create_connection((host.address, port), timeout=30))
                    # The agent may close it at any time.
                    with contextlib.suppress(OSError):
                        connection.sendall(data)
            assert cluster.operator.status()["reasons"] == []
    peak = re.search(r"VmHWM:\s*(\d+) kB", pathlib.Path("/proc/%d/status" % pid).read_text())[1]
    assert int(peak) < 128 << 10, "half of the unit's MemoryMax"


@pytest.mark.thorough
def test_endless_requests_do_not_lock_the_operator_out(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    requests = b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n" * 10_000
    addresses = [(cluster.n1.address, port) for port in (2374, AGENT_METRICS_PORT) for _ in range(60)]
    unsent = {socket.create_connection(address): memoryview(requests) for address in addresses}
    with concurrent.futures.ThreadPoolExecutor() as pool:
        status = None
        while not (status and status.done()):
            readable, writable, _ = select.select(unsent, unsent, [], 1)
            for connection in writable:
                sent = connection.send(unsent[connection], socket.MSG_DONTWAIT)
                unsent[connection] = unsent[connection][sent:] or memoryview(requests)
            for connection in readable:
                assert connection.recv(1 << 20), "the agent has closed a connection"
            status = status or pool.submit(cluster.operator.status)
    for connection in unsent:
        connection.close()
    assert status.result()["reasons"] == []


def test_a_crash_leaves_a_backtrace_that_the_symbols_decode(env, directory):
    host = Deployment(env, directory, voters=1).enroll().n1
    host.agent.send(signal.SIGSEGV)
    host.agent.wait(-signal.SIGSEGV)
    frames = re.search(r"crashed with signal 11; backtrace: (.*)", host.agent.output)[1].split()
    script = pathlib.Path(__file__).resolve().parents[2] / "Units/package/symbols"
    subprocess.run([script, host.binary, host.root / "symbols"], check=True)
    assert "EventLoop" in subprocess.check_output(["addr2line", "--functions", "--exe", host.root / "symbols", *frames], text=True)


@pytest.mark.qualify("services")
def test_webhook_sends_each_event_once(env, directory):
    cluster = Deployment(env, directory, auth="{enabled: true}")
    operator, n1 = cluster.operator, cluster.n1
    operator.edit("name: main", "name: main, generation: 1")
    cluster.bootstrap()
    receiver = Receiver(cluster.hosts)

    def expect_once(key, **fields):
        message = receiver.wait_for(**fields)
        urls = ["http://%s:%d/webhook-receipts" % (host.address, AGENT_METRICS_PORT) for host in cluster.voters if host.agent]
        until(lambda: all(key in get(url) for url in urls), "a host still has the event queued")
        assert receiver.matching(**fields) == [message]
        return message

    expect_once("HEALTHY", level="HEALTHY")
    receiver.refused.add("n1")
    cluster.n3.kill()
    assert expect_once("AT-RISK", level="AT-RISK")["host"] == "n2"
    assert 'covey_webhook_failing{cluster="main"} 1' in metrics(n1)
    assert "status 503" in n1.agent.output and "confidential" not in n1.agent.output

    receiver.refused.clear()
    cluster.n3.start()
    operator.wait_until_healthy()
    operator.edit("generation: 1", "generation: 2")
    operator.edit("64MiB", "96MiB")
    for host in cluster.hosts:
        shutil.copy(operator.file, host.root / "etc/covey/inventory.yaml")
    expect_once(" done", kind="converge", state="done")


@pytest.mark.qualify("services")
def test_a_webhook_that_reaches_nobody_is_a_finding(env, directory):
    cluster = Deployment(env, directory, voters=1).bootstrap()
    receiver = Receiver(cluster.hosts)
    receiver.refused.add("n1")
    report = cluster.operator.wait_for_status("DEGRADED")
    assert "status 503" in " ".join(report["reasons"]) and "confidential" not in str(report)
    receiver.refused.clear()
    cluster.operator.wait_for_status("HEALTHY")
    receiver.wait_for(level="HEALTHY")


def fill_quota(cluster):
    script = "for i in $(seq 200); do head -c 1000000 /dev/zero | covey ctl --command-timeout=20s put big/$i || break; done"
    assert "space exceeded" in cluster.operator.run("sh", "-c", script)


# Each step is a failure and the alert that names it.
DRILLS = {
    "agent": [(lambda cluster: cluster.n1.agent.send(signal.SIGSTOP), "CoveyAgentDown")],
    "hung_member": [(lambda cluster: os.kill(cluster.n1.server_pid(), signal.SIGSTOP), "CoveyAtRisk")],
    "data": [(lambda cluster: cluster.n1.lose_data(), "CoveyAtRisk")],
    "quota": [(fill_quota, "CoveyAlarm")],
    "all_hosts": [(lambda cluster: [host.kill() for host in cluster.voters], "CoveyClusterUnreachable")],
    "host_by_host": [
        (lambda cluster: cluster.n1.kill(), "CoveyAtRisk"), (lambda cluster: cluster.n2.kill(), "CoveyNoQuorum"),
        (lambda cluster: cluster.n3.kill(), "CoveyNoQuorum")],
}


@pytest.mark.qualify("services")
@pytest.mark.parametrize("drill", DRILLS)
def test_failure_fires_its_alert_and_no_other_page(env, directory, drill):
    cluster = Deployment(env, directory, auth="{enabled: true}").bootstrap()
    prometheus = Prometheus(cluster.directory, cluster.operator.covey("inventory", "scrape-config").stdout)
    until(lambda: len(prometheus.query("etcd_server_has_leader == 1 and covey_cluster_health == 0")) == 3, "the cluster is not healthy")
    for fail, alert in DRILLS[drill]:
        fail(cluster)
        dead = sum(not host.agent for host in cluster.hosts)
        until(lambda: len(prometheus.query("max_over_time(up[15s]) == 0")) >= dead, "dead hosts are still up")
        until(
            lambda: alert in prometheus.alerts('ALERTS{alertstate="firing"}')
            and prometheus.alerts('ALERTS{severity="critical"}') in ([], [alert]),
            "%s is not the only page" % alert, lambda: prometheus.query("ALERTS"), seconds=120)
    pages = prometheus.alerts('count_over_time(ALERTS{severity="critical", alertstate="firing"}[1h])')
    assert pages == sorted({alert for _, alert in DRILLS[drill]} - {"CoveyAgentDown"})
