"""Turns each life into one test per step, on one deployment. README.md shows how to run them."""

import contextlib
import os
import random

import pytest

from harness.lab import booted
from reference.deployment import HOST_COUNT, Deployment
from reference.steps import STEPS
from systemdlab import requirements


def pytest_generate_tests(metafunc):
    if "life" not in metafunc.fixturenames:
        return
    parameters = []
    for life in metafunc.module.LIVES:
        shuffled = random.Random(f"{metafunc.config.option.seed} {life.name}").sample(list(STEPS), len(STEPS))
        for name in life.steps or shuffled:
            marks = [pytest.mark.xdist_group(life.name), *life.marks]
            parameters.append(pytest.param(life, name, id=f"{life.name}-{name}", marks=marks))
    metafunc.parametrize("life, name", parameters)


@pytest.fixture(scope="module")
def deploy(options):
    """A function that creates the deployment of a life, and removes the previous one."""
    if reason := requirements.reason_to_skip():
        pytest.skip("cannot boot systemd hosts: " + reason)

    def deploy(life):
        stack.close()
        kubernetes = None
        if life.has_kubernetes:
            kubernetes = os.environ.get("KUBERNETES") or pytest.fail("needs KUBERNETES=DIRECTORY, which `make qualify` sets")
        life.site = Deployment(f"life-{os.getpid()}-{life.name}", os.path.abspath(options.covey), kubernetes, life.megabytes)
        life.site.create(stack.enter_context(booted(life.site.lab, HOST_COUNT, options.keep_lab)))

    with contextlib.ExitStack() as stack:
        yield deploy


@pytest.fixture
def directory(tmp_path):
    """Overrides the fixture in Tests/conftest.py, whose teardown would kill the lab after each step."""
    return tmp_path


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item, call):
    report = yield
    life = (item.funcargs.get("life") or item.funcargs.get("faulty_life")) if call.when == "call" else None
    if report.failed and life and life.site and life.unfinished == item.funcargs.get("name", item.name):
        report.sections += life.site.journal_tails()
    return report
