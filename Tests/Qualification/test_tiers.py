"""Checks that some tier runs every test (ADR 43). A test that is selected and then skipped fails in that tier."""

import ast
import json
import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from harness import ROOT
from harness.tiers import tier_of
from shards import SHARDS

pytestmark = [pytest.mark.background, pytest.mark.xdist_group("tiers")]

# Executables that test nothing themselves.
TOOLS = {"Tests/Kubernetes/record_corpus.py", "Tests/Lab/lab", "Tests/Qualification/qualify.py", "Tests/unpack-debian.sh"}


def files(pattern):
    return sorted(str(path.relative_to(ROOT)) for path in Path(ROOT, "Tests").rglob(pattern) if path.is_file())


def read(path):
    return Path(ROOT, path).read_text()


def with_scripts(command):
    """Returns the command and the text of the scripts that it names, without comments."""
    scripts = [path for path in re.findall(r"Tests/[\w/.-]+", command) if Path(ROOT, path).is_file()]
    return re.sub(r"(?m)^\s*#.*", "", "\n".join([command, *map(read, scripts)]))


class Listing:
    """A pytest plugin that writes the collected tests to a file."""

    def __init__(self, path):
        self.path, self.items = Path(path), []

    def pytest_itemcollected(self, item):
        self.items.append(item)

    def pytest_collection_finish(self, session):
        self.path.write_text(json.dumps([{
            "id": item.nodeid, "function": f"{item.path.relative_to(ROOT)}::{item.originalname}", "tier": tier_of(item),
            "is_selected": item in session.items, "xfails": [marker.kwargs for marker in item.iter_markers("xfail")],
        } for item in self.items], default=str))


@pytest.fixture(scope="module")
def collected(tmp_path_factory):
    """Every test that pytest finds without any option or variable."""
    path = tmp_path_factory.mktemp("tiers") / "tests.json"
    subprocess.run([sys.executable, __file__, path], cwd=ROOT, env={"PATH": os.environ["PATH"], "PYTHONPATH": "Tests/Support"}, check=True)
    return json.loads(path.read_text())


def test_every_python_test_is_collected(collected):
    """pytest overlooks a test in a misnamed file or class, and the first of two with the same name."""
    defined = Counter(
        f"{path}::{node.name}" for path in files("*.py") for node in ast.walk(ast.parse(read(path)))
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)) and node.name.startswith("test_"))
    assert list(defined - Counter({test["function"] for test in collected})) == []


def test_only_the_tier_selects_a_test(collected):
    assert [test["id"] for test in collected if not test["is_selected"]] == []


def test_markers_and_shards_match(collected):
    marked = {test["tier"] for test in collected} - {"test", "thorough"}
    run = {name for name, shard in SHARDS.items() if re.search(rf"--tier=(\$SHARD|{name})(\s|$)", with_scripts(shard.command))}
    assert marked - run == set(), "no shard runs the tests with these markers"
    assert run - marked == set(), "these shards have no tests"


def test_a_shard_runs_its_tests_in_every_directory():
    narrowed = r"pytest(?=[^;\n]*--tier=\$SHARD)[^;\n]* (Tests/|-k|-m|--ignore)"
    assert [name for name, shard in SHARDS.items() if re.search(narrowed, with_scripts(shard.command))] == []


def test_expected_failures_are_strict_and_name_their_defect(collected):
    for test in collected:
        for xfail in test["xfails"]:
            assert xfail.get("reason") and xfail.get("raises") and xfail.get("strict", True) and xfail.get("run", True), test["id"]
    # Unlike the marker, the function ends a test before it has checked anything.
    assert [path for path in files("*.py") if re.search(r"(?<!mark\.)\bxfail\(", read(path))] == []


def test_every_script_is_run():
    commands = with_scripts("\n".join(["Tests/check.sh Tests/run.sh", *(shard.command for shard in SHARDS.values())]))
    scripts = {path for path in files("*") if path.endswith(".sh") or os.access(Path(ROOT, path), os.X_OK)}
    assert [path for path in scripts - TOOLS if path not in commands] == []
    assert [path for path in files("Fuzz/*.swift") if Path(path).name not in commands] == []


def test_every_swift_test_is_in_a_test_target():
    """Tests/run.sh runs all test targets."""
    targets = tuple(path + "/" for path in re.findall(r'\btests\(\s*"\w+",\s*"([^"]+)"', read("Package.swift")))
    with_tests = [path for path in files("*.swift") if "@Test" in read(path)]
    assert with_tests
    assert [path for path in with_tests if not path.startswith(targets) or "/Data/" in path] == []


@pytest.mark.parametrize("pattern", [
    pytest.param(r"\.disabled\(|#if false|import XCTest|Test\.cancel", id="disabled"),
    pytest.param(r"guard [^{]*(ExternalTools|geteuid|getenv)[^{]* else \{\s*return\s*\}", id="returns without its tool"),
    pytest.param(r"ExternalTools\..*\]\.compactMap", id="drops the arguments without their tool")])
def test_no_swift_test_passes_without_running(pattern):
    """Use `.enabled(if:)`, which reports a skip."""
    assert [path for path in files("Unit/**/*.swift") if re.search(pattern, read(path))] == []


if __name__ == "__main__":
    sys.exit(pytest.main(["--collect-only", "-qq", "--tier=all"], plugins=[Listing(sys.argv[1])]))
