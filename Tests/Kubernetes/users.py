"""People who make objects all the time, while something happens to the store below their API servers."""

import collections
import threading
import time

from harness.checks import expect
from harness.cluster import until

# Of a kind that no controller makes any of.
SECRETS = "/api/v1/namespaces/work/secrets"


def secret(name):
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": {"text": "x" * 500}}


class Users:
    """When they are refused they ask again, as clients of Kubernetes do."""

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
                status, answer = self.api.ask("POST", SECRETS, secret(name))
                # The refusal before may have been of one that was made.
                if status == 201 or status == 409 and again:
                    self.made.append(name)
                    self.longest = max(self.longest, time.monotonic() - began)
                    break
                again = True
                self.refusals["%d %s" % (status, answer["message"][:80])] += 1
                time.sleep(0.05)
            time.sleep(self.pause)

    def go_on(self):
        count = len(self.made)
        until("objects are made again", lambda: len(self.made) > count + 50)

    def end(self):
        self.stopped = True
        for thread in self.threads:
            thread.join()
        there = {item["metadata"]["name"] for item in self.api.pages(SECRETS, 500)}
        expect(not set(self.made) - there, "made, and not there: %s" % (set(self.made) - there))
        return "%d made while members changed, the longest took %.1f s, refused once: %s" % (
            len(self.made), self.longest, dict(self.refusals) or "none")
