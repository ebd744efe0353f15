#!/usr/bin/env python3
"""Tests the status page in a real browser, with a real cluster of agents: a member is killed, a member is replaced, and a disk is
full. Takes pictures for docs/how-to/status-page.md, and fails when the page does not show the truth.

    make release && Tests/Browser/pages.py [DIRECTORY]       needs root (a small disk) and Debian's chromium; three minutes
"""
import atexit, json, os, pathlib, random, re, shutil, signal, subprocess, sys, tempfile, threading, time, urllib.request
from browser import Browser

ROOT = pathlib.Path(__file__).resolve().parents[2]
COVEY = os.environ.get("TEST_PROGRAM", str(ROOT / ".build/release/covey"))
pictures = pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else ROOT / "docs/images")
place = pathlib.Path(tempfile.mkdtemp(prefix="pages-"))
(place / "bin").mkdir()
(place / "bin/covey").symlink_to(COVEY)
# Enrollment runs `covey` from the PATH, as it would over ssh.
os.environ["PATH"] = f"{place}/bin:{os.environ['PATH']}"
hosts = ["kv1", "kv2", "kv3", "kv4"]
net = f"127.{random.randint(60, 250)}.{random.randint(1, 250)}"
agents = {}


def covey(*args, check=True):
    done = subprocess.run([COVEY, *args, "-f", "cluster.yaml"], cwd=place, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    if check and done.returncode:
        raise SystemExit(f"covey {' '.join(args)}: {done.returncode}\n{done.stdout}")
    return done.stdout


def start(host):
    # A separate process group, so that stopping a host also kills its member.
    agents[host] = subprocess.Popen(
        [COVEY, "agent", "--root", f"{place}/{host}", "--supervisor", "processes"], start_new_session=True,
        stdout=open(place / f"{host}.log", "a"), stderr=subprocess.STDOUT)


def off(host):
    os.killpg(agents.pop(host).pid, signal.SIGKILL)


def clean():
    for host in list(agents):
        off(host)
    subprocess.run(["umount", "-l", place / "kv3/var/lib/covey"], stderr=subprocess.DEVNULL)
    shutil.rmtree(place, ignore_errors=True)


atexit.register(clean)
ports = iter(range(random.randint(20, 50) * 1000, 60000))
lines = [f"    {name}: {{address: {net}.{number + 1}, client: {next(ports)}, peer: {next(ports)}, metrics: {next(ports)}"
         + (", role: spare}" if name == "kv4" else "}") for number, name in enumerate(hosts)]
(place / "cluster.yaml").write_text(
    "metadata: {name: main}\nspec:\n  supervisor: processes\n  storage: {maxFsyncP99: 1s, quota: 64MiB}\n  policy: {quietTime: 1s}\n  hosts:\n"
    + "\n".join(lines) + "\n")
small = place / "kv3/var/lib/covey"
small.mkdir(parents=True)
subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400m", "tmpfs", small], check=True)
covey("enroll", "--remote-shell", f"env COVEY_AGENT_ROOT={place}/HOST")
for host in hosts:
    start(host)
deadline = time.monotonic() + 60
while not all("listening on" in (place / f"{host}.log").read_text() for host in hosts):
    assert time.monotonic() < deadline, "the agents do not start"
    time.sleep(0.1)
covey("apply")
environment = dict(os.environ)
for line in covey("env").splitlines():
    if found := re.match(r"export (\w+)='?([^']*)'?$", line):
        environment[found[1]] = found[2]


def write():
    """Generates background traffic."""
    number = 0
    while not is_over.wait(0.2):
        number += 1
        for args in (["put", f"/registry/pods/{number % 500}", "x" * random.randint(1000, 9000)], ["get", f"/registry/pods/{number % 500}"]):
            subprocess.run([COVEY, "ctl", *args], env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


is_over = threading.Event()
atexit.register(is_over.set)
threading.Thread(target=write, daemon=True).start()

served = subprocess.Popen([COVEY, "ui", "cluster.yaml"], cwd=place, text=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
atexit.register(served.kill)
link = served.stdout.readline().strip()


def agree(browser, level):
    """Waits until the page and `covey status` both show `level`. On a busy machine, both may briefly report a slow disk."""
    deadline = time.monotonic() + 120
    while True:
        browser.wait(f"document.querySelector('.level').textContent == '{level}'", seconds=120)
        payload = json.loads(covey("status", "-o", "json", check=False))
        if payload["level"] == level:
            return
        assert time.monotonic() < deadline, f"the page shows {level}, covey status {payload['level']}: {payload['reasons']}"


pictures.mkdir(parents=True, exist_ok=True)
with Browser() as browser:
    browser.open(link)
    browser.wait("document.querySelectorAll('.member').length == 4")
    assert "ticket" not in browser.value("location.href")
    browser.wait("document.querySelectorAll('.plot').length == 6", seconds=120)
    # Wait for enough samples to draw the plots and to list the key prefix.
    browser.wait("hours.get('main').time.length > 5 && document.body.innerText.includes('/registry/pods/')", seconds=300)
    agree(browser, "HEALTHY")
    browser.screenshot(pictures / "healthy.png")
    browser.screenshot(pictures / "phone.png", width=390, dark=True)

    off("kv2")
    browser.wait("document.querySelector('.member.bad')")
    agree(browser, "AT-RISK")
    browser.screenshot(pictures / "killed.png")
    start("kv2")
    agree(browser, "HEALTHY")

    replacing = subprocess.Popen([COVEY, "member", "replace", "kv2", "kv4", "-f", "cluster.yaml"], cwd=place, text=True,
                                 stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    # Wait for the safety checks and the current step.
    browser.wait("document.querySelectorAll('ol.steps li').length > 5 && document.querySelectorAll('ul.steps li').length > 5"
                 " && document.querySelector('.operation .step')", seconds=120)
    browser.screenshot(pictures / "replacement.png")
    output = replacing.communicate()[0]
    assert replacing.returncode == 0, output
    browser.wait("!document.querySelector('.operation')")

    space = os.statvfs(small)
    with open(small / "filler", "wb") as file:
        os.posix_fallocate(file.fileno(), 0, space.f_bavail * space.f_frsize - (8 << 20))
    browser.wait("document.querySelector('.problems') && document.querySelector('.problems').innerText.includes('MiB free in')")
    agree(browser, "AT-RISK")
    browser.screenshot(pictures / "disk.png")

    # The agent's own status page shows the same cluster.
    page = json.load(urllib.request.urlopen(f"http://{net}.1:2374/status.json", timeout=5))
    assert [one["status"]["cluster"] for one in page["clusters"]] == ["main"], page
    assert not browser.errors(), browser.errors()
print("the page agrees with covey status")
