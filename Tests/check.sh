#!/usr/bin/env bash
# `make check`: the one-minute check of a change. It lints, builds, and runs every Swift test that needs neither root nor an external
# tool. Randomized tests run a sample of their cases (see Tests/Support/TestSupport).
set -euo pipefail
cd "$(dirname "$0")/.."
export SWIFT_BACKTRACE=enable=no TESTS_ALONE=true

make --no-print-directory lint
.deps/venv/bin/pytest -q Tests/Qualification
swift build --build-tests
bundle=$(swift build --show-bin-path)/coveyPackageTests.xctest
logs=$(mktemp -d)
# Keep test data in memory: the disk is not under test here, and may be busy.
TMPDIR=$(mktemp -d -p "$([ -w /dev/shm ] && echo /dev/shm || echo /tmp)" covey-check.XXXXXX)
export TMPDIR
# Under root, some tests run programs as nobody.
chmod 711 "$TMPDIR"
running=()
trap 'kill "${running[@]}" 2>/dev/null || true; rm -rf "$logs" "$TMPDIR"' EXIT

# The groups run concurrently, because many tests mostly wait. The last group has all tests that no other group selects.
lifetimes='\.ConnectionLifeTests/'
waiting='^(TransportTests|TelemetryTests|ServerTests)\.'
files='^(FormatsTests|StorageTests|BackupTests)\.'
external=$(Tests/run.sh --external-filter)
group() {
    "$bundle" --testing-library swift-testing "${@:2}" >"$logs/$1" 2>&1 &
    running+=($!)
}
group lifetimes --filter "$lifetimes"
group waiting --filter "$waiting" --skip "$external|$lifetimes"
group files --no-parallel --filter "$files" --skip "$external"
group others --no-parallel --skip "$waiting|$files|$external"

failed=0
for process in "${running[@]}"; do wait "$process" || failed=1; done
running=()
grep -haE '^✘|unexpected signal|^[^ ]+ Test run with' "$logs"/* | cut -c 1-400
[ "$failed" = 0 ] || { echo "FAILED. The complete output:" >&2; cat "$logs"/*; exit 1; }
echo "passed. For the integration tests and the drills, run: make test"
