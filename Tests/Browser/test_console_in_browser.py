"""Tests the console in Debian's chromium, with real agents: healthy, with a dead host, and during its replacement.

    .deps/venv/bin/pytest Tests/Browser --tier=all                            # about two minutes
    SCREENSHOTS=docs/images .deps/venv/bin/pytest Tests/Browser --tier=all    # also takes the documentation's screenshots
"""

import json
import os
import pathlib
import random
import subprocess
import threading

import pytest
from browser import Browser

from harness.agents import AGE_RECIPIENT, Deployment, until
from harness.console import start_console

pytestmark = pytest.mark.qualify("services")
MARKUP = "<img src=x onerror=window.injected=1>"


class Page(Browser):
    def shows(self, selector, text):
        self.wait("[...document.querySelectorAll(%s)].some(e => e.checkVisibility() && e.innerText.includes(%s))"
                  % (json.dumps(selector), json.dumps(text)), seconds=120)

    def click(self, *labels):
        for label in labels:
            element = ("[...document.querySelectorAll('a, button, details:not([open]) > summary')]"
                       ".find(e => e.checkVisibility() && e.textContent.startsWith(%s))" % json.dumps(label))
            self.wait(element)
            self.value(element + ".click()")

    def check(self, screenshot=None):
        """Checks that there were no errors, that controls have accessible names, and that the view fits on a phone."""
        assert not self.errors()
        for one in self.request("Accessibility.getFullAXTree")["nodes"]:
            if one.get("role", {}).get("value") in ("button", "link", "slider", "textbox", "combobox", "progressbar", "image"):
                assert one["name"]["value"], one
        self.request("Emulation.setDeviceMetricsOverride", width=390, height=800, deviceScaleFactor=1, mobile=False)
        assert self.value("document.documentElement.scrollWidth") <= 390
        if screenshot and "SCREENSHOTS" in os.environ:
            self.screenshot(pathlib.Path(os.environ["SCREENSHOTS"]) / (screenshot + ".png"))


@pytest.fixture
def cluster(env, directory):
    """A cluster with backups and a steady writer."""
    target = pathlib.Path(directory) / "backups"
    target.mkdir()
    cluster = Deployment(
        env, directory, server="{accessLog: writes}", backup="{targets: {near: %s}, encryptTo: [%s]}" % (target, AGE_RECIPIENT)).bootstrap()
    variables, is_over = cluster.operator.client_variables(), threading.Event()

    def write():
        while not is_over.wait(0.3):
            key = "/registry/pods/web-%d" % random.randrange(500)
            for words in (["put", key, "x" * random.randint(1000, 60000)], ["get", key]):
                subprocess.run([env.covey, "ctl", *words], env=variables, cwd=cluster.operator.directory, capture_output=True)
    writer = threading.Thread(target=write)
    writer.start()
    yield cluster
    is_over.set()
    writer.join()


def check_keys(page, operator):
    for replicas in (2, 3):
        operator.ctl("put", "/config/web", '{"replicas": %d}' % replicas)
    page.click("Keys", "/", "config/", "web", "registry/", "Last writer")
    page.shows(".writer", "Put by root")
    assert not any("query/value" in json.dumps(event) for event in page.events)
    page.click("Show value")
    page.shows("pre", '{"replicas": 3}')
    page.check("keys")

    lease = operator.ctl("lease", "grant", "3600").stdout.split()[1]
    operator.ctl("put", MARKUP + "\u202e", "</pre>" + MARKUP, "--lease", lease)
    page.value("byID('prefix').value = '<'")
    page.click("List", MARKUP + r"\xe2\x80\xae", "Show value")
    page.shows("pre", "</pre>" + MARKUP)
    page.click("Leases", "Show keys")
    page.shows("#leases-result", MARKUP)
    assert page.value("!window.injected && !document.querySelector('img')")
    page.check()


def check_charts(page):
    page.wait("series.size == 3 && series.get('n1').length >= %d" % (10 if "SCREENSHOTS" in os.environ else 2), seconds=300)
    page.value("byID('range').value = 300; byID('range').dispatchEvent(new Event('change'))")
    page.value("window.slider = document.querySelector('[role=slider]'); slider.scrollIntoView(); slider.focus()")
    assert page.value("slider.querySelectorAll('path').length") == 3
    page.request("Input.dispatchKeyEvent", type="keyDown", key="Home")
    page.wait("slider.ariaValueMax - slider.ariaValueNow == 300")
    box = page.value("slider.getBoundingClientRect().toJSON()")
    page.request("Input.dispatchMouseEvent", type="mouseMoved", x=box["x"] + box["width"] / 2, y=box["y"] + box["height"] / 2)
    page.wait("Math.abs(slider.ariaValueMax - slider.ariaValueNow - 170) < 60")
    page.request("Input.dispatchMouseEvent", type="mouseMoved", x=0, y=0)
    page.value("slider.blur(); scrollTo(0, 0)")


def test_the_console_follows_a_failure_and_a_replacement(cluster):
    operator = cluster.operator
    with Page() as page:
        page.open(start_console(operator))
        page.shows(".level", "HEALTHY")
        assert page.value("location.search + location.hash") == ""
        page.shows("#quota", "of 67 MB")
        check_keys(page, operator)
        page.click("Clients")
        page.shows("#clients-result", "Calls/s")
        page.shows("#watchers", "n1")
        page.check()
        until(lambda: "is in near, verified" in operator.covey("backup", "now", "--timeout", "2m", code=(0, 3)), "no backup was taken")
        page.click("Backups")
        page.shows("#backups-result", "Restorable from")
        page.check("backups")
        page.click("Overview")
        page.shows("#timeline", "Full backup to near")
        check_charts(page)
        page.shows(".level", "HEALTHY")
        page.check("healthy")

        dead = operator.wait_until_healthy()["leader"]
        cluster.host(dead).kill()
        page.shows(".member.bad", dead)
        report = operator.wait_for_status("AT-RISK")
        page.shows(".sentence", report["summary"])
        page.shows("#timeline", report["leader"] + " is the leader")
        page.shows("#timeline .bad", dead)
        page.shows(".problems", report["findings"][0]["code"])
        page.check("degraded")
        page.value("document.querySelector('.member.bad a').click()")
        page.shows("#member-view .problems", report["findings"][0]["code"])
        page.shows("#member-view .events", dead + " is serving")
        page.check("member")
        page.click("Overview")

        paused, proceed = operator.directory / "paused", operator.directory / "proceed"
        operator.before_step(
            "add n4: learner, sync, promote", "touch %s; until [ -e %s ] || ! kill -0 $PPID; do sleep 0.1; done" % (paused, proceed))
        replacement = operator.start("member", "replace", dead, "n4", "--yes")
        until(paused.exists, "the replacement has not reached the hook", lambda: replacement.output)
        page.shows("#timeline", "The members are " + ", ".join(host.name for host in cluster.voters if host.name != dead))
        page.wait("document.querySelectorAll('.member.good').length == 2 && !document.querySelector('.member.bad')")
        page.shows(".operation .step", "Step")
        page.check("replacement")
        proceed.touch()
        replacement.wait(0)
        page.wait("!document.querySelector('.operation')")
        page.shows("#timeline", "n4 is serving")

        # A new console gets the past from the agents.
        page.open(start_console(operator))
        page.wait("document.querySelector('.events .bad') && series.has('%s')" % dead)

        page.open("http://%s:2374/" % cluster.host(report["leader"]).address)
        page.shows("#observed", "the agent of")
        page.shows("#quota", "of 67 MB")
        page.click("Keys")
        page.shows(".failure", "covey ui")
