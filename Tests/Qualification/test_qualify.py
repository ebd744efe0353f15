"""Tests the runner of `make qualify` with shards that only print."""

import pytest

import qualify
from shards import Shard


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(qualify, "RESULTS", tmp_path)
    monkeypatch.setattr(qualify, "prepare", lambda shard: {})
    monkeypatch.setattr(qualify, "describe_etcd", str)
    monkeypatch.setattr(qualify, "describe_package", str)

    def run(chosen=(), commit="first", minutes=5, **shards):
        monkeypatch.setattr(qualify, "SHARDS", shards)
        monkeypatch.setattr(qualify, "current_commit", lambda: commit)
        return qualify.qualify(chosen, tmp_path, minutes)
    return run


def test_a_run_resumes_only_at_the_same_commit(run, tmp_path):
    shards = dict(bad=Shard("echo bad >>runs; false; true"), good=Shard("echo good >>runs"))
    for commit in ("first", "first", "second"):
        assert not run(commit=commit, **shards)
    assert (tmp_path / "runs").read_text().split() == ["bad", "good", "bad", "bad", "good"]


def test_a_retry_has_the_same_seed_and_keeps_the_failure(run, tmp_path):
    flaky = Shard("echo $SEED >>seeds; [ $(wc -l <seeds) -gt 1 ]")
    assert not run(flaky=flaky) and run(flaky=flaky)
    first, second = (tmp_path / "seeds").read_text().split()
    assert first == second and first in (tmp_path / "flaky.failed-1.log").read_text()
    assert f"- flaky: seed {first}, FAILED" in (tmp_path / "report.md").read_text()


def test_a_skip_and_a_timeout_fail(run):
    assert not run(skips=Shard("""echo '> Test one() skipped: "needs root"'"""))
    assert not run(minutes=0.01, hangs=Shard("sleep 600"))


def test_the_report_names_expected_failures_and_missing_binaries(run, tmp_path):
    shards = dict(known=Shard("echo 'XFAIL a.py::test - the defect'"), later=Shard("true", binaries=("ETCD99",)))
    assert run(**shards)
    report = (tmp_path / "report.md").read_text()
    assert "- known: a.py::test - the defect" in report
    assert "| later | not run: needs ETCD99 | first |" in report
    assert not run(["later"], **shards)
