"""Checks that hosts reboot one at a time. The journal is no evidence, because it drops messages during a shutdown."""

import contextlib
import itertools
from datetime import datetime, timezone

from harness.checks import expect


def stop_file(unit):
    return f"/root/stopping-{unit}"


def record_stop(host, unit):
    """Starts a unit that writes the time when it stops. systemd waits for that before it signals the member."""
    host.run(["rm", "-f", stop_file(unit)])
    properties = [
        f"BindsTo={unit}", f"After={unit}", "DefaultDependencies=no", "Type=oneshot", "RemainAfterExit=yes",
        "ExecStop=/bin/date --iso-8601=ns", f"StandardOutput=append:{stop_file(unit)}"]
    host.run(["systemd-run", *(f"--property={one}" for one in properties), "true"])


def outage(host, unit):
    """When the host's member began to stop, and when it served again. All hosts share one clock."""
    stop_text = host.text("cat", stop_file(unit))
    expect(stop_text, f"systemd has not stopped {unit} on {host.name}")
    start_text = host.text("systemctl", "show", "--value", "--timestamp=us+utc", "--property=ActiveEnterTimestamp", unit)

    stopped = datetime.fromisoformat(stop_text)
    started = datetime.strptime(start_text, "%a %Y-%m-%d %H:%M:%S.%f UTC").replace(tzinfo=timezone.utc)
    expect(stopped < started, f"{unit} on {host.name} has not started since {stopped}")
    return stopped, started


@contextlib.contextmanager
def one_at_a_time(hosts, *units):
    """Expects each unit to stop and start on every host within the block, and never to be down on two hosts."""
    for host, unit in itertools.product(hosts, units):
        record_stop(host, unit)
    yield
    for unit in units:
        outages = sorted(outage(host, unit) for host in hosts)
        for (_, started), (next_stopped, _) in itertools.pairwise(outages):
            expect(started < next_stopped, f"{unit} stopped on one host at {next_stopped}, but was down on another until {started}")
