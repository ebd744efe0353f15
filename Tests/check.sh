#!/usr/bin/env bash
# `make check`: what can be known of a change in a minute. It checks the layout, builds what changed, and runs every test that needs
# neither root nor another program, of the random ones a part (see Tests/Support/TestSupport).
set -euo pipefail
cd "$(dirname "$0")/.."
export SWIFT_BACKTRACE=enable=no TESTS_ALONE=true

make --no-print-directory lint
swift build --build-tests
bundle=$(swift build --show-bin-path)/coveyPackageTests.xctest
said=$(mktemp -d)
# The disk is not what is tested here, and others may be using it.
TMPDIR=$(mktemp -d -p "$([ -w /dev/shm ] && echo /dev/shm || echo /tmp)" covey-check.XXXXXX)
export TMPDIR
running=()
trap 'kill "${running[@]}" 2>/dev/null || true; rm -rf "$said" "$TMPDIR"' EXIT

# Some tests wait most of the time, and run side by side. The last group is of all that the others do not name.
lives='\.ConnectionLifeTests/'
waiting='^(TransportTests|TelemetryTests|ServerTests)\.'
files='^(FormatsTests|StorageTests|BackupTests)\.'
apart=$(Tests/run.sh --apart)
group() {
    "$bundle" --testing-library swift-testing "${@:2}" >"$said/$1" 2>&1 &
    running+=($!)
}
group lives --filter "$lives"
group waiting --filter "$waiting" --skip "$apart|$lives"
group files --no-parallel --filter "$files" --skip "$apart"
group others --no-parallel --skip "$waiting|$files|$apart"

failed=0
for process in "${running[@]}"; do wait "$process" || failed=1; done
running=()
grep -haE '^✘|unexpected signal|^[^ ]+ Test run with' "$said"/* | cut -c 1-400
[ "$failed" = 0 ] || { echo "FAILED. All that the tests said:" >&2; cat "$said"/*; exit 1; }
echo "passed. Tests with other programs, and the long ones: make test"
