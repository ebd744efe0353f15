"""Options, fixtures and reporting for the Python tests. CONTRIBUTING.md shows how to run them."""

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile

import pytest

from harness import ROOT, cleanup, lab
from harness.cluster import Scenario, Tally
from harness.environment import Environment, require_root, unshare_network
from harness.server import compile_protos
from harness.tiers import is_selected

LOG_LINES = 40
# Set for a pytest process that runs one test in a network namespace. It names the file for that test's tally.
NAMESPACE_TALLY = "COVEY_TEST_NAMESPACE_TALLY"

OPTIONS = {
    "--tier": dict(
        default="thorough" if os.environ.get("THOROUGH") == "true" else "test",
        help="'test', 'thorough', a shard of `make qualify`, or 'all' (default: 'test', or 'thorough' with THOROUGH=true)"),
    "--covey": dict(
        metavar="BINARY", default=os.environ.get("TEST_PROGRAM", ROOT + "/.build/release/covey"),
        help="the binary under test (default: $TEST_PROGRAM, or the release build)"),
    "--fuzzer": dict(metavar="BINARY", default=ROOT + "/.build/release/covey-fuzz", help="the generator of random requests"),
    "--etcd34": dict(metavar="BINARY", default="/usr/bin/etcd", help="etcd 3.4"),
    "--etcd35": dict(metavar="DIRECTORY", default=ROOT + "/.deps/etcd/usr/bin", help="etcd, etcdctl and etcdutl 3.5"),
    "--etcd36": dict(metavar="BINARY", help="etcd 3.6"),
    "--etcd37": dict(metavar="BINARY", help="etcd 3.7"),
    "--subject": dict(metavar="KIND", default="covey", help="the default kind of cluster member; etcd35 validates a test itself"),
    "--seed": dict(default=os.environ.get("TEST_SEED", "20261"), help="a number, or 'random' (default: $TEST_SEED, or 20261)"),
    "--seconds": dict(type=int, help="the duration of each test with load, faults or fuzzing, or of a whole soak"),
    "--io-threads": dict(type=int, metavar="N", help="--io-threads for every Covey server whose test does not set it, except in drills"),
    "--members": dict(type=int, choices=(3, 5), help="the cluster size in fault tests (default: both)"),
    "--tls": dict(choices=("yes", "no"), help="TLS in fault tests (default: both)"),
    "--quota": dict(type=int, metavar="MEGABYTES", help="the quota that fault and storage tests exceed; 0 for none in fault tests"),
    "--operations": dict(type=int, default=8000, help="operations in the differential tests"),
    "--kills": dict(type=int, help="kills in each crash recovery test"),
    "--rounds": dict(type=int, help="rounds in the randomized storage and WebSocket tests"),
    "--keys": dict(type=int, default=100_000, help="keys in the tests of large requests; a multiple of 125"),
    "--calls": dict(type=int, help="the most calls in each fuzzing test"),
    "--compare-etcd": dict(action="store_true", help="repeat each attack or sickness on etcd, and print its results"),
    "--endpoint": dict(metavar="HOST:PORT", help="attack this running server without TLS; attacks write to it"),
    "--pid": dict(type=int, help="the process of --endpoint, to measure its memory and CPU time"),
    "--keep-data": dict(action="store_true", help="keep the data and logs of every test"),
    "--package": dict(metavar="FILE", help="the Debian package that drills install (default: the one from `make package`)"),
    "--previous-release": dict(metavar="DIRECTORY", help="the binary and Debian package of an earlier release"),
    "--keep-lab": dict(action="store_true", help="leave the systemd hosts of drills running for inspection"),
    "--transcripts": dict(metavar="DIRECTORY", default=ROOT + "/.build/transcripts", help="where drills record what an operator sees"),
}


def pytest_addoption(parser):
    group = parser.getgroup("covey", "Covey (write paths as --option=PATH)")
    for name, settings in OPTIONS.items():
        group.addoption(name, **settings)


def pytest_configure(config):
    seed = getattr(config, "workerinput", {}).get("seed", config.option.seed)
    config.option.seed = random.randrange(1 << 31) if seed == "random" else int(seed)
    if config.option.io_threads is not None:
        os.environ["TEST_COVEY_IO_THREADS"] = str(config.option.io_threads)
    # Servers inherit blocked and ignored signals, and a shell ignores SIGINT in background jobs. A handler is not inherited, and
    # this one also makes SIGTERM run the teardown.
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    cleanup.adopt_orphans()


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node):
    node.workerinput["seed"] = node.config.option.seed


def pytest_report_header(config):
    return "binary: %s, seed: %d, I/O threads: %s" % (config.option.covey, config.option.seed, config.option.io_threads or "automatic")


# Selection


def pytest_collection_modifyitems(config, items):
    config.hook.pytest_deselected(items=[item for item in items if not is_selected(item, config.option.tier)])
    items[:] = [item for item in items if is_selected(item, config.option.tier)]


