"""The oracle notices what it is there to notice."""

from unittest import mock

import pytest

from reference.applications import NotRunning, NotWorking
from reference.oracle import REVISION_BUMP, Oracle, longest_failure, missing_writes, watch_errors


def test_only_a_stated_loss_is_accepted():
    oracle = Oracle(None)
    oracle.accept_loss_after(10)
    acknowledged = {"kept": 8, "rewritten": 9, "before": 10, "stated": 11, "next timeline": REVISION_BUMP + 11}
    assert set(missing_writes(acknowledged, {"kept": 8, "rewritten": 12}, oracle.stated_losses)) == {"rewritten", "before", "next timeline"}


@pytest.mark.parametrize("events, is_valid", [
    ([5, 6, 7], True), ([5], True), ([6, 7], False), ([5, 7], False), ([5, 5, 6], False), ([5, 7, 6], False), ([4, 5], False)])
def test_a_watch_sees_each_write_once_and_in_order(events, is_valid):
    log = [("watch", 5), *(("event", revision) for revision in events), *(("write", revision) for revision in (4, 5, 6, 7))]
    assert (not watch_errors([{"kind": kind, "revision": revision} for kind, revision in log])) == is_valid


def test_an_outage_is_remembered_after_the_recovery():
    results = [NotWorking("a"), None, NotWorking("b"), NotRunning("restart"), NotWorking("c"), None]
    application = mock.Mock(**{"probe.side_effect": results})
    assert longest_failure(application, lambda: application.probe.call_count == len(results)) == ["b", "c"]
