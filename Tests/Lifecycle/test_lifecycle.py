"""Takes the reference deployment through its life, and asks its applications after each step."""

import contextlib
import random

import pytest

from reference.life import Life
from reference.oracle import Oracle
from reference.steps import STEPS

LIVES = [
    # Neither Debian nor PyPI has kube-apiserver.
    Life("short", has_kubernetes=False, steps=(
        "let_an_operator_leave", "roll_back_and_replace", "replace_automatically", "evict_a_host", "lose_everything")),
    *(Life(f"random{number}", [pytest.mark.qualify(f"lifecycle-{number}")]) for number in (1, 2, 3)),
    Life("large", [pytest.mark.qualify("lifecycle-large")], megabytes=500),
]


def test_step(deploy, options, life, name):
    if life.unfinished:
        pytest.fail(f"not run, because {life.unfinished} has failed", pytrace=False)
    life.unfinished = name
    if not life.site:
        deploy(life)
        life.oracle = Oracle(life.site)
        life.oracle.check()
    site, oracle, step = life.site, life.oracle, STEPS[name]

    with contextlib.nullcontext() if step.has_outage else oracle.expecting_no_outage():
        step.run(site, oracle, random.Random(f"{options.seed} {life.name} {name}"))
        oracle.check()
        assert len(site.voters()) == 3
        life.unfinished = None
