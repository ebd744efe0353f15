"""Checks the references from docs/spec/etcd-history.md to the tests."""

import os
import pathlib
import re

from harness import ROOT
from harness.checks import expect


def test_the_history_names_only_tests_that_exist():
    """A reference in etcd-history.md or security-model.md is `FILE: NAME`, with the file's path below Tests."""
    tests = os.path.join(ROOT, "Tests")
    with open(os.path.join(ROOT, "docs", "spec", "etcd-history.md")) as file:
        page = file.read()
    reference = re.compile(r"`(\w+/[\w/]+\.(?:swift|py|txt))(?:: ([^`]+))?`")
    references = set(reference.findall(page))
    advisories = set(reference.findall(pathlib.Path(ROOT, "docs/concepts/security-model.md").read_text()))
    expect(advisories, "the security model names no test")
    definitions = {"swift": "func `%s`", "py": "\ndef %s(", "txt": "# %s\n"}
    missing = []
    for path, name in sorted(references | advisories):
        if not os.path.exists(os.path.join(tests, path)):
            missing.append(path)
        elif name:
            with open(os.path.join(tests, path)) as file:
                if definitions[path.rsplit(".", 1)[1]] % name not in file.read():
                    missing.append("%s: %s" % (path, name))
    expect(not missing, "these tests do not exist: %s" % missing)
    unlisted = [
        name for path in pathlib.Path(tests, "Integration").glob("test_etcd_regressions*.py")
        for name in re.findall(r"^def (test_\w+)", path.read_text(), re.M) if ("Integration/" + path.name, name) not in references]
    expect(not unlisted, "these tests are not in the table: %s" % unlisted)
    sources = "".join(path.read_text() for path in sorted(pathlib.Path(ROOT, "Sources/Store/Compatibility").rglob("*.swift")))
    reported = [".".join(parts) for parts in re.findall(r"release: ClusterVersion\((\d+), (\d+), (\d+)\)", sources)]
    reviewed = re.search(r"Reviewed through: (.*)", page).group(1)
    expect(reported and reported == re.findall(r"\d+\.\d+\.\d+", reviewed), "we report %s, but reviewed %s" % (reported, reviewed))
    print("%d references" % len(references))