def pytest_runtest_setup(item):
    if any("root" in marker.args for marker in item.iter_markers("requires")):
        require_root()


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Runs a `network_namespace` test in a child pytest, because a process with threads cannot move to another namespace."""
    if not pyfuncitem.get_closest_marker("network_namespace") or NAMESPACE_TALLY in os.environ:
        return None
    config = pyfuncitem.config
    command = unshare_network() + [sys.executable, "-m", "pytest", "-qq", "-s", "--runxfail", "%s::%s" % (pyfuncitem.path, pyfuncitem.name)]
    for name in OPTIONS:
        value = config.getoption(name)
        if value is not None and value is not False:
            command.append(name if value is True else "%s=%s" % (name, value))
    with tempfile.NamedTemporaryFile("r") as file:
        status = subprocess.run(command, env={**os.environ, NAMESPACE_TALLY: file.name}).returncode
        for line in file:
            pyfuncitem.funcargs["scenario"].tally.add(json.loads(line))
    if status != 0:
        pytest.fail("the test failed in its network namespace (exit status %d); see its output" % status, pytrace=False)
    return True


# Fixtures


@pytest.fixture(scope="session")
def options(pytestconfig):
    """The command-line options."""
    return pytestconfig.option


@pytest.fixture(scope="session")
def env(options):
    """The binaries, and the message classes of every RPC."""
    if not os.access(options.covey, os.X_OK):
        pytest.fail("%s is missing; run `make release`, or pass --covey=BINARY" % options.covey, pytrace=False)
    return Environment(options, compile_protos(ROOT + "/Sources/Base/Protobuf/Protos"))


@pytest.fixture(autouse=True)
def directory(env, options, monkeypatch, tmp_path_factory):
    """The test's temporary directory, which is also the default for `tempfile`. Its teardown stops everything the test started."""
    # pytest chooses its own directory on first use, and that must not be inside one that is removed.
    tmp_path_factory.getbasetemp()
    path = tempfile.mkdtemp(prefix="covey-test-")
    monkeypatch.setattr(tempfile, "tempdir", path)
    yield path
    try:
        cleanup.run()
    finally:
        if options.keep_data:
            print("data and logs are in " + path)
        else:
            shutil.rmtree(path, ignore_errors=True)


@pytest.fixture
def scenario(env, options, directory):
    """Starts clusters, and has a random generator with the run's seed."""
    return Scenario(env, options, directory)


@pytest.fixture
def etcd35(env):
    """The directory with etcd, etcdctl and etcdutl 3.5."""
    return env.etcd35


# Reporting


def log_tails(directories):
    """Yields the path and the last lines of every server log."""
    for top in directories:
        for parent, _, names in sorted(os.walk(top)):
            for path in (os.path.join(parent, name) for name in sorted(names) if name == "log" or name.endswith(".log")):
                with open(path, errors="replace") as file:
                    yield path, "\n".join(line[:600] for line in file.read().split("\n")[-LOG_LINES:])


def fail_if_skipped(report):
    """Qualification sets CI=true too. pytest reports an expected failure as a skip, although it has run."""
    if os.environ.get("CI") == "true" and report.skipped and not hasattr(report, "wasxfail"):
        report.outcome, report.longrepr = "failed", "Every test must run. " + report.longrepr[2]


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    report = yield
    fail_if_skipped(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    fixtures = getattr(item, "funcargs", None) or {}
    scenario = fixtures.get("scenario")
    fail_if_skipped(report)
    if report.failed and call.when != "teardown" and "directory" in fixtures:
        directories = [fixtures["directory"]] + (scenario.other_directories if scenario else [])
        report.sections += [("end of " + path, tail) for path, tail in log_tails(directories)]
    if scenario and call.when == "call":
        scenario.tally.count_error(call.excinfo and call.excinfo.value)
        report.tally = scenario.tally.as_json()
        if NAMESPACE_TALLY in os.environ:
            with open(os.environ[NAMESPACE_TALLY], "a") as file:
                file.write(json.dumps(report.tally) + "\n")
    return report


def pytest_terminal_summary(terminalreporter, config):
    for lab_id in lab.kept:
        terminalreporter.write_line("a lab is still running: LAB_ID=%s Tests/Lab/lab status" % lab_id)
    total = Tally()
    for report in terminalreporter.getreports("passed") + terminalreporter.getreports("failed"):
        if hasattr(report, "tally"):
            total.add(report.tally)
    terminalreporter.write_line("seed %d%s" % (config.option.seed, ": %s" % total if total.operations or total.violations else ""))


@pytest.fixture(autouse=True)
def own_contexts(tmp_path, monkeypatch):
    """Commands neither see nor change the contexts of the user, or of another test."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("COVEY_CONTEXT", raising=False)
