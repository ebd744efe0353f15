"""Clients that continuously create objects while the store behind their API servers is disrupted."""

import collections
import threading
import time

from harness.checks import expect
from harness.cluster import until

# No controller creates objects of this kind.
SECRETS = "/api/v1/namespaces/work/secrets"


def secret(name):
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": {"text": "x" * 500}}


class Users:
    """Retries failed requests, as Kubernetes clients do."""

    def __init__(self, api, pause=0.0):
        self.api, self.pause, self.made, self.refusals, self.longest, self.stopped = api, pause, [], collections.Counter(), 0.0, False
        self.threads = [threading.Thread(target=self.run, args=(number,), daemon=True) for number in range(4)]
        for thread in self.threads:
            thread.start()

    def run(self, user):
        number = 0
        while not self.stopped:
            number += 1
            name, began, again = "u%d-%d" % (user, number), time.monotonic(), False
            while not self.stopped:
                status, response = self.api.request("POST", SECRETS, secret(name))
                # An earlier attempt may have succeeded despite its error.
                if status == 201 or status == 409 and again:
                    self.made.append(name)
                    self.longest = max(self.longest, time.monotonic() - began)
                    break
                again = True
                self.refusals["%d %s" % (status, response["message"][:80])] += 1
                time.sleep(0.05)
            time.sleep(self.pause)

    def wait_for_progress(self):
        count = len(self.made)
        until("objects are created again", lambda: len(self.made) > count + 50)

    def end(self):
        self.stopped = True
        for thread in self.threads:
            thread.join()
        there = {item["metadata"]["name"] for item in self.api.pages(SECRETS, 500)}
        expect(not set(self.made) - there, "created but missing: %s" % (set(self.made) - there))
        return "%d made while members changed, the longest took %.1f s, refused once: %s" % (
            len(self.made), self.longest, dict(self.refusals) or "none")
