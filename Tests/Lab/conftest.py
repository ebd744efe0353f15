"""Fixtures, order and reporting for the drills. README.md shows how to run them; their options are in Tests/conftest.py."""

import contextlib
import itertools
import os
import shutil
from pathlib import Path

import pytest

from drills import invariants
from drills.shell import OperatorShell
from drills.site import Site
from drills.suites import PREVIOUS, SUITES
from drills.testbed import Testbed
from harness.environment import installed as require_executable
from harness.lab import booted, debian_package
from systemdlab import requirements
from systemdlab.lab import Lab

# Within a suite, the files run in this order. The bootstrap drills need hosts without a cluster, the recovery drills replace the cluster,
# `hostile_hosts` evicts a host for good, and after `stale_inventory` every change to the inventory needs a new generation.
FILE_ORDER = """
    manual_cluster bootstrap members self_healing_hosts operators crashes slow_hosts host_environment certificate_expiry drift member_data
    signals backups recovery remedies health rotation_and_upgrades hostile_hosts stale_inventory migration installation documents
    networks real_hosts field_reports adoption adopted_recovery directories total_loss previous_release transcripts
    transcript_of_mistakes
""".split()
TESTBED = pytest.StashKey[Testbed]()


# Order


def suite_of(item):
    """Returns None for a test that is not a drill."""
    return item.callspec.params.get("suite") if hasattr(item, "callspec") and item.get_closest_marker("drill") else None


def pytest_itemcollected(item):
    item.add_marker("drill")
    if suite_of(item) is None or item.path.stem.removeprefix("test_") not in FILE_ORDER:
        raise pytest.UsageError(f"{item.nodeid} needs a runs_on() marker, and its file must be in FILE_ORDER in {__file__}")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """Groups the drills by suite."""
    def position(item):
        suite = suite_of(item)
        return (SUITES.index(suite), FILE_ORDER.index(item.path.stem.removeprefix("test_")), item.location[1]) if suite else ()

    items.sort(key=position)


# Fixtures


@pytest.fixture(scope="session")
def package(options):
    """The Debian package under test. Skips the drill if this machine cannot run a lab."""
    if reason := requirements.reason_to_skip():
        pytest.skip("cannot boot systemd hosts: " + reason)
    return debian_package(options)


@pytest.fixture(scope="session")
def shared_testbed(options, package):
    """A function that returns the testbed of a suite. Only one testbed runs at a time; it is reused until a drill fails."""
    current, numbers = None, itertools.count(1)

    def get(suite):
        nonlocal current
        if current and current.suite is suite and not current.has_failed and not suite.is_disposable:
            return current
        current = None
        stack.close()
        first_package, binaries = package, [os.path.abspath(options.covey)]
        if suite is PREVIOUS:
            previous = Path(options.previous_release or pytest.skip("needs --previous-release=DIRECTORY")).resolve()
            first_package, binaries = max(previous.glob("covey_*.deb")), [previous / "covey"]
        if suite.etcd:
            etcd = options.etcd34 if suite.etcd == "etcd34" else os.path.join(options.etcd35, "etcd")
            binaries.append(require_executable(etcd, "make deps"))
        lab = Lab(f"drill-{os.getpid()}-{next(numbers)}-{suite.name}", **suite.lab)
        hosts = stack.enter_context(booted(lab, suite.hosts, options.keep_lab))
        current = Testbed(suite, lab, suite.cluster_class(lab, hosts, first_package, *binaries))
        if not options.keep_lab:
            stack.callback(shutil.rmtree, current.cluster.directory, ignore_errors=True)
        stack.callback(current.abort_load)
        return current

    # pytest also runs this teardown after Ctrl-C and SIGTERM.
    with contextlib.ExitStack() as stack:
        yield get


@pytest.fixture
def testbed(request, suite, shared_testbed):
    """The booted hosts of the drill's suite, as the previous drill has left them."""
    request.node.stash[TESTBED] = shared_testbed(suite)
    return request.node.stash[TESTBED]


@pytest.fixture
def directory(testbed):
    """The operator's directory. This overrides the fixture in Tests/conftest.py, whose teardown would kill the lab after each drill."""
    return testbed.cluster.directory


@pytest.fixture
def installed(testbed):
    """All hosts have the package."""
    if not testbed.cluster.is_installed:
        testbed.cluster.install()


@pytest.fixture
def shell(testbed):
    """An operator's shell, and hosts that have an SSH server but nothing of Covey."""
    if not hasattr(testbed, "shell"):
        testbed.shell = OperatorShell(testbed.cluster)
    return testbed.shell


@pytest.fixture
def site(testbed, shell):
    return Site(testbed, shell)


@pytest.fixture
def enrolled(testbed):
    """All hosts have the package and a running agent."""
    testbed.cluster.enroll_remaining()


@pytest.fixture
def cluster(testbed):
    """The running cluster."""
    if not testbed.cluster.is_bootstrapped:
        testbed.cluster.bootstrap()
    return testbed.cluster


@pytest.fixture
def load(testbed, cluster):
    """A writer and a watcher use the cluster. They keep running through consecutive drills under load."""
    if testbed.writer is None:
        testbed.start_load()


# Invariants and reporting


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_call(item):
    """Checks the invariants after a drill under load. In a fixture's teardown, a violation would not fail the drill that caused it."""
    result = yield
    if "load" in item.fixturenames:
        testbed, items = item.stash[TESTBED], item.session.items
        invariants.check_all(testbed)
        following = next(iter(items[items.index(item) + 1:]), None)
        if suite_of(following) is not testbed.suite or "load" not in following.fixturenames:
            print(testbed.finish_load())
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.failed and call.when != "teardown" and TESTBED in item.stash:
        item.stash[TESTBED].has_failed = True
        report.sections += item.stash[TESTBED].journal_tails()
    return report
