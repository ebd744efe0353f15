#!/usr/bin/env python3
"""Renders the status page with example data, without a cluster, for design work and documentation screenshots.

    Tests/Browser/examples.py DIRECTORY            `pages.py` takes the same screenshots of a real cluster
"""
import json, math, pathlib, random, sys, tempfile, time
from browser import Browser

PAGE = pathlib.Path(__file__).resolve().parents[2] / "Sources/Cluster/Console/Page"
directory, now = pathlib.Path(sys.argv[1]), int(time.time())
random.seed(1)


def member(name, role="voter", **other):
    facts = {"name": name, "isMember": role != "spare", "role": role, "health": "healthy", "endpoint": f"https://10.0.0.{name[-1]}:2379",
             "version": "3.5.33", "lag": 0, "dbSizeInUse": 82e6, "diskFree": 61e9, "diskSize": 100e9, "certificateSecondsLeft": 2400000,
             "ageSeconds": 0, "fsyncP99Microseconds": 2100}
    return facts | other


def state(level, summary, members, reasons=(), operation=None):
    steps = [{"time": now - 60 + 6 * number, "host": host, "who": "ann@desk", "step": step, "phase": phase, "result": result}
             for number, (host, step, phase, result) in enumerate([
                 ("kv1", "lock", "done", "member replace kv2 kv4"), ("kv4", "record", "done", "record 12 5d41402abc4b2a76"),
                 ("kv4", "certificates", "done", "made on the host"), ("kv4", "render", "done", "existing, 2 files"),
                 ("kv4", "start", "intent" if operation else "done", "" if operation else "active (running)")])]
    status = {"cluster": "main", "level": level, "summary": summary, "reasons": list(reasons), "drift": [], "notes": [], "observed": now,
              "members": members}
    rates = {one["name"]: {"writes": 120, "reads": 300 + random.random() * 99, "writeTime": .004, "syncTime": .002} for one in members}
    cluster = {"source": "the agent of kv1", "status": status, "rates": rates, "backupAge": 2400,
               "prefixes": [{"prefix": prefix, "writtenBytes": written * 1e6, "growthBytes": grown * 1e6} for prefix, written, grown in [
                 ("/registry/events/", 41, 38), ("/registry/pods/", 22, 1.4), ("/registry/leases/", 160, 0), ("/registry/configmaps/", 1.1, -2.6)]],
             "audit": [step for step in steps if step["phase"] != "intent"]}
    if operation:
        cluster["operation"] = {"kind": operation, "state": "open", "owner": "ann@desk", "began": now - 63, "overrides": [], "steps": steps, "progress": progress}
    return {"clusters": [cluster]}


progress = {"step": "5 of 8: start kv4 as a learner", "waiting": "kv4 has not caught up yet: 5,200 changes are left", "checks": [
    {"name": name, "state": state, "details": seen} for name, state, seen in [
        ("QUORUM", "passed", "3 of 3 healthy, one leader, term 2"), ("MEMBERS", "passed", "3 members, all as recorded"),
        ("HASH", "passed", "equal at revision 81204"), ("CAUGHTUP", "passed", "all within 12 entries"), ("ALARM", "passed", "none"),
        ("DISK", "overridden", "kv2: p99 fsync latency is 130 ms"), ("CERT", "passed", "27 days left"), ("CLOCK", "passed", "within 3 ms"),
        ("BACKUP", "informational", "the inventory configures no backups (spec.backup)")]]}
count = 360
hours = {"cluster": "main", "time": [now - 60 * (count - number) for number in range(count)],
         "writes": [100 + 60 * math.sin(number / 30) + random.random() * 20 for number in range(count)],
         "reads": [1000 + 300 * math.cos(number / 40) + random.random() * 90 for number in range(count)],
         "writeTime": [.004 + .002 * random.random() for _ in range(count)],
         "syncTime": [.002 + .001 * random.random() for _ in range(count)],
         "storeBytes": [60e6 + number * 6e4 for number in range(count)],
         "leaderChanges": [int(number == 200) for number in range(count)]}
healthy_summary = "The cluster is healthy: all 3 members are serving, and the cluster survives the loss of any one of them."
three = [member("kv1", "leader"), member("kv2"), member("kv3")]
down = {"health": "unreachable", "reason": "connect https://10.0.0.2:2379: Connection refused", "ageSeconds": 14}
examples = {
    "healthy": state("HEALTHY", healthy_summary, three),
    "killed": state("AT-RISK", "The cluster is available but at risk: 2 of 3 members are serving, and if one more fails, the cluster stops.",
                    [three[0], member("kv2", **down), three[2]],
                    ["1 of 3 voters are missing; 0 more may fail", f"kv2 is unreachable: {down['reason']}"]),
    "replacement": state("HEALTHY", healthy_summary, three + [member("kv4", "learner", lag=5200)], operation="members"),
    "disk": state("AT-RISK", "The cluster is available but at risk, although all 3 members are serving.", three[:2] + [member("kv3", diskFree=7e6)],
                  ["kv3: only 7 MiB free in /var/lib/covey/main: the member will stop when it runs out of space: free up disk space on kv3"]),
}
with Browser() as browser, tempfile.NamedTemporaryFile("w", suffix=".html") as file:
    for name, example in examples.items():
        payload = json.dumps([["plots", hours], ["state", example]])
        source = ("class EventSource { constructor() { this.readyState = 1; this.heard = {};"
                  f" setTimeout(() => {{ for (const [name, data] of {payload}) this.heard[name]({{ data: JSON.stringify(data) }}); }}); }}"
                  " addEventListener(name, act) { this.heard[name] = act; } }\n")
        html = (PAGE / "page.html").read_text().replace("{{style}}", (PAGE / "page.css").read_text())
        file.seek(0), file.truncate()
        file.write(html.replace("{{script}}", source + (PAGE / "page.js").read_text().replace('"use strict";', "")))
        file.flush()
        browser.open(f"file://{file.name}")
        browser.wait("document.querySelector('.member')")
        browser.screenshot(directory / f"{name}.png")
    assert not browser.errors(), browser.errors()
