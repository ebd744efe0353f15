"""Checks in the journals that hosts have rebooted one at a time."""

import json

from harness.checks import expect


def service_times(host, unit, since):
    """When the host's member began to stop, and when it served again."""
    lines = host.text("journalctl", "-o", "json", f"--since=@{since:.3f}", f"UNIT={unit}", "_PID=1").splitlines()
    entries = [json.loads(line) for line in lines]
    # A busy journal drops some of systemd's messages during a shutdown, so any first message marks the stop.
    started = next(one for one in entries if one["MESSAGE"].startswith("Started"))
    return [int(one["__REALTIME_TIMESTAMP"]) for one in (entries[0], started)]


def expect_turns(hosts, unit, since):
    outages = sorted(service_times(host, unit, since) for host in hosts)
    expect(all(first[1] < second[0] for first, second in zip(outages, outages[1:])), f"two members were down at once: {outages}")
