#!/usr/bin/env python3
"""`make qualify`: runs the given shards, or all that have not passed with this source and package, and writes report.md.

Several invocations may run at once. They install and build one at a time, and each leaves alone the shards that another one runs.
"""

import argparse
import contextlib
import fcntl
import hashlib
import json
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from shards import SHARDS

ROOT = Path(__file__).resolve().parents[2]
RESULTS = ROOT / ".build/qualification"
TEARDOWN_SECONDS = 60
# With CI=true, pytest itself fails a test that is skipped. Swift Testing does not.
SWIFT_SKIP = re.compile(r'^\S+ (Test|Suite) .* skipped(\.|: ".*")$', re.M)


def output_of(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, errors="replace").stdout.strip()


def digest(data):
    return hashlib.sha256(data).hexdigest()[:12]


def current_commit():
    """A digest of the uncommitted changes follows the commit, so that their results never count for the commit itself."""
    changes = output_of("git", "diff", "HEAD")
    return output_of("git", "rev-parse", "--short=12", "HEAD") + (f"-dirty-{digest(changes.encode())}" if changes else "")


@contextlib.contextmanager
def locked(name, wait=True):
    """Yields whether this process holds the lock."""
    with open(RESULTS / f".{name}.lock", "w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_held = True
        except BlockingIOError:
            is_held = False
        yield is_held


# Preparation


def make(*arguments):
    subprocess.run(["make", "--no-print-directory", "--silent", *arguments], check=True)


def unpack(package):
    """Returns a directory with a copy of the package and its binary, which later builds do not change."""
    build = RESULTS / "builds" / digest(package.read_bytes())
    if not (build / "covey").exists():
        build.mkdir(parents=True, exist_ok=True)
        shutil.copy(package, build / "covey.deb")
        with tempfile.TemporaryDirectory(dir=build) as root:
            subprocess.run(["dpkg-deb", "--extract", package, root], check=True)
            Path(root, "usr/bin/covey").rename(build / "covey")
    return build


def describe_package(build):
    """Its digest, and the commit that it was built from, which may differ from that of the tests."""
    commit = re.search(r"[0-9a-f]{12}(-dirty)?", output_of(build / "covey", "version"))
    return f"{build.name} of {commit[0] if commit else 'an unknown commit'}"


def install_conda(conda):
    prefix = ROOT / ".deps/conda" / re.sub(r"[ =]", "-", conda.packages)
    if not (prefix / "complete").exists():
        shutil.rmtree(prefix, ignore_errors=True)
        options = ["--quiet", "--yes", "--override-channels", "--channel=conda-forge", f"--prefix={prefix}"]
        subprocess.run(["micromamba", "create", *options, *conda.packages.split()], check=True)
        (prefix / "complete").touch()
    return str(prefix / conda.path)


def prepare(shard):
    """Installs and builds what a shard needs. Returns the variables that locate its tools."""
    with locked("prepare"):
        make("test-deps", f"EXTRA_PACKAGES={shard.debian}", *shard.make_targets.split())
        return {variable: os.environ.get(variable) or install_conda(conda) for variable, conda in shard.conda.items()}


# Running


def execute(command, variables, log, minutes):
    """Returns the exit status, or None after the time limit."""
    with open(log, "w") as file:
        # The trap makes bash outlive the teardown of the command that it runs.
        process = subprocess.Popen(
            ["bash", "-euxc", "trap 'exit 143' TERM\n" + command], env={**os.environ, **variables},
            stdin=subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True)
    try:
        return process.wait(minutes * 60)
    except subprocess.TimeoutExpired:
        return None
    finally:
        for number in (signal.SIGTERM, signal.SIGKILL):
            with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                os.killpg(process.pid, number)
                process.wait(TEARDOWN_SECONDS)


def describe_etcd(path):
    return f"{output_of(path, '--version').split()[2]} (`{path}`)"


def run_shard(name, build, minutes, seed):
    """Returns the fields of the shard's row in the report."""
    shard, log = SHARDS[name], RESULTS / f"{name}.log"
    minutes = minutes or shard.minutes
    if missing := [variable for variable in shard.binaries if not os.environ.get(variable)]:
        return {"result": "not run: needs " + " and ".join(missing)}
    try:
        variables = prepare(shard)
        etcd = [describe_etcd(path) for path in (".deps/etcd/usr/bin/etcd", *map(os.environ.get, shard.binaries))]
    except (OSError, subprocess.CalledProcessError) as error:
        return {"result": f"FAILED to prepare: {error}"}

    started = time.monotonic()
    with tempfile.TemporaryDirectory(dir="/dev/shm" if shard.is_in_memory else None, ignore_cleanup_errors=True) as directory:
        # Some tests run a server as another user.
        os.chmod(directory, 0o711)
        variables.update(
            CI="true", NO_COLOR="1", COLUMNS="200", PYTHONUNBUFFERED="1", TMPDIR=directory, SHARD=name, SEED=str(seed),
            TEST_PROGRAM=str(build / "covey"), PYTEST_ADDOPTS=shlex.join([f"--package={build}/covey.deb", "--durations=10"]))
        status = execute(shard.command, variables, log, minutes)

    output = log.read_text(errors="replace")
    if status is None:
        result = f"FAILED: stopped after {minutes:g} minutes"
    elif status != 0:
        result = f"FAILED: exit status {status}"
    else:
        result = "FAILED: a test was skipped" if SWIFT_SKIP.search(output) else "passed"
    return {
        "result": result, "minutes": round((time.monotonic() - started) / 60, 1), "etcd": etcd,
        "tests": "; ".join(re.findall(r"^=+ (.*) in [\d.]+s.* =+$", re.sub(r", \d+ deselected", "", output), re.M)),
        "failures": re.findall(r"^(?:FAILED|ERROR) (\S+::.*)", output, re.M),
        "expected failures": re.findall(r"^XFAIL (\S+::.*)", output, re.M)}


# Results


def load(name):
    path = RESULTS / f"{name}.json"
    return json.loads(path.read_text()) if path.exists() else {"result": "not run"}


def report():
    rows = {name: load(name) for name in SHARDS}
    columns = ("result", "commit", "package", "seed", "minutes", "tests")
    lines = ["# Qualification", "", f"| Shard | {' | '.join(map(str.capitalize, columns))} |", "|---" * (1 + len(columns)) + "|"]
    for name, row in rows.items():
        lines.append(f"| {name} | {' | '.join(str(row.get(column, '')) for column in columns)} |")

    lines += ["", "etcd binaries: " + ", ".join(sorted({etcd for row in rows.values() for etcd in row.get("etcd", [])}))]
    for kind in ("failures", "failed attempts", "expected failures"):
        entries = [f"- {name}: {test}" for name, row in rows.items() for test in row.get(kind, [])]
        if entries:
            lines += ["", f"## {kind.capitalize()}", "", *entries]
    return "\n".join(lines) + "\n"


def save(name, row):
    with locked("report"):
        unfinished = RESULTS / ".row"
        unfinished.write_text(json.dumps({**row, "time": time.time()}))
        unfinished.rename(RESULTS / f"{name}.json")
        (RESULTS / "report.md").write_text(report())


def next_attempt(name, subject):
    """Returns the first fields of a new row. A shard keeps its seed until it passes, and a retry never hides a failure."""
    last, log = load(name), RESULTS / f"{name}.log"
    is_same = subject.items() <= last.items()
    attempts = last.get("failed attempts", []) if is_same else []
    if is_same and last["result"].startswith("FAILED:"):
        kept = log.rename(log.with_suffix(f".failed-{len(attempts) + 1}.log"))
        attempts.append(f"seed {last['seed']}, {last['result']}; see {kept.name}")
    seed = last["seed"] if "seed" in last and last["result"] != "passed" else random.randrange(1 << 31)
    return {**subject, "seed": seed, "failed attempts": attempts}


def qualify(chosen, build, minutes):
    """Returns whether the shards have passed. One that lacks its etcd binaries counts only if it was chosen by name."""
    started, subject = time.time(), {"commit": current_commit(), "package": describe_package(build)}

    def is_done(row):
        if not subject.items() <= row.items() or row["result"] == "unfinished":
            return False
        return row["time"] > started or (row["result"] == "passed" and not chosen)

    results = {}
    # The second pass waits for the shards that other invocations run.
    for wait in (False, True):
        for name in [name for name in chosen or SHARDS if name not in results]:
            with locked(name, wait) as is_held:
                if not is_held:
                    continue
                if not is_done(load(name)):
                    print(f"== {name}: running; the log is {RESULTS / name}.log", flush=True)
                    row = next_attempt(name, subject)
                    save(name, {**row, "result": "unfinished"})
                    save(name, {**row, **run_shard(name, build, minutes, row["seed"])})
                results[name] = load(name)["result"]
                print(f"== {name}: {results[name]}", flush=True)
    return all(result == "passed" or (result.startswith("not run") and not chosen) for result in results.values())


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("shards", nargs="*", metavar="SHARD", help=" ".join(SHARDS))
    parser.add_argument("--package", type=os.path.abspath, help="the Debian package to test (default: run `make package`)")
    parser.add_argument("--minutes", type=float, help="the time limit of each shard (default: that in shards.py)")
    options = parser.parse_args()
    if unknown := set(options.shards) - set(SHARDS):
        parser.error(f"there is no shard {', '.join(sorted(unknown))}; choose from: {' '.join(SHARDS)}")

    os.chdir(ROOT)
    RESULTS.mkdir(parents=True, exist_ok=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with locked("prepare"):
        make("link-inputs" if options.package else "package")
        build = unpack(Path(options.package or max(ROOT.glob(".build/package/covey_*.deb"), key=os.path.getmtime)))
    has_passed = qualify(options.shards, build, options.minutes)
    print(f"The report is {RESULTS}/report.md")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
